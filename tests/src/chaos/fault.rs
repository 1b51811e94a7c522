//! The faults, and how each of them is repaired.

use std::{fmt, time::Duration};

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use futures_util::future::try_join_all;
use rand::{RngExt as _, rngs::StdRng};
use skein_proto::v1::TransferLeadershipRequest;

use crate::{
    client::spec,
    deployment::Deployment,
    machines::{Machine, SystemdUnit},
    wait,
};

pub const MASTERS: usize = 3;
/// Maximum duration of a fault, long enough for several elections.
const LONGEST_MS: u64 = 5_000;
const SHORTEST_MS: u64 = 1_000;
/// Number of interruptions of a flapping link.
const FLAPS: usize = 4;
/// Share of packets that a bad network loses.
const LOSS: f64 = 0.2;
/// A service that is deleted while the disk is full.
const SPARE: &str = "spare";
const LIMIT: Duration = Duration::from_secs(30);

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ChaosCase {
    /// The leader is killed.
    KillLeader,
    /// A follower is killed.
    KillFollower,
    /// All masters are killed at once.
    KillAll,
    /// The leader's machine loses power, and with it all writes that were not synced.
    PowerOffLeader,
    /// All machines lose power at the same time.
    PowerOffAll,
    /// The leader stands still, and goes on later.
    PauseLeader,
    /// The leader stalls for less than a second, and continues without an election.
    StallLeader,
    /// The other masters do not reach the leader, and it does not reach them. Clients reach all.
    IsolateLeader,
    /// The same with a follower.
    IsolateFollower,
    /// The leader receives nothing from the other masters.
    DeafLeader,
    /// The other masters receive nothing from the leader.
    MuteLeader,
    /// The leader and one follower do not reach each other. The third master reaches both.
    BrokenLink,
    /// A link is interrupted several times for a short time.
    FlappingLink,
    /// A fifth of all packets is lost.
    PacketLoss,
    /// The disk of the leader is full.
    FullDisk,
}

impl fmt::Display for ChaosCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("", |value| value.get_name()))
    }
}

/// Injects the fault, lets it last for a random time, and repairs it.
pub async fn inject_and_repair(case: ChaosCase, masters: &Deployment, random: &mut StdRng) -> Result<()> {
    let leader = masters.leader().await?;
    let follower = (leader + random.random_range(1..MASTERS)) % MASTERS;
    let time = Duration::from_millis(random.random_range(SHORTEST_MS..LONGEST_MS));
    match case {
        ChaosCase::KillLeader => restart(masters, &[leader], time).await,
        ChaosCase::KillFollower => restart(masters, &[follower], time).await,
        ChaosCase::KillAll => restart(masters, &[0, 1, 2], time).await,
        ChaosCase::PowerOffLeader => lose_power(masters, &[leader], time).await,
        ChaosCase::PowerOffAll => lose_power(masters, &[0, 1, 2], time).await,
        ChaosCase::PauseLeader => {
            masters.masters[leader].pause()?;
            wait::let_pass(time).await;
            masters.masters[leader].resume()
        }
        ChaosCase::StallLeader => super::stall::inject(masters, random).await,
        ChaosCase::IsolateLeader => cut(masters, &isolated(leader), time).await,
        ChaosCase::IsolateFollower => cut(masters, &isolated(follower), time).await,
        ChaosCase::DeafLeader => cut(masters, &others(leader).map(|other| (other, leader)), time).await,
        ChaosCase::MuteLeader => cut(masters, &others(leader).map(|other| (leader, other)), time).await,
        ChaosCase::BrokenLink => cut(masters, &[(leader, follower), (follower, leader)], time).await,
        ChaosCase::FlappingLink => {
            let step = time / 4;
            for _ in 0..FLAPS {
                cut(masters, &isolated(follower), step).await?;
                wait::let_pass(step).await;
            }
            Ok(())
        }
        ChaosCase::PacketLoss => {
            let rule = format!("-i eth0 -m statistic --mode random --probability {LOSS}");
            drop_packets(masters, (0..MASTERS).map(|master| (master, rule.clone())).collect(), time * 2).await
        }
        ChaosCase::FullDisk => fill_disk(masters, leader).await,
    }
}

/// A leader with a full disk hands over. If it leads again, it rejects new objects but still allows deletion. Afterwards
/// the space is freed.
async fn fill_disk(masters: &Deployment, leader: usize) -> Result<()> {
    masters.client.apply(spec::service(SPARE).replicas(0)).await?;
    let machine = &masters.masters[leader].machine;
    // It fails when it has allocated all free blocks.
    machine.run("! fallocate --length 1T /filler").await?;
    wait::until("another master leads", LIMIT, async || {
        let current = masters.leader().await.map_err(|error| format!("{error:#}"))?;
        wait::expect(current != leader, || "the full master leads".to_owned())
    })
    .await?;
    wait::until("new work is refused", LIMIT, async || {
        let back = TransferLeadershipRequest { to: masters.masters[leader].name().to_owned() };
        masters
            .client
            .cluster(leader)
            .transfer_leadership(back)
            .await
            .map_err(|status| status.to_string())?;
        match masters.client.apply(spec::service(SPARE).replicas(1)).await {
            Err(status) if status.message().contains("disk") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await?;
    masters.client.delete(SPARE).await.context("deletions go on")?;
    machine.run("rm /filler").await?;
    // The same process would not hand over again for some minutes.
    restart(masters, &[leader], Duration::ZERO).await
}

async fn restart(masters: &Deployment, chosen: &[usize], after: Duration) -> Result<()> {
    let chosen = || chosen.iter().map(|index| &masters.masters[*index]);
    try_join_all(chosen().map(SystemdUnit::kill)).await?;
    wait::let_pass(after).await;
    try_join_all(chosen().map(SystemdUnit::start)).await.map(drop)
}

async fn lose_power(masters: &Deployment, chosen: &[usize], time: Duration) -> Result<()> {
    let chosen = || chosen.iter().map(|index| &masters.masters[*index].machine);
    try_join_all(chosen().map(Machine::power_off)).await?;
    wait::let_pass(time).await;
    try_join_all(chosen().map(Machine::boot)).await.map(drop)
}

/// Drops packets from each of these senders to its receiver.
async fn cut(masters: &Deployment, ways: &[(usize, usize)], time: Duration) -> Result<()> {
    let rule =
        |(from, to): &(usize, usize)| (*to, format!("-s {}", masters.masters[*from].machine.address()));
    drop_packets(masters, ways.iter().map(rule).collect(), time).await
}

/// For this time, each of these masters drops the incoming packets that match its rule for iptables.
async fn drop_packets(masters: &Deployment, rules: Vec<(usize, String)>, time: Duration) -> Result<()> {
    let change = async |action: &str| {
        for (receiver, rule) in &rules {
            masters.masters[*receiver]
                .machine
                .run(&format!("iptables {action} INPUT {rule} -j DROP"))
                .await?;
        }
        anyhow::Ok(())
    };
    change("--append").await?;
    wait::let_pass(time).await;
    change("--delete").await
}

fn others(member: usize) -> [usize; MASTERS - 1] {
    [(member + 1) % MASTERS, (member + 2) % MASTERS]
}

fn isolated(member: usize) -> [(usize, usize); 4] {
    let [one, two] = others(member);
    [(one, member), (member, one), (two, member), (member, two)]
}
