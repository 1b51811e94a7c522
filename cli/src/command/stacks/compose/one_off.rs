//! `skein compose run`: runs a command with the settings in the current files and the latest build.
//!
//! Invariant: a service that is running, or trying to, is never deployed.

mod overrides;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use skein_common::service::{
    BalancePolicy, CONTAINER_NAME_LABEL, DependencyCondition, JobPolicy, OneOff, ServiceMode, ServiceSpec,
    USE_ALIASES_LABEL,
};
use skein_compose::{Stack, StackService, project::parse_variables};
use skein_output::service::{name, state};
use skein_proto::v1::{JobPhase, RunOneOffRequest, RunState, Service};

use self::overrides::ServiceOverrides;
use super::{
    activity::{is_active, is_placeholder},
    containers::TerminalArgs,
    deploy::{self, DeployArgs, find},
    lifecycle::pause,
    orphans, outcome,
    ps::SERVICE_LABEL,
    pull,
};
use crate::{
    app::App,
    command::{
        containers::run::{self, RunOptions},
        stacks::apply::{self, DeploymentOptions, PreparationOptions, files, transaction::STALE_PLAN},
    },
    failure::{Failure, Result},
    files::{MAX_TEXT_BYTES, read_text},
    images::{deployed_specs, spec_of},
    project::Project,
    transfer,
};

/// How often the deployment is tried while others change the project.
const MAX_ATTEMPTS: u32 = 5;
/// How long the container of a command without `--rm` stays. Without a limit, a cron job would fill the cluster's state.
const KEPT_FOR: Duration = Duration::from_hours(7 * 24);
/// The longest name of a service that leaves room for `-run-` and six digits.
const MAX_OWNER_NAME: usize = 52;

/// Start a service's dependencies, and run a command in a new container of the service
///
/// The container has the settings in the current files, and the image that was last built or pulled. Running services do
/// not change.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  skein compose run --rm web ./manage.py migrate",
    mut_arg("entrypoint", |arg| arg.value_name("COMMAND_LINE"))
)]
pub struct OneOffArgs {
    /// Service, followed by the command and its arguments [default: the service's command]
    #[arg(required = true, trailing_var_arg = true, value_name = "SERVICE")]
    words: Vec<String>,
    #[command(flatten)]
    options: RunOptions,
    #[command(flatten)]
    overrides: ServiceOverrides,
    /// Name the container NAME and the run PROJECT_SERVICE-run-NAME, and fail if that exists
    #[arg(long)]
    name: Option<String>,
    /// Set the variables in this file, except those that -e or an earlier file sets
    #[arg(long, value_name = "FILE")]
    env_from_file: Vec<PathBuf>,
    /// Remove services that are no longer in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Let other containers reach this one under the service's name and aliases
    #[arg(long)]
    use_aliases: bool,
    /// Do not start the dependencies
    #[arg(long)]
    no_deps: bool,
    /// Let services start without data that they have now, or that an unreachable node might have
    #[arg(long)]
    accept_storage_change: bool,
    /// Build the images first
    #[arg(long)]
    build: bool,
    /// With always, pull the images first
    #[arg(long, value_name = "WHEN", value_parser = deploy::PULL_POLICIES)]
    pull: Option<String>,
    #[command(flatten)]
    terminal: TerminalArgs,
    #[arg(long, hide = true, alias = "quiet-build")]
    quiet_pull: bool,
}

impl OneOffArgs {
    /// The service, as a list.
    pub fn keys(&self) -> &[String] {
        &self.words[..1]
    }

    /// The spec that the masters receive.
    fn job(&self, app: &App, service: &ServiceSpec) -> ServiceSpec {
        let mut job = ServiceSpec { sizing: None, ..OneOff::default().job(service) };
        job.labels.extend(self.name.clone().map(|name| (CONTAINER_NAME_LABEL.to_owned(), name)));
        job.labels.extend(self.use_aliases.then(|| (USE_ALIASES_LABEL.to_owned(), "true".to_owned())));
        if self.overrides.publishes() {
            job.ports.clone_from(&service.ports);
            job.balance.copy_addresses(&service.balance);
        }
        // A dependency that only has to start may be failing until this command has run.
        let awaited = service
            .depends_on
            .iter()
            .filter(|one| !self.no_deps && one.condition != DependencyCondition::Started);
        job.depends_on = awaited.cloned().collect();
        // A finished run would keep its name and its ports.
        let is_in_the_way = self.name.is_some() || self.overrides.publishes() || app.conventions.keeps_runs;
        if self.options.detach && self.options.rm && is_in_the_way {
            job.job.ttl_after_finished = Some(Duration::from_secs(1));
        } else if self.is_kept(app) {
            job.job.ttl_after_finished = Some(KEPT_FOR);
        }
        job
    }

