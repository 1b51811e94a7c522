//! Service metrics: desired and actual instances, resource usage, and load.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    InstanceId, Timestamp,
    metric::{MetricLabels, usage::InstanceUsage},
    service::{JobPhase, rollout::RolloutPhase, traffic::TRAFFIC_WATCH},
};
use skein_master_state::{
    ClusterState,
    state::Service,
    status::{ServiceStatus, last_oom_kill},
    storage::{copies::DrillOutcome, mirrors::protocol::Progress, volume_tasks::VolumeWork},
    workloads::image_updates::UpdateState,
};

use super::{ClusterFacts, QUANTILES, SampleCollector, cores, float, seconds_since, service_labels};

/// As long as an agent warns about a killed child process.
const RECENT_KILL: Duration = Duration::from_mins(10);

pub(super) fn write(samples: &mut SampleCollector, facts: &ClusterFacts<'_>) {
    let uploads =
        facts.state.volume_tasks().all().filter(|task| task.work == VolumeWork::Upload && !task.is_active());
    let has_failed = uploads.max_by_key(|task| task.deadline).is_some_and(|task| !task.problem.is_empty());
    let is_uploading = facts.state.settings().config.volume_backups.uploads();
    samples.put_bool("skein_volume_upload_failed", &MetricLabels::default(), is_uploading && has_failed);
    if let Some(task) = facts.state.volume_tasks().last_verification() {
        let none = MetricLabels::default();
        samples.put_bool("skein_volume_verification_failed", &none, !task.problem.is_empty());
        samples.count("skein_volume_verification_timestamp_seconds", &none, task.deadline.unix_ms() / 1_000);
    }
    write_drills(samples, facts.state);
    write_image_updates(samples, facts.state);
    for service in facts.state.services().filter(|service| !service.deleting) {
        let labels = service_labels(facts.state, service.id);
        let status = ServiceStatus::of(facts.state, service);
        write_service_status(samples, facts, service, &labels, &status);
        write_oom_kills(samples, facts, service, &labels);
        write_rollout(samples, facts, service, &labels);
        write_usage(samples, facts.state, facts.usage, service, &labels);
        if !service.spec.ports.is_empty() || !service.spec.routes.is_empty() {
            write_load(samples, facts, service, &labels);
        }
        write_backups(samples, facts.state, service, &labels);
        write_replication(samples, facts.state, service, &labels);
        super::kube::write(samples, service, &status);
        if let Some(policy) = &service.spec.autoscale {
            samples.count("skein_autoscale_min", &labels, policy.min.into());
            samples.count("skein_autoscale_max", &labels, policy.max.into());
            samples.count("skein_autoscale_desired", &labels, status.expected().into());
            let last = service.autoscale.as_ref().and_then(|state| state.last.as_ref());
            let is_broken = last.is_some_and(|last| last.broken) && !service.is_stopped();
            samples.put_bool("skein_autoscale_metric_broken", &labels, is_broken);
        }
    }
}

fn write_image_updates(samples: &mut SampleCollector, state: &ClusterState) {
    for tag in state.volume_tasks().tags().filter(|tag| state.followers(tag).next().is_some()) {
        let name = match tag.current().map(|update| update.state) {
            None => continue,
            Some(UpdateState::Waiting) if !state.is_updated_automatically(tag) => "available",
            Some(UpdateState::Waiting) => "waiting",
            Some(UpdateState::Postponed) => "postponed",
            Some(UpdateState::Updating) => "updating",
            Some(UpdateState::Applied) => "applied",
            Some(UpdateState::Rejected) => "rejected",
            Some(UpdateState::Paused) => "paused",
        };
        let labels =
            MetricLabels::from([("stack", tag.stack.as_str()), ("image", tag.tag.as_str()), ("state", name)]);
        samples.put_bool("skein_image_update", &labels, true);
    }
}

fn write_drills(samples: &mut SampleCollector, state: &ClusterState) {
    for (stack, drills) in state.volume_tasks().drills() {
        let Some(last) = drills.last.as_ref().filter(|_| state.services_of_stack(stack).next().is_some())
        else {
            continue;
        };
        let labels = MetricLabels::from([("stack", stack.as_str())]);
        samples.put_bool("skein_stack_drill_failed", &labels, last.outcome == DrillOutcome::Failed);
        samples.known(
            "skein_stack_drill_restore_seconds",
            &labels,
            last.restore_time.map(|time| time.as_secs()),
        );
        samples.count("skein_stack_drill_timestamp_seconds", &labels, last.at.unix_ms() / 1_000);
    }
}

