//! Decides when a tag is looked up and when its new digest is deployed, and advances the operation that does it.
//!
//! Invariant: an update changes one tag of one stack, so that a failure has one suspect.
//!
//! See `outcome` for what becomes of an attempt, and `docs/design/image-updates.md` for the rationale.

mod outcome;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::{
    OperationId, Revision, Timestamp,
    cause::RegistryRefusal,
    image::registry,
    node::Liveness,
    placement::constraint::Constraint,
    random::mix,
    service::{Mount, ServiceSpec, Storage, traffic::TRAFFIC_WATCH},
};
use skein_master_state::{
    ClusterState,
    seal::CopyPurpose,
    state::Service,
    storage::{
        operations::{Operation, OperationKind, OperationState, OperationStep, StepWork},
        volume_tasks::VolumeEffect,
    },
    workloads::{
        deployments::{DeployStack, DeploymentInfo},
        image_updates::{FollowedTag, ImageUpdate, UpdateState},
    },
};

use super::{
    OperationKey, Transition, VolumePlanner,
    copies::{CopyPlan, CopyRequest, CopySurvey},
    operations::StepStart,
    replaces_volumes, shortened,
};

const LOOKUP_INTERVAL: Duration = Duration::from_hours(24);
/// The first delay after a failed lookup. It doubles, and starts at an hour after a rate limit.
const LOOKUP_BACKOFF: Duration = Duration::from_mins(15);
/// A postponed update may already have restored everything once.
const RETRY_AFTER: Duration = Duration::from_hours(6);
/// A deployment can wait for a user, such as with a canary. The other stacks then get their turn.
const RELEASED_WITHIN: Duration = Duration::from_hours(6);
const KEPT_UPDATES: usize = 32;

/// Updates a stack to the digest that its record of the tag has.
#[derive(Debug, Clone)]
pub struct UpdateRequest {
    pub key: OperationKey,
    pub tag: FollowedTag,
    pub skips_rehearsal: bool,
}

impl UpdateRequest {
    #[must_use]
    pub fn cannot_rehearse(&self, cause: &str) -> String {
        let FollowedTag { stack, tag, .. } = &self.tag;
        format!(
            "{stack} has data, and cannot be rehearsed: {cause}. To update it anyway, run skein image update {stack} \
             {tag} --skip-rehearsal"
        )
    }
}

fn is_rate_limited(tag: &FollowedTag) -> bool {
    RegistryRefusal::of(&tag.error) == Some(RegistryRefusal::RateLimited)
}

fn next_lookup(tag: &FollowedTag) -> Option<Timestamp> {
    let doublings = tag.failures.saturating_sub(1).min(8) + 2 * u32::from(is_rate_limited(tag));
    let delay = if tag.failures == 0 { LOOKUP_INTERVAL } else { LOOKUP_BACKOFF * (1 << doublings) };
    Some(tag.checked_at? + delay.min(LOOKUP_INTERVAL))
}

fn data_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.kept_writes().filter(|mount| !matches!(mount.storage(), Storage::SystemPath))
}

/// If the stack has rejected this reference, the one that its deployments keep instead, and the reason.
#[must_use]
pub fn kept_image(state: &ClusterState, stack: &str, reference: &str) -> Option<(String, String)> {
    let is_rejected = |one: &ImageUpdate| one.reference == reference && one.state == UpdateState::Rejected;
    let tag =
        state.volume_tasks().tags().find(|tag| tag.stack == stack && tag.updates.iter().any(is_rejected))?;
    let latest = state.followers(tag).max_by_key(|one| one.user_revision)?;
    let reason = format!(
        "its new digest was rejected; to try it again, run skein image update {stack} {} --retry",
        tag.tag
    );
    let is_unused = state.followers(tag).all(|one| one.spec.container.image != reference);
    is_unused.then(|| (latest.spec.container.image.clone(), reason))
}

