//! The `balanced` strategy: chooses the node whose free resources remain most useful for the cluster's typical
//! workload.
//!
//! The mix describes that workload as classes of identical requirements, each with its share. Free capacity on a node
//! that no number of instances of a class could use is stranded for that class. A node's fragmentation is the expected
//! stranded capacity over the mix. An instance is placed on the node where fragmentation increases least. This follows
//! Weng et al., "Beware of Fragmentation", ATC'23. The paper considers whether one instance fits; counting how many fit
//! also detects that CPU runs out before the devices do.
//!
//! Invariant: the classes and their order depend only on the mix.

use std::collections::BTreeMap;

use skein_common::{Resources, placement::WHOLE_MILLIS, service::ServiceSpec};

use super::{
    device::{Device, DeviceDemand, NameInterner, NodeDevices},
    fleet::{NodeCapacity, NodeTable, share},
    node_requirements::NodeRequirements,
};

/// Rarer classes barely affect the expected value.
const MAX_CLASSES: usize = 150;
/// Classes that need many devices get slightly more weight, because they are the first to become unschedulable.
const SIZE_EXPONENT: f64 = 0.25;
/// Ties go to the emptier node, so that identical instances do not pile up where they cannot grow.
const TIE: f64 = 5e-3;

/// Identifies requirements that have the same cost on every node: CPU, memory and devices.
pub(super) type ClassKey = (u64, u64, Vec<DeviceDemand>);

#[derive(Clone, Default)]
pub(super) struct WorkloadMix {
    classes: Vec<WorkloadClass>,
    /// Fragmentation of each position, and how many of the fleet's changes it includes.
    now: Vec<f64>,
    seen: usize,
}

#[derive(Clone)]
struct WorkloadClass {
    reservation: Resources,
    asks: Vec<DeviceDemand>,
    /// Share among the classes with generic resources, or among those without.
    share: f64,
}

