//! Runs the executable that sets DNS records for DNS-01 challenges (docs/deploy/https.md).

use std::{collections::BTreeMap, process::Command, time::Duration};

use skein_common::cluster::AcmeConfig;
use skein_master_acme::DnsAction;

use super::{ProviderContext, ProviderError, exec::run_program};
use crate::security::credentials::SecretValues;

/// Includes the time that the record takes to reach the zone's name servers.
const TIMEOUT: Duration = Duration::from_mins(10);

/// # Errors
/// The executable cannot be run, fails or times out.
pub async fn change_record(
    context: &ProviderContext,
    config: &AcmeConfig,
    action: DnsAction,
    name: &str,
    value: &str,
) -> Result<(), ProviderError> {
    let folder = context.folder.as_ref().ok_or(ProviderError::NoFolder)?;
    let unset = || ProviderError::Refused("acme.dns_provider is not set".to_owned());
    let mut command = Command::new(folder.join(config.dns_provider.as_ref().ok_or_else(unset)?));
    let action = match action {
        DnsAction::Present => "present",
        DnsAction::Cleanup => "cleanup",
    };
    command.args([action, name, value]).current_dir(folder);
    let mut secrets = BTreeMap::new();
    if let Some(secret) = &config.dns_secret {
        let content = context.credentials.secret(secret)?;
        command.env("SKEIN_DNS_SECRET", &content);
        secrets.insert(secret.clone(), content);
    }
    run_program(command, &[], TIMEOUT, SecretValues(secrets)).await.map(drop)
}