impl VolumePlanner {
    /// Selects the nodes that look up a tag. Stacks share the result, so one whose nodes are down must not block the others.
    #[must_use]
    pub fn lookup_constraints(&self, tag: &FollowedTag) -> Vec<Constraint> {
        let ready = || self.state.nodes().filter(|node| node.liveness == Liveness::Ready);
        let mut all = self.state.followers(tag).map(|one| &one.spec.placement.constraints);
        all.find(|own| ready().any(|node| node.satisfies(*own))).cloned().unwrap_or_default()
    }

    /// A registry that has limited the rate is not queried for any tag until the backoff has passed.
    #[must_use]
    pub fn due_lookup(&self) -> Option<FollowedTag> {
        let tags = self.state.followed_tags();
        let is_due = |tag: &FollowedTag| next_lookup(tag) <= Some(self.now);
        let limited = tags.iter().filter(|tag| is_rate_limited(tag) && !is_due(tag));
        let limited: BTreeSet<_> = limited.map(|tag| registry(&tag.tag)).collect();
        let mut open =
            tags.iter().filter(|tag| !self.agents.is_empty() && !limited.contains(registry(&tag.tag)));
        open.find(|tag| is_due(tag) || (tag.failures == 0 && !self.is_looked_up(tag))).cloned()
    }

    /// Records the reference of a tag, or why it has none, for all stacks that follow it.
    #[must_use]
    pub fn looked_up(&self, name: &str, result: Result<&str, &str>) -> Transition {
        let record = |mut tag: FollowedTag| {
            tag.checked_at = Some(self.now);
            match result {
                Err(error) => (tag.failures, tag.error) = (tag.failures + 1, shortened(error)),
                Ok(latest) => {
                    let running = self.state.followers(&tag).map(|one| one.spec.container.image.clone());
                    let known: BTreeSet<_> = running.chain([latest.to_owned()]).collect();
                    tag.updates.retain(|one| one.reference == latest || !one.state.is_pending());
                    if known.len() > 1 && tag.updates.iter().all(|one| one.reference != latest) {
                        let (reference, first_seen_at, changed_at) = (latest.to_owned(), self.now, self.now);
                        let new = ImageUpdate { reference, first_seen_at, changed_at, ..Default::default() };
                        tag.updates.insert(0, new);
                        tag.updates.truncate(KEPT_UPDATES);
                    }
                    (tag.latest, tag.known, tag.failures, tag.error) =
                        (latest.to_owned(), known, 0, String::new());
                }
            }
            VolumeEffect::Followed(Arc::new(tag))
        };
        let tags = self.state.followed_tags().into_iter().filter(|tag| tag.tag == name);
        self.record(tags.map(record).collect())
    }

    /// Otherwise a user may have deployed a newer digest than the recorded one, which would be a downgrade.
    fn is_looked_up(&self, tag: &FollowedTag) -> bool {
        tag.failures == 0
            && self.state.followers(tag).all(|one| tag.known.contains(&one.spec.container.image))
    }

    /// The tag whose automatic update has waited longest.
    #[must_use]
    pub fn due_update(&self) -> Option<FollowedTag> {
        let due = self.tasks.tags().filter_map(|tag| {
            let update = tag.current().filter(|one| one.state.is_pending())?;
            let may_retry =
                update.state == UpdateState::Waiting || update.changed_at + RETRY_AFTER <= self.now;
            (may_retry && self.reason_to_wait(tag, update).is_none()).then_some((update.changed_at, tag))
        });
        due.min_by_key(|(since, _)| *since).map(|(_, tag)| tag.clone())
    }