impl WorkloadMix {
    pub(super) fn of<'s>(
        specs: impl Iterator<Item = (&'s ServiceSpec, u64)>,
        names: &mut NameInterner,
    ) -> Self {
        let mut counts: BTreeMap<ClassKey, u64> = BTreeMap::new();
        for (spec, count) in specs {
            let reservation = spec.resources.reservation;
            let asks = spec.placement.generic.iter().map(|request| names.ask(request)).collect();
            *counts.entry((reservation.cpu_millis, reservation.memory_bytes, asks)).or_default() += count;
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by(|(left, a), (right, b)| b.cmp(a).then_with(|| left.cmp(right)));
        let (plain, generic): (Vec<_>, Vec<_>) =
            counts.into_iter().partition(|((.., asks), _)| asks.is_empty());
        let mut classes = Vec::new();
        for mut counts in [plain, generic] {
            counts.truncate(MAX_CLASSES);
            let weight = |asks: &[DeviceDemand], count| share(count, 1) * size(asks).powf(SIZE_EXPONENT);
            let total: f64 = counts.iter().map(|((_, _, asks), count)| weight(asks, *count)).sum();
            classes.extend(counts.into_iter().map(|((cpu_millis, memory_bytes, asks), count)| {
                WorkloadClass {
                    reservation: Resources { cpu_millis, memory_bytes },
                    share: weight(&asks, count) / total,
                    asks,
                }
            }));
        }
        Self { classes, ..Self::default() }
    }

    /// Expected stranded devices; on a node without devices, stranded CPU and memory.
    pub(super) fn fragmentation(&self, free: Resources, banks: &[NodeDevices], whole: Resources) -> f64 {
        let mut sum = 0.0;
        for class in &self.classes {
            let copies = copies(free, class.reservation);
            if class.asks.is_empty() {
                if banks.is_empty() {
                    let left =
                        idle(free, whole) - idle(class.reservation, whole) * share(copies.min(1 << 20), 1);
                    sum += class.share * left.max(0.0);
                }
                continue;
            }
            for bank in banks {
                let Some(ask) = class.asks.iter().find(|ask| ask.name == bank.name) else { continue };
                sum += class.share * stranded(&bank.devices, ask, copies);
            }
        }
        sum
    }

    /// Brings the fragmentation of all nodes up to date.
    pub(super) fn refresh(&mut self, fleet: &NodeTable<'_>) {
        let of =
            |mix: &Self, room: &NodeCapacity<'_>| mix.fragmentation(room.free(), &room.banks, fleet.largest);
        if self.now.len() != fleet.rooms.len() {
            self.now = fleet.rooms.iter().map(|room| of(self, room)).collect();
        } else {
            for &position in &fleet.changed[self.seen..] {
                self.now[position] = of(self, &fleet.rooms[position]);
            }
        }
        self.seen = fleet.changed.len();
    }

    /// The increase in fragmentation; infinite if the instance does not fit.
    pub(super) fn cost(&self, fleet: &NodeTable<'_>, need: &NodeRequirements<'_>, position: usize) -> f64 {
        let room = &fleet.rooms[position];
        let after = self.choose(room, need, fleet.largest);
        after.map_or(f64::INFINITY, |(after, _)| after - self.now[position] - fleet.slack[position] * TIE)
    }

    /// The devices that strand the least capacity, and the fragmentation once they are allocated.
    pub(super) fn choose(
        &self,
        room: &NodeCapacity<'_>,
        need: &NodeRequirements<'_>,
        whole: Resources,
    ) -> Option<(f64, Vec<Vec<u16>>)> {
        if room.free().lacking(need.reservation).is_some() {
            return None;
        }
        let after = room.free().saturating_sub(need.reservation);
        let mut banks = room.banks.clone();
        let mut chosen = Vec::with_capacity(need.asks.len());
        for ask in &need.asks {
            let bank = banks.iter_mut().find(|bank| bank.name == ask.name)?;
            let devices = self.best_devices(bank, ask, after, whole)?;
            bank.take(&devices, ask.millis);
            chosen.push(devices);
        }
        Some((self.fragmentation(after, &banks, whole), chosen))
    }

    /// For a share of one device, the device that strands least; otherwise the tightest devices.
    fn best_devices(
        &self,
        bank: &NodeDevices,
        ask: &DeviceDemand,
        after: Resources,
        whole: Resources,
    ) -> Option<Vec<u16>> {
        let tightest = bank.choose(ask)?;
        if ask.count > 1 || ask.millis == WHOLE_MILLIS {
            return Some(tightest);
        }
        let mut seen: Vec<Device> = Vec::new();
        let mut best: Option<(f64, u16, u16)> = None;
        for (number, device) in (0u16..).zip(&bank.devices) {
            if !ask.suits(*device) || seen.contains(device) {
                continue;
            }
            seen.push(*device);
            let mut with = bank.clone();
            with.take(&[number], ask.millis);
            let cost = self.fragmentation(after, std::slice::from_ref(&with), whole);
            if best.is_none_or(|(least, free, _)| (cost, device.free) < (least, free)) {
                best = Some((cost, device.free, number));
            }
        }
        best.map(|(_, _, number)| vec![number])
    }
}

/// In devices; 1 for a class that needs none.
fn size(asks: &[DeviceDemand]) -> f64 {
    let millis: u64 = asks.iter().map(|ask| u64::from(ask.count) * u64::from(ask.millis)).sum();
    if asks.is_empty() { 1.0 } else { share(millis, u64::from(WHOLE_MILLIS)) }
}

fn idle(free: Resources, whole: Resources) -> f64 {
    share(free.cpu_millis, whole.cpu_millis) + share(free.memory_bytes, whole.memory_bytes)
}

/// How many such instances fit into the free CPU and memory.
fn copies(free: Resources, reservation: Resources) -> u64 {
    let by = |free: u64, each: u64| free.checked_div(each).unwrap_or(u64::MAX);
    by(free.cpu_millis, reservation.cpu_millis).min(by(free.memory_bytes, reservation.memory_bytes))
}

/// Free device capacity, in devices, that is left when as many instances of the class as fit have been placed.
fn stranded(devices: &[Device], ask: &DeviceDemand, copies: u64) -> f64 {
    let (mut free, mut fits) = (0u64, 0u64);
    for device in devices {
        free += u64::from(device.free);
        if ask.suits(*device) {
            fits += u64::from(device.free / ask.millis.max(1));
        }
    }
    let fits = (fits / u64::from(ask.count.max(1))).min(copies);
    let used = fits * u64::from(ask.count) * u64::from(ask.millis);
    share(free.saturating_sub(used), u64::from(WHOLE_MILLIS))
}
