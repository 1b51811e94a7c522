//! The events that the simulation schedules, and their handlers.

use std::sync::Arc;

use skein_agent_core::{
    ActionOutput, ContainerCheck, ContainerList, EarlyResult, EngineAction, FinishedAction, ProbeResult,
    RuntimeError, StartupCheck,
};
use skein_common::InstanceId;
use skein_master_leader::{effect::Effect, epoch::LeaderEpoch};
use skein_master_state::{CommandKind, storage::volume_tasks::VolumeTask};

use super::{
    SimCluster,
    network::{Direction, SimMessage, StreamId},
};

/// A scheduled event.
#[derive(Debug)]
pub enum SimEvent {
    Deliver { stream: StreamId, way: Direction, message: SimMessage },
    Dial { node: usize, life: u64 },
    Beat { node: usize, life: u64 },
    Wake { node: usize, life: u64 },
    Probed { node: usize, life: u64, result: ProbeResult },
    CheckedEarly { node: usize, life: u64, result: EarlyResult },
    CheckStartup { node: usize, life: u64, check: StartupCheck },
    Store { node: usize, life: u64 },
    Effect { node: usize, life: u64, action: EngineAction },
    Answer { node: usize, life: u64, action: EngineAction, outcome: Result<ActionOutput, RuntimeError> },
    Finish { node: usize, life: u64, glance: Option<ContainerCheck>, finished: Box<FinishedAction> },
    List { node: usize, life: u64 },
    Listed { node: usize, life: u64, look: ContainerList },
    Relist { node: usize, life: u64 },
    LookAt { node: usize, life: u64, instance: InstanceId, container: String },
    Glanced { node: usize, life: u64, glance: ContainerCheck },
    HealthCheck { node: usize, container: String },
    JobEnds { node: usize, container: String },
    AgentStarts { node: usize },
    NodeBoots { node: usize },
    ShutDown { node: usize },
    NodeHeals { node: usize },
    EngineHeals { node: usize },
    HardshipEnds { node: usize },
    AgeFailures,
    StreamResets,
    Commit { id: u64 },
    Elect { epoch: LeaderEpoch },
    StepDown { master: usize, epoch: LeaderEpoch },
    MasterStarts { master: usize },
    MasterHeals { master: usize },
    Tick { master: usize, epoch: LeaderEpoch },
    RunController { master: usize, epoch: LeaderEpoch, index: usize },
    LeaderEffect { master: usize, epoch: LeaderEpoch, index: usize, effect: Box<Effect> },
    Tell { master: usize, epoch: LeaderEpoch, node: usize },
    Feed { master: usize, epoch: LeaderEpoch },
    Dispatch { master: usize, epoch: LeaderEpoch },
    MachineReclaimed { node: usize },
    DriveVolumes { master: usize, epoch: LeaderEpoch },
    VolumeStep { master: usize, epoch: LeaderEpoch, task: Arc<VolumeTask> },
    RunStorage { node: usize },
    MirrorCallArrives { node: usize, call: u64, kind: Box<CommandKind> },
    ReplaceStandby,
    Observe,
    EvaluateAlerts,
    DemandChanges,
    RequestsEnd { node: usize, life: u64 },
    CrashOnStart { node: usize, container: String },
    UserTurn,
    UserTries { sequence: u64 },
    UserArrives { sequence: u64, master: usize },
    StackClientTries { version: usize },
    LeaderCrashes,
    LeaderStalls,
    LeaderResumes { master: usize },
    Fault,
    Heal,
    Activate,
}