fn write_replication(
    samples: &mut SampleCollector,
    state: &ClusterState,
    service: &Service,
    labels: &MetricLabels,
) {
    let volumes = state.volumes();
    let Some(mirror) = volumes.mirror_of(&service.spec) else {
        // Its conversion has not finished, or has failed.
        let is_requested = service.spec.replication_requests().any(|(_, request)| request.replicated);
        return samples.known("skein_service_volume_copies", labels, is_requested.then_some(1));
    };
    let (status, is_served) = (mirror.status(), volumes.is_served(mirror));
    let copies = u64::from(is_served) + u64::from(is_served && volumes.can_fail_over(mirror));
    samples.count("skein_service_volume_copies", labels, copies);
    samples.put_bool("skein_service_volume_frozen", labels, status.is_frozen);
    let progress = status.progress.map(|(Progress::Copying(percent) | Progress::Comparing(percent))| percent);
    for (name, percent) in [
        ("skein_service_volume_used_ratio", status.used_percent),
        ("skein_service_volume_sync_ratio", progress),
    ] {
        percent.into_iter().for_each(|percent| samples.put(name, labels, f64::from(percent) / 100.0));
    }
}

/// Reports the replica whose last successful backup is oldest. For a replica without one, the deadline counts from its
/// first failed backup, or else from the service's last update.
fn write_backups(
    samples: &mut SampleCollector,
    state: &ClusterState,
    service: &Service,
    labels: &MetricLabels,
) {
    let policy = state.backup_policy(service);
    if policy.is_none() && !service.spec.has_local_volumes() {
        return;
    }
    let live = state.instances_of(service.id).filter(|instance| instance.is_live());
    let known: Vec<_> = live.map(|instance| state.volumes().backups_of(service.id, instance.slot)).collect();
    if known.iter().any(|one| *one != Default::default()) {
        let has_failed = known.iter().any(|one| one.incomplete || one.failed_restore.is_some());
        samples.put_bool("skein_service_restore_failed", labels, has_failed);
    }
    if policy.is_none_or(|policy| !policy.is_scheduled()) {
        return;
    }
    let slots: Vec<_> = match service.spec.is_dumped() {
        // A replica that cannot be placed misses its dumps, too.
        true => state.instances_of(service.id).filter(|one| one.is_live()).map(|one| one.slot).collect(),
        false => state.volumes().saved_replicas(service).into_iter().map(|(slot, _)| slot).collect(),
    };
    let known: Vec<_> = slots.iter().map(|slot| state.volumes().backups_of(service.id, *slot)).collect();
    let is_suspended = state.settings().may_share_backups
        || slots.iter().zip(&known).any(|(slot, one)| match one.last {
            Some(_) => {
                one.latest().is_some_and(|last| last.omits_host_paths)
                    || !state.volumes().missing_from_backups(service, *slot).is_empty()
            }
            None => one.failure.is_some(),
        });
    samples.put_bool("skein_service_backup_suspended", labels, is_suspended);
    if let Some(pause) =
        known.iter().filter_map(|one| one.latest().map(|last| last.pause).max(one.exceeded_pause())).max()
    {
        let limit = state.settings().config.volume_backups.max_pause_seconds();
        samples.put("skein_service_backup_pause_ratio", labels, pause.as_secs_f64() / f64::from(limit));
    }
    let seconds = |at: Timestamp| at.unix_ms() / 1_000;
    let last = known.iter().map(|one| one.last).min().flatten();
    samples.known("skein_service_backup_last_success_timestamp_seconds", labels, last.map(seconds));
    let overdue = slots.iter().zip(&known).filter_map(|(slot, one)| {
        let failure = one.failure.as_ref().map(|failure| failure.since);
        state.volumes().backup_overdue_at(service, *slot, one.last.or(failure).unwrap_or(service.updated_at))
    });
    let overdue = overdue.min();
    samples.known("skein_service_backup_overdue_timestamp_seconds", labels, overdue.map(seconds));
}

