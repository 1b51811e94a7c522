//! Creates the runs of `pre_start` steps and one-off commands, and records their results in the owner.
//!
//! Invariant: a run with local volumes uses the volumes of its owner's first replica.

use std::sync::Arc;

use skein_common::{
    Resources, ServiceId,
    cluster::NetworkMode,
    event::{EventReason, EventSeverity},
    instance::Slot,
    placeholder,
    placement::PlacementPolicy,
    service::{OneOff, ServiceSpec},
};

use super::scheduled_jobs::{MAX_RUNS, new_run};
use crate::{
    apply::{
        ApplyCommandResult, ApplyContext,
        access::owners,
        workloads::service::{changeable, check_free, check_published, resolve},
    },
    command::{CommandOutcome, Precondition, Rejection},
    replay_rules::ReplayRule,
    state::{ClusterState, Service},
    workloads::command_runs::{PendingSteps, RunPurpose, StepLaunch},
};

const FIRST: Slot = Slot::Number(1);

pub(in crate::apply) fn launch_step(step: &mut ApplyContext<'_>, launch: StepLaunch) {
    let Ok(owner) = changeable(step.state, launch.service, None) else { return };
    if owner.is_stopped()
        || owner.next_step() != Some(launch.purpose)
        || step.state.step_run(&owner).is_some()
    {
        return;
    }
    let next = owner.pending_steps().and_then(|steps| owner.spec.pre_start.get(usize::from(steps.next)));
    // If the name is taken, the next plan has another ID.
    if let Some(Ok(name)) =
        next.map(|next| create(step, &owner, launch.run, launch.purpose, next.job(&owner.spec), None))
    {
        let message =
            format!("run {name} started for generation {} of {}", owner.generation, owner.spec.name);
        step.service_event(EventSeverity::Info, EventReason::RunStarted, &owner, message);
    }
}

pub(in crate::apply) fn run_one_off(
    step: &mut ApplyContext<'_>,
    id: ServiceId,
    run: ServiceId,
    one_off: &OneOff,
) -> ApplyCommandResult {
    let owner = changeable(step.state, id, None)?;
    let name = &owner.spec.name;
    if owner.owner.is_some() {
        let message = format!("{name} is a run: specify the service that it belongs to");
        return Precondition::WrongMode.reject(message);
    }
    let others = step.state.runs_of(id).filter(|run| run.purpose == Some(RunPurpose::OneOff));
    if others.filter(|run| run.runs_now() && !run.deleting).count() >= MAX_RUNS {
        let message =
            format!("{name} is already running {MAX_RUNS} one-off commands: wait for one to finish");
        return Precondition::LimitReached.reject(message);
    }
    let own = one_off.own_job().map(|job| admit(step.state, &owner, run, job)).transpose()?;
    let job = own.as_deref().cloned().unwrap_or_else(|| one_off.job(&owner.spec));
    let created = create(step, &owner, run, RunPurpose::OneOff, job, one_off.run_name())?;
    if let Some(spec) = own {
        // Volumes that only the run mounts also belong to the stack.
        owners::record(step.state, &Service { spec, ..owner.clone() });
    }
    let message = format!("run {created} of {name} started by a user");
    step.service_event(EventSeverity::Info, EventReason::RunStarted, &owner, message);
    Ok(CommandOutcome::Service(run))
}

/// Checks and resolves a run's own spec, as an update of its owner would.
fn admit(
    state: &ClusterState,
    owner: &Service,
    run: ServiceId,
    job: ServiceSpec,
) -> Result<Arc<ServiceSpec>, Rejection> {
    if (&job.name, job.stack()) != (&owner.spec.name, owner.spec.stack()) {
        let message = format!("the spec of a run must have the name and the stack of {}", owner.spec.name);
        return Precondition::Immutable.reject(message);
    }
    if state.follows(ReplayRule::RunAliases)
        && job.known_labels().uses_aliases()
        && (state.network_mode() != NetworkMode::Routed || owner.spec.is_proxied())
    {
        return Precondition::WrongMode.reject(format!(
            "a run can share the names of {} only on the kernel path of a routed network: omit --use-aliases",
            job.name
        ));
    }
    check_published(state, run, &job)?;
    resolve(state, &Arc::new(job))
}

/// Returns the name of the run.
fn create(
    step: &mut ApplyContext<'_>,
    owner: &Service,
    id: ServiceId,
    purpose: RunPurpose,
    mut spec: ServiceSpec,
    name: Option<String>,
) -> Result<String, Rejection> {
    let kind = if purpose == RunPurpose::OneOff { "run" } else { "pre-start" };
    // At most 63 characters, like every service name.
    let name = name.unwrap_or_else(|| format!("{:.46}-{kind}-{:06x}", owner.spec.name, id.get() & 0xff_ffff));
    check_free(step.state, id, &name)?;
    spec.name.clone_from(&name);
    placeholder::fill_service(&mut spec.container, owner.id, &owner.spec.name);
    let has_volumes = uses_first_replica(owner, &spec);
    let data_node = if owner.spec.has_local_volumes() {
        step.state.volumes().data_node(owner.id, FIRST)
    } else {
        // The run creates the owner's first volume, which must be next to its other data.
        step.state.volumes().latest_data(owner, owner.generation, FIRST).map(|record| record.node)
    };
    let data_node = data_node.filter(|_| has_volumes);
    // The owner's instances must not keep the run from being placed. But a run that creates the volumes also chooses
    // the node of the first replica, so it needs a node that suits the replica.
    if data_node.is_some() || !has_volumes {
        let PlacementPolicy { constraints, tolerations, home, .. } = spec.placement;
        let affinities = spec.container.options().required_affinities().collect();
        spec.placement =
            PlacementPolicy { constraints, tolerations, affinities, home, ..PlacementPolicy::default() };
        spec.resources.reservation = Resources::default();
    }
    if let Some(node) = data_node {
        step.state.volumes.set_pin((id, FIRST), node);
    }
    let run = new_run(step, owner, id, Arc::new(spec), step.state.time);
    step.put_service(Service { purpose: Some(purpose), ..run });
    Ok(name)
}

fn uses_first_replica(owner: &Service, run: &ServiceSpec) -> bool {
    run.has_local_volumes() && !owner.spec.mode.is_per_node() && owner.spec.schedule.is_none()
}

/// Pins the owner to the volumes that a completed run created, and advances it to its next step.
pub(in crate::apply) fn completed(step: &mut ApplyContext<'_>, run: &Service) {
    let owner = run.purpose.and(run.owner).and_then(|id| step.state.service(id));
    let Some(owner) = owner.cloned() else { return };
    if uses_first_replica(&owner, &owner.spec) && step.state.volumes().data_node(owner.id, FIRST).is_none() {
        let last = step.state.instances_of(run.id).max_by_key(|instance| instance.created_revision);
        let node = last
            .filter(|instance| step.state.volumes().has_volume_data(instance) || owner.spec.backup.is_some())
            .and_then(|instance| instance.node);
        if let Some(node) = node {
            step.state.volumes.set_pin((owner.id, FIRST), node);
        }
    }
    let Some(steps) = owner.pending_steps().filter(|_| owner.next_step() == run.purpose) else { return };
    let next = steps.next.saturating_add(1);
    let pending_steps =
        (usize::from(next) < owner.spec.pre_start.len()).then_some(PendingSteps { next, ..steps });
    step.put_service(Service { pending_steps, ..Service::clone(&owner) });
}