impl SimCluster {
    pub(super) fn handle_sim_event(&mut self, event: SimEvent) {
        match event {
            SimEvent::Deliver { stream, way, message } => match way {
                Direction::ToMaster => self.master_receives(stream, message),
                Direction::ToAgent => self.agent_receives(stream, message),
            },
            SimEvent::Dial { node, life } => self.dial(node, life),
            SimEvent::Beat { node, life } => self.beat(node, life),
            SimEvent::Wake { node, life } => self.wake(node, life),
            SimEvent::Probed { node, life, result } => self.probed(node, life, result),
            SimEvent::CheckedEarly { node, life, result } => self.checked_early(node, life, result),
            SimEvent::CheckStartup { node, life, check } => self.check_startup(node, life, &check),
            SimEvent::Store { node, life } => self.store(node, life),
            SimEvent::Effect { node, life, action } => self.take_effect(node, life, action),
            SimEvent::Answer { node, life, action, outcome } => self.answered(node, life, action, outcome),
            SimEvent::Finish { node, life, glance, finished } => self.finished(node, life, glance, *finished),
            SimEvent::List { node, life } => self.list(node, life),
            SimEvent::Listed { node, life, look } => self.listed(node, life, look),
            SimEvent::Relist { node, life } => self.relist(node, life),
            SimEvent::LookAt { node, life, instance, container } => {
                self.look_at(node, life, instance, &container);
            }
            SimEvent::Glanced { node, life, glance } => self.on_container_inspected(node, life, glance),
            SimEvent::HealthCheck { node, container } => self.check_health(node, &container),
            SimEvent::JobEnds { node, container } => self.end_job(node, &container),
            SimEvent::AgentStarts { node } => self.start_agent(node),
            SimEvent::NodeBoots { node } => self.boot(node),
            SimEvent::ShutDown { node } => self.continue_shutdown(node),
            SimEvent::NodeHeals { node } => self.reconnect(node),
            SimEvent::HardshipEnds { node } => self.end_hardship(node),
            SimEvent::AgeFailures => self.age_failures(),
            SimEvent::EngineHeals { node } => self.heal_engine(node),
            SimEvent::StreamResets => self.reset_any_stream(),
            SimEvent::Commit { id } => self.commit(id),
            SimEvent::Elect { epoch } => self.elect(epoch),
            SimEvent::StepDown { master, epoch } => self.step_down(master, epoch),
            SimEvent::MasterStarts { master } => self.start_master(master),
            SimEvent::MasterHeals { master } => self.reconnect_master(master),
            SimEvent::Tick { master, epoch } => self.tick(master, epoch),
            SimEvent::RunController { master, epoch, index } => self.run_controller(master, epoch, index),
            SimEvent::LeaderEffect { master, epoch, index, effect } => {
                self.finish_effect(master, epoch, index, *effect);
            }
            SimEvent::Tell { master, epoch, node } => {
                _ = self.send_session_updates(master, epoch, node, false);
            }
            SimEvent::Feed { master, epoch } => self.fed(master, epoch),
            SimEvent::Dispatch { master, epoch } => _ = self.dispatch_when_due(master, epoch),
            SimEvent::MachineReclaimed { node } => self.destroy(node),
            SimEvent::DriveVolumes { master, epoch } => self.drive_volumes(master, epoch),
            SimEvent::VolumeStep { master, epoch, task } => self.finish_volume_step(master, epoch, &task),
            SimEvent::RunStorage { node } => self.run_storage(node),
            SimEvent::MirrorCallArrives { node, call, kind } => self.mirror_call_arrives(node, call, *kind),
            SimEvent::ReplaceStandby => _ = self.replace_standby(),
            SimEvent::EvaluateAlerts => self.watch_alerts(),
            SimEvent::Observe => self.observe(),
            SimEvent::DemandChanges => self.change_demand(),
            SimEvent::RequestsEnd { node, life } => self.report_applied_endpoints(node, life),
            SimEvent::CrashOnStart { node, container } => self.crash_on_start(node, &container),
            SimEvent::UserTurn => self.user_turn(),
            SimEvent::UserTries { sequence } => self.user_tries(sequence),
            SimEvent::UserArrives { sequence, master } => self.user_arrives(sequence, master),
            SimEvent::StackClientTries { version } => self.stack_client_tries(version),
            SimEvent::LeaderCrashes => self.crash_leader(),
            SimEvent::LeaderStalls => self.stall_leader(),
            SimEvent::LeaderResumes { master } => self.resume_leader(master),
            SimEvent::Fault => self.fault_turn(),
            SimEvent::Heal => self.heal(),
            SimEvent::Activate => self.activate(),
        }
    }
}
