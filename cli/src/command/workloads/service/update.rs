//! `skein service update`: changes individual fields of a spec.
//!
//! Invariant: unspecified fields are left unchanged. If another user changes the service concurrently, the command
//! rereads the spec and reapplies its change, so neither change is lost.

use std::time::{Duration, SystemTime};

use clap_complete::ArgValueCompleter;
use skein_common::resources::amount::{parse_bytes, parse_cpu_millis, parse_duration, parse_permille};
use skein_compose::RESTARTED;
use skein_output::service::name;
use skein_proto::{
    convert::duration_to_wire,
    v1::{
        FailureAction, ReplicatedMode, Resources, Service, ServiceSpec, UpdateOrder, UpdatePolicy,
        service_spec::Mode,
    },
};

use crate::{
    app::App,
    command::each,
    completion, docker_compat,
    failure::Result,
    images::{self, ResolveArgs},
    progress::{self, WaitArgs, WaitGoal},
};

/// Maximum number of attempts when other clients change the same spec concurrently.
const MAX_ATTEMPTS: usize = 5;

/// Update individual settings of a service
///
/// Instances are replaced according to the service's update policy. The next skein apply resets all settings to the
/// values in the Compose file.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "skein service update [OPTIONS] <SERVICE>",
    after_help = "\
Examples:
  skein service update shop_web --image nginx:1.28
  skein service update shop_web --env MODE=fast --env-rm DEBUG
  skein service update shop_web --image nginx:1.28 --update-order start-first --update-parallelism 2"
)]
pub struct UpdateArgs {
    /// Name or ID of a service
    #[arg(value_name = "SERVICE", add = ArgValueCompleter::new(completion::services))]
    pub service: String,
    #[command(flatten)]
    pub change: SpecChangeArgs,
    #[command(flatten)]
    pub resolve: ResolveArgs,
    #[command(flatten)]
    pub wait: WaitArgs,
    #[command(flatten)]
    pub ignored: docker_compat::IgnoredDockerFlags,
}

/// Restart services by replacing their instances, without changing any settings
///
/// The restart is a rollout, so the service's update policy determines how many instances are replaced at a time.
/// An image with no tag or the latest tag is updated to its current version; any other image stays the same.
/// A Compose project keeps its containers unless the image changes, or the service has `order: start-first` and
/// no writable data.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  skein service restart shop_web\n  skein service restart shop_web shop_worker --detach"
)]
pub struct RestartArgs {
    /// Names or IDs of services
    #[arg(required = true, value_name = "SERVICE", add = ArgValueCompleter::new(completion::services))]
    pub services: Vec<String>,
    #[command(flatten)]
    pub wait: WaitArgs,
}

