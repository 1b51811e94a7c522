//! Asks nodes whether they could start services, and prepares a node that is about to receive some.
//!
//! See `start_checks` in `master/planner` for the question and the decisions.

use std::{sync::Arc, time::Duration};

use skein_common::{NodeId, node::Liveness, service::Protocol};
use skein_master_planner::start_checks::{StartNeeds, StartSurvey, UnmetNeeds, restore_candidates};
use skein_master_state::{ClusterState, state::Service};
use skein_proto::v1;
use tokio::time::sleep;

use super::{LeaderVolumes, VolumeError};

/// Shorter than the time in which an unresponsive node is marked as down.
const TICK: Duration = Duration::from_secs(1);
/// A node can stay down for weeks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The request whose response [`read`] takes. It lists no node if there is nothing to ask.
pub fn request(
    state: &ClusterState,
    services: &[&Service],
    only: Option<NodeId>,
) -> v1::SurveyStorageRequest {
    let needs = StartNeeds::of(state, services.iter().copied());
    if needs == StartNeeds::default() {
        return v1::SurveyStorageRequest::default();
    }
    let StartNeeds { paths, ports, images } = needs;
    let [tcp_ports, udp_ports] = [Protocol::Tcp, Protocol::Udp]
        .map(|wanted| ports.iter().filter(|one| one.0 == wanted).map(|one| u32::from(one.1)).collect());
    let (paths, images) = (Vec::from_iter(paths), Vec::from_iter(images));
    let nodes =
        state.nodes().filter(|node| only.map_or(node.liveness == Liveness::Ready, |id| id == node.id));
    v1::SurveyStorageRequest {
        node_ids: nodes.map(|node| node.id.to_string()).collect(),
        start_needs: Some(v1::StartNeeds { paths, tcp_ports, udp_ports, images }),
        ..Default::default()
    }
}

pub fn read(state: &ClusterState, nodes: Vec<v1::NodeStorage>) -> StartSurvey {
    let mut survey = StartSurvey::default();
    for response in nodes {
        let Some(node) = response.node_id.parse().ok().and_then(|id| state.node(id)) else { continue };
        let v1::UnmetStartNeeds { missing, image_platforms } = response.unmet_start_needs.unwrap_or_default();
        let v1::StartNeeds { paths, tcp_ports, udp_ports, images } = missing.unwrap_or_default();
        let ports = [(Protocol::Tcp, tcp_ports), (Protocol::Udp, udp_ports)].into_iter().flat_map(
            |(protocol, all)| {
                all.into_iter().filter_map(move |port| Some((protocol, u16::try_from(port).ok()?)))
            },
        );
        let missing = StartNeeds {
            paths: paths.into_iter().collect(),
            ports: ports.collect(),
            images: images.into_iter().collect(),
        };
        let unmet = UnmetNeeds { missing, image_platforms: image_platforms.into_iter().collect() };
        survey.insert(state, node, unmet);
    }
    survey
}

impl LeaderVolumes {
    /// Asks all ready nodes.
    pub async fn survey_starts(&self, state: &ClusterState, services: &[&Service]) -> StartSurvey {
        read(state, self.survey(request(state, services, None)).await.nodes)
    }

    /// Pulls the images to the node, and then checks that it could start the services.
    pub(super) async fn prepare_start(&self, services: &[&Service], node: NodeId) -> Result<(), VolumeError> {
        for Service { spec, .. } in services {
            let pulled = self.holders.images.pull_with_retries(node, &spec.container).await;
            pulled.map_err(|error| {
                VolumeError::Rejected(format!("{} could not start on the new node: {error}", spec.name))
            })?;
        }
        let state = &*self.store.snapshot();
        let request = request(state, services, Some(node));
        let is_asked = !request.node_ids.is_empty();
        let survey = read(state, self.survey(request).await.nodes);
        if is_asked && !survey.has_response(node) {
            return Err(VolumeError::NotSurveyed { node: state.node_name(node) });
        }
        services
            .iter()
            .try_for_each(|one| survey.check(state, &one.spec, node))
            .map_err(VolumeError::Rejected)
    }

    /// Updates what the planner knows when it restores the replicas of a lost node. Returns whether there are any.
    pub async fn refresh_restore_targets(&self) -> bool {
        let state = &*self.store.snapshot();
        let services = restore_candidates(state);
        let survey = Arc::new(self.survey_starts(state, &services).await);
        self.tasks.lock().starts = survey;
        !services.is_empty()
    }

    /// Never returns.
    pub(super) async fn watch_restore_targets(&self) {
        loop {
            let has_candidates = self.refresh_restore_targets().await;
            sleep(if has_candidates { REFRESH_INTERVAL } else { TICK }).await;
        }
    }
}
