//! Delays a stop-first replacement until the successor's node has the image and the project files.
//!
//! A successor is placed only after its predecessor has stopped, so the scheduler predicts its node on a copy of the
//! state. Once that node has the image, the predecessor stops, and the successor goes there if it still fits.
//!
//! The nodes of later batches get the image in advance. Their replacements still confirm that it is there.
//!
//! Invariant: a pull that fails or hangs leaves the predecessor running.

use std::collections::BTreeMap;

use skein_common::{
    NodeId,
    instance::{Instance, Slot},
    service::{Generation, ServiceSpec, rollout::RolloutPhase},
};

use super::{
    draft::PlanDraft,
    image_pulls::PullKey,
    rollout_survey::{ReplacementCandidate, RolloutSurvey},
    slots::{ServiceSlots, misplaced},
};
use crate::scheduler::{MoveTarget, PlacementGroup, Scheduler};

/// The nodes of at least this many outdated instances prefetch. All at once would slow down the current batch's pulls.
const MIN_PREFETCHED: usize = 8;

/// Requests the image on the nodes of the next outdated instances, where their successors usually run. This starts once
/// an instance has the new generation, so that a mistyped tag is not pulled everywhere.
pub(super) fn prefetch(draft: &mut PlanDraft<'_>, slots: &ServiceSlots<'_>, survey: &RolloutSurvey) {
    let (state, service, policy) = (draft.state, slots.service, &slots.policy);
    let rollout = service.rollout.as_ref().filter(|rollout| rollout.phase == RolloutPhase::Running);
    let continues = survey.updated > 0 && rollout.is_some_and(|rollout| !rollout.has_canaries(policy));
    let Some(pulls) = draft.pulls.as_mut().filter(|_| continues) else { return };
    let count = usize::try_from(policy.parallelism).unwrap_or(usize::MAX).max(MIN_PREFETCHED);
    for old in survey.candidates.iter().take(count).filter_map(|one| slots.hold(one.slot).instance()) {
        if let Some(node) = old.node.filter(|node| misplaced(node, &service.spec).is_none())
            && state.spec(service.id, old.generation).map(|spec| content(spec))
                != Some(content(&service.spec))
        {
            pulls.prefetch(PullKey::new(service, service.generation, node.id));
        }
    }
}

/// Replaces the candidates whose successors can start without a pull. Returns why an update cannot continue, if no
/// suitable node can pull the image.
pub(super) fn replace_when_pulled<'a>(
    draft: &mut PlanDraft<'a>,
    slots: &mut ServiceSlots<'a>,
    candidates: &[ReplacementCandidate],
) -> Option<String> {
    let nodes = predict_nodes(draft, slots, candidates);
    let mut failure = None;
    for candidate in candidates {
        match may_stop(draft, slots, candidate.slot, nodes.get(&candidate.slot).copied()) {
            Ok(true) => slots.supersede(draft, candidate.slot, &candidate.reason),
            Err(reason) if slots.generation(candidate.slot) == slots.service.generation => {
                failure = Some(reason);
            }
            Ok(false) | Err(_) => {}
        }
    }
    failure
}

/// Whether the predicted node has the image, or why it cannot get it.
pub(super) fn may_stop(
    draft: &mut PlanDraft<'_>,
    slots: &ServiceSlots<'_>,
    slot: Slot,
    predicted: Option<NodeId>,
) -> Result<bool, String> {
    let (state, service) = (draft.state, slots.service);
    let (Some(pulls), Some(old)) = (&mut draft.pulls, slots.hold(slot).instance()) else { return Ok(true) };
    let old_node = old.node.map(|node| node.id);
    // A successor that has to preempt has no predicted node. Any node can show that the image exists.
    let Some(node) = predicted.or(old_node) else { return Ok(true) };
    let key = PullKey::new(service, slots.generation(slot), node);
    let image = |generation| state.spec(service.id, generation).map(|spec| content(spec));
    let is_running_there = old_node == Some(node) && image(old.generation) == image(key.generation);
    if is_running_there || pulls.require(key) {
        pulls.targets.extend(predicted.map(|node| ((service.id, slot), node)));
        return Ok(true);
    }
    pulls.failure(key).cloned().map_or(Ok(false), Err)
}

/// The image and the project files.
fn content(spec: &ServiceSpec) -> (&String, Vec<&String>) {
    let files = spec.container.mounts.iter().filter_map(|mount| mount.options.files.as_ref());
    (&spec.container.image, files.collect())
}

/// Where the successors would run if the candidates, and the instances that are already stopping, were gone.
fn predict_nodes(
    draft: &PlanDraft<'_>,
    slots: &ServiceSlots<'_>,
    candidates: &[ReplacementCandidate],
) -> BTreeMap<Slot, NodeId> {
    let (service, mut nodes) = (slots.service, BTreeMap::new());
    let Some(pulls) = draft.pulls.as_ref().filter(|_| !candidates.is_empty()) else { return nodes };
    let replaced: Vec<_> = candidates.iter().filter_map(|one| slots.hold(one.slot).instance()).collect();
    let records = || slots.all().flat_map(|(_, records)| records);
    let stopping = records().filter(|one| !one.is_live() && one.occupies().is_some());
    let future = stopping.chain(&replaced).fold(draft.state.clone(), |state, gone| state.without(gone.id));

    // Instances that are already pending get their nodes first.
    let mut groups = BTreeMap::<Generation, Vec<&Instance>>::new();
    for instance in records().filter(|one| one.is_live() && one.node.is_none()).chain(&replaced) {
        groups.entry(slots.generation(instance.slot)).or_default().push(instance);
    }
    let mut scheduler = Scheduler::new(&future).with_measured(draft.measured);
    for (generation, instances) in groups {
        let Some(spec) = draft.state.spec(service.id, generation) else { continue };
        let failed = pulls.failed_nodes(service, generation);
        let items = instances.iter().map(|instance| {
            let mut item = draft.successor_item(instance, generation);
            // After a failure, replicas stay on their nodes if they can. A mistyped tag therefore fails after two
            // nodes, and an image that exists only on the service's nodes is found.
            if let Some(to) = instance.node.filter(|_| !failed.is_empty() && item.pinned.is_none()) {
                item.bound = Some(MoveTarget { to, from: None });
            }
            item.failed_on.extend(&failed);
            item
        });
        let group = PlacementGroup { service: service.id, items: items.collect(), spec };
        for (instance, decision) in instances.iter().zip(scheduler.place(&group)) {
            if let Ok(placed) = decision {
                nodes.insert(instance.slot, placed.node);
            }
        }
    }
    nodes
}

#[cfg(test)]
mod tests;
