//! The arguments of the commands that stop, start and remove a project's services.

use skein_common::signal::Signal;

use crate::stop_timeout::StopTimeout;

/// Stop services without removing them
///
/// Each service stops after those that depend on it, and keeps its replica count, autoscaling and schedule.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose stop -t 60 worker")]
pub struct StopArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub timeout: StopTimeout,
}

/// Send a signal to the containers
///
/// SIGKILL and a container's stop signal stop its service. After any other signal, the restart policy still applies.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein compose kill worker\n  skein compose kill -s HUP proxy")]
pub struct KillArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Name or number of the signal
    #[arg(long, short, default_value = "SIGKILL", value_parser = parse_signal)]
    pub signal: Signal,
    /// Include the services that are not in the files
    #[arg(long)]
    pub remove_orphans: bool,
}

fn parse_signal(text: &str) -> Result<Signal, &'static str> {
    Signal::parse(text).ok_or("expected the name or number of a Linux signal, such as HUP or 1")
}

/// Start services that were stopped or have exited
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose start")]
pub struct StartArgs {
    /// Services, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Maximum time to wait for the services, in seconds; 0 means no limit
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub wait_timeout: u32,
    /// Also wait for the services that were not stopped
    #[arg(long)]
    pub wait: bool,
}

/// Send the project's mounted paths again, and restart the containers
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose restart proxy")]
pub struct RestartArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub timeout: StopTimeout,
    /// Do not restart the services that depend on them with restart: true
    #[arg(long)]
    pub no_deps: bool,
}

/// Remove the project's services
///
/// What containers wrote to the project's directories stays where it is, even with --volumes; see skein volume ls.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "Example:\n  skein compose down --volumes")]
pub struct DownArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub timeout: StopTimeout,
    /// Also delete the named volumes that only the removed services use
    #[arg(long, short)]
    pub volumes: bool,
    /// Also remove images from the cluster, and builds from the local Docker, so that the next up builds or resolves them again
    #[arg(long, value_name = "WHICH")]
    pub rmi: Option<RemovedImages>,
    /// Include the services that are not in the files, and terminate the commands of run
    #[arg(long)]
    pub remove_orphans: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum RemovedImages {
    /// The images that were built for services without an image key
    Local,
    /// The images of all services
    All,
}

/// Remove services that are stopped or have exited
///
/// Named volumes are kept. Anonymous volumes are not used again, and are deleted after 7 days.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose rm --stop --force worker")]
pub struct RmArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub force: bool,
    /// Also stop and remove running services
    #[arg(long, short)]
    pub stop: bool,
    /// Anonymous volumes always expire
    #[arg(long, short, hide = true)]
    volumes: bool,
}
