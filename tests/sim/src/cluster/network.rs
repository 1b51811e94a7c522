//! Simulates the streams between agents and masters, and their faults.
//!
//! Invariant: as with TCP, a stream that lost a message delivers nothing after it. Only a `hostile` network duplicates
//! and reorders messages within a stream.
//! See `node` and `masters` for the senders.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    InstanceId,
    endpoint::EndpointsUpdate,
    instance::{InstanceReport, assignment::AssignmentUpdate},
    node::maintenance::{MachineOrders, MachineStatus},
    routed::{NetworkUpdate, ShardSums},
};

use crate::rng::SimRng;

pub type StreamId = u64;

/// The direction of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    ToMaster,
    ToAgent,
}

#[derive(Debug, Clone)]
pub enum SimMessage {
    Hello {
        incarnation: u64,
        term: u64,
        held: Vec<InstanceReport>,
    },
    Heartbeat(MachineStatus),
    Report(Vec<InstanceReport>),
    Resync,
    EndpointsApplied {
        generation: u64,
        busy: BTreeSet<InstanceId>,
    },
    Welcome {
        term: u64,
    },
    Redirect {
        leader: Option<usize>,
    },
    HeartbeatAnswer(Option<MachineOrders>),
    Assign(AssignmentUpdate),
    /// An update from the routing log, with the network view's changes, a digest and checksums.
    Endpoints(EndpointsUpdate, (NetworkUpdate, Vec<u8>, ShardSums)),
    /// The other side has closed the stream.
    Closed,
}

#[derive(Debug)]
pub struct SimStream {
    pub node: usize,
    /// The incarnation of the agent that opened the stream.
    pub life: u64,
    pub master: usize,
    lanes: [StreamHalf; 2],
}

#[derive(Debug, Default)]
struct StreamHalf {
    /// No message is delivered before this time.
    last: u64,
    broken: bool,
}

#[derive(Debug, Default)]
pub struct SimNetwork {
    pub streams: BTreeMap<StreamId, SimStream>,
    opened: StreamId,
    pub hostile: bool,
    /// Maximum latency of a message in milliseconds.
    pub latency: u64,
}

impl SimNetwork {
    #[must_use]
    pub fn new(hostile: bool, latency: u64) -> Self {
        Self { hostile, latency, ..Self::default() }
    }

    pub fn open(&mut self, node: usize, life: u64, master: usize) -> StreamId {
        self.opened += 1;
        self.streams.insert(self.opened, SimStream { node, life, master, lanes: Default::default() });
        self.opened
    }

    pub fn break_lane(&mut self, stream: StreamId, way: Direction) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.lanes[way as usize].broken = true;
        }
    }

    /// No later message overtakes the one that arrives at this time. Otherwise a hostile network would rarely let a
    /// session begin.
    pub fn hold_lane(&mut self, stream: StreamId, way: Direction, at: u64) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.lanes[way as usize].last = at;
        }
    }

    /// Returns the delivery times of a message that is sent now: none, one or two.
    pub fn deliveries(&mut self, stream: StreamId, way: Direction, now: u64, dice: &mut SimRng) -> Vec<u64> {
        let (hostile, latency) = (self.hostile, self.latency);
        let Some(stream) = self.streams.get_mut(&stream) else { return Vec::new() };
        let lane = &mut stream.lanes[way as usize];
        if lane.broken {
            return Vec::new();
        }
        let at = lane.last.max(now + dice.range(0..latency.max(1)));
        if hostile {
            let again = dice.percent(5).then(|| at + dice.range(0..500));
            return std::iter::once(at).chain(again).collect();
        }
        lane.last = at;
        vec![at]
    }
}
