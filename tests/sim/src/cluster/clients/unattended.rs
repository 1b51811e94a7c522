//! Outages that last until the user returns, and what the user does then.

use std::sync::Arc;

use skein_common::service::{ContainerSpec, RestartCondition, Route, ServiceMode, ServiceSpec};

use crate::{
    cluster::{SimCluster, machines::pool, user::UserCommand},
    story::{CRASHING_IMAGE, LastingOutage, NodeAction, listen_on},
};

const CRASHING: &str = "looping";
const EXITING: &str = "site";

impl SimCluster {
    /// Returns the line of the story, or `None` if the outage does not apply.
    pub(in crate::cluster) fn leave(&mut self, outage: LastingOutage) -> Option<String> {
        match outage {
            LastingOutage::CrashLoop { is_global } => {
                self.create_server(CRASHING, CRASHING_IMAGE, is_global);
                Some(format!("{CRASHING} keeps crashing"))
            }
            LastingOutage::CleanExit { is_global } => {
                self.create_server(EXITING, "plain:1", is_global);
                self.wait(30_000);
                for node in 0..self.nodes.len() {
                    let server =
                        self.nodes[node].engine.processes().find(|(_, one)| one.service_name == EXITING);
                    let server = server.map(|(id, one)| (id.clone(), one.instance));
                    let (Some((container, instance)), now) = (server, self.node_time(node)) else { continue };
                    self.nodes[node].engine.exit(&container, 0, now);
                    self.record_failure(instance);
                    self.notify(node, instance, container);
                }
                Some(format!("{EXITING} exits with code 0"))
            }
            LastingOutage::PowerOff { machine, seconds } => {
                self.perform_on_node(self.select_machine(machine), NodeAction::PowerOff { seconds })
            }
        }
    }

    /// Restarts nothing that has succeeded, like a service of a Compose project without `restart`.
    pub(in crate::cluster) fn create_server(&mut self, name: &str, image: &str, is_global: bool) {
        let mut spec = ServiceSpec::new(name, ContainerSpec::new(image));
        if is_global {
            spec.mode = ServiceMode::Global;
        }
        spec.restart.condition = RestartCondition::OnFailure;
        spec.routes.push(Route::new(format!("{name}.example"), "/", 80));
        listen_on(&mut spec, 80);
        self.ask_and_wait(UserCommand::Create(Arc::new(spec)));
    }

    /// Follows the advice in the status of the exited server.
    pub(in crate::cluster) fn restart_exited_server(&mut self) {
        let Some(mut spec) = self.user.expected.get(EXITING).map(|spec| ServiceSpec::clone(spec)) else {
            return;
        };
        spec.restart.condition = RestartCondition::Any;
        self.ask_and_wait(UserCommand::Update(Arc::new(spec)));
    }

    /// The load falls below the autoscaler's maximum. The user removes the service that fits nowhere, and accepts the
    /// machines that the pool has kept and the loss of volumes.
    pub(in crate::cluster) fn remove_causes_of_alerts(&mut self) {
        self.set_demand(1);
        self.ask_and_wait(UserCommand::Delete { name: pool::OVERSIZED.to_owned() });
        if self.raft.state.pool_by_name(pool::NAME).is_some() {
            let size = u32::try_from(self.pool_machines().len()).unwrap_or_default();
            self.ask_and_wait(UserCommand::ApplyPool(Arc::new(pool::spec(size, self.settings.capacity))));
        } else {
            self.shed_excess_load();
        }
        self.accept_new_volumes();
    }

    pub(in crate::cluster) fn ask_and_wait(&mut self, command: UserCommand) {
        self.await_user();
        self.ask(command);
        self.await_user();
    }

    pub(in crate::cluster) fn await_user(&mut self) {
        while self.user.open.is_some() && !self.has_failed() {
            self.step();
        }
    }
}
