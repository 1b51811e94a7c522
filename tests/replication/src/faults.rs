//! The faults of the gate, and the rounds in which they are injected.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use crate::audit::audit;
use crate::clock::{pause, wait_for};
use crate::images::shell;
use crate::lab::Lab;
use crate::random::Random;
use crate::verdict::Outcome;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Primary,
    Standby,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    PowerLoss(Role),
    /// From the peer and the masters, but not from the client.
    Isolation(Role),
    Pause(Role),
    /// The link drops what this node sends.
    Mute(Role),
    LinkCut,
    Blackout,
    /// The masters declare a healthy primary down.
    FalseVerdict,
    /// The link is cut without a quorum, and the handler is killed while it waits.
    KilledHandler,
    /// The link is cut and the primary declared down, while commands time out. They are committed later.
    LateCommands,
    KilledHelper(Role),
    Handover,
    ClusterRestore,
    DiskError(Role),
    /// The standby boots from an earlier snapshot of its disk.
    Rollback,
}

use Fault::*;
use Role::*;

/// Any combination of these must be survived.
#[rustfmt::skip]
const OVERLAPPING: [Fault; 17] = [
    PowerLoss(Primary), PowerLoss(Standby), Isolation(Primary), Isolation(Standby), Pause(Primary), Pause(Standby),
    Mute(Primary), Mute(Standby), LinkCut, Blackout, FalseVerdict, KilledHandler, LateCommands, KilledHelper(Primary),
    KilledHelper(Standby), Handover, ClusterRestore,
];
/// These destroy one copy, so a second fault could destroy the other.
const DESTRUCTIVE: [Fault; 3] = [DiskError(Primary), DiskError(Standby), Rollback];

/// Returns one fault, or up to three that overlap.
pub fn choose_round(random: &mut Random) -> Vec<Fault> {
    match random.below(6) {
        0 => vec![random.pick(&DESTRUCTIVE)],
        1 | 2 => vec![random.pick(&OVERLAPPING)],
        _ => (0..2 + random.below(2)).map(|_| random.pick(&OVERLAPPING)).collect(),
    }
}

pub fn run_round(lab: &mut Lab, faults: &[Fault]) -> Outcome {
    for (index, fault) in faults.iter().enumerate() {
        // A later fault hits either the outage of the earlier ones, or the recovery from it.
        let is_during_recovery = lab.random.below(2) == 0;
        // These need a guest that runs scripts.
        if index > 0 && (is_during_recovery || matches!(fault, KilledHandler | KilledHelper(_))) {
            heal(lab)?;
        }
        lab.shared.is_bursting.store(true, Relaxed);
        pause(300 + lab.random.below(1500));
        println!("  {fault:?}, with node {} as the primary", lab.primary());
        inject(lab, *fault)?;
        lab.shared.is_bursting.store(false, Relaxed);
        pause(lab.random.below(5000));
    }
    // A single fault must not stop the writes until it is repaired, unless it takes away two of the three votes.
    if matches!(faults, [fault] if ![Blackout, LateCommands].contains(fault)) {
        lab.wait_for_writes()?;
    }
    heal(lab)?;
    audit(lab)
}

fn inject(lab: &mut Lab, fault: Fault) -> Outcome {
    let (shared, primary) = (std::sync::Arc::clone(&lab.shared), lab.primary());
    let node = |role| if role == Primary { primary } else { 1 - primary };
    let cut = || shared.switch.is_muted.iter().for_each(|is_muted| is_muted.store(true, Relaxed));
    let accuse = |n: usize| shared.masters.lock().is_accused[n] = true;
    match fault {
        PowerLoss(role) => lab.power_off(node(role)).map(|()| accuse(node(role)))?,
        Isolation(role) => {
            shared.masters.lock().is_unreachable[node(role)] = true;
            cut();
            accuse(node(role));
        }
        Pause(role) => lab.set_paused(node(role), true).map(|()| accuse(node(role)))?,
        Mute(role) => shared.switch.is_muted[node(role)].store(true, Relaxed),
        LinkCut => cut(),
        Blackout => lab.power_off(primary).and(lab.power_off(1 - primary))?,
        FalseVerdict => accuse(primary),
        KilledHandler => {
            // Only a primary with a current peer starts a handler.
            lab.settle()?;
            let primary = lab.primary();
            shared.masters.lock().is_unreachable = [true; 2];
            cut();
            lab.run(
                primary,
                "until pid=$(ps | awk '/[f]ence.peer skein/ {print $1}'); kill -9 $pid; do sleep 1; done",
            )?;
            shared.masters.lock().is_unreachable = [false; 2];
        }
        LateCommands => {
            shared.masters.lock().delayed.get_or_insert_default();
            cut();
            accuse(primary);
        }
        KilledHelper(role) => {
            lab.run(
                node(role),
                "until pid=$(ps | awk '/[s]kein.storage run/ {print $1}'); kill -9 $pid; do sleep 1; done",
            )?;
        }
        Handover => shared.masters.lock().leaving = Some(primary),
        ClusterRestore => shared.masters.lock().restore = Some([None, None]),
        DiskError(role) => {
            let n = node(role);
            shared.nodes[n].disk.lock().is_broken = true;
            let has_failed =
                || lab.run(n, "dmesg | grep -c 'drbd.*-> Failed'; true").map(|count| count.trim() != "0");
            wait_for("the disk error", || Ok(has_failed()?.then_some(())))?;
            lab.wait_for_writes()?;
            // The node's own file system has aborted, so the repair includes a reboot.
            lab.power_off(n)?;
            shared.nodes[n].disk.lock().is_broken = false;
            accuse(n);
        }
        Rollback => roll_back(lab, 1 - primary)?,
    }
    Ok(())
}

fn roll_back(lab: &mut Lab, standby: usize) -> Outcome {
    let image = format!("disk{standby}.img");
    let disk = lab.shared.nodes[standby].disk.lock();
    shell("cp --sparse=always $1 snapshot.img", Path::new(&image))?;
    drop(disk);
    lab.wait_for_writes()?;
    lab.power_off(standby)?;
    Ok(shell("cp --sparse=always snapshot.img $1", Path::new(&image)).map(drop)?)
}

/// Repairs the machines and the network, but never touches the volume.
fn heal(lab: &mut Lab) -> Outcome {
    for n in 0..2 {
        lab.shared.switch.is_muted[n].store(false, Relaxed);
        lab.set_paused(n, false)?;
    }
    lab.shared.masters.lock().is_unreachable = [false; 2];
    lab.boot(&[0, 1])?;
    let (delay, mut order) = (lab.random.below(4000), Random(lab.random.below(u64::MAX)));
    let mut masters = lab.shared.masters.lock();
    masters.is_accused = [false; 2];
    let Some(mut late) = masters.delayed.take() else { return Ok(()) };
    drop(masters);
    pause(delay);
    late.sort_by_cached_key(|_| order.below(u64::MAX));
    for (sender, command) in late {
        lab.shared.masters.lock().commit(sender, command);
    }
    Ok(())
}
