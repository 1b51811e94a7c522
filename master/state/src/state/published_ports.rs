//! Decides which service has a published port.
//!
//! Invariant: of the services whose specs publish a port, at most one runs. As in Docker, a stop releases the port, and
//! a start fails while another service has it.

use skein_common::{ServiceId, service::Protocol};

use super::{ClusterState, Service};
use crate::{
    replay_rules::ReplayRule,
    workloads::{command_runs::RunPurpose, lifecycle::StopPhase},
};

impl Service {
    /// Whether no instance is going to serve the published ports.
    pub(crate) fn has_closed_ports(&self) -> bool {
        self.stop_phase() == Some(StopPhase::Stopped)
            || (self.purpose == Some(RunPurpose::OneOff) && (self.deleting || !self.runs_now()))
    }
}

impl ClusterState {
    /// The service that publishes this port on every node.
    #[must_use]
    pub fn ingress_owner(&self, protocol: Protocol, port: u16) -> Option<ServiceId> {
        let [first, last] = [1, u64::MAX].map(|id| ((protocol, port), ServiceId::from_random(id)));
        let all = self.index.ingress_ports.range(first..=last).filter_map(|(_, id)| self.service(*id));
        let open = all.filter(|one| !(self.follows(ReplayRule::ReleasedPorts) && one.has_closed_ports()));
        // A stopped service passes through the phases of a stop again if it has runs to end.
        open.min_by_key(|one| one.is_stopped()).map(|one| one.id)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use skein_common::service::{OneOff, PortPublishing, STACK_LABEL, ServiceSpec, USE_ALIASES_LABEL};

    use super::*;
    use crate::{
        CommandKind, FeatureLevel,
        testing::{Cluster, publishing, spec},
        workloads::lifecycle::{StackAction, StackCommand, StartOptions},
    };

    fn upgraded(mut cluster: Cluster) -> Cluster {
        cluster.state.level = FeatureLevel::SIXTH;
        cluster
    }

    fn web(stack: &str, key: &str) -> ServiceSpec {
        let mut spec = spec(&format!("{stack}_{key}"));
        spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        publishing(spec, 80, PortPublishing::Ingress { port: Some(8080) })
    }

    fn control(stack: &str, action: StackAction) -> CommandKind {
        let command =
            StackCommand { stack: stack.to_owned(), services: BTreeSet::new(), timeout: None, action };
        CommandKind::ControlStack(command.into())
    }

    fn start(stack: &str) -> CommandKind {
        control(stack, StackAction::Start(StartOptions::default()))
    }

    fn stopped(cluster: &mut Cluster, key: &str) -> ServiceId {
        let id = cluster.create(web("a", key));
        cluster.accept(control("a", StackAction::Stop));
        id
    }

    fn assert_rejected(cluster: &mut Cluster, kind: CommandKind, expected: &str) {
        let before = cluster.state.services.clone();
        let message = cluster.apply(kind).outcome.unwrap_err().to_string();
        assert!(message.contains(expected) && !message.contains("renamed"), "{message}");
        assert_eq!(cluster.state.services, before);
    }

    #[test]
    fn a_stopped_service_cannot_start_while_another_has_its_port() {
        let mut cluster = upgraded(Cluster::new(1));
        let id = stopped(&mut cluster, "web");
        cluster.create(web("b", "web"));
        cluster.update(id, web("a", "web"));
        assert_eq!(cluster.state.reloaded(), cluster.state);
        assert_rejected(&mut cluster, start("a"), "published by service b_web");
        cluster.accept(control("b", StackAction::Stop));
        cluster.accept(start("a"));
        assert_eq!(cluster.state.ingress_owner(Protocol::Tcp, 8080), Some(id));
        assert_eq!(crate::invariant::check(&cluster.state), []);
    }

    #[test]
    fn services_with_the_same_port_cannot_start_together() {
        let mut cluster = upgraded(Cluster::new(1));
        stopped(&mut cluster, "web");
        stopped(&mut cluster, "debug");
        assert_rejected(&mut cluster, start("a"), "8080/tcp is published");
    }

    #[test]
    fn a_stopped_service_keeps_its_port_during_an_upgrade() {
        let mut cluster = Cluster::unformed(1);
        cluster.state.level = FeatureLevel::FIFTH;
        stopped(&mut cluster, "web");
        let create =
            CommandKind::CreateService { id: ServiceId::from_random(7), spec: web("b", "web").into() };
        assert_rejected(&mut cluster, create, "published by service a_web");
    }

    #[test]
    fn a_run_stands_in_for_its_stopped_service() {
        let (mut spec, run) = (web("a", "web"), ServiceId::from_random(7));
        spec.labels.insert(USE_ALIASES_LABEL.to_owned(), String::new());
        let one_off = OneOff { spec: Some(spec.into()), ..OneOff::default() };
        let command = |id| CommandKind::RunOneOff { id, run, one_off: one_off.clone().into() };
        let mut cluster = upgraded(Cluster::new(1));
        let id = stopped(&mut cluster, "web");
        assert_rejected(&mut cluster, command(id), "routed network");

        let mut cluster = upgraded(Cluster::routed(1));
        let id = cluster.create(web("a", "web"));
        assert_rejected(&mut cluster, command(id), "published by service a_web");
        cluster.accept(control("a", StackAction::Stop));
        cluster.accept(command(id));
        cluster.plan_out();
        assert_eq!(cluster.state.network_member(&cluster.live(run)[0]).unwrap().service, id);
        assert_rejected(&mut cluster, start("a"), "published by service a_web-run-");
    }
}
