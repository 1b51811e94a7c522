//! Falls back to stop-first when a successor does not fit alongside its predecessor.
//!
//! Invariant: another replica keeps serving, and the disruption budget applies. Otherwise the successor stays pending
//! until the rollout's progress deadline. An update with the automatic order does not need another replica, because the
//! service could otherwise never be updated.

use std::time::Duration;

use skein_common::{
    instance::Slot,
    service::{UpdateOrder, rollout::RolloutPhase},
};

use super::is_chosen_move;
use crate::orchestrator::{draft::PlanDraft, pulls, rollout_outcome, slots::ServiceSlots, stranded};

/// How long a successor waits for a node that a pool may add.
const POOL_TIMEOUT: Duration = Duration::from_mins(3);

/// For the moves that Skein has chosen.
pub(super) fn of_moves<'a>(draft: &mut PlanDraft<'a>, slots: &mut ServiceSlots<'a>) {
    for (slot, holder, successor) in slots.successions() {
        if successor.node.is_some() || successor.failures > 0 || !is_chosen_move(draft, slots, &holder) {
            continue;
        }
        if !draft.waits_until(successor.created_at + stranded::PLACEMENT_TIMEOUT)
            && can_spare(draft, slots, slot, 1)
        {
            slots.hand_over(draft, slot, "its node is drained, and its successor does not fit alongside it");
        }
    }
}

/// For a start-first update. The predecessor stops only if that makes room, on a node that has the new image. Returns
/// why that node cannot get it.
pub(super) fn of_update<'a>(draft: &mut PlanDraft<'a>, slots: &mut ServiceSlots<'a>) -> Option<String> {
    const REASON: &str = "its successor does not fit alongside it";
    let state = draft.state;
    slots.service.rollout.as_ref().filter(|rollout| rollout.phase == RolloutPhase::Running)?;
    // Its exit may make room.
    if state.instances_of(slots.service.id).any(|one| one.is_lingering()) {
        return None;
    }
    let must_serve = u32::from(slots.policy.order != UpdateOrder::Automatic);
    for (slot, holder, successor) in slots.successions() {
        let is_stuck = successor.node.is_none()
            && successor.failures == 0
            && state.is_current(&successor)
            && !state.is_current(&holder)
            && state.is_serving(&holder)
            && stranded::has_no_room(draft, slots, &successor);
        if !is_stuck || rollout_outcome::awaits_previous_batch(draft, slots) {
            continue;
        }
        let may_grow = state.pools().any(|pool| pool.spec.max > 0);
        if !(may_grow && draft.waits_until(successor.created_at + POOL_TIMEOUT))
            && can_spare(draft, slots, slot, must_serve)
            && let Some(node) = draft.node_after(&holder, successor.generation)
        {
            match pulls::may_stop(draft, slots, slot, Some(node)) {
                Ok(true) => {
                    // Unlike this successor, the next one waits until the predecessor has exited.
                    slots.end_successor(draft, slot, REASON);
                    slots.supersede(draft, slot, REASON);
                }
                Ok(false) => {}
                Err(failure) => return Some(failure),
            }
        }
    }
    None
}

