//! `skein certificate`: shows the TLS certificates of routes and of the console, and renews automatic ones.

use std::{collections::BTreeSet, time::Duration};

use skein_output::{
    TableRow as _,
    certificate::problem,
    text::{instant, printable, rfc3339_seconds},
};
use skein_proto::v1::{Certificate, CertificateState};

use crate::{
    app::App,
    failure::{Failure, Result, UnmetGoal},
    progress::{WaitArgs, poll::Poller},
    watch::live::{self, RefreshTrigger},
};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// Show and renew TLS certificates
#[derive(Debug, clap::Subcommand)]
pub enum CertificateCommand {
    /// List certificates with their state, expiry and last error
    ///
    /// NODES counts the connected nodes that serve the current certificate.
    #[command(
        visible_alias = "list",
        after_help = "\
Examples:
  skein certificate ls
  skein certificate ls shop.example -o yaml   show what each node serves"
    )]
    Ls {
        /// Show only this host
        host: Option<String>,
        /// Watch for changes and update the list
        #[arg(long, short)]
        watch: bool,
    },
    /// Order a new automatic certificate now
    ///
    /// Renewal is automatic. Use this command to replace a private key, or to retry after you have fixed an error. Each
    /// order counts toward the certificate authority's rate limits.
    #[command(after_help = "Example:\n  skein certificate renew shop.example")]
    Renew {
        /// A host with tls: auto
        host: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

pub async fn run(app: &App, command: CertificateCommand) -> Result<()> {
    match command {
        CertificateCommand::Ls { host, watch } => {
            live::list(app, watch, RefreshTrigger::Every(POLL_EVERY * 4), || async {
                let mut certificates = app.api.certificates().await?;
                certificates
                    .retain(|one| host.as_ref().is_none_or(|host| host.eq_ignore_ascii_case(&one.name())));
                Ok(certificates)
            })
            .await
        }
        CertificateCommand::Renew { host, wait } => {
            let host = host.to_lowercase();
            app.api.renew_certificate(host.clone()).await?;
            if wait.detach {
                return app.report(&format!("new certificate for {host} requested\n"));
            }
            for one in wait_for_orders(app, &[host.as_str()].into(), wait.wait_timeout).await? {
                match outcome(&one) {
                    Some(Ok(message)) => app.print_done(&one, &message)?,
                    Some(Err(message)) => return Err(Failure::Failed(message)),
                    None => {
                        let message = "the new certificate is not ready yet".to_owned();
                        let unmet = UnmetGoal::timed_out(&one.host, message, "skein certificate ls");
                        return Err(Failure::NotConverged(vec![unmet]));
                    }
                }
            }
            Ok(())
        }
    }
}

/// Returns the automatic certificates of these hosts once each has an [`outcome`], or after the timeout.
///
/// # Errors
/// When they cannot be listed.
pub async fn wait_for_orders(
    app: &App,
    hosts: &BTreeSet<&str>,
    timeout: Duration,
) -> Result<Vec<Certificate>> {
    let (poller, mut announced) = (Poller::start(POLL_EVERY, timeout), BTreeSet::new());
    loop {
        let mut certificates = app.api.certificates().await?;
        certificates.retain(|one| one.automatic && hosts.contains(one.host.as_str()));
        let open: Vec<_> = certificates.iter().filter(|one| outcome(one).is_none()).collect();
        let is_done = open.is_empty();
        for one in open.into_iter().filter(|one| announced.insert(one.host.clone())) {
            app.terminal.note(&format!("waiting for the certificate for {}", one.host));
        }
        if is_done || !poller.again().await {
            return Ok(certificates);
        }
    }
}

/// A message about the result of an order. `None` until all nodes serve the certificate, or something has failed.
pub fn outcome(certificate: &Certificate) -> Option<Result<String, String>> {
    let (host, problem) = (&certificate.host, printable(&problem(certificate)));
    if !problem.is_empty() {
        let retries = if certificate.next_attempt_at.is_some() {
            "\nthe cluster keeps retrying; see: skein certificate ls"
        } else {
            ""
        };
        return Some(Err(format!("certificate for {host}: {problem}{retries}")));
    }
    let expiry = rfc3339_seconds(instant(certificate.expires_at.as_ref())?);
    (certificate.state() == CertificateState::Valid && certificate.nodes.iter().all(|node| node.current))
        .then(|| Ok(format!("certificate for {host} is valid until {expiry}")))
}