    /// Why a pending update does not start automatically.
    #[must_use]
    pub fn reason_to_wait(&self, tag: &FollowedTag, update: &ImageUpdate) -> Option<String> {
        let own = self.state.followers(tag).find_map(|service| {
            let (name, policy) = (&service.spec.name, service.spec.image_updates.as_ref()?);
            let due = update.first_seen_at + policy.min_age;
            let good = self.state.deployments(&tag.stack).iter().filter(|one| one.is_good());
            let is_return = service.spec.container.image != update.reference
                && good
                    .flat_map(|one| &one.services)
                    .any(|one| one.id == service.id && one.spec.container.image == update.reference);
            let reason = match policy.is_automatic {
                false => format!("{name} has updates: notify"),
                true if is_return => {
                    format!("{name} has run it before, and its data may have been migrated since")
                }
                true if self.now < due => format!("it reaches its minimum age at {due}"),
                true if !policy.is_open(self.now) => format!("{name} is outside its schedule"),
                true => return None,
            };
            Some(format!("{reason}; to apply it now, run skein image update {} {}", tag.stack, tag.tag))
        });
        // Only the latest deployment can be rolled back on its own.
        let is_unsettled = |other: &FollowedTag, one: &ImageUpdate| {
            let is_watched = other.tag != tag.tag && self.now < one.changed_at + TRAFFIC_WATCH;
            one.state == UpdateState::Paused || (one.state == UpdateState::Applied && is_watched)
        };
        own.or_else(|| self.obstacle_to_update(tag, None)).or_else(|| {
            let mut others = self.tasks.tags().filter(|other| other.stack == tag.stack);
            let other = others.find(|other| other.updates.iter().any(|one| is_unsettled(other, one)))?;
            Some(format!("the last update of {} is paused, or is still being judged", other.tag))
        })
    }

    /// What even a user's request must wait for. `own` is the operation that asks.
    fn obstacle_to_update(&self, tag: &FollowedTag, own: Option<OperationId>) -> Option<String> {
        let (state, stack) = (&*self.state, &tag.stack);
        let services = || state.services_of_stack(stack);
        let is_other = |one: &Operation| one.kind == OperationKind::UpdateImage && Some(one.id) != own;
        let is_replaced = self.tasks.active().any(|task| task.stack == *stack && replaces_volumes(task));
        Some(if is_replaced || state.recovery().is_some() || self.restore_of_stack(stack).is_some() {
            format!("the data of {stack} is being restored or moved")
        } else if let Some(one) = services().find(|one| one.is_stopped() && one.spec.replicas() != Some(0)) {
            format!("{} is stopped", one.spec.name)
        } else if state.deployments(stack).last().is_none_or(|latest| !latest.is_good())
            || state.deployments(stack).iter().any(|one| one.is_in_progress())
            || services().any(|one| one.rolls_out_from().is_some())
        {
            format!(
                "the last deployment or rollout of {stack} has not succeeded: see skein stack history {stack}"
            )
        } else if let Some(name) = state.changed_by_hand(stack).first() {
            format!("{name} was changed outside a deployment: deploy {stack} again")
        } else if !self.is_looked_up(tag) {
            format!("the digest of {} is not confirmed: see skein image updates {stack}", tag.tag)
        } else if self.tasks.active_operations().any(is_other) {
            "another update is running: see skein operation ls".to_owned()
        } else {
            return None;
        })
    }

    /// The deployment of the services that do not run the tag's digest.
    fn update_deployment(&self, tag: &FollowedTag, own: Option<OperationId>) -> Result<DeployStack, String> {
        self.obstacle_to_update(tag, own).map_or(Ok(()), Err)?;
        let latest =
            self.state.deployments(&tag.stack).last().map(|one| one.info.clone()).unwrap_or_default();
        let (mut file, mut services) = (latest.compose_file.to_string(), Vec::new());
        for service in self.state.followers(tag).filter(|one| one.spec.container.image != tag.latest) {
            let mut spec = self.state.declared_spec(service, service.generation);
            file = file.replace(&spec.container.image, &tag.latest);
            Arc::make_mut(&mut spec).container.image.clone_from(&tag.latest);
            services.push(spec);
        }
        services
            .first()
            .ok_or_else(|| format!("no service of {} is waiting for {}", tag.stack, tag.latest))?;
        let (message, compose_file) = (format!("update of {}", tag.tag), file.into());
        let info = DeploymentInfo { message, compose_file, commit: latest.commit, ..Default::default() };
        Ok(DeployStack { stack: tag.stack.clone(), services, info, ..Default::default() })
    }