fn write_oom_kills(
    samples: &mut SampleCollector,
    facts: &ClusterFacts<'_>,
    service: &Service,
    labels: &MetricLabels,
) {
    let victims = facts.state.instances_of(service.id).filter(|one| {
        let has_lost_child =
            one.observed.warns && one.observed.known_cause().is_oom_kill() && facts.state.is_serving(one);
        has_lost_child || last_oom_kill(one).is_some_and(|at| facts.now.since(at) < RECENT_KILL)
    });
    for node in victims.filter_map(|one| one.node).collect::<BTreeSet<_>>() {
        samples.put("skein_service_oom_killed", &labels.with("node", facts.state.node_name(node)), 1.0);
    }
}

fn write_service_status(
    samples: &mut SampleCollector,
    facts: &ClusterFacts<'_>,
    service: &Service,
    labels: &MetricLabels,
    status: &ServiceStatus,
) {
    let spec = &service.spec;
    let info = labels
        .with("service_id", service.id.to_string())
        .with("mode", spec.mode.name())
        .with("image", &spec.container.image)
        .with("generation", service.generation.0.to_string());
    samples.put("skein_service_info", &info, 1.0);
    samples.count("skein_service_desired", labels, status.expected().into());
    samples.count("skein_service_running", labels, status.running.into());
    samples.count("skein_service_ready", labels, status.ready.into());
    samples.count("skein_service_updated", labels, status.updated.into());
    samples.count("skein_service_pending", labels, status.pending.into());
    if spec.mode.is_job() {
        samples.count("skein_job_completed", labels, status.completed.into());
        let failed = service.job.as_ref().is_some_and(|run| run.phase == JobPhase::Failed);
        samples.put_bool("skein_job_failed", labels, failed);
        if service.owner.is_none() {
            write_job_health(samples, facts, service, labels);
        }
    } else {
        samples.count("skein_service_missing", labels, status.missing(facts.now).into());
        samples.put_bool("skein_service_unavailable", labels, status.is_unavailable(facts.now));
    }
    let happened = facts.tally.of(service.id);
    samples.count("skein_service_restarts_total", labels, happened.restarts);
    samples.count("skein_service_failures_total", labels, happened.failures);
    samples.count("skein_service_crashes_total", labels, happened.crashes);
    let oom_kills = facts.state.sizing(service.id).map_or(0, |sizing| sizing.history.oom_kills);
    samples.count("skein_service_oom_kills_total", labels, oom_kills.into());
}

/// Sums up the runs of a job under its own name, so that one alert lasts from a failure until the next success.
fn write_job_health(
    samples: &mut SampleCollector,
    facts: &ClusterFacts<'_>,
    job: &Service,
    labels: &MetricLabels,
) {
    let state = facts.state;
    // The backoff before a retry does not count.
    let cannot_start = |run: &Service| {
        let mut live = state.instances_of(run.id).filter(|instance| instance.is_live()).peekable();
        live.peek().is_some()
            && live.all(|instance| instance.node.is_none() && instance.not_before <= facts.now)
    };
    let (has_failed, is_blocked) = match job.spec.schedule.as_ref().zip(job.schedule) {
        _ if job.is_stopped() => (false, false),
        Some((schedule, _)) if schedule.suspend => (false, false),
        Some((_, progress)) => {
            let latest = state.active_runs(job.id).map(|run| run.scheduled_for).max();
            let is_overdue = latest.is_some_and(|due| due < progress.last);
            (progress.last_run_failed, is_overdue || state.active_runs(job.id).any(|run| cannot_start(run)))
        }
        None => (job.job.as_ref().is_some_and(|run| run.phase == JobPhase::Failed), cannot_start(job)),
    };
    samples.put_bool("skein_job_last_run_failed", labels, has_failed);
    samples.put_bool("skein_job_blocked", labels, is_blocked);
}

fn write_rollout(
    samples: &mut SampleCollector,
    facts: &ClusterFacts<'_>,
    service: &Service,
    labels: &MetricLabels,
) {
    let Some(rollout) = &service.rollout else { return };
    let was_undone =
        rollout.is_rollback && rollout.traffic.is_some() && facts.now < rollout.started_at + TRAFFIC_WATCH;
    let is_failing = rollout.failing_traffic().is_some() && !service.is_stopped();
    samples.put_bool("skein_service_release_failing", labels, is_failing || was_undone);
    let phase = match rollout.phase {
        RolloutPhase::Running => "running",
        RolloutPhase::AwaitingPromotion => "awaiting_promotion",
        RolloutPhase::Paused => "paused",
        RolloutPhase::Completed => return,
    };
    samples.put("skein_service_rollout", &labels.with("phase", phase), 1.0);
    // The rollout of a stopped service is not stuck. Unlike a missing sample, zero resolves its alert immediately.
    let age = if service.is_stopped() { 0.0 } else { seconds_since(facts.now, rollout.changed_at) };
    samples.put("skein_service_rollout_age_seconds", labels, age);
}

