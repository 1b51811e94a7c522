//! Applies the commands for automatic certificates.

use std::sync::Arc;

use skein_common::{Revision, Violations, cluster::AcmeConfig, event::EventReason};

use super::{ApplyCommandResult, ApplyContext};
use crate::{
    access::SealedVersion,
    certificates::{CertificateCommand, FailureKind, HostChange, HostRecord, SealedKey},
    command::{CommandOutcome, Precondition, Rejection},
    state::{ClusterState, StateChange},
};

pub(super) fn apply(step: &mut ApplyContext<'_>, command: &CertificateCommand) -> ApplyCommandResult {
    match command {
        CertificateCommand::CreateAccount { cluster_key, .. }
        | CertificateCommand::Update { cluster_key, .. }
            if *cluster_key != step.state.access.cluster_key =>
        {
            return Precondition::StaleKey.reject("the cluster key was rotated concurrently");
        }
        CertificateCommand::CreateAccount { account, .. } => {
            if step.state.acme.account.is_some() {
                return Precondition::Immutable.reject("the ACME account already exists");
            }
            step.state.acme.account = Some(account.clone());
            notify_balancers(step);
        }
        CertificateCommand::Update { host, version, change, .. } => update(step, host, *version, change)?,
        CertificateCommand::Renew { host } => renew(step, host)?,
    }
    Ok(CommandOutcome::Done)
}

fn record_of(state: &ClusterState, host: &str) -> HostRecord {
    state.acme.hosts.get(host).map(|record| HostRecord::clone(record)).unwrap_or_default()
}

fn put(state: &mut ClusterState, host: &str, record: HostRecord) {
    state.acme.hosts.insert(host.to_owned(), Arc::new(HostRecord { version: state.revision, ..record }));
}

/// Endpoints contain the account and the certificates, and are recomputed after a cluster-wide change.
fn notify_balancers(step: &mut ApplyContext<'_>) {
    step.changes.push(StateChange::Settings(step.state.settings.clone()));
}

fn update(
    step: &mut ApplyContext<'_>,
    host: &str,
    version: Revision,
    change: &HostChange,
) -> Result<(), Rejection> {
    let mut record = record_of(step.state, host);
    if record.version != version || (*change == HostChange::Forget && step.state.acme_hosts().contains(host))
    {
        return Precondition::StalePlan
            .reject(format!("the certificate of {host} was modified concurrently"));
    }
    match change {
        HostChange::Ordered(order) => record.order = Some(order.clone()),
        HostChange::Issued(certificate) => {
            record = HostRecord { certificate: Some(certificate.clone()), ..HostRecord::default() };
            notify_balancers(step);
            let message = format!("certificate for {host} issued, valid until {}", certificate.expires_at);
            step.inform(EventReason::CertificateIssued, message);
        }
        HostChange::Failed(failure) => {
            if matches!(failure.kind, FailureKind::Validation | FailureKind::Rejected) {
                record.order = None;
            }
            if record.failure.replace(failure.clone()).is_none_or(|before| before.kind != failure.kind) {
                let message = format!("failed to obtain a certificate for {host}: {}", failure.message);
                step.warn(EventReason::CertificateFailed, message);
            }
        }
        HostChange::RenewAt(at) => record.certificate.iter_mut().for_each(|issued| issued.renew_at = *at),
        HostChange::InUse(is_used) => record.unused_since = (!is_used).then_some(step.state.time),
        HostChange::Forget => {
            step.state.acme.hosts.remove(host);
            return Ok(());
        }
    }
    put(step.state, host, record);
    Ok(())
}

fn renew(step: &mut ApplyContext<'_>, host: &str) -> Result<(), Rejection> {
    if !step.state.acme_hosts().contains(host) {
        let mut found = Violations::default();
        found.add("host", format!("no route has tls: auto for {host:?}; see: skein certificate ls"));
        return Err(Rejection::Invalid { violations: found.0 });
    }
    let mut record = HostRecord { failure: None, ..record_of(step.state, host) };
    if let Some(issued) = &mut record.certificate {
        issued.renew_at = issued.renew_at.min(step.state.time);
    }
    put(step.state, host, record);
    step.inform(EventReason::CertificateRequested, format!("new certificate for {host} requested"));
    Ok(())
}

/// New settings may remove the cause of a failure, so they cancel every backoff. They also outdate attempts in progress.
pub(super) fn follow_settings(state: &mut ClusterState, before: &AcmeConfig) {
    let now = &state.settings.config.acme;
    if now == before {
        return;
    }
    let is_same_server = now.directory() == before.directory();
    let wanted = state.acme_hosts().into_iter().map(str::to_owned);
    for host in wanted.chain(state.acme.hosts.keys().cloned()).collect::<Vec<_>>() {
        let record = record_of(state, &host);
        put(
            state,
            &host,
            HostRecord { failure: None, order: record.order.filter(|_| is_same_server), ..record },
        );
    }
}

/// Stores the keys that a rotation of the cluster key has re-encrypted.
pub(super) fn reseal(state: &mut ClusterState, versions: &[SealedVersion]) {
    let replace = |key: &mut SealedKey| {
        if let Some(again) = versions.iter().find(|again| again.id == key.id) {
            key.sealed = again.sealed.clone();
        }
    };
    state.acme.account.iter_mut().for_each(|account| replace(&mut Arc::make_mut(account).key));
    for (host, mut record) in state.acme.hosts.clone() {
        let HostRecord { certificate, order, .. } = Arc::make_mut(&mut record);
        certificate.iter_mut().for_each(|issued| replace(&mut issued.bundle));
        order.iter_mut().for_each(|order| replace(&mut order.key));
        state.acme.hosts.insert(host, record);
    }
}
