//! `skein compose build`.

use crate::{app::App, failure::Failure, images, project::Project};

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

pub async fn run(app: &App, project: &Project, args: &BuildArgs, dry_run: bool) -> Result<(), Failure> {
    let mut stack = project.read(app, &args.names, args.with_dependencies)?;
    for build in stack.services.iter_mut().filter_map(|service| service.build.as_mut()) {
        build.options.extend(args.build_arg.iter().map(|pair| format!("--build-arg={pair}")));
        build.options.extend(args.builder.iter().map(|name| format!("--builder={name}")));
        build.options.extend(args.ssh.iter().map(|key| format!("--ssh={key}")));
        build.options.extend(args.no_cache.then(|| "--no-cache".to_owned()));
        build.options.extend(args.pull.then(|| "--pull".to_owned()));
    }
    images::build(app, &mut stack, |_| true, dry_run).await
}
