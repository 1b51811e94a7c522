//! Conversions of the load that balancers measured.

use skein_common::metric::load::{
    EjectionCause, EjectionStatus, FrontLoad, InstanceLoad, LatencyHistogram, LoadReport, PortLoad,
    RequestCounts, ResultCounts,
};

use super::{duration_from_wire, time::unless_zero};
use crate::v1;

mirror_checked!(LoadReport <=> v1::LoadReport { at, interval, ports } in "load.");
mirror_checked!(PortLoad <=> v1::PortLoad {
    service as service_id, container_port, protocol, published as published_port, front, instances,
} in "load.");
mirror_checked!(InstanceLoad <=> v1::InstanceLoad {
    instance as instance_id, in_flight, unanswered, streams, out, counts,
} in "load.");
mirror!(FrontLoad <=> v1::FrontLoad { waiting, refused, connections, connected });
mirror_enum!(EjectionCause <=> v1::OutCause { ServerErrors, Unreachable, Late, Broken, Check });
field!(RequestCounts, Option<v1::LoadCounts>, |counts| Some(counts.into()), |wire| {
    RequestCounts::from(wire.unwrap_or_default())
});

mirror_checked! {
    EjectionStatus <=> v1::InstanceOut { cause } in "load.out."
    to_wire(out) { remaining: unless_zero(out.remaining) }
    from_wire(wire) {
        remaining: duration_from_wire("load.out.remaining", wire.remaining.unwrap_or_default())?,
    }
}

impl From<&RequestCounts> for v1::LoadCounts {
    fn from(counts: &RequestCounts) -> Self {
        let ResultCounts { ok, client_errors, server_errors, unreachable, late, broken, abandoned } =
            counts.endings;
        let (buckets, each) = counts
            .latencies
            .counts()
            .map(|(bucket, count)| (u32::try_from(bucket).unwrap_or(u32::MAX), count))
            .unzip();
        Self {
            tries: counts.tries,
            retries: counts.retries,
            ok,
            client_errors,
            server_errors,
            unreachable,
            late,
            broken,
            abandoned,
            bytes_in: counts.bytes_in,
            bytes_out: counts.bytes_out,
            ejections: counts.ejections,
            latencies: Some(v1::Latencies { buckets, counts: each }),
        }
    }
}

impl From<v1::LoadCounts> for RequestCounts {
    fn from(wire: v1::LoadCounts) -> Self {
        let latencies = wire.latencies.unwrap_or_default();
        let buckets =
            latencies.buckets.into_iter().map(|bucket| usize::try_from(bucket).unwrap_or(usize::MAX));
        Self {
            tries: wire.tries,
            retries: wire.retries,
            endings: ResultCounts {
                ok: wire.ok,
                client_errors: wire.client_errors,
                server_errors: wire.server_errors,
                unreachable: wire.unreachable,
                late: wire.late,
                broken: wire.broken,
                abandoned: wire.abandoned,
            },
            bytes_in: wire.bytes_in,
            bytes_out: wire.bytes_out,
            ejections: wire.ejections,
            latencies: LatencyHistogram::from_counts(buckets.zip(latencies.counts)),
        }
    }
}
