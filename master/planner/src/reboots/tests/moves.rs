//! Tests reboots that first move data away.

use std::collections::BTreeSet;

use skein_common::{VolumeTaskId, service::ServiceAvailability};
use skein_master_state::storage::{
    operations::OperationState,
    volume_tasks::{TaskStep, VolumeWork},
};

use super::*;
use crate::volume_tasks::{StepResult, VolumePlanner};

const MOVING: RebootOptions = RebootOptions { move_data: true, ..CAREFUL };
const DONE: StepResult =
    StepResult::Done { snapshots: Vec::new(), warnings: Vec::new(), moved_aside: Vec::new() };

fn highly_available(spec: ServiceSpec) -> ServiceSpec {
    ServiceSpec { availability: ServiceAvailability::High, ..spec }
}

impl Site {
    fn node_of(&self, service: &str) -> NodeId {
        self.cluster.live(self.cluster.state.service_by_name(service).unwrap().id)[0].node.unwrap()
    }

    /// Advances the volume tasks until they wait. `None` = the agents do not respond.
    fn run_moves(&mut self, response: Option<&StepResult>) {
        loop {
            self.cluster.settle();
            let (state, tasks) =
                (Arc::new(self.cluster.state.clone()), self.cluster.state.volume_tasks().clone());
            let (agents, calls) = (BTreeSet::from(self.nodes), tasks.all().map(|task| task.id).collect());
            let planner =
                VolumePlanner { state, tasks, agents, calls, starts: Arc::default(), now: self.cluster.now };
            let reported = || {
                let task = planner.tasks.active().find(|task| task.step.needs_agent())?;
                planner.report(task.id, task.version, response?.clone())
            };
            let Some(next) = planner.next(VolumeTaskId::from_random(self.cluster.bits())).or_else(reported)
            else {
                return;
            };
            self.cluster.accept(CommandKind::VolumeTask(next.update));
        }
    }

    /// Runs until the queue is empty, and returns the nodes that have rebooted.
    fn finish_moving(&mut self, response: &StepResult) -> Vec<NodeId> {
        let mut rebooted = Vec::new();
        for _ in 0..360 {
            self.tick();
            self.run_moves(Some(response));
            let Some(node) = self.nodes.into_iter().find(|id| {
                self.node(*id).reboot().is_some_and(|one| {
                    one.step == RebootStep::Rebooting && one.boot == self.node(*id).maintenance.machine.boot
                })
            }) else {
                continue;
            };
            rebooted.push(node);
            self.boot(node);
        }
        assert!(self.nodes.iter().all(|id| self.node(*id).reboot().is_none()), "{rebooted:?}");
        rebooted
    }

    fn moves(&self, step: TaskStep) -> usize {
        let tasks = self.cluster.state.volume_tasks().all();
        tasks.filter(|task| matches!(task.work, VolumeWork::Move(_)) && task.step == step).count()
    }

    /// Returns the node of a database whose first copy has started.
    fn with_running_move() -> (Self, NodeId) {
        let mut site = Self::new([db(1)]);
        let node = site.node_of("db");
        site.queue(&[node], MOVING);
        for _ in 0..3 {
            site.tick();
            site.run_moves(None);
        }
        assert_eq!(site.reboot(node).message, "moving the data of db (copying)");
        (site, node)
    }
}

#[test]
fn data_moves_once_and_its_node_reboots_last_whichever_node_leads() {
    for leader in 0..3 {
        let mut site = Site::new([db(1)]);
        site.masters.iter_mut().enumerate().for_each(|(index, one)| one.is_leader = index == leader);
        let (nodes, first) = (site.nodes, site.node_of("db"));
        let plan = site.planner().assess(site.node(first), MOVING);
        assert_eq!(
            (plan.interruptions, plan.restarts.concat()),
            (vec![], "db moves away with its data".to_owned())
        );
        site.queue(&nodes, MOVING);
        let rebooted = site.finish_moving(&DONE);
        assert_eq!((rebooted.len(), rebooted.last()), (3, Some(&first)), "{:?}", site.reboot(first));
        assert_eq!(site.moves(TaskStep::Succeeded), 1);
        assert_ne!(site.node_of("db"), first);
        assert_eq!(site.node(first).availability, Availability::Active);
    }
}

