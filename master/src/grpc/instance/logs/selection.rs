//! Tracks the instances of one call: which are read, which wait for a container, and which are new.
//!
//! Invariant: every selected instance up to the announced revision has a cursor or has finished, so a new leader
//! continues from the caller's progress alone. That progress is not trusted: it grants no access.

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{
    NodeId, Revision, ServiceId,
    access::ReadScope,
    instance::{DesiredState, Instance},
    logs::LogPosition,
};
use skein_master_state::{ClusterState, state::Service};
use skein_proto::v1::{self, LogMark, StreamLogsResponse, stream_logs_request::Source};

use super::choice::{self, Candidate};
use crate::{grpc::request::read, status::CallError};

/// Maximum number of instances at the start of a call.
const MAX_SOURCES: usize = 1000;

/// The services that a call reads.
enum Services {
    /// A service, and the runs of its schedule.
    One(ServiceId),
    Stack(String),
    /// The named services of a stack, and their scheduled runs.
    Named(String, Vec<String>),
}

impl Services {
    /// The services whose existing instances are read.
    fn first_ids(&self, state: &ClusterState, follow: bool) -> Vec<ServiceId> {
        let Self::One(id) = self else { return self.ids(state) };
        let latest = state.scheduled_runs_of(*id).filter(|_| follow).max_by_key(|run| run.created_revision);
        vec![latest.map_or(*id, |run| run.id)]
    }

    fn ids(&self, state: &ClusterState) -> Vec<ServiceId> {
        match self {
            Self::One(id) => state.scheduled_runs_of(*id).map(|run| run.id).chain([*id]).collect(),
            Self::Stack(name) => state.services_of_stack(name).map(|service| service.id).collect(),
            Self::Named(stack, names) => {
                let is_named = |service: &Service| {
                    let job =
                        service.owner.filter(|_| service.purpose.is_none()).and_then(|id| state.service(id));
                    names.contains(job.map_or(&service.spec.name, |job| &job.spec.name))
                };
                state.services_of_stack(stack).filter(|one| is_named(one)).map(|one| one.id).collect()
            }
        }
    }

    fn are_deleted(&self, state: &ClusterState) -> bool {
        match self {
            Self::One(id) => state.service(*id).is_none(),
            Self::Stack(_) => false,
            Self::Named(stack, names) => {
                !state.services_of_stack(stack).any(|one| names.contains(&one.spec.name))
            }
        }
    }
}

#[derive(Default)]
struct SelectedInstance {
    cursor: v1::LogCursor,
    node_name: String,
    previous: bool,
    is_announced: bool,
    is_requested: bool,
}

/// What a change of the state means for a call.
#[derive(Default)]
pub(super) struct SelectionUpdate {
    /// For the caller, before any line of the new reads.
    pub(super) messages: Vec<StreamLogsResponse>,
    pub(super) reads: BTreeMap<NodeId, Vec<v1::LogRead>>,
}

pub(super) struct Selection {
    /// The part of a read that all instances share.
    template: v1::LogRead,
    scope: ReadScope,
    /// The services whose new instances are added.
    followed: Option<Services>,
    revision: Revision,
    is_announced: bool,
    instances: BTreeMap<String, SelectedInstance>,
}

/// A service that has changed its stack may still have instances of the old one.
fn may_read(scope: &ReadScope, state: &ClusterState, instance: &Instance) -> bool {
    scope.includes(state.spec_of(instance).map_or("", |spec| spec.stack()))
}

impl Selection {
    pub(super) fn new(
        state: &ClusterState,
        request: &v1::StreamLogsRequest,
        scope: ReadScope,
    ) -> Result<Self, CallError> {
        let resumed = request.resume.as_ref().filter(|progress| progress.revision > 0);
        let services = match &request.source {
            Some(Source::Service(name)) => match read::service(state, name) {
                Err(_) if resumed.is_some() => None,
                service => Some(Services::One(service?.id)),
            },
            Some(Source::Stack(name)) if !name.is_empty() => Some(match request.services.is_empty() {
                true => Services::Stack(name.clone()),
                false => Services::Named(name.clone(), request.services.clone()),
            }),
            _ => None,
        };
        let v1::StreamLogsRequest { follow, tail, since, previous, .. } = *request;
        let mut this = Self {
            template: v1::LogRead { follow, tail, since, ..Default::default() },
            scope,
            followed: None,
            revision: resumed.map_or(state.revision(), |progress| Revision(progress.revision)),
            is_announced: false,
            instances: BTreeMap::new(),
        };
        if let Some(progress) = resumed {
            for cursor in progress.cursors.iter().take(MAX_SOURCES + 1).cloned() {
                this.instances
                    .insert(cursor.instance_id.clone(), SelectedInstance { cursor, ..Default::default() });
            }
        } else if let Some(Source::Instance(id)) = &request.source {
            this.add(state, &*read::instance(state, id)?, previous);
        } else {
            for service in services.iter().flat_map(|services| services.first_ids(state, follow)) {
                this.add_service(state, service, previous);
            }
        }
        if !follow && resumed.is_none() && matches!(services, Some(Services::Stack(_))) {
            // A stack's log is complete without the services that wait for a node or a dependency.
            this.instances.retain(|id, _| {
                id.parse().ok().and_then(|id| state.instance(id)).is_some_and(|one| one.node.is_some())
            });
        }
        if this.instances.len() > MAX_SOURCES {
            return Err(CallError::TooMany { what: "instances per log request", limit: MAX_SOURCES });
        }
        Ok(Self { followed: services.filter(|_| follow), ..this })
    }

