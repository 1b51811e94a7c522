//! Skein's own container health probes: startup, readiness and liveness.
//!
//! Invariant: durations and counts are the effective values, because defaults are filled in when the spec is read.
//!
//! See `service` for Docker's HEALTHCHECK, and `agent/core` for when probes run.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::Violations;

/// Time between two probes (Kubernetes' default).
pub const DEFAULT_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of one probe (Kubernetes' default).
pub const DEFAULT_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Consecutive failures that count as one (the default of Kubernetes and Docker).
pub const DEFAULT_PROBE_RETRIES: u32 = 3;
/// Time between two probes while the container is starting; at most the interval.
pub const DEFAULT_PROBE_START_INTERVAL: Duration = Duration::from_secs(1);
/// More frequent probes would cause noticeable load.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);
/// A hanging probe occupies one of the slots for concurrent probes.
const MAX_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const MAX_COUNT: u32 = 1_000;
const MAX_HEADERS: usize = 32;
/// Maximum length of a path, a header, a service name, or all words of a command together.
const MAX_TEXT: usize = 4_096;

/// The probes of a running container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Probes {
    /// Must pass once before the other probes start. If it reaches its failure threshold, the attempt fails.
    pub startup: Option<Box<Probe>>,
    /// The instance is Ready only while this probe passes. A failure does not restart the container.
    pub readiness: Option<Box<Probe>>,
    /// If it reaches its failure threshold, the attempt fails: the container is stopped gracefully and restarted
    /// according to the restart policy.
    pub liveness: Option<Box<Probe>>,
}

/// A periodic check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub test: ProbeTest,
    /// Time from the start of one test to the start of the next.
    pub interval: Duration,
    /// A test that takes longer has failed.
    pub timeout: Duration,
    /// Consecutive failures that count as one.
    pub retries: u32,
    /// Consecutive successes needed after a failure. Always 1 except for readiness.
    pub successes: u32,
    /// Until the first success, failures of startup and liveness within this time after the start do not count.
    pub start_period: Duration,
    /// Time between two tests before the first success, while failures do not count.
    pub start_interval: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeTest {
    /// A GET request. Status 200 to 399 passes. Redirects are not followed.
    Http { port: u16, path: String, headers: BTreeMap<String, String> },
    /// Passes when a connection can be opened.
    Tcp { port: u16 },
    /// Passes if `grpc.health.v1.Health/Check` returns SERVING. An empty service means the whole server.
    Grpc { port: u16, service: String },
    /// Passes if a command in the container exits with code 0.
    Exec(Vec<String>),
}

/// The purpose of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProbeKind {
    Startup,
    Readiness,
    Liveness,
}

named!(ProbeKind { Startup: "startup", Readiness: "readiness", Liveness: "liveness" });

impl Probes {
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.startup.is_none() && self.readiness.is_none() && self.liveness.is_none()
    }

    #[must_use]
    pub fn get(&self, kind: ProbeKind) -> Option<&Probe> {
        match kind {
            ProbeKind::Startup => self.startup.as_deref(),
            ProbeKind::Readiness => self.readiness.as_deref(),
            ProbeKind::Liveness => self.liveness.as_deref(),
        }
    }

    pub(super) fn check(&self, found: &mut Violations) {
        for kind in ProbeKind::ALL {
            if let Some(probe) = self.get(kind) {
                probe.check(kind, found);
            }
        }
    }
}

impl Probe {
    /// A probe with all defaults.
    #[must_use]
    pub const fn new(test: ProbeTest) -> Self {
        Self {
            test,
            interval: DEFAULT_PROBE_INTERVAL,
            timeout: DEFAULT_PROBE_TIMEOUT,
            retries: DEFAULT_PROBE_RETRIES,
            successes: 1,
            start_period: Duration::ZERO,
            start_interval: DEFAULT_PROBE_START_INTERVAL,
        }
    }

    fn check(&self, kind: ProbeKind, found: &mut Violations) {
        let field = |name: &str| format!("spec.container.probes.{}.{name}", kind.name());
        for (name, duration, least, most) in [
            ("interval", self.interval, MIN_INTERVAL, MAX_DURATION),
            ("timeout", self.timeout, Duration::from_millis(1), MAX_TIMEOUT),
            ("start_interval", self.start_interval, MIN_INTERVAL, MAX_DURATION),
            ("start_period", self.start_period, Duration::ZERO, MAX_DURATION),
        ] {
            found.check_range(&field(name), duration, least..=most);
        }
        found.check_range(&field("retries"), self.retries, 1..=MAX_COUNT);
        found.check_range(&field("successes"), self.successes, 1..=MAX_COUNT);
        if kind != ProbeKind::Readiness && self.successes > 1 {
            found.add(field("successes"), "only a readiness probe can use a value greater than 1");
        }
        self.test.check(&field, found);
    }
}

impl ProbeTest {
    /// The port that the probe connects to.
    #[must_use]
    pub const fn port(&self) -> Option<u16> {
        match self {
            Self::Http { port, .. } | Self::Tcp { port } | Self::Grpc { port, .. } => Some(*port),
            Self::Exec(_) => None,
        }
    }