#[test]
fn data_avoids_a_node_whose_reboot_is_still_queued() {
    let named = |name: &str| {
        let mut spec = mounting(replicated(name, 1), MountKind::Volume);
        name.clone_into(&mut spec.container.mounts[0].source);
        spec
    };
    let mut site = Site::new([]);
    // The node that has rebooted has the most data, so nothing else favors it.
    let [n1, n2, n3] = site.nodes;
    for (node, names) in [(n1, &["a", "b"][..]), (n2, &["c"]), (n3, &["d"])] {
        for other in site.nodes {
            site.cluster.set_availability(
                other,
                if other == node { Availability::Active } else { Availability::Paused },
            );
        }
        names.iter().for_each(|name| _ = site.cluster.create(named(name)));
        site.cluster.settle();
    }
    [n1, n2].into_iter().for_each(|node| site.cluster.set_availability(node, Availability::Active));
    site.queue(&[n2, n3], MOVING);
    assert_eq!(site.finish_moving(&DONE), [n2, n3]);
    assert_eq!((site.moves(TaskStep::Succeeded), site.node_of("c")), (2, n1));
}

#[test]
fn data_moves_only_with_consent_and_only_to_avoid_an_interruption() {
    let host_path = || mounting(replicated("db", 1), MountKind::Bind);
    let both = RebootOptions { move_data: true, ..INTERRUPTING };
    for (spec, options, moves, skipped_for) in [
        (db(1), CAREFUL, 0, "db would be unavailable; use --move-data or --allow-interruption"),
        (db(1), both, 1, ""),
        (highly_available(db(1)), CAREFUL, 1, ""),
        (highly_available(db(1)), INTERRUPTING, 0, ""),
        (db(3), MOVING, 0, ""),
        (host_path(), MOVING, 0, "which cannot be moved"),
        (host_path(), both, 0, ""),
    ] {
        let mut site = Site::new([spec]);
        let node = site.node_of("db");
        site.queue(&[node], options);
        let found = (site.finish_moving(&DONE).len(), site.moves(TaskStep::Succeeded));
        assert_eq!(found, (usize::from(skipped_for.is_empty()), moves), "{:?}", site.reboot(node));
        assert!(site.reboot(node).message.contains(skipped_for), "{:?}", site.reboot(node));
    }
}

#[test]
fn no_data_moves_for_a_schedule_or_for_a_node_that_is_skipped_anyway() {
    let site = Site::new([highly_available(db(1))]);
    let scheduled = RebootOptions { scheduled: true, ..CAREFUL };
    let verdict = site.planner().verdict(site.node(site.node_of("db")), scheduled);
    assert!(matches!(verdict, RebootVerdict::Skip(_)), "{verdict:?}");

    let all_needed = Some(DisruptionBudget::MinAvailable(3));
    let wiki = ServiceSpec { disruption: all_needed, ..mounting(replicated("wiki", 3), MountKind::Bind) };
    let mut site = Site::new([db(1), wiki]);
    let node = site.node_of("db");
    site.queue(&[node], MOVING);
    assert_eq!(site.finish_moving(&DONE), []);
    assert_eq!(site.cluster.state.volume_tasks().operations().count(), 0);
}

#[test]
fn a_failed_move_skips_the_node_and_a_repeated_command_tries_again() {
    let (mut site, node) = Site::with_running_move();
    let failure = StepResult::Failed { reason: "the disk is full".to_owned(), unchanged: true };
    assert_eq!(site.finish_moving(&failure), []);
    let expected = format!(
        "failed to move db: the disk is full; its data stays on {}",
        site.node(node).description.name
    );
    assert_eq!((&site.reboot(node).message, site.node_of("db")), (&expected, node));
    site.queue(&[node], MOVING);
    assert_eq!(site.finish_moving(&DONE), [node]);
}

#[test]
fn canceling_the_reboot_cancels_its_move() {
    let (mut site, node) = Site::with_running_move();
    site.apply(MaintenanceCommand::Cancel { nodes: vec![node] });
    assert_eq!(site.finish_moving(&DONE), []);
    let outcomes = site.cluster.state.volume_tasks().operations().map(|one| one.state());
    assert_eq!((Vec::from_iter(outcomes), site.node_of("db")), (vec![OperationState::Canceled], node));
}

#[test]
fn the_time_of_a_move_does_not_count_as_waiting() {
    let (mut site, node) = Site::with_running_move();
    site.cluster.pass(WAIT_LIMIT * 2);
    site.tick();
    site.run_moves(Some(&DONE));
    site.masters[1].is_caught_up = false;
    site.tick();
    assert_eq!(site.reboot(node).step, RebootStep::Queued, "{:?}", site.reboot(node));
    site.masters[1].is_caught_up = true;
    assert_eq!(site.finish_moving(&DONE), [node]);
}