    fn add_service(&mut self, state: &ClusterState, service: ServiceId, previous: bool) {
        let kept: Vec<_> =
            state.instances_of(service).filter(|instance| instance.desired != DesiredState::Remove).collect();
        let candidates: Vec<Candidate> = kept.iter().map(|instance| instance.as_ref().into()).collect();
        for choice in choice::choose(&candidates, previous) {
            self.add(state, kept[choice.position], choice.previous);
        }
        for (instance, candidate) in kept.into_iter().zip(candidates) {
            if self.template.follow && candidate.is_upcoming() {
                self.add(state, instance, false);
            }
        }
    }

    fn add(&mut self, state: &ClusterState, instance: &Instance, previous: bool) {
        if !may_read(&self.scope, state, instance) {
            return;
        }
        let is_new = instance.created_revision > self.revision || Candidate::from(instance).containers() == 0;
        let cursor = v1::LogCursor {
            instance_id: instance.id.to_string(),
            instance_name: state.instance_name(instance),
            service_name: state
                .spec_of(instance)
                .map_or_else(|| instance.service.to_string(), |spec| spec.name.clone()),
            node_id: String::new(),
            position: (self.template.follow && is_new).then(|| LogPosition::start_of(1).into()),
        };
        self.instances.entry(cursor.instance_id.clone()).or_insert(SelectedInstance {
            cursor,
            previous,
            ..Default::default()
        });
    }

    fn add_new_instances(&mut self, state: &ClusterState) {
        for service in self.followed.as_ref().map(|services| services.ids(state)).unwrap_or_default() {
            for instance in state.instances_of(service) {
                if instance.created_revision > self.revision {
                    self.add(state, instance, false);
                }
            }
        }
        self.revision = state.revision();
        self.followed.take_if(|services| services.are_deleted(state));
    }

    pub(super) fn update(&mut self, state: &ClusterState) -> SelectionUpdate {
        self.add_new_instances(state);
        let (mut update, mut cursors, mut ends) = (SelectionUpdate::default(), Vec::new(), Vec::new());
        for (id, selected) in self.instances.iter_mut().filter(|(_, selected)| !selected.is_requested) {
            let instance = id.parse().ok().and_then(|id| state.instance(id)).map(Arc::as_ref);
            let instance = instance.filter(|instance| may_read(&self.scope, state, instance));
            let node =
                instance.map_or_else(|| selected.cursor.node_id.parse().ok(), |instance| instance.node);
            let node_id = node.map(|node| node.to_string()).unwrap_or_default();
            if !selected.is_announced || selected.cursor.node_id != node_id {
                (selected.is_announced, selected.cursor.node_id) = (true, node_id);
                cursors.push(selected.cursor.clone());
            }
            if self.template.follow
                && instance.is_some_and(|instance| Candidate::from(instance).is_upcoming())
            {
                continue;
            }
            // On the wire, no patterns would mean no restriction.
            let patterns = self.scope.patterns().filter(|_| instance.is_none());
            let Some(node) = node.filter(|_| patterns.is_none_or(|patterns| !patterns.is_empty())) else {
                let error = if self.template.follow { "" } else { "the instance has not been scheduled yet" };
                ends.push(StreamLogsResponse::marked(id, LogMark::End, error.to_owned()));
                continue;
            };
            (selected.is_requested, selected.node_name) = (true, state.node_name(node));
            update.reads.entry(node).or_default().push(v1::LogRead {
                instance_id: id.clone(),
                position: selected.cursor.position,
                previous: selected.previous,
                readable_stacks: patterns.into_iter().flatten().cloned().collect(),
                ..self.template.clone()
            });
        }
        if !std::mem::replace(&mut self.is_announced, true) || !cursors.is_empty() {
            let progress = Some(v1::LogProgress { revision: self.revision.0, cursors });
            update.messages.push(StreamLogsResponse { progress, ..Default::default() });
        }
        update.messages.extend(ends.into_iter().map(|end| self.label(end)));
        update
    }