fn can_spare(draft: &PlanDraft<'_>, slots: &ServiceSlots<'_>, slot: Slot, must_serve: u32) -> bool {
    let spec = &slots.service.spec;
    let wanted = spec.replicas().unwrap_or_else(|| u32::try_from(slots.held().count()).unwrap_or(u32::MAX));
    let least = wanted.saturating_sub(spec.max_unavailable(wanted)).max(must_serve);
    let others = slots.live().filter(|other| other.slot != slot && draft.state.is_serving(other)).count();
    others >= usize::try_from(least).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use skein_common::{
        placement::{Affinity, AffinityKind, TopologyKey},
        service::{DisruptionBudget, Mount, MountKind, MountOptions, ServiceMode, ServiceSpec, UpdateOrder},
    };

    use super::*;
    use crate::{orchestrator::dry_run::changes::predict_changes, testing::*};

    /// Updates a service with a replica on each node. Returns the number of updated replicas, the fewest that served,
    /// and what the plan has said about the first.
    fn update(nodes: u32, both: fn(&mut ServiceSpec), new: fn(&mut ServiceSpec)) -> (usize, usize, String) {
        let (mut cluster, mut spec) = (Cluster::new(nodes as usize), replicated("web", nodes));
        spec.update.order = UpdateOrder::StartFirst;
        both(&mut spec);
        let id = cluster.create(spec.clone());
        cluster.settle();
        new(&mut spec);
        let spec = with_image(spec, "web:2");
        let plan =
            predict_changes(&cluster.state, &[spec.clone().into()], &[], cluster.now, &|| true).unwrap();
        cluster.update(id, spec);
        let mut fewest = usize::MAX;
        for _ in 0..60 {
            cluster.plan_out();
            fewest = fewest.min(cluster.live(id).iter().filter(|one| one.is_ready()).count());
            cluster.run_agents();
            cluster.pass(Duration::from_secs(2));
        }
        let updated =
            cluster.live(id).iter().filter(|one| one.is_ready() && cluster.state.is_current(one)).count();
        (updated, fewest, format!("{:?} {}", plan[0].what, plan[0].reason))
    }

    fn one_per_node(spec: &mut ServiceSpec) {
        spec.placement.max_replicas_per_node = Some(1);
    }

    fn large(spec: &mut ServiceSpec) {
        spec.resources.reservation.memory_bytes = 5 * GIB;
    }

    #[test]
    fn a_rule_does_not_count_the_predecessor() {
        let apart = |spec: &mut ServiceSpec| {
            let (service, key) = (spec.name.clone(), TopologyKey::Node);
            spec.placement.affinities =
                vec![Affinity { service, key, direction: AffinityKind::Away, weight: None }];
        };
        for rule in [one_per_node, apart] {
            assert_eq!(update(3, rule, |_| {}), (3, 3, "Replaced ".to_owned()));
        }
    }

    #[test]
    fn a_predecessor_stops_first_if_both_cannot_share_its_node() {
        let with_data = |spec: &mut ServiceSpec| {
            let (source, target, options) =
                ("/srv/data".to_owned(), "/data".to_owned(), MountOptions::default());
            spec.container.mounts.push(Mount {
                kind: MountKind::Bind,
                source,
                target,
                read_only: false,
                options,
            });
        };
        for (updated, fewest, plan) in [update(3, large, |_| {}), update(3, one_per_node, with_data)] {
            assert_eq!((updated, fewest), (3, 2), "{plan}");
            assert!(plan.starts_with("Replaced stops first, because its successor does not fit"), "{plan}");
        }
    }

    #[test]
    fn a_predecessor_stays_if_it_is_needed_or_would_stop_in_vain() {
        for (serving, (updated, fewest, plan)) in [
            (1, update(1, large, |_| {})),
            (2, update(2, large, |spec| spec.disruption = Some(DisruptionBudget::MinAvailable(2)))),
            (2, update(2, large, |spec| spec.resources.reservation.memory_bytes = 50 * GIB)),
        ] {
            assert_eq!((updated, fewest), (0, serving), "{plan}");
            assert!(plan.starts_with("Pending ") && plan.contains("insufficient memory"), "{plan}");
        }
    }

    #[test]
    fn a_predecessor_stays_while_the_new_version_is_monitored() {
        // The second successor of a replicated service would take the node that the first fallback frees.
        let on_each_node = |spec: &mut ServiceSpec| {
            spec.mode = ServiceMode::Global;
            large(spec);
        };
        let (updated, ..) = update(2, on_each_node, |spec| {
            (spec.update.parallelism, spec.update.monitor) = (2, Duration::from_hours(1));
        });
        assert_eq!(updated, 1);
    }
}
