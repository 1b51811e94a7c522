//! Stored commands and state with learned sizes.

use std::sync::Arc;

use skein_common::{
    Resources, Revision,
    instance::Slot,
    resources::ResourceKind,
    service::{Generation, SizingPolicy},
};
use skein_msgpack::from_slice;

use super::golden;
use crate::{
    ClusterState, Command, CommandKind,
    command::Actor,
    invariant,
    scaling::sizing::{NodePressure, RaisedLimit, ReplicaLoad, SizingChange, UsageHistory},
    testing::{Cluster, GIB, replicated},
};

#[test]
fn commands_and_state_load() {
    let size = Resources { cpu_millis: 100, memory_bytes: GIB };
    let (mut cluster, mut spec) = (Cluster::unformed(1), replicated("web", 2));
    spec.sizing = Some(Box::new(SizingPolicy { min: size, max: size.percent(400) }));
    spec.resources.limit.memory_bytes = GIB;
    let service = cluster.create(spec);
    cluster.settle();
    let history = UsageHistory {
        periods: 1,
        memory_peaks: [GIB].into(),
        startup_peak: (Generation(1), GIB),
        cpu_histogram: vec![(100, 7)],
        recommended: size,
        oom_kills: 1,
        oom_revision: Revision(2),
    };
    let load = ReplicaLoad { typical: size, outliers: vec![(Slot::Number(2), size.percent(300))] };
    let pressure = NodePressure { overhead: size, shortage: Some((ResourceKind::Cpu, cluster.now)) };
    let kind = CommandKind::Sizing(vec![
        SizingChange::Load { service, load },
        SizingChange::History { service, history: Arc::new(history) },
        SizingChange::Limit { service, limit: RaisedLimit { declared: GIB, bytes: 2 * GIB } },
        SizingChange::Pressure { node: cluster.node("n1"), pressure },
        SizingChange::Resize { instance: cluster.live(service)[0].id, reservation: size },
    ]);
    cluster.accept(kind.clone());
    assert_eq!(cluster.state.expected_load(cluster.node("n1")).cpu_millis, 575);

    let commands = vec![Command::by(Actor::User, kind)];
    let bytes = golden("sizing_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
    let bytes = golden("sizing_state", 1, &skein_msgpack::to_vec(&cluster.state).expect("encodes"));
    let loaded = from_slice::<ClusterState>(&bytes).expect("state loads");
    assert_eq!(invariant::check(&loaded), []);
    assert_eq!(loaded, cluster.state);
}
