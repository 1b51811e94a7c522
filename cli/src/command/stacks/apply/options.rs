//! The options that `skein apply` and `skein stack deploy` share.

use std::time::Duration;

use skein_proto::{convert::duration_to_wire, v1};

use crate::{compose_files, images::ResolveArgs, progress::WaitArgs};

#[derive(Debug, Default, clap::Args)]
pub struct DeploymentOptions {
    /// Build the images of services that have a build section, and send them to the cluster
    #[arg(long)]
    pub build: bool,
    #[command(flatten)]
    pub resolve: ResolveArgs,
    #[command(flatten)]
    pub profiles: compose_files::ProfileArgs,
    /// Remove services of the stack that are no longer in the file
    #[arg(long)]
    pub prune: bool,
    /// Let services start without data that they have now, or that an unreachable node might have
    #[arg(long)]
    pub accept_storage_change: bool,
    /// Description for the stack's history, such as a commit
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub message: String,
    /// If a service fails, the masters return the stack to the last deployment that succeeded
    #[arg(long)]
    pub rollback_on_failure: bool,
    #[command(flatten)]
    pub rehearsal: RehearsalArgs,
    /// Show what would change without applying it
    #[arg(long)]
    pub dry_run: bool,
    /// Accept the certificate authority's terms of service, which tls: auto requires once
    #[arg(long)]
    pub acme_agree: bool,
    /// Fail if the services have changed since skein plan printed this etag
    #[arg(long, value_name = "ETAG", default_value = "", hide_default_value = true)]
    pub plan_etag: String,
    /// How long the instances of a new service must stay ready [default: its update_config.monitor]
    #[arg(long, env = "SKEIN_WAIT_MONITOR", hide_env_values = true, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub wait_monitor: Option<Duration>,
    #[command(flatten)]
    pub wait: WaitArgs,
    /// The names of the services that are deployed without being started.
    #[arg(skip)]
    pub stopped: Vec<String>,
    #[arg(skip)]
    pub stop_timeout: Option<Duration>,
    /// Fail if a listed service has changed since the command read it.
    #[arg(skip)]
    pub if_unchanged: bool,
    /// Fail if a host with `tls: auto` gets no certificate.
    #[arg(skip)]
    pub requires_certificates: bool,
}

#[derive(Debug, Default, Clone, Copy, clap::Args)]
pub struct RehearsalArgs {
    /// First deploy to a sealed copy with the current data, and release only if that succeeds
    #[arg(long)]
    pub rehearse: bool,
    /// If the rehearsal fails, keep the copy for a day
    #[arg(long, requires = "rehearse")]
    pub keep_failed: bool,
}

impl DeploymentOptions {
    /// The fields of the request that do not come from the files.
    pub fn request(&self, renewal: Option<v1::RenewalOptions>) -> v1::DeployStackRequest {
        v1::DeployStackRequest {
            renewal,
            prune: self.prune,
            stopped: self.stopped.clone(),
            stop_timeout: self.stop_timeout.map(duration_to_wire),
            accept_storage_change: self.accept_storage_change,
            message: self.message.clone(),
            rollback_on_failure: self.rollback_on_failure,
            monitor: self.wait_monitor.map(duration_to_wire),
            plan_etag: self.plan_etag.clone(),
            validate_only: self.dry_run,
            ..Default::default()
        }
    }
}
