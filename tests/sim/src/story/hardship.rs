//! What makes a story harder: masters that share machines with nodes, the faults of a storm, and faults that stay.
//!
//! Invariant: these are drawn separately, so they do not change what the user does in the story of a seed.

use std::fmt;

use serde::{Deserialize, Serialize};
use skein_master_state::FeatureLevel;

use super::{Action, ServiceAction, Step, Story};
use crate::rng::SimRng;

/// What applies during the whole story.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(clippy::struct_excessive_bools, reason = "independent conditions")]
pub struct Conditions {
    /// The first three machines each run a master, or only the first if there are fewer.
    pub shares_machines: bool,
    /// Messages are duplicated and reordered.
    pub hostile_network: bool,
    /// Two nodes hold the volume backups.
    #[serde(default)]
    pub backups_in_cluster: bool,
    /// A provider keeps DNS records for the nodes.
    pub has_entry_point: bool,
    /// The feature level at which the cluster is formed; `None` = the newest.
    pub first_level: Option<FeatureLevel>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardship {
    /// Selects one of the machines or masters that exist at that time.
    pub machine: usize,
    pub fault: Fault,
    /// `None` = the fault stays until the cluster has converged without an operator.
    pub seconds: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// Many calls of the engine fail, or all of them if the fault stays.
    EngineErrors,
    /// The engine does not respond, but its containers keep running.
    SilentEngine,
    /// The engine lists its containers, but all other calls hang.
    HungContainerd,
    /// Only starts hang.
    HungRunc,
    FullDisk,
    LostCheckpoint,
    DeadMaster,
    PowerLoss,
    LostDisk,
    Partition,
}

impl Conditions {
    /// The variants that have one condition less.
    pub fn simplified(self) -> impl Iterator<Item = Self> {
        let variants = [
            Self { shares_machines: false, ..self },
            Self { hostile_network: false, ..self },
            Self { backups_in_cluster: false, ..self },
            Self { has_entry_point: false, ..self },
            Self { first_level: None, ..self },
        ];
        variants.into_iter().filter(move |variant| *variant != self)
    }
}

impl fmt::Display for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let conditions = [
            (self.shares_machines, "masters on its machines"),
            (self.hostile_network, "a network that duplicates and reorders"),
            (self.backups_in_cluster, "backups on its nodes"),
            (self.has_entry_point, "an entry point"),
        ];
        conditions.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, one)| write!(f, ", with {one}"))?;
        self.first_level.map_or(Ok(()), |level| write!(f, ", with masters of version {}", level.version()))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::EngineErrors => "has engine errors",
            Self::SilentEngine => "has an engine that does not respond",
            Self::HungContainerd => "has a containerd that hangs",
            Self::HungRunc => "has a runc that hangs",
            Self::FullDisk => "has a full disk",
            Self::LostCheckpoint => "loses its checkpoint",
            Self::DeadMaster => "is dead",
            Self::PowerLoss => "loses power",
            Self::LostDisk => "loses its disk",
            Self::Partition => "loses its network",
        })
    }
}

pub(super) fn add_to(story: &mut Story) {
    let mut rng = SimRng::new(story.seed ^ 0x4a2d_5419);
    story.conditions.shares_machines = rng.percent(55);
    if story.conditions.shares_machines && rng.percent(70) {
        story.nodes = if rng.percent(40) { 1 } else { 3 };
    }
    if rng.percent(20) {
        share_one_volume(story, &mut rng);
    }
    story.conditions.backups_in_cluster = story.seed.is_multiple_of(3);
    story.conditions.has_entry_point = story.seed % 5 < 2;
    if rng.percent(35) {
        story.conditions.hostile_network = rng.percent(60);
        let faults = [
            (4, Fault::EngineErrors),
            (3, Fault::SilentEngine),
            (3, Fault::FullDisk),
            (2, Fault::LostCheckpoint),
            (2, Fault::DeadMaster),
        ];
        for _ in 0..rng.range(4..14) {
            let longest = if rng.percent(70) { 30 } else { 120 };
            let seconds = Some(rng.range(1..longest));
            insert_fault(story, &faults, seconds, &mut rng);
        }
    }
    let faults = [
        (3, Fault::PowerLoss),
        (2, Fault::LostDisk),
        (3, Fault::Partition),
        (2, Fault::DeadMaster),
        (2, Fault::SilentEngine),
        (2, Fault::EngineErrors),
        (2, Fault::FullDisk),
    ];
    for _ in 0..rng.weighted(&[(5, 0), (4, 1), (1, 2)]).unwrap_or_default() {
        insert_fault(story, &faults, None, &mut rng);
    }
    if story.seed % 8 == 7 {
        let seconds = Some(rng.range(100..300));
        insert_fault(story, &[(1, Fault::HungContainerd), (1, Fault::HungRunc)], seconds, &mut rng);
    }
    for step in &mut story.steps {
        step.action = match step.action {
            Action::CrashLeader if rng.percent(33) => Action::StallLeader,
            Action::CrashLeaderAfter(proposals) if rng.percent(33) => Action::StallLeaderAfter(proposals),
            action => action,
        };
    }
}

fn insert_fault(story: &mut Story, faults: &[(u64, Fault)], seconds: Option<u64>, rng: &mut SimRng) {
    let Some(fault) = rng.weighted(faults) else { return };
    let action = Action::Hardship(Hardship { machine: rng.index(60), fault, seconds });
    story.steps.insert(rng.index(story.steps.len()), Step { action, pause: rng.range(0..8) });
}

/// Few stories would otherwise have two services on one volume, or a restore that follows a backup.
fn share_one_volume(story: &mut Story, rng: &mut SimRng) {
    let mut names = Vec::new();
    for step in &mut story.steps {
        if let Action::Deploy(app) = &mut step.action {
            *app = app.sharing();
            names.push(app.name);
        }
    }
    for _ in 0..3 {
        let Some(name) = rng.pick(&names) else { return };
        let (at, to) = (story.steps.len() / 3, rng.percent(30).then(|| rng.index(60)));
        let backup = at + rng.index(story.steps.len() - at);
        let restore = backup + 1 + rng.index(story.steps.len() - backup);
        for (index, action) in [(backup, ServiceAction::BackUp), (restore, ServiceAction::Restore(to))] {
            story
                .steps
                .insert(index, Step { action: Action::Service(name, action), pause: rng.range(0..40) });
        }
    }
}
