//! Conversions of probes. Users write them, so every violation is reported, by field path.

use skein_common::service::{
    DEFAULT_PROBE_INTERVAL, DEFAULT_PROBE_RETRIES, DEFAULT_PROBE_START_INTERVAL, DEFAULT_PROBE_TIMEOUT,
    Probe, ProbeKind, ProbeTest, Probes,
};

use super::FieldReader;
use crate::{convert::time::unless_zero, v1};

pub(super) fn probes(reader: &mut FieldReader<'_>, wire: v1::Probes) -> Probes {
    let mut read = |kind, wire: Option<v1::Probe>| wire.and_then(|wire| probe(reader, kind, wire));
    Probes {
        startup: read(ProbeKind::Startup, wire.startup).map(Box::new),
        readiness: read(ProbeKind::Readiness, wire.readiness).map(Box::new),
        liveness: read(ProbeKind::Liveness, wire.liveness).map(Box::new),
    }
}

fn probe(reader: &mut FieldReader<'_>, kind: ProbeKind, wire: v1::Probe) -> Option<Probe> {
    let field = |name: &str| format!("spec.container.probes.{}.{name}", kind.name());
    let Some(test) = wire.test else {
        reader.found.add(field("test"), "is required: http, tcp, grpc or exec");
        return None;
    };
    let test = test_from_wire(reader, &field, test);
    let mut duration = |name: &str, wire| reader.duration(&field(name), wire);
    let interval = duration("interval", wire.interval).unwrap_or(DEFAULT_PROBE_INTERVAL);
    let usual = DEFAULT_PROBE_START_INTERVAL.min(interval);
    Some(Probe {
        test,
        interval,
        timeout: duration("timeout", wire.timeout).unwrap_or(DEFAULT_PROBE_TIMEOUT),
        retries: or_default_count(wire.retries, DEFAULT_PROBE_RETRIES),
        successes: or_default_count(wire.successes, 1),
        start_period: duration("start_period", wire.start_period).unwrap_or_default(),
        start_interval: duration("start_interval", wire.start_interval).unwrap_or(usual),
    })
}

fn or_default_count(count: u32, usual: u32) -> u32 {
    if count == 0 { usual } else { count }
}

fn test_from_wire(
    reader: &mut FieldReader<'_>,
    field: &impl Fn(&str) -> String,
    wire: v1::probe::Test,
) -> ProbeTest {
    match wire {
        v1::probe::Test::Http(http) => ProbeTest::Http {
            port: reader.port(&field("http.port"), http.port),
            path: if http.path.is_empty() { "/".to_owned() } else { http.path },
            headers: http.headers.into_iter().collect(),
        },
        v1::probe::Test::Tcp(tcp) => ProbeTest::Tcp { port: reader.port(&field("tcp.port"), tcp.port) },
        v1::probe::Test::Grpc(grpc) => {
            ProbeTest::Grpc { port: reader.port(&field("grpc.port"), grpc.port), service: grpc.service }
        }
        v1::probe::Test::Exec(line) => ProbeTest::Exec(line.words),
    }
}

impl From<&Probes> for v1::Probes {
    fn from(probes: &Probes) -> Self {
        Self {
            startup: probes.startup.as_deref().map(v1::Probe::from),
            readiness: probes.readiness.as_deref().map(v1::Probe::from),
            liveness: probes.liveness.as_deref().map(v1::Probe::from),
        }
    }
}

outgoing! {
    Probe => v1::Probe { interval, timeout, retries, successes, start_interval }
    to_wire(probe) {
        test: Some((&probe.test).into()),
        start_period: unless_zero(probe.start_period),
    }
}

impl From<&ProbeTest> for v1::probe::Test {
    fn from(test: &ProbeTest) -> Self {
        match test {
            ProbeTest::Http { port, path, headers } => Self::Http(v1::HttpProbe {
                port: (*port).into(),
                path: path.clone(),
                headers: headers.clone().into_iter().collect(),
            }),
            ProbeTest::Tcp { port } => Self::Tcp(v1::TcpProbe { port: (*port).into() }),
            ProbeTest::Grpc { port, service } => {
                Self::Grpc(v1::GrpcProbe { port: (*port).into(), service: service.clone() })
            }
            ProbeTest::Exec(words) => Self::Exec(v1::CommandLine { words: words.clone() }),
        }
    }
}
