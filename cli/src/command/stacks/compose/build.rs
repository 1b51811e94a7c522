//! `skein compose build` and `push`.

use std::collections::BTreeSet;

use skein_compose::Stack;

use crate::{
    app::App,
    failure::{Failure, Result},
    images::{self, docker},
    project::Project,
};

/// Build images, and send them to the cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose build --no-cache web")]
pub struct BuildArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Set a build-time variable
    #[arg(long, value_name = "NAME=VALUE")]
    build_arg: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    no_cache: bool,
    /// Pull newer versions of the base images
    #[arg(long)]
    pull: bool,
    /// Also push the images to their registries
    #[arg(long)]
    push: bool,
    /// Also build the images of the dependencies
    #[arg(long)]
    with_dependencies: bool,
    /// Use this builder of docker buildx
    #[arg(long, value_name = "NAME")]
    builder: Option<String>,
    /// Let the build use an SSH agent or key
    #[arg(long, value_name = "default|ID=PATH")]
    ssh: Vec<String>,
    // Docker Compose ignores these too.
    #[arg(long, hide = true, aliases = ["parallel", "compress", "no-rm"])]
    force_rm: bool,
    #[arg(long, hide = true, value_parser = ["auto", "tty", "plain", "quiet"])]
    progress: Option<String>,
}

/// Push built images from the local Docker to their registries
///
/// This applies to services with both build and image. A deployment does not need it.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose push web")]
pub struct RegistryPushArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Continue if an image cannot be pushed
    #[arg(long)]
    ignore_push_failures: bool,
    /// Also push the images of the dependencies
    #[arg(long)]
    include_deps: bool,
}

pub async fn run(app: &App, project: &Project, args: &BuildArgs, dry_run: bool) -> Result<()> {
    let mut stack = project.read(app, &args.names, args.with_dependencies)?;
    let names = args.push.then(|| registry_names(&stack)).transpose()?;
    let bases = stack.base_builds.values_mut().map(|(_, build)| build);
    for build in stack.services.iter_mut().filter_map(|service| service.build.as_mut()).chain(bases) {
        build.options.extend(args.build_arg.iter().map(|pair| format!("--build-arg={pair}")));
        build.options.extend(args.builder.iter().map(|name| format!("--builder={name}")));
        build.options.extend(args.ssh.iter().map(|key| format!("--ssh={key}")));
        build.options.extend(args.no_cache.then(|| "--no-cache".to_owned()));
        build.options.extend(args.pull.then(|| "--pull".to_owned()));
    }
    images::build(app, &mut stack, |_| true, dry_run).await?;
    if let Some(names) = names { push_all(app, &names, false, dry_run).await } else { Ok(()) }
}

pub async fn push(app: &App, project: &Project, args: &RegistryPushArgs, dry_run: bool) -> Result<()> {
    let names = registry_names(&project.read(app, &args.names, args.include_deps)?)?;
    push_all(app, &names, args.ignore_push_failures, dry_run).await
}

fn registry_names(stack: &Stack) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for service in &stack.services {
        let Some(build) = service.build.as_ref().filter(|build| !build.is_unnamed) else { continue };
        if build.platforms.len() > 1 {
            return Err(failed!(
                "cannot push {0}, which lists several platforms: skein builds only that of the nodes\nnext: docker compose build --push {0}",
                service.key
            ));
        }
        names.insert(service.spec.container.image.clone());
        names.extend(build.options.iter().filter_map(|one| one.strip_prefix("--tag=")).map(str::to_owned));
    }
    Ok(names)
}

async fn push_all(app: &App, names: &BTreeSet<String>, ignores_failures: bool, dry_run: bool) -> Result<()> {
    if names.is_empty() {
        app.terminal.note("nothing to push: no selected service has both build and image");
    }
    for name in names {
        if dry_run {
            app.report(&format!("would push {name}\n"))?;
        } else if let Err(error) = docker::push(app, name).await {
            let problem = format!("cannot push {name}: {error}");
            if !ignores_failures {
                return Err(Failure::Failed(problem));
            }
            app.warn(&problem);
        }
    }
    Ok(())
}
