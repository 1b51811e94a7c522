//! Deployments of stacks, and handovers between their services.

use std::sync::Arc;

use skein_common::{
    ClusterId, Revision,
    service::{PortPublishing, STACK_LABEL},
};

use super::golden;
use crate::{
    ClusterState, Command, CommandKind, FeatureLevel,
    command::Actor,
    invariant,
    testing::{Cluster, publishing, spec},
    workloads::deployments::{
        DeployStack, DeploymentInfo, DeploymentOutcome, DeploymentResult, DeploymentVerdict, ServiceFailure,
    },
};

/// Replaces the services of the stack with this one, which publishes a port.
fn deploy(service: &str, id_seed: u64) -> DeployStack {
    let mut spec = publishing(spec(service), 80, PortPublishing::Ingress { port: Some(8080) });
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    let info =
        DeploymentInfo { message: "why".to_owned(), rollback_on_failure: true, ..DeploymentInfo::default() };
    let services = vec![Arc::new(spec)];
    DeployStack { stack: "shop".to_owned(), services, prune: true, id_seed, info, ..DeployStack::default() }
}

#[test]
fn commands_load() {
    let failure = ServiceFailure {
        service: "web".to_owned(),
        log: vec!["line".to_owned()],
        ..ServiceFailure::default()
    };
    let result = DeploymentResult {
        outcome: DeploymentOutcome::Failed,
        reason: "why".to_owned(),
        failures: vec![failure],
    };
    let verdict = DeploymentVerdict {
        stack: "shop".to_owned(),
        revision: Revision(2),
        result,
        rollback: Some(deploy("old", 2)),
    };
    let kinds = [
        CommandKind::DeployStack(Arc::new(deploy("web", 1))),
        CommandKind::ConcludeDeployment(Arc::new(verdict)),
    ];
    let commands = Vec::from(kinds.map(|kind| Command::by(Actor::User, kind)));
    let bytes = golden("deployment_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

#[test]
fn state_loads() {
    let mut cluster = Cluster::unformed(1);
    cluster.accept(CommandKind::FormCluster {
        id: ClusterId::from_random(1),
        level: FeatureLevel::FOURTH,
        routed: false,
    });
    cluster.accept(CommandKind::DeployStack(Arc::new(deploy("blue", 1))));
    cluster.settle();
    cluster.accept(CommandKind::DeployStack(Arc::new(deploy("green", 2))));
    let bytes = golden("deployment_state", 1, &skein_msgpack::to_vec(&cluster.state).expect("encodes"));
    let loaded: ClusterState = skein_msgpack::from_slice(&bytes).expect("state loads");
    assert_eq!((loaded.deployments("shop").len(), loaded.handovers.len()), (2, 1));
    assert_eq!(invariant::check(&loaded), []);
    assert_eq!(cluster.state.reloaded(), cluster.state);
}