    /// A finished run would keep its ports from the next one.
    const fn is_kept(&self, app: &App) -> bool {
        app.conventions.keeps_runs && !self.options.rm && !self.overrides.publishes()
    }

    /// The keys of the services that must be deployed before the command can run.
    fn needed(&self, stack: &Stack, deployed: &[Service]) -> Vec<String> {
        let is_needed = |one: &&StackService| match find(deployed, &one.spec.name) {
            Some(known) if self.keys().contains(&one.key) => {
                self.overrides.publishes() && spec_of(known).is_some_and(|spec| is_placeholder(&spec))
            }
            // Only a job can satisfy a wait for its completion, and a service is none while its dependents are inactive.
            Some(known) if one.spec.mode.is_job() && known.job.is_none() && known.schedule.is_none() => {
                !is_active(known)
            }
            known => must_start(known),
        };
        stack.services.iter().filter(is_needed).map(|one| one.key.clone()).collect()
    }

    fn command(&self) -> &[String] {
        &self.words[if self.words.get(1).is_some_and(|word| word == "--") { 2 } else { 1 }..]
    }
}

/// What a run needs from the files.
struct PreparedRun {
    spec: ServiceSpec,
    external_volumes: Vec<String>,
    /// Where the command writes, if that is not in this checkout.
    note: Option<String>,
}

pub async fn run(app: &App, project: Project, mut args: OneOffArgs) -> Result<()> {
    if !args.options.detach {
        args.terminal.connect(&mut args.options.process);
    }
    let variables = project.variables();
    args.options.process.env.retain_mut(|text| {
        text.contains('=')
            || variables.get(text.as_str()).map(|value| *text = format!("{text}={value}")).is_some()
    });
    for file in &args.env_from_file {
        add_variables(&app.folder.join(file), &mut args.options.process.env)
            .map_err(|reason| usage!("cannot read {}: {reason}", file.display()))?;
    }
    let mut request = RunOneOffRequest {
        entrypoint: args.options.entrypoint.as_deref().map(split).transpose()?.unwrap_or_default(),
        name: args.name.clone().unwrap_or_default(),
        accept_storage_change: args.accept_storage_change,
        ..args.options.request(app, args.command())?
    };
    // Standard output belongs to the command.
    app.report_to_stderr();
    let mut prepared = tokio::select! {
        prepared = Box::pin(prepare(app, project, &args)) => prepared?,
        Ok(()) = tokio::signal::ctrl_c() => return Err(Failure::Command(130)),
    };
    if app.conventions.keeps_runs {
        name_as_docker_compose(&mut prepared.spec, &args.words[0], &mut request.name);
        // A detached shell would otherwise exit at the end of its input.
        request.stdin = true;
    }
    let PreparedRun { spec, external_volumes, note } = prepared;
    let request = RunOneOffRequest { spec: Some((&spec).into()), external_volumes, ..request };
    let job = Box::pin(run::start(app, request)).await?;
    let result = if args.options.detach {
        Box::pin(print_when_started(app, &job, &args)).await
    } else {
        Box::pin(run::follow(app, &job, &args.options, args.is_kept(app))).await
    };
    // A command that exits with an error may also have written files.
    if let Some(note) = note.filter(|_| matches!(result, Ok(()) | Err(Failure::Command(_)))) {
        app.terminal.note(&note);
    }
    result
}

/// Otherwise the container's name and its label `service` are derived from the job's name.
fn name_as_docker_compose(spec: &mut ServiceSpec, key: &str, run_name: &mut String) {
    spec.container.labels.insert(SERVICE_LABEL.to_owned(), key.to_owned());
    if run_name.is_empty() && spec.name.len() <= MAX_OWNER_NAME {
        *run_name = format!("{:06x}", rand::random::<u32>() >> 8);
        let name = format!("{}-{key}-run-{run_name}", spec.stack());
        spec.labels.insert(CONTAINER_NAME_LABEL.to_owned(), name);
    }
}

async fn print_when_started(app: &App, job: &Service, args: &OneOffArgs) -> Result<()> {
    app.handles_interrupt.set(false);
    app.on_interrupt(format!("no longer waiting; {} starts in the background", name(job)));
    let id = run::wait_until_started(app, job, &args.options).await?;
    let id = id.filter(|id| app.conventions.keeps_runs && !id.is_empty());
    Ok(app.terminal.print_line(id.as_deref().unwrap_or(name(job)))?)
}

