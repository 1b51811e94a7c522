//! Decides what is due for each host, as a pure function of the state and the time.

use std::time::Duration;

use skein_common::{Revision, Timestamp, cluster::AcmeConfig, time::backoff::Backoff};
use skein_master_state::{
    ClusterState,
    certificates::{FailureKind, HostChange, HostRecord, OrderFailure},
};

use crate::error::AttemptError;

/// Let's Encrypt issues a name only five times per week, so a redeployed stack must find its certificate again.
const KEEP_UNUSED: Duration = Duration::from_hours(30 * 24);
/// Stays below the five failed validations per hour that Let's Encrypt allows.
const AFTER_REJECTION: Backoff = Backoff { initial: Duration::from_mins(15), max: Duration::from_hours(6) };
/// An outage uses up no rate limit.
const AFTER_OUTAGE: Backoff = Backoff { initial: Duration::from_secs(5), max: Duration::from_mins(15) };
/// The authority's resolvers may see a new DNS record later than the leader's.
const DNS_CACHE: Duration = Duration::from_mins(2);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Start an order, or continue the open one.
    Order,
    /// Order before the backoff ends if the host has become reachable.
    CheckHost,
    /// Ask the ACME server when to renew (ARI, RFC 9773).
    CheckRenewalInfo,
    Record(HostChange),
}

/// A step for one version of a host's record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    pub host: String,
    pub version: Revision,
    pub step: Step,
}

/// At most one task for each host. Orders come first.
#[must_use]
pub fn due(state: &ClusterState, now: Timestamp) -> Vec<Task> {
    let (wanted, records, empty) = (state.acme_hosts(), &state.acme().hosts, HostRecord::default());
    let unused = records.keys().map(String::as_str).filter(|host| !wanted.contains(host));
    let task = |host: &str| {
        let record = records.get(host).map_or(&empty, AsRef::as_ref);
        let step = if wanted.contains(host) {
            step_of_used(&state.settings().config.acme, host, record, now)?
        } else {
            Step::Record(change_of_unused(record, now)?)
        };
        Some(Task { host: host.to_owned(), version: record.version, step })
    };
    let mut tasks: Vec<_> = wanted.iter().copied().chain(unused).filter_map(task).collect();
    tasks.sort_by_key(|task| task.step != Step::Order);
    tasks
}

fn step_of_used(config: &AcmeConfig, host: &str, record: &HostRecord, now: Timestamp) -> Option<Step> {
    if record.unused_since.is_some() {
        return Some(Step::Record(HostChange::InUse(true)));
    }
    if obstacle(config, host).is_some() {
        return None;
    }
    if next_attempt(config, record).is_none_or(|at| at <= now) {
        return Some(Step::Order);
    }
    let Some(failure) = &record.failure else { return Some(Step::CheckRenewalInfo) };
    let awaits_dns =
        failure.kind == FailureKind::Validation && !failure.was_reachable && !config.uses_dns(host);
    awaits_dns.then_some(Step::CheckHost)
}

/// A backoff outlives its route, so that redeploying does not circumvent it.
fn change_of_unused(record: &HostRecord, now: Timestamp) -> Option<HostChange> {
    let Some(since) = record.unused_since else { return Some(HostChange::InUse(false)) };
    let useful_until = record.certificate.as_ref().map(|issued| issued.expires_at.min(since + KEEP_UNUSED));
    let retry_at = record.failure.as_ref().map(|failure| failure.retry_at);
    useful_until.max(retry_at).is_none_or(|end| end <= now).then_some(HostChange::Forget)
}

/// Why the settings do not allow an order for this host.
#[must_use]
pub fn obstacle(config: &AcmeConfig, host: &str) -> Option<&'static str> {
    if !config.agrees() {
        return Some(
            "accept the certificate authority's terms with: skein cluster config --set acme.agree=true",
        );
    }
    (config.uses_dns(host) && config.dns_provider.is_none())
        .then_some("a wildcard requires a DNS provider: skein cluster config --set acme.dns_provider=PROGRAM")
}

/// When the next attempt starts; `None` = immediately. A certificate from another server, such as a staging server, is
/// replaced.
#[must_use]
pub fn next_attempt(config: &AcmeConfig, record: &HostRecord) -> Option<Timestamp> {
    let current = record.certificate.as_ref().filter(|issued| issued.directory == config.directory());
    record.failure.as_ref().map(|failure| failure.retry_at).or(current.map(|issued| issued.renew_at))
}

/// After two thirds of the lifetime. Backdating does not count, or a short certificate could be due on arrival.
pub(crate) fn renewal_time(issued_at: Timestamp, expires_at: Timestamp) -> Timestamp {
    expires_at - expires_at.since(issued_at) / 3
}

/// A point in the window that the server suggests. The bounds prevent a renewal loop, and leave time for retries.
pub(crate) fn suggested_time(window: [Timestamp; 2], validity: [Timestamp; 2], seed: u64) -> Timestamp {
    let ([start, end], [not_before, not_after]) = (window, validity);
    let offset = seed.checked_rem(end.since(start).as_secs()).unwrap_or(0);
    let lifetime = not_after.since(not_before);
    let earliest = not_before + Duration::from_hours(2).min(lifetime / 3);
    (start + Duration::from_secs(offset)).max(earliest).min(not_after - lifetime / 10)
}

pub(crate) fn failure(
    before: Option<&OrderFailure>,
    error: AttemptError,
    is_reachable: bool,
    now: Timestamp,
) -> OrderFailure {
    let AttemptError { kind, message, retry_after, .. } = error;
    let before = before.filter(|before| before.kind == kind);
    let has_new_record = is_reachable && before.is_some_and(|before| !before.was_reachable);
    let count = before.filter(|_| !has_new_record).map_or(1, |before| before.count.saturating_add(1));
    let delay = match (kind, retry_after) {
        (_, Some(requested)) => requested.max(AFTER_OUTAGE.after(count)),
        (FailureKind::Unavailable, None) => AFTER_OUTAGE.after(count),
        (FailureKind::Validation, None) if has_new_record => DNS_CACHE,
        _ => AFTER_REJECTION.after(count),
    };
    let was_reachable = is_reachable || before.is_some_and(|before| before.was_reachable);
    OrderFailure { kind, message, count, retry_at: now + delay, was_reachable }
}