    /// The name in the API and in Compose files.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Http { .. } => "http",
            Self::Tcp { .. } => "tcp",
            Self::Grpc { .. } => "grpc",
            Self::Exec(_) => "exec",
        }
    }

    fn check(&self, field: &impl Fn(&str) -> String, found: &mut Violations) {
        let name = self.name();
        if self.port() == Some(0) {
            found.add(field(&format!("{name}.port")), "a container port between 1 and 65535 is required");
        }
        match self {
            Self::Http { path, headers, .. } => {
                let plain = path.bytes().all(|byte| byte.is_ascii_graphic());
                if !path.starts_with('/') || !plain || path.len() > MAX_TEXT {
                    found.add(field("http.path"), format!("{path:?} is not a path such as /healthz"));
                }
                check_headers(headers, &field("http.headers"), found);
            }
            Self::Grpc { service, .. } if service.len() > MAX_TEXT => {
                found.add(field("grpc.service"), format!("is longer than {MAX_TEXT} bytes"));
            }
            Self::Exec(words) if words.first().is_none_or(String::is_empty) => {
                found.add(field("exec"), "a command is required");
            }
            Self::Exec(words) if words.iter().map(String::len).sum::<usize>() > MAX_TEXT => {
                found.add(field("exec"), format!("is longer than {MAX_TEXT} bytes"));
            }
            Self::Tcp { .. } | Self::Grpc { .. } | Self::Exec(_) => {}
        }
    }
}

/// Header names are tokens of RFC 9110. A line break in a value would inject another header.
fn check_headers(headers: &BTreeMap<String, String>, field: &str, found: &mut Violations) {
    if headers.len() > MAX_HEADERS {
        found.add(field, format!("too many headers: {} (the limit is {MAX_HEADERS})", headers.len()));
    }
    for (name, value) in headers {
        let token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
        if name.is_empty() || !name.chars().all(token) || name.len() > MAX_TEXT {
            found.add(field, format!("{name:?} is not a valid header name"));
        }
        if value.len() > MAX_TEXT || !value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            found.add(field, format!("{name}: the value is too long or is not plain text"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(kind: ProbeKind, change: impl FnOnce(&mut Probe)) -> Vec<String> {
        let mut probe = Probe::new(ProbeTest::Tcp { port: 80 });
        change(&mut probe);
        let mut probes = Probes::default();
        match kind {
            ProbeKind::Startup => probes.startup = Some(Box::new(probe)),
            ProbeKind::Readiness => probes.readiness = Some(Box::new(probe)),
            ProbeKind::Liveness => probes.liveness = Some(Box::new(probe)),
        }
        let mut found = Violations::default();
        probes.check(&mut found);
        found.0.into_iter().map(|violation| violation.field).collect()
    }

    fn http(path: &str, header: (&str, &str)) -> ProbeTest {
        let headers = BTreeMap::from([(header.0.to_owned(), header.1.to_owned())]);
        ProbeTest::Http { port: 80, path: path.to_owned(), headers }
    }

    #[test]
    fn every_violation_names_its_field() {
        use ProbeKind::{Liveness, Readiness, Startup};
        type Change = fn(&mut Probe);
        let cases: [(ProbeKind, Change, Option<&str>); 14] = [
            (Startup, |_| {}, None),
            (Readiness, |probe| probe.successes = 3, None),
            (Liveness, |probe| probe.test = http("/a?b=c", ("X-Key", "a b")), None),
            (Startup, |probe| probe.test = ProbeTest::Exec(vec!["true".to_owned()]), None),
            (Liveness, |probe| probe.successes = 2, Some("liveness.successes")),
            (Startup, |probe| probe.interval = Duration::ZERO, Some("startup.interval")),
            (Startup, |probe| probe.timeout = Duration::from_secs(1 << 20), Some("startup.timeout")),
            (Readiness, |probe| probe.retries = 0, Some("readiness.retries")),
            (Readiness, |probe| probe.test = ProbeTest::Tcp { port: 0 }, Some("readiness.tcp.port")),
            (Readiness, |probe| probe.test = http("x", ("A", "b")), Some("readiness.http.path")),
            (Readiness, |probe| probe.test = http("/a b", ("A", "b")), Some("readiness.http.path")),
            (Readiness, |probe| probe.test = http("/", ("A:", "b")), Some("readiness.http.headers")),
            (Readiness, |probe| probe.test = http("/", ("A", "b\r\nC: d")), Some("readiness.http.headers")),
            (Liveness, |probe| probe.test = ProbeTest::Exec(Vec::new()), Some("liveness.exec")),
        ];
        for (position, (kind, change, expected)) in cases.into_iter().enumerate() {
            let expected: Vec<_> =
                expected.iter().map(|name| format!("spec.container.probes.{name}")).collect();
            assert_eq!(fields(kind, change), expected, "case {position}");
        }
    }
}