/// The resource usage of services at an earlier time.
pub(super) fn write_past(
    samples: &mut SampleCollector,
    state: &ClusterState,
    usage: &BTreeMap<InstanceId, InstanceUsage>,
) {
    for service in state.services().filter(|service| !service.deleting) {
        write_usage(samples, state, usage, service, &service_labels(state, service.id));
    }
}

fn write_usage(
    samples: &mut SampleCollector,
    state: &ClusterState,
    usage: &BTreeMap<InstanceId, InstanceUsage>,
    service: &Service,
    labels: &MetricLabels,
) {
    let measured: Vec<(&InstanceUsage, _)> = state
        .instances_of(service.id)
        .filter(|instance| instance.observed.progress.phase.is_running())
        .filter_map(|instance| Some((usage.get(&instance.id)?, state.spec_of(instance)?)))
        .collect();
    if measured.is_empty() {
        return;
    }
    let sum =
        |figure: fn(&InstanceUsage) -> u64| measured.iter().map(|(usage, _)| figure(usage)).sum::<u64>();
    let (cpu, memory) = (sum(|usage| usage.cpu_millis), sum(|usage| usage.memory_bytes));
    samples.put("skein_service_cpu_used_cores", labels, cores(cpu));
    samples.count("skein_service_memory_working_set_bytes", labels, memory);
    let mut ratio = |resource: &str, of: &str, used: u64, whole: u64| {
        if whole > 0 {
            let labels = labels.with("resource", resource).with("of", of);
            samples.put("skein_service_usage_ratio", &labels, float(used) / float(whole));
        }
    };
    let reserved = measured.iter().map(|(_, spec)| spec.resources.reservation);
    let reserved = reserved.fold(skein_common::Resources::ZERO, skein_common::Resources::saturating_add);
    let limit = measured.iter().map(|(_, spec)| spec.resources.limit);
    let limit = limit.fold(skein_common::Resources::ZERO, skein_common::Resources::saturating_add);
    ratio("cpu", "reservation", cpu, reserved.cpu_millis);
    ratio("memory", "reservation", memory, reserved.memory_bytes);
    ratio("cpu", "limit", cpu, limit.cpu_millis);
    ratio("memory", "limit", memory, limit.memory_bytes);
}

fn write_load(
    samples: &mut SampleCollector,
    facts: &ClusterFacts<'_>,
    service: &Service,
    labels: &MetricLabels,
) {
    let load = facts.load.service(service.id);
    // Without a report the load is unknown, not zero.
    if load.nodes == 0 {
        return;
    }
    let counts = load.counts();
    let ends = &counts.endings;
    samples.put("skein_service_request_rate", labels, load.rate());
    for (class, count) in [
        ("ok", ends.ok),
        ("client_error", ends.client_errors),
        ("server_error", ends.server_errors),
        ("unreachable", ends.unreachable),
        ("late", ends.late),
        ("broken", ends.broken),
        ("abandoned", ends.abandoned),
    ] {
        samples.put("skein_service_response_rate", &labels.with("class", class), load.per_second(count));
    }
    if let Some(ratio) = load.error_ratio() {
        samples.put("skein_service_error_ratio", labels, ratio);
    }
    samples.put("skein_service_refused_rate", labels, load.per_second(load.front.refused));
    samples.count("skein_service_in_flight_requests", labels, load.in_flight());
    samples.count("skein_service_waiting_requests", labels, load.front.waiting.into());
    samples.count("skein_service_connections", labels, load.front.connected.into());
    for part in QUANTILES {
        if let Some(latency) = counts.latencies.quantile(part) {
            let labels = labels.with("quantile", part.to_string());
            samples.put("skein_service_latency_seconds", &labels, latency.as_secs_f64());
        }
    }
    let out = load.instances.values().filter(|sum| !sum.out.is_empty()).count();
    samples.count("skein_service_instances_out", labels, out as u64);
}