    /// An image may declare a volume that the spec does not list.
    fn has_data(&self, service: &Service) -> bool {
        let mut volumes = self.state.instances_of(service.id).flat_map(|one| &one.observed.volumes);
        data_mounts(&service.spec).next().is_some()
            || volumes.any(|volume| volume.anonymous && !service.spec.is_disposable(&volume.target))
    }

    /// The copy that must be surveyed for [`Self::plan_update`]; `None` = there is no rehearsal.
    ///
    /// # Errors
    /// Why the update cannot start now.
    pub fn rehearsal_for(&self, request: &UpdateRequest) -> Result<Option<CopyRequest>, String> {
        let (release, stack) = (Some(self.update_deployment(&request.tag, None)?), &request.tag.stack);
        let key = OperationKey { id: OperationId::from_random(mix(request.key.id.get())), fingerprint: 0 };
        let is_needed =
            !request.skips_rehearsal && self.state.services_of_stack(stack).any(|one| self.has_data(one));
        Ok(is_needed
            .then(|| CopyRequest { release, ..CopyRequest::new(key, CopyPurpose::Rehearsal, stack.clone()) }))
    }

    /// A rehearsal proves nothing if it lacks data, or the new image. No copy runs scheduled jobs.
    fn plan_rehearsal(
        &self,
        tag: &FollowedTag,
        copy: &CopyRequest,
        survey: &CopySurvey,
    ) -> Result<CopyPlan, String> {
        let plan = self.plan_copy(copy, survey)?;
        let unsaved = self.state.services_of_stack(&tag.stack).map(|one| &one.spec).find_map(|spec| {
            let mount = data_mounts(spec).find(|mount| !spec.storage_of(mount).is_saved())?;
            Some(format!("no backup has {} of {}", mount.target, spec.name))
        });
        if let Some(data) = plan.uncovered.first().cloned().or(unsaved) {
            return Err(format!("{data}, and it is not listed in x-skein.data.disposable"));
        }
        let is_copied = |one: &Service| {
            plan.deploy.services.iter().any(|own| own.name == plan.seal.own_name(&one.spec.name))
        };
        let runs = self.state.followers(tag).any(|one| is_copied(one));
        match self.state.followers(tag).find(|one| !(is_copied(one) || (runs && one.spec.schedule.is_some())))
        {
            Some(omitted) => Err(format!("a sealed copy omits {}", omitted.spec.name)),
            None => Ok(plan),
        }
    }

    /// Returns the operation, and the transition that starts it along with its rehearsal. It takes another backup after
    /// the rehearsal, so that a restore would lose few writes.
    ///
    /// # Errors
    /// Why the update cannot start now.
    pub fn plan_update(
        &self,
        request: &UpdateRequest,
        survey: &CopySurvey,
    ) -> Result<(Operation, Transition), String> {
        let (tag, update) = self.update_to(&request.tag.stack, &request.tag.latest)?;
        let plan = self.rehearsal_for(request)?.map(|copy| self.plan_rehearsal(tag, &copy, survey));
        let plan = plan.transpose().map_err(|cause| request.cannot_rehearse(&cause))?;
        let step = |work| OperationStep::new(tag.stack.clone(), work);
        let mut steps = Vec::from_iter(plan.iter().map(|plan| step(StepWork::Rehearse(plan.operation.id))));
        let first = steps.len();
        for mut backup in self.backup_steps(&tag.stack) {
            backup.after = (0..first).chain(backup.after.iter().map(|earlier| earlier + first)).collect();
            steps.push(backup);
        }
        let release = step(StepWork::Release { reference: tag.latest.clone(), since: self.state.revision() });
        steps.push(OperationStep { after: (0..steps.len()).collect(), ..release });
        let operation = self.new_operation(request.key, OperationKind::UpdateImage, tag.stack.clone(), steps);
        let mut next = self.start_operation(operation.clone());
        let attempt = ImageUpdate {
            operation: Some(operation.id),
            deployment: None,
            log: Vec::new(),
            ..update.clone()
        };
        next.update.effects.push(self.set_state(tag, attempt, UpdateState::Updating, ""));
        next.update.effects.extend(plan.iter().flat_map(|plan| self.start_copy(plan).update.effects));
        Ok((operation, next))
    }