    /// Whether a later update can add reads.
    pub(super) fn may_grow(&self) -> bool {
        self.followed.is_some() || self.instances.values().any(|selected| !selected.is_requested)
    }

    /// Adds the instance's names to an entry, and forgets the instance after its last one.
    pub(super) fn label(&mut self, mut entry: StreamLogsResponse) -> StreamLogsResponse {
        if let Some(selected) = self.instances.get(&entry.instance_id) {
            entry.instance_name.clone_from(&selected.cursor.instance_name);
            entry.service_name.clone_from(&selected.cursor.service_name);
            entry.node_name.clone_from(&selected.node_name);
        }
        if entry.mark() == LogMark::End {
            self.instances.remove(&entry.instance_id);
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{
        InstanceId,
        access::{Caller, Role, User},
        service::{STACK_LABEL, Schedule, ServiceMode},
    };
    use skein_master_planner::testing::{Cluster, Planning as _, spec};

    use super::*;

    #[test]
    fn a_pending_instance_is_an_error_for_its_service_but_not_for_its_stack() {
        let (mut cluster, mut web) = (Cluster::new(0), spec("shop_web"));
        web.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        cluster.create(web);
        cluster.plan_out();
        for (source, fails) in
            [(Source::Service("shop_web".to_owned()), true), (Source::Stack("shop".to_owned()), false)]
        {
            let request = v1::StreamLogsRequest { source: Some(source), ..Default::default() };
            let mut selection = Selection::new(&cluster.state, &request, ReadScope::default()).unwrap();
            assert_eq!(
                selection.update(&cluster.state).messages.iter().any(|one| !one.error.is_empty()),
                fails
            );
        }
    }

    #[test]
    fn the_cursor_of_an_unknown_instance_is_limited_to_the_callers_stacks() {
        let cursors = vec![v1::LogCursor {
            instance_id: InstanceId::from_random(1).to_string(),
            node_id: NodeId::from_random(2).to_string(),
            ..Default::default()
        }];
        let resume = Some(v1::LogProgress { revision: 1, cursors });
        let request = v1::StreamLogsRequest { resume, ..Default::default() };
        let state = ClusterState::default();
        let limits = |stacks: &[&str]| -> Vec<_> {
            let (name, stacks) = ("ann".to_owned(), stacks.iter().copied().map(String::from).collect());
            let user = User { name, role: Role::Viewer, stacks, privileges: [].into(), restricted: true };
            let scope = ReadScope::of(&Caller::User(user.into()));
            let reads = Selection::new(&state, &request, scope).unwrap().update(&state).reads;
            reads.into_values().flatten().map(|read| read.readable_stacks).collect()
        };
        assert_eq!(limits(&["shop"]), [["shop"]]);
        assert!(limits(&[]).is_empty());
    }

    #[test]
    fn following_a_schedule_reads_its_latest_run_and_all_later_ones() {
        let (mut cluster, mut job) = (Cluster::new(1), spec("report"));
        job.mode = ServiceMode::Job { completions: 1, parallelism: 0 };
        job.restart.condition = skein_common::service::RestartCondition::None;
        job.schedule = Some(Schedule::new("*/5 * * * *"));
        cluster.create(job);
        cluster.settle();
        let next_run = |cluster: &mut Cluster| {
            cluster.pass(std::time::Duration::from_mins(5));
            cluster.settle();
        };
        next_run(&mut cluster);
        next_run(&mut cluster);
        let source = Some(Source::Service("report".to_owned()));
        let request = v1::StreamLogsRequest { source, follow: true, ..Default::default() };
        let mut selection = Selection::new(&cluster.state, &request, ReadScope::default()).unwrap();
        assert_eq!(selection.instances.len(), 1);
        next_run(&mut cluster);
        selection.update(&cluster.state);
        assert_eq!(selection.instances.len(), 2);
    }

    #[test]
    fn a_stack_can_be_limited_to_some_of_its_services() {
        let mut cluster = Cluster::new(1);
        for name in ["shop_db", "shop_web", "shop_worker"] {
            let mut service = spec(name);
            service.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
            cluster.create(service);
        }
        cluster.settle();
        let (source, services) =
            (Some(Source::Stack("shop".to_owned())), ["shop_db", "shop_web"].map(String::from));
        let request =
            v1::StreamLogsRequest { source, services: services.to_vec(), follow: true, ..Default::default() };
        let selection = Selection::new(&cluster.state, &request, ReadScope::default()).unwrap();
        let read = selection.instances.into_values().map(|one| one.cursor.service_name);
        assert_eq!(read.collect::<std::collections::BTreeSet<_>>(), services.into());
    }
}
