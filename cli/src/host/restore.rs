//! Starts the first master of a rebuilt cluster from the state in a backup location.
//!
//! Invariant: only nodes from before the backup are removed, and only while the recovery is open.

use std::path::PathBuf;

use skein_common::cluster::VolumeBackupConfig;
use skein_output::{node::name, text};
use skein_security::ClusterKey;

use super::unit::{Installation, PackagedUnit, execute};
use crate::{
    api::ApiClient,
    failure::{Failure, Result},
    masters::DEFAULT_PORT,
    terminal::Terminal,
};

/// The options of `skein init` and `skein cluster create` for a rebuild.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Rebuild a lost cluster")]
pub struct RestoreSource {
    /// Restore the cluster's state from its backup location: s3://BUCKET/PREFIX, with AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY in the environment, or a shared directory
    #[arg(long, value_name = "LOCATION", requires = "cluster_key_file")]
    pub restore_from: Option<String>,
    /// File containing the key of the lost cluster
    #[arg(long, value_name = "FILE", requires = "restore_from")]
    pub cluster_key_file: Option<PathBuf>,
    /// URL of the S3 server [default: AWS]
    #[arg(long, value_name = "URL", requires = "restore_from")]
    pub s3_endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, value_name = "REGION", requires = "restore_from")]
    pub s3_region: Option<String>,
}

impl RestoreSource {
    /// The endpoint and the region as flags whose names have this prefix.
    pub fn bucket_flags(&self, prefix: &str) -> Vec<String> {
        let all = [("endpoint", &self.s3_endpoint), ("region", &self.s3_region)].into_iter();
        all.filter_map(|(name, value)| Some(format!("--{prefix}-{name}={}", value.as_ref()?))).collect()
    }

    /// Rejects a machine of another cluster, on which a repeated setup would restore nothing.
    pub fn check(&self, host: &Installation) -> Result<()> {
        let key = self.cluster_key_file.as_deref().map(ClusterKey::load).transpose();
        match key.map_err(|error| Failure::Usage(error.to_string()))? {
            Some(key) if host.belongs_elsewhere(key.pin()) => Err(usage!(
                "this machine belongs to a cluster with another key\nnext: run skein leave, and repeat the command"
            )),
            _ => Ok(()),
        }
    }

    /// Fills the data directory of a master whose settings have a name and an address.
    pub fn restore(&self, terminal: &Terminal, master: &mut PackagedUnit) -> Result<()> {
        let Some((location, key)) = self.restore_from.as_ref().zip(self.cluster_key_file.as_ref()) else {
            return Ok(());
        };
        // A repeated command finds the data, and then relies on the saved settings.
        master.save()?;
        let setting = |key| master.settings.get(key).unwrap_or_default();
        let address = master.settings.get("cluster-address");
        let address =
            address.map_or_else(|| format!("{}:{}", setting("address"), DEFAULT_PORT + 1), str::to_owned);
        let mut arguments = vec![
            "restore".to_owned(),
            format!("{}/{}/", location.trim_end_matches('/'), VolumeBackupConfig::STATE_DIRECTORY),
            format!("--data-dir={}", setting("data-dir")),
            format!("--name={}", setting("name")),
            format!("--cluster-address={address}"),
            format!("--cluster-key-file={}", key.display()),
        ];
        arguments.extend(self.bucket_flags("backup"));
        terminal.note(&format!("restoring the cluster's state from {location}"));
        execute("skein-master", &Vec::from_iter(arguments.iter().map(String::as_str))).map(drop)
    }

    /// Frees the names of the lost nodes. Their replicas then wait for a restore.
    pub async fn remove_lost_nodes(terminal: &Terminal, api: &ApiClient) -> Result<()> {
        let Some(saved_at) = text::instant(api.recovery().await?.backup_created_at.as_ref()) else {
            return Ok(());
        };
        terminal.print_stderr(&format!("the restored state dates from {}", text::rfc3339_seconds(saved_at)));
        for node in
            api.nodes().await?.iter().filter(|one| text::instant(one.created_at.as_ref()) <= Some(saved_at))
        {
            api.delete_node(&node.id, true).await?;
            let labels = String::from_iter(node.labels.iter().map(|(key, value)| format!(" {key}={value}")));
            let labels = if labels.is_empty() { labels } else { format!(", which had the labels{labels}") };
            terminal.print_stderr(&text::printable(&format!("removed the lost node {}{labels}", name(node))));
        }
        Ok(())
    }
}