    /// Records that an automatic update could not start.
    #[must_use]
    pub fn postpone_update(&self, planned: &FollowedTag, reason: &str) -> Option<Transition> {
        let (tag, update) = self.update_to(&planned.stack, &planned.latest).ok()?;
        let postponed = self.set_state(tag, update.clone(), UpdateState::Postponed, reason);
        update.state.is_pending().then(|| self.record(vec![postponed]))
    }

    fn update_to(&self, stack: &str, reference: &str) -> Result<(&FollowedTag, &ImageUpdate), String> {
        let mut tags = self.tasks.tags().filter(|tag| tag.stack == stack);
        let found =
            tags.find_map(|tag| Some((tag, tag.updates.iter().find(|one| one.reference == reference)?)));
        found.ok_or_else(|| format!("{stack} no longer follows {reference}"))
    }

    fn set_state(
        &self,
        tag: &FollowedTag,
        update: ImageUpdate,
        state: UpdateState,
        reason: &str,
    ) -> VolumeEffect {
        let mut tag = tag.clone();
        if let Some(known) = tag.updates.iter_mut().find(|one| one.reference == update.reference) {
            *known = ImageUpdate { state, reason: shortened(reason), changed_at: self.now, ..update };
        }
        VolumeEffect::Followed(Arc::new(tag))
    }

    pub(super) fn await_rehearsal(&self, step: &OperationStep, id: OperationId) -> Result<StepStart, String> {
        let rehearsal = self.tasks.operation(id).ok_or("the result of the rehearsal is no longer known")?;
        match rehearsal.steps.iter().find(|step| step.is_unsuccessful()) {
            _ if step.state == OperationState::Waiting => Ok(StepStart::Begin(Vec::new())),
            _ if rehearsal.is_active() => Ok(StepStart::Wait),
            Some(failed) => {
                Err(format!("the rehearsal {id} did not succeed: {}: {}", failed.target, failed.message))
            }
            None => Ok(StepStart::Done(Vec::new())),
        }
    }

    /// The progress of the rehearsal for which the step is waiting.
    #[must_use]
    pub fn rehearsal_activity(&self, step: &OperationStep) -> Option<String> {
        let StepWork::Rehearse(id) = step.work else { return None };
        let steps = &self.tasks.operation(id).filter(|_| !step.is_finished())?.steps;
        let position = steps.iter().position(|step| !step.is_finished())?;
        Some(format!("step {} of {} ({})", position + 1, steps.len(), steps[position].target))
    }

    /// The record follows the deployment, even if the operation is canceled.
    pub(super) fn continue_release(
        &self,
        operation: &Operation,
        step: &OperationStep,
        (reference, since): (&str, Revision),
    ) -> Result<StepStart, String> {
        let (tag, update) = self.update_to(&operation.target, reference)?;
        match (update.state, step.started_at) {
            (UpdateState::Updating, None) if tag.latest != reference => {
                Err("the tag has moved again".to_owned())
            }
            (UpdateState::Updating, None) => {
                let deploy = DeployStack {
                    unchanged_since: Some(since),
                    ..self.update_deployment(tag, Some(operation.id))?
                };
                let deployment = self.state.deployments(&tag.stack).last().map(|latest| latest.number + 1);
                let backup_at = operation.steps.iter().filter_map(|step| step.backup()?.created_at).max();
                let attempt = ImageUpdate { deployment, backup_at, ..update.clone() };
                let record = self.set_state(tag, attempt, update.state, "");
                self.try_effects(vec![VolumeEffect::DeployUpdate(Arc::new(deploy)), record])
                    .map(StepStart::Begin)
            }
            (UpdateState::Updating, Some(at)) if self.now < at + RELEASED_WITHIN => Ok(StepStart::Wait),
            (UpdateState::Updating, _) => Err("its deployment is still in progress".to_owned()),
            (UpdateState::Applied, _) => Ok(StepStart::Done(Vec::new())),
            _ => Err(update.reason.clone()),
        }
    }
}