/// Adds the file's variables that are not yet among the `NAME=VALUE` pairs.
fn add_variables(file: &Path, pairs: &mut Vec<String>) -> Result<(), String> {
    let known = pairs.iter().filter_map(|pair| pair.split_once('='));
    let known = known.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let text = read_text(file, MAX_TEXT_BYTES).map_err(|error| error.to_string())?;
    let new = parse_variables(&text, &known)?.into_iter().filter(|(name, _)| !known.contains_key(name));
    pairs.extend(new.map(|(name, value)| format!("{name}={value}")));
    Ok(())
}

/// Splits like the key `entrypoint`. One empty word removes the image's entrypoint.
fn split(line: &str) -> Result<Vec<String>> {
    // A `#` starts no comment, so it is hidden as a NUL, which no argument can contain.
    let words = shlex::split(&line.replace('#', "\0"))
        .ok_or_else(|| usage!("--entrypoint {line:?} has an unclosed quote"))?;
    let restored = words.iter().map(|word| word.replace('\0', "#"));
    Ok(if words.is_empty() { vec![String::new()] } else { restored.collect() })
}

/// Whether `run` deploys a dependency. One that has completed is not repeated.
fn must_start(deployed: Option<&Service>) -> bool {
    deployed.is_none_or(|service| {
        // The state of a stopped service does not show how it had exited.
        let has_succeeded = match &service.job {
            Some(job) => job.phase() == JobPhase::Completed,
            None => service.status.as_ref().is_some_and(|status| status.completed > 0),
        };
        let has_completed =
            state(service) == RunState::Completed || (service.stopped && service.exited && has_succeeded);
        !(has_completed || is_active(service))
    })
}

/// A run belongs to a service, which must therefore exist, but must not start anything.
fn make_idle(spec: &mut ServiceSpec, yields_ports: bool) {
    if let Some(schedule) = &mut spec.schedule {
        schedule.suspend = true;
        return;
    }
    (spec.mode, spec.autoscale) = (ServiceMode::Replicated { replicas: 0 }, None);
    spec.job = JobPolicy::default();
    if yields_ports {
        (spec.ports, spec.routes, spec.balance) = (Vec::new(), Vec::new(), BalancePolicy::default());
    }
}

async fn reject_paused_dependencies(
    app: &App,
    project: &Project,
    stack: &Stack,
    deployed: &[Service],
    key: &str,
) -> Result<()> {
    let mut paused = pause::find(app, deployed).await?;
    paused.retain(|one| stack.services.iter().any(|own| own.spec.name == one.service_name && own.key != key));
    pause::reject_start(project, &paused)
}