#[derive(Debug, Clone, Default, clap::Args)]
#[group(required = true, multiple = true)]
pub struct SpecChangeArgs {
    /// Container image
    #[arg(long)]
    pub image: Option<String>,
    /// Number of instances
    #[arg(long, value_name = "N")]
    pub replicas: Option<u32>,
    /// Set an environment variable
    #[arg(long, alias = "env-add", value_name = "NAME=VALUE", value_parser = parse_pair)]
    pub env: Vec<(String, String)>,
    /// Remove an environment variable
    #[arg(long, value_name = "NAME")]
    pub env_rm: Vec<String>,
    /// Set a service label without replacing instances
    #[arg(long, alias = "label-add", value_name = "NAME=VALUE", value_parser = parse_pair)]
    pub label: Vec<(String, String)>,
    /// Remove a service label
    #[arg(long, value_name = "NAME")]
    pub label_rm: Vec<String>,
    /// Add a placement constraint
    #[arg(long, alias = "constraint-add", value_name = "CONSTRAINT")]
    pub constraint: Vec<String>,
    /// Remove a placement constraint, written as shown by skein service inspect
    #[arg(long, value_name = "CONSTRAINT")]
    pub constraint_rm: Vec<String>,
    /// Let the service start without data that it has or might have
    #[arg(long)]
    pub accept_storage_change: bool,
    /// Priority from 0 to 100; higher-priority instances are placed first and can preempt others
    #[arg(long, value_name = "N")]
    pub priority: Option<u32>,
    /// CPU limit per instance, such as 0.5; 0 means unlimited
    #[arg(long, value_name = "CPUS", value_parser = parse_cpu_millis)]
    pub limit_cpu: Option<u64>,
    /// Memory limit per instance, such as 512M; 0 means unlimited
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    pub limit_memory: Option<u64>,
    /// CPU reservation per instance
    #[arg(long, value_name = "CPUS", value_parser = parse_cpu_millis)]
    pub reserve_cpu: Option<u64>,
    /// Memory reservation per instance
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    pub reserve_memory: Option<u64>,
    /// Number of instances to replace at a time; 0 replaces all of them simultaneously
    #[arg(long, value_name = "N")]
    pub update_parallelism: Option<u32>,
    /// Whether to stop the old instance first or start the new one first
    #[arg(long, value_name = "ORDER", value_enum)]
    pub update_order: Option<UpdateOrderArg>,
    /// Delay between replacements
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub update_delay: Option<Duration>,
    /// How long to monitor each batch for failures before the next one starts; 0s disables monitoring
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub update_monitor: Option<Duration>,
    /// Fraction of new instances that are allowed to fail, from 0 to 1
    #[arg(long, value_name = "RATIO", value_parser = parse_part)]
    pub update_max_failure_ratio: Option<u16>,
    /// Action to take if the rollout fails
    #[arg(long, value_name = "ACTION", value_enum)]
    pub update_failure_action: Option<FailureActionArg>,
    /// Number of instances to update before waiting for skein service promote; 0 disables canaries
    #[arg(long, value_name = "N")]
    pub canary: Option<u32>,
    /// Replace all instances even if nothing has changed
    #[arg(long)]
    pub force: bool,
    /// Makes `force` keep the containers of a project.
    #[arg(skip)]
    pub is_restart: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum UpdateOrderArg {
    StopFirst,
    StartFirst,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum FailureActionArg {
    Pause,
    Continue,
    Rollback,
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

fn parse_part(text: &str) -> Result<u16, String> {
    parse_permille(text).ok_or_else(|| format!("{text:?} is not a fraction from 0 to 1, such as 0.25"))
}

/// # Errors
/// When the cluster rejects the change, or the rollout does not complete in time.
pub async fn run(app: &App, args: &UpdateArgs) -> Result<()> {
    args.ignored.report_ignored(&app.terminal);
    let service = change(app, &args.service, &args.change, args.resolve).await?;
    app.print_done(&service, &format!("{} updated", name(&service)))?;
    progress::wait(app, vec![WaitGoal::running(&service)], &args.wait).await
}

/// # Errors
/// As [`run`].
pub async fn restart(app: &App, args: &RestartArgs) -> Result<()> {
    let force = SpecChangeArgs { force: true, is_restart: true, ..SpecChangeArgs::default() };
    let restarted = each(app, &args.services, async |service| {
        let service = change(app, &service, &force, ResolveArgs::default()).await?;
        app.print_done(&service, &format!("{} restarting", name(&service)))?;
        Ok(WaitGoal::running(&service))
    })
    .await?;
    progress::wait(app, restarted, &args.wait).await
}

async fn change(app: &App, service: &str, change: &SpecChangeArgs, resolve: ResolveArgs) -> Result<Service> {
    let mut tries = 0;
    loop {
        tries += 1;
        let known = app.api.service(service).await?;
        let mut spec = known.spec.clone().unwrap_or_default();
        change.apply_to(&mut spec)?;
        if let Some(mut kept) = images::spec_of(&known)
            .map(|spec| spec.container)
            .filter(|own| change.is_restart && own.is_kept())
            && !overlaps(app, &known).await?
        {
            kept.mark_restart(&crate::restart::now());
            spec.container.get_or_insert_default().labels.extend(kept.labels.remove_entry(RESTARTED));
        }
        if change.image.is_some() || change.force {
            Box::pin(images::pin_update(app, &mut spec, &known, change.image.is_some(), resolve)).await?;
        }
        match Box::pin(app.api.update(&known.id, spec, &known.etag, change.accept_storage_change)).await {
            Err(failure) if failure.is_conflict() && tries < MAX_ATTEMPTS => {}
            answer => return answer,
        }
    }
}

/// Whether a restart of a project's service starts new containers alongside the old ones.
async fn overlaps(app: &App, service: &Service) -> Result<bool> {
    let spec = images::spec_of(service)
        .filter(|spec| UpdateOrder::from(spec.update.order) == UpdateOrder::StartFirst);
    let Some(spec) = spec else { return Ok(false) };
    let obstacle = crate::restart::overlap_obstacle(&spec, &app.api.instances(&service.id, "").await?);
    app.terminal.note(&match obstacle {
        Some(why) => format!("start-first does not replace the containers of {}, because {why}", spec.name),
        None => format!("start-first gives {} new containers; skein compose restart keeps them", spec.name),
    });
    Ok(obstacle.is_none())
}

impl SpecChangeArgs {
    fn apply_to(&self, spec: &mut ServiceSpec) -> Result<()> {
        if let Some(replicas) = self.replicas {
            match &mut spec.mode {
                Some(Mode::Replicated(mode)) => mode.replicas = Some(replicas),
                None => spec.mode = Some(Mode::Replicated(ReplicatedMode { replicas: Some(replicas) })),
                Some(_) => {
                    return Err(usage!("{} does not have a replica count", spec.name));
                }
            }
        }
        spec.labels.extend(self.label.iter().cloned());
        spec.labels.retain(|name, _| !self.label_rm.contains(name));
        let container = spec.container.get_or_insert_default();
        if let Some(image) = &self.image {
            container.image.clone_from(image);
        }
        container.environment.extend(self.env.iter().cloned());
        container.environment.retain(|name, _| !self.env_rm.contains(name));
        if self.force {
            let now = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
            container.labels.insert(RESTARTED.to_owned(), now);
        }
        self.apply_placement(spec);
        self.apply_resources(spec);
        self.apply_update_policy(spec.update.get_or_insert_default());
        Ok(())
    }

    fn apply_placement(&self, spec: &mut ServiceSpec) {
        let placement = spec.placement.get_or_insert_default();
        placement.constraints.retain(|known| !self.constraint_rm.contains(known));
        placement.constraints.extend(self.constraint.iter().cloned());
        placement.priority = self.priority.or(placement.priority);
    }

    fn apply_resources(&self, spec: &mut ServiceSpec) {
        let set = |amounts: &mut Resources, cpu: Option<u64>, memory: Option<u64>| {
            amounts.cpu_millis = cpu.unwrap_or(amounts.cpu_millis);
            amounts.memory_bytes = memory.unwrap_or(amounts.memory_bytes);
        };
        let resources = spec.resources.get_or_insert_default();
        set(resources.limit.get_or_insert_default(), self.limit_cpu, self.limit_memory);
        set(resources.reservation.get_or_insert_default(), self.reserve_cpu, self.reserve_memory);
    }

    fn apply_update_policy(&self, update: &mut UpdatePolicy) {
        update.parallelism = self.update_parallelism.or(update.parallelism);
        if let Some(order) = self.update_order {
            update.set_order(match order {
                UpdateOrderArg::StopFirst => UpdateOrder::StopFirst,
                UpdateOrderArg::StartFirst => UpdateOrder::StartFirst,
            });
        }
        if let Some(action) = self.update_failure_action {
            update.set_failure_action(match action {
                FailureActionArg::Pause => FailureAction::Pause,
                FailureActionArg::Continue => FailureAction::Continue,
                FailureActionArg::Rollback => FailureAction::Rollback,
            });
        }
        update.delay = self.update_delay.map(duration_to_wire).or(update.delay);
        update.monitor = self.update_monitor.map(duration_to_wire).or(update.monitor);
        update.explicit_monitor |= self.update_monitor.is_some();
        if let Some(permille) = self.update_max_failure_ratio {
            update.max_failure_permille = permille.into();
        }
        update.canary = self.canary.unwrap_or(update.canary);
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::{args::Cli, command::Command};

    fn change_of(line: &str) -> SpecChangeArgs {
        let cli = Cli::try_parse_from(format!("skein service update web {line}").split_whitespace());
        match cli.unwrap().command {
            Some(Command::Service(super::super::ServiceCommand::Update(args))) => args.change,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn unspecified_fields_are_unchanged() {
        let mut spec = ServiceSpec::default();
        change_of(
            "--image a --env A=1 --env B=x=y --label t=1 --replicas 3 --constraint x --limit-memory 1G",
        )
        .apply_to(&mut spec)
        .unwrap();
        change_of(
            "--env-rm A --update-order start-first --update-max-failure-ratio 0.5 --canary 1 --priority 9",
        )
        .apply_to(&mut spec)
        .unwrap();
        change_of("--reserve-cpu 0.5 --constraint y --constraint-rm x").apply_to(&mut spec).unwrap();
        let container = spec.container.clone().unwrap();
        assert_eq!(container.image, "a");
        assert_eq!(container.environment, [("B".to_owned(), "x=y".to_owned())].into());
        assert_eq!(spec.labels, [("t".to_owned(), "1".to_owned())].into());
        assert_eq!(spec.mode, Some(Mode::Replicated(ReplicatedMode { replicas: Some(3) })));
        let placement = spec.placement.clone().unwrap();
        assert_eq!((placement.constraints, placement.priority), (vec!["y".to_owned()], Some(9)));
        let resources = spec.resources.unwrap();
        assert_eq!(resources.limit.map(|limit| limit.memory_bytes), Some(1 << 30));
        assert_eq!(resources.reservation.map(|reserved| reserved.cpu_millis), Some(500));
        let update = spec.update.unwrap();
        assert_eq!(
            (update.order(), update.max_failure_permille, update.canary),
            (UpdateOrder::StartFirst, 500, 1)
        );
        spec.mode = Some(Mode::Global(Default::default()));
        assert!(change_of("--replicas 3").apply_to(&mut spec).is_err());
    }

    #[test]
    fn missing_or_invalid_flags_are_rejected() {
        for line in
            ["", "--env A", "--update-order sideways", "--limit-memory lots", "--update-max-failure-ratio 2"]
        {
            let words = format!("skein service update web {line}");
            assert!(Cli::try_parse_from(words.split_whitespace()).is_err(), "{line}");
        }
    }
}
