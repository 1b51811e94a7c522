//! `--no-recreate`: the services that exist keep their settings, and are started instead of deployed.
//!
//! Invariant: a new service that depends on an idle one is deployed as stopped. One request then starts both kinds,
//! because either may depend on the other.

use skein_common::service::{RestartCondition, ServiceMode, ServiceSpec, ZeroCause};
use skein_compose::Stack;
use skein_output::service::name;
use skein_proto::v1::Service;

use crate::{
    app::App,
    command::stacks::compose::{
        activity::is_active,
        deploy::{DeployArgs, find},
        lifecycle,
    },
    failure::Result,
    images::spec_of,
    project::Project,
    stop_timeout::StopTimeout,
    transfer,
};

/// What remains to be done after the deployment.
#[derive(Default)]
pub struct KeptServices {
    /// The services that are running, or trying to.
    pub active: Vec<Service>,
    /// The idle services and those in `waiting`; `None` = none is idle.
    pub to_start: Option<Stack>,
    /// The names of the new services that depend on an idle one.
    pub waiting: Vec<String>,
    /// The names of the services that are scaled in place, and their numbers of replicas.
    counts: Vec<(String, u32)>,
}

fn is_idle(service: &Service) -> bool {
    (service.stopped || service.exited)
        && spec_of(service).is_some_and(|spec| !spec.is_scaled_to_zero(ZeroCause::Unknown))
}

/// Whether Docker would have containers for the service.
fn is_kept(service: &Service) -> bool {
    !service.deleting && (is_active(service) || is_idle(service))
}

/// Whether the files have another number of replicas, and no autoscaler sets it.
fn is_resized(written: &ServiceSpec, deployed: &Service) -> bool {
    let count = |spec: &ServiceSpec| spec.replicas().filter(|_| spec.autoscale.is_none());
    let counts = count(written).zip(spec_of(deployed).and_then(|spec| count(&spec)));
    counts.is_some_and(|(written, deployed)| written != deployed)
}

/// Gives an idle service its number of replicas before it starts. With `aborts`, its containers may exit permanently.
async fn adjust(
    app: &App,
    project: &Project,
    service: &Service,
    counts: &[(String, u32)],
    aborts: bool,
) -> Result<()> {
    let Some(stored) = spec_of(service) else { return Ok(()) };
    let mut spec = stored.clone();
    if let Some((_, replicas)) =
        counts.iter().find(|(scaled, _)| *scaled == stored.name && stored.replicas().is_some())
    {
        spec.mode = ServiceMode::Replicated { replicas: *replicas };
    }
    if aborts && !spec.mode.is_job() && spec.restart.condition == RestartCondition::OnFailure {
        spec.restart.condition = RestartCondition::None;
    }
    if spec == stored {
        return Ok(());
    }
    let mut etag = service.etag.clone();
    // The update would otherwise start it before its dependencies.
    if !service.stopped {
        let key = [project.key(&stored.name).to_owned()];
        Box::pin(lifecycle::stop(app, project, &key, StopTimeout::default())).await?;
        etag = app.api.service(&service.id).await?.etag;
    }
    Box::pin(app.api.update(&service.id, (&spec).into(), &etag, false)).await.map(drop)
}

impl KeptServices {
    /// Removes the services that exist from `stack`.
    pub fn take(stack: &mut Stack, deployed: &[Service], args: &DeployArgs, starts: bool) -> Result<Self> {
        let (mut kept, mut new, mut idle) = (Self::default(), Vec::new(), Vec::<String>::new());
        for service in &stack.services {
            let key = service.key.clone();
            let Some(known) = find(deployed, &service.spec.name).filter(|one| is_kept(one)) else {
                // A service comes after its dependencies.
                if service.depends_on.iter().any(|one| idle.contains(&one.service)) {
                    kept.waiting.push(service.spec.name.clone());
                    idle.push(key.clone());
                }
                new.push(key);
                continue;
            };
            let is_given = args.scale.iter().any(|(scaled, _)| *scaled == key);
            let count =
                service.spec.replicas().filter(|_| is_given || (starts && is_resized(&service.spec, known)));
            kept.counts.extend(count.map(|count| (service.spec.name.clone(), count)));
            match (is_idle(known), starts) {
                (false, true) => kept.active.push(known.clone()),
                (true, true) if count != Some(0) => idle.push(key),
                (true, false) if count.is_some() => {
                    return Err(usage!("--scale would start {key}: omit --no-recreate"));
                }
                _ => {}
            }
        }
        if !idle.is_empty() {
            kept.to_start.insert(stack.clone()).select(&idle, false);
        }
        stack.select(&new, false);
        // A new version of a secret would replace the containers that use it.
        let users: Vec<_> = deployed.iter().filter(|one| is_kept(one)).filter_map(spec_of).collect();
        stack.secrets.retain(|secret| !users.iter().any(|spec| spec.uses_secret(&secret.spec.name)));
        Ok(kept)
    }

    /// Starts and scales the services, and returns those that change.
    pub async fn apply(
        &mut self,
        app: &App,
        project: &Project,
        aborts: bool,
        dry_run: bool,
    ) -> Result<Vec<Service>> {
        let mut changed = Vec::new();
        if let Some(stack) = &mut self.to_start {
            let mut services = project.deployed(app, &[]).await?;
            services.retain(|known| stack.services.iter().any(|one| one.spec.name == name(known)));
            if dry_run {
                services
                    .iter()
                    .try_for_each(|one| app.report(&format!("{} would be started\n", name(one))))?;
            } else if !services.is_empty() {
                Box::pin(transfer::copied_files(app, stack)).await?;
                for service in &services {
                    Box::pin(adjust(app, project, service, &self.counts, aborts)).await?;
                }
                changed = Box::pin(lifecycle::request_start(app, stack, &services)).await?;
                changed.iter().try_for_each(|one| app.print_done(one, &format!("{} starting", name(one))))?;
            }
        }
        for (scaled, count) in &self.counts {
            if dry_run {
                app.report(&format!("{scaled} would be scaled to {count}\n"))?;
            } else {
                let service = app.api.scale(scaled, *count, false).await?;
                app.print_done(&service, &format!("{scaled} scaled to {count}"))?;
                changed.retain(|one| one.id != service.id);
                self.active.retain(|one| one.id != service.id);
                changed.push(service);
            }
        }
        Ok(changed)
    }
}