async fn prepare(app: &App, project: Project, args: &OneOffArgs) -> Result<PreparedRun> {
    let mut stack = project.read(app, args.keys(), !args.no_deps)?;
    let deployed = project.deployed(app, &[]).await?;
    reject_paused_dependencies(app, &project, &stack, &deployed, &args.words[0]).await?;
    if app.conventions.keeps_runs {
        let known = app.api.stack_services(&project.stack).await?;
        orphans::settle(app, &project, &stack, &known, args.remove_orphans, false).await?;
    }
    let is_in_place = args.overrides.has_mounts()
        && Box::pin(transfer::writes_in_place(app, &stack, &deployed, &project.service_name(&args.words[0])))
            .await?;
    let overridden = args.overrides.read(app, project, &stack, &args.words[0], is_in_place)?;
    let needed = args.needed(&stack, &deployed);
    let mut started = stack.clone();
    started.select(&[&needed, args.keys()].concat(), false);
    // A dependency may build the image that the service uses.
    if args.build {
        started.check_volumes_from(&deployed_specs(&deployed)).map_err(Failure::File)?;
    } else {
        stack = started;
    }
    let mut settings = DeployArgs {
        build: args.build,
        is_for_run: true,
        pull: args.pull.clone(),
        remove_orphans: args.remove_orphans && !orphans::services(&stack, &deployed).is_empty(),
        accept_storage_change: args.accept_storage_change,
        ..DeployArgs::default()
    };
    if settings.pull.take_if(|when| when == "always").is_some() {
        pull::pull(app, &stack, &pull::PullArgs::default()).await?;
    }
    Box::pin(deploy::prepare(app, &mut stack, &settings, false)).await?;
    let mut spec = args.overrides.spec_in(app, &stack, &args.words[0]).await?;
    if let Some(mut overridden) = overridden {
        let home = transfer::HomeOptions { accepts_change: args.accept_storage_change, ..Default::default() };
        let options = PreparationOptions { home, ..Default::default() };
        // The command uses the image that its service has just been given.
        Box::pin(apply::prepare(app, &mut overridden, options, async |_, _| Ok(()))).await?;
        let (image, labels) = (spec.container.image, spec.labels);
        spec = ServiceSpec { labels, ..args.overrides.spec_in(app, &overridden, &args.words[0]).await? };
        spec.container.image = image;
    }
    let spec = args.job(app, &spec);
    let mut attempts = 1;
    let (part, options, started) = loop {
        // A build can take minutes, in which somebody else may have started these services.
        let known = app.api.stack_services(&stack.name).await?;
        let mut part = stack.clone();
        part.select(&args.needed(&stack, &known), false);
        send_files(app, &mut part, &spec, &known).await?;
        let mut options = DeploymentOptions { if_unchanged: true, ..settings.options() };
        for own in part.services.iter_mut().filter(|one| args.keys().contains(&one.key)) {
            make_idle(&mut own.spec, args.overrides.publishes());
            // The steps would run even without replicas. Without the steps, the next deployment could fall back to
            // this version before they have run.
            if !own.spec.pre_start.is_empty() {
                options.stopped.push(own.spec.name.clone());
            }
        }
        match Box::pin(deploy::submit(app, &mut part, known, &settings, &options, true)).await {
            Err(Failure::Refused(why)) if why.reason == STALE_PLAN && attempts < MAX_ATTEMPTS => {
                attempts += 1;
            }
            result => break (part, options, result?),
        }
    };
    if let Some(started) = started {
        outcome::wait(app, &part, &started, &options).await?;
    }
    let note = transfer::remote_writes_notice(&stack, &args.words[0], &spec);
    Ok(PreparedRun { spec, external_volumes: part.external_volumes, note })
}

/// Stores the configs and secrets that the deployment of `stack` does not, and takes from it the secrets that it would
/// roll out to other services.
pub(super) async fn send_files(
    app: &App,
    stack: &mut Stack,
    run: &ServiceSpec,
    known: &[Service],
) -> Result<()> {
    let mut separate = stack.clone();
    let specs = || separate.services.iter().map(|service| &service.spec);
    let others: Vec<_> =
        known.iter().filter_map(spec_of).filter(|one| specs().all(|own| own.name != one.name)).collect();
    let is_separate =
        |secret: &str| separate.services.is_empty() || others.iter().any(|one| one.uses_secret(secret));
    separate.secrets = stack.withhold_secrets(is_separate);
    separate.secrets.retain(|secret| specs().chain([run]).any(|spec| spec.uses_secret(&secret.spec.name)));
    separate.configs.retain(|config| {
        stack.services.is_empty() && run.container.configs.iter().any(|one| one.config == config.spec.name)
    });
    files::create_configs(app, &files::missing_configs(app, &separate, &separate.configs).await?).await?;
    files::set_secrets(app, &separate, &separate.secrets).await.map(drop)
}

#[cfg(test)]
mod tests {
    use skein_common::service::{ContainerSpec, Schedule};
    use skein_proto::v1::JobRun;

    use super::*;

    #[test]
    fn an_entrypoint_is_split_like_a_command_line() {
        assert_eq!(split("  echo 'a  b' && c").unwrap(), ["echo", "a  b", "&&", "c"]);
        assert_eq!(split("notify #ops '#a b' -n").unwrap(), ["notify", "#ops", "#a b", "-n"]);
        assert_eq!(split("").unwrap(), [""]);
        assert!(split("echo 'a").is_err());
    }

    #[test]
    fn a_run_does_not_activate_the_schedule_of_its_service() {
        let mut spec = ServiceSpec::new("report", ContainerSpec::new("report:1"));
        spec.schedule = Some(Schedule::new("@daily"));
        make_idle(&mut spec, false);
        assert!(spec.schedule.unwrap().suspend);
    }

    #[test]
    fn a_stopped_dependency_starts_unless_it_has_completed() {
        for (phase, starts) in [(JobPhase::Completed, false), (JobPhase::Failed, true)] {
            let job = Some(JobRun { phase: phase.into(), ..Default::default() });
            let service = Service { stopped: true, exited: true, job, ..Default::default() };
            assert_eq!(must_start(Some(&service)), starts);
        }
    }
}
