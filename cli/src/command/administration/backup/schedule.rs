//! `skein backup enable` and `disable`: the cluster's schedule for the data of services without a backup policy.

use std::collections::{BTreeMap, BTreeSet};

use clap::builder::NonEmptyStringValueParser;
use skein_common::cluster::VolumeBackupConfig;
use skein_master_diagnosis::volumes::backup_warnings;
use skein_output::text::{self, printable};
use skein_proto::v1;

use crate::{
    app::App,
    command::{each, resources::volume::back_up},
    failure::{Failure, Result},
};

/// Change the schedule or location of volume backups, or turn them on again
///
/// Backups are on by default, and need a cluster key and agents that run as root. Each one briefly pauses the
/// containers that write to the data. x-skein.backup overrides the policy for one service, and x-skein.backup: false
/// excludes it. The command takes a backup of all data, and exits with code 1 if one fails.
///
/// Two nodes of the cluster store the backups by default. Only a bucket or a directory elsewhere survives the loss of
/// the site. --location adds one, which receives a copy of each backup and of the cluster's state. A bucket needs the
/// secret volume-backup-s3. The secret volume-backup-password is generated if it is missing.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein backup enable
  skein backup enable --schedule '0 3 * * *'
  skein backup enable --drill @weekly
  skein backup enable --location s3://backups/shop --s3-endpoint https://s3.example.com")]
pub struct EnableArgs {
    /// cluster, s3://BUCKET/PREFIX, or a directory that all nodes share [default: the current location, or cluster]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    location: Option<String>,
    /// URL of the S3 server [default: the current one, or AWS]
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Region of the bucket [default: the current one, or us-east-1]
    #[arg(long, value_name = "REGION")]
    s3_region: Option<String>,
    /// Cron expression in UTC [default: the current schedule, or @hourly]
    #[arg(long, value_name = "CRON", value_parser = NonEmptyStringValueParser::new())]
    schedule: Option<String>,
    /// Run a restore drill of each stack with backups: a cron expression in UTC, or off [default: the current one, or off]
    #[arg(long, value_name = "CRON", value_parser = NonEmptyStringValueParser::new())]
    drill: Option<String>,
    /// Do not wait for the first backups
    #[arg(short, long)]
    detach: bool,
}

pub async fn enable(app: &App, args: EnableArgs) -> Result<()> {
    let is_added = args.location.as_ref().is_some_and(|location| location != VolumeBackupConfig::IN_CLUSTER);
    let (before, after) = configure(app, |old| {
        let old = old.enabled();
        VolumeBackupConfig {
            schedule: args.schedule.or(old.schedule),
            drill: args.drill.or(old.drill),
            location: args.location.or(old.location),
            keep_in_cluster: if is_added { Some(true) } else { old.keep_in_cluster },
            s3_endpoint: args.s3_endpoint.or(old.s3_endpoint),
            s3_region: args.s3_region.or(old.s3_region),
            ..old
        }
    })
    .await?;
    let Some((schedule, location)) = after.active_schedule().zip(after.location.as_deref()) else {
        return disable(app).await;
    };
    // Agents read only the configured location, so a mistake shows only now.
    if !after.is_in_cluster()
        && let Err(failure) = check_location(app, &after, is_added).await
    {
        // The masters keep a schedule that an update omits.
        let schedule = before.schedule.or_else(|| Some(VolumeBackupConfig::DEFAULT_SCHEDULE.to_owned()));
        let drill = before.drill.or_else(|| after.drill.as_ref().map(|_| VolumeBackupConfig::OFF.to_owned()));
        let keep_in_cluster = before.keep_in_cluster.or(after.keep_in_cluster.map(|_| false));
        let mut before = VolumeBackupConfig { schedule, drill, keep_in_cluster, ..before };
        before.former_locations.push(String::new());
        // The first update records the rejected location as a former one, and the second drops it.
        for config in [before.clone(), before] {
            configure(app, |_| config).await?;
        }
        return Err(failed!("cannot use {location}, so the settings stay as they were: {failure}"));
    }
    let also = if after.uploads() { " and in the cluster" } else { "" };
    app.report(&(printable(&format!("backups enabled: {schedule}, stored in {location}{also}")) + "\n"))?;
    if let Some(drill) = after.drill.as_ref().filter(|drill| *drill != VolumeBackupConfig::OFF) {
        app.report(&format!("restore drills enabled: {}\n", printable(drill)))?;
    }
    if args.detach { Ok(()) } else { take_first_backups(app).await }
}

/// A generated password needs no copy of its own, because the state in the location contains it.
async fn check_location(app: &App, config: &VolumeBackupConfig, is_added: bool) -> Result<()> {
    let name = config.password_secret();
    if is_added && app.api.secrets().await?.iter().all(|secret| secret.name != name) {
        let password = format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
        app.api.set_secret(name, BTreeMap::new(), password, false).await?;
    }
    let mut unreadable = app.api.volume_backups("", false).await?.unreadable_locations;
    config
        .outside()
        .and_then(|location| unreadable.remove(location))
        .map_or(Ok(()), |cause| Err(Failure::Failed(cause)))
}

async fn take_first_backups(app: &App) -> Result<()> {
    let v1::ListVolumesResponse { volumes, host_paths, unreached, .. } = app.api.volumes().await?;
    let replicas: BTreeSet<_> =
        volumes.into_iter().chain(host_paths).flat_map(|one| one.scheduled_replicas).collect();
    each(app, &Vec::from_iter(replicas), |name| async move { back_up(app, &name, false).await }).await?;
    for warning in backup_warnings(&app.api.volumes().await?, text::now()) {
        app.terminal.print_stderr(&warning.to_string());
    }
    for v1::UnreachedNode { node, reason } in unreached {
        app.warn(&format!("the data on {node} was not backed up: the node {reason}"));
    }
    Ok(())
}

pub async fn disable(app: &App) -> Result<()> {
    configure(app, |old| VolumeBackupConfig { schedule: Some(VolumeBackupConfig::OFF.to_owned()), ..old })
        .await?;
    app.report("backups disabled, except for services with their own schedule; existing backups are kept\n")
}

/// Returns the settings before and after the change.
async fn configure(
    app: &App,
    change: impl FnOnce(VolumeBackupConfig) -> VolumeBackupConfig,
) -> Result<(VolumeBackupConfig, VolumeBackupConfig)> {
    let known = app.api.cluster_config().await?;
    let mut config = known.config.unwrap_or_default();
    let before = VolumeBackupConfig::from(config.volume_backups.unwrap_or_default());
    let after = change(before.clone());
    config.volume_backups = Some((&after).into());
    app.api.set_cluster_config(config, &known.etag).await?;
    Ok((before, after))
}
