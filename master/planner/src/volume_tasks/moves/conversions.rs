//! Converts ordinary volumes to replicated ones and back, as a move whose destination is a mirror's primary.
//!
//! Invariant: the source is only read, and stays. A conversion that fails is not repeated until a user asks again.

use skein_common::{NodeId, Timestamp, VolumeTaskId, node::Availability};
use skein_master_state::storage::{
    data_locations::VolumeMove,
    mirrors::{Conversion, Mirror, MirrorPhase},
    volume_tasks::{MoveWork, TaskStep, VolumeEffect, VolumeTask, VolumeWork},
};

use crate::{
    disruption::must_finish,
    mirrors::admission::{check_user, ordinary_node},
    volume_tasks::{Transition, VolumePlanner},
};

impl VolumePlanner {
    pub(in crate::volume_tasks) fn due_conversion(&self, id: VolumeTaskId) -> Option<Transition> {
        let mut tasks = self.tasks.active();
        // Another move could take the same volumes elsewhere.
        tasks.all(|task| !matches!(task.work, VolumeWork::Move(_))).then_some(())?;
        let served = self.state.volumes().mirrors().filter(|one| self.state.volumes().is_served(one));
        let mut candidates =
            served.flat_map(|one| [MirrorPhase::Joining, MirrorPhase::Leaving].map(|phase| (one, phase)));
        candidates.find_map(|(mirror, phase)| {
            let (work, node) = (self.conversion_work(mirror, phase)?, mirror.record.primary);
            // A rollout may be rolled back to other mounts, a command may still fill the volume from them, and a backup
            // with the method `stop` ends soon.
            let is_changing = self.has_passing_user(&work.volumes)
                || work.replicas.iter().any(|(id, slot)| {
                    let rollout = self.state.service(*id).and_then(|one| one.rollout.as_ref());
                    rollout.is_some_and(|one| one.is_in_progress())
                        || self.state.volumes().stopped_for(*id, *slot).is_some()
                });
            let (target, stack) = (work.volumes.join(","), mirror.definition.stack.clone());
            let checked = self.check_conversion(mirror, &work);
            let task = VolumeTask { target, stack, ..self.new_task(id, VolumeWork::Move(work), node) };
            (!is_changing).then(|| match checked {
                Ok(()) => self.enter(&task, TaskStep::Queued),
                Err(reason) => self.fail(&task, &reason),
            })
        })
    }

    /// Whether a command still uses the volumes, or is their only user. The masters forget their node together with it.
    fn has_passing_user(&self, volumes: &[String]) -> bool {
        let users = self
            .state
            .services()
            .filter(|one| one.spec.named_volumes().any(|mount| volumes.contains(&mount.source)));
        let (commands, services): (Vec<_>, Vec<_>) = users.partition(|one| one.purpose.is_some());
        commands.iter().any(|one| {
            services.is_empty()
                || one.deleting
                || self.state.instances_of(one.id).any(|instance| instance.is_live())
        })
    }

    /// The volumes in this phase that are on one node, and their users.
    fn conversion_work(&self, mirror: &Mirror, phase: MirrorPhase) -> Option<MoveWork> {
        let state = &*self.state;
        let node_of = |volume: &String| match phase {
            MirrorPhase::Leaving => Some(mirror.record.primary),
            _ => ordinary_node(state, volume, &[]),
        };
        let due =
            mirror.definition.volumes.keys().filter(|volume| mirror.definition.phase(volume) == Some(phase));
        let from = due.clone().find_map(node_of)?;
        let volumes = Vec::from_iter(due.filter(|volume| node_of(volume) == Some(from)).cloned());
        let users = state.services().filter(|one| {
            !one.deleting && one.spec.named_volumes().any(|mount| volumes.contains(&mount.source))
        });
        let replicas =
            users.flat_map(|one| state.volumes().known_slots(one.id).into_iter().map(|slot| (one.id, slot)));
        Some(MoveWork {
            from,
            replicas: replicas.collect(),
            volumes,
            accepts_change: false,
            may_stop: true,
            stopped_at: Timestamp::default(),
            restarts: 0,
            paused_at: None,
            awaited: Vec::new(),
            successors: None,
            conversion: Some(Conversion { mirror: mirror.name.clone(), phase }),
        })
    }

    fn check_conversion(&self, mirror: &Mirror, work: &MoveWork) -> Result<(), String> {
        let (state, to) = (&*self.state, mirror.record.primary);
        let is_drained =
            |node: &NodeId| state.node(*node).is_some_and(|one| one.availability == Availability::Drained);
        if let Some(node) = [work.from, to].into_iter().find(is_drained) {
            return Err(format!(
                "{} is drained, so the services could not start again",
                state.node_name(node)
            ));
        }
        for &(id, slot) in &work.replicas {
            let Some(service) = state.service(id) else { continue };
            if service.purpose.is_none() {
                check_user(state, &service.spec, &mirror.definition)?;
            }
            let name = state.slot_name(service, slot);
            if let Some(other) = state.volumes().data_node(id, slot).filter(|node| *node != work.from) {
                return Err(format!("{name} has another volume of that name on {}", state.node_name(other)));
            } else if state.volumes().lacks_data(id, slot) {
                return Err(format!("a restore of {name} has not finished: see skein volume tasks"));
            }
        }
        self.check_fit(&work.replicas, to, &[])
    }

    /// See [`Self::continue_move`].
    pub(super) fn continue_conversion(
        &self,
        task: &VolumeTask,
        work: &MoveWork,
        conversion: &Conversion,
    ) -> Option<Transition> {
        let state = &*self.state;
        let fail = |reason: &str| Some(self.abort(task, TaskStep::Failed, reason, false));
        let Some(mirror) =
            state.volumes().mirror(&conversion.mirror).filter(|one| one.record.primary == task.node)
        else {
            return fail("another node has become the primary: deploy again");
        };
        let current = self.conversion_work(mirror, conversion.phase);
        let Some(current) = current.filter(|one| (one.from, &one.volumes) == (work.from, &work.volumes))
        else {
            return fail("its volumes have changed: deploy again");
        };
        if task.step == TaskStep::Writing {
            let MoveWork { from, volumes, replicas, .. } = current;
            let (to, revision, time) = (task.node, state.revision(), work.stopped_at);
            let moved = VolumeMove { replicas, volumes, from, to, revision, time };
            return Some(
                self.switch(task, moved, |moved| VolumeEffect::Converted(moved, conversion.clone())),
            );
        }
        let mut users = state.volumes().instances_using(work.from, &work.volumes);
        let is_held = |(id, slot): &_| state.volumes().stopped_for(*id, *slot).is_some();
        match self.check_conversion(mirror, &current) {
            Ok(()) if users.any(|user| must_finish(state, user)) || current.replicas.iter().any(is_held) => {
                None
            }
            Ok(()) => Some(self.stop_users(
                task,
                MoveWork { restarts: work.restarts, paused_at: work.paused_at, ..current },
            )),
            Err(reason) => fail(&reason),
        }
    }
}
