//! Container settings that few services have. Most of them come from projects of `docker compose`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ContainerSpec, Generation, ProcessOverrides, ServiceSpec};
use crate::{
    Violations,
    image::is_pushed,
    placement::{Affinity, AffinityKind, TopologyKey},
};

/// Docker's weight of a container that sets none.
pub const DEFAULT_CPU_SHARES: u32 = 1_024;
const MAX_CPU_SHARES: u32 = 262_144;
const MAX_HOOKS: usize = 16;
const MAX_TEXT_BYTES: usize = 256;

static NO_OPTIONS: ContainerOptions = ContainerOptions {
    cpu_shares: 0,
    cpuset: String::new(),
    memory_swap_bytes: 0,
    swappiness: None,
    runtime: String::new(),
    no_network: false,
    network_of: String::new(),
    processes_of: String::new(),
    project: None,
    post_start: Vec::new(),
    pre_stop: Vec::new(),
};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerOptions {
    /// Multiplies the weight that follows from the CPU reservation; 0 = [`DEFAULT_CPU_SHARES`], which changes nothing.
    pub cpu_shares: u32,
    /// The cores of the node that the container may use, such as `0-3,6`; empty = all.
    pub cpuset: String,
    /// The limit of memory plus swap; 0 = no swap, -1 = unlimited swap.
    pub memory_swap_bytes: i64,
    pub swappiness: Option<u32>,
    /// A runtime that is configured in the node's Docker; empty = its default.
    pub runtime: String,
    /// The container has only a loopback interface.
    pub no_network: bool,
    /// The container joins the network namespace of this service of its stack, and restarts with it.
    pub network_of: String,
    /// Like `network_of`, for the process namespace.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub processes_of: String,
    /// Set if the container belongs to a Compose project. Otherwise, each generation has its own anonymous volumes.
    #[serde(rename = "volume_epoch")]
    pub project: Option<ProjectMembership>,
    /// Commands that run in each container after its start, and before it is stopped.
    pub post_start: Vec<ProcessOverrides>,
    pub pre_stop: Vec<ProcessOverrides>,
}

/// What only the container of a Compose project has. It is stored and sent as the bare epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProjectMembership {
    /// Generations with the same number share their anonymous volumes.
    pub volume_epoch: u64,
}

impl ContainerOptions {
    /// The form in which a spec stores it: `None` if it sets nothing.
    #[must_use]
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != NO_OPTIONS).then(|| Box::new(self))
    }

    /// Whether the container joins a namespace of this service.
    #[must_use]
    pub fn is_sidecar_of(&self, service: &str) -> bool {
        self.network_of == service || self.processes_of == service
    }

    /// The rules that place a container on the node whose namespaces it joins.
    pub fn required_affinities(&self) -> impl Iterator<Item = Affinity> {
        let services = BTreeSet::from([&self.network_of, &self.processes_of]);
        services.into_iter().filter(|service| !service.is_empty()).map(|service| Affinity {
            service: service.clone(),
            key: TopologyKey::Node,
            direction: AffinityKind::Near,
            weight: None,
        })
    }
}

impl ContainerSpec {
    #[must_use]
    pub fn options(&self) -> &ContainerOptions {
        self.options.as_deref().unwrap_or(&NO_OPTIONS)
    }

    pub fn change_options(&mut self, change: impl FnOnce(&mut ContainerOptions)) {
        let mut options = self.options().clone();
        change(&mut options);
        self.options = options.boxed();
    }

    /// The number that identifies the anonymous volumes of a generation with this container.
    #[must_use]
    pub fn volume_generation(&self, generation: Generation) -> Generation {
        self.options().project.map_or(generation, |project| Generation(project.volume_epoch))
    }

    /// Whether it belongs to a Compose project. Only those keep their anonymous volumes across updates.
    #[must_use]
    pub fn is_in_project(&self) -> bool {
        self.options().project.is_some()
    }
}

impl ServiceSpec {
    /// The references of the pushed images and project files that the service uses.
    pub fn pushed_references(&self) -> impl Iterator<Item = &str> {
        let files = self.container.mounts.iter().filter_map(|mount| mount.options.files.as_ref());
        let images = self.pre_start.iter().map(|step| &step.image).chain([&self.container.image]);
        images.chain(files).map(String::as_str).filter(|reference| is_pushed(reference))
    }
}

pub(super) fn check(spec: &ServiceSpec, found: &mut Violations) {
    let Some(options) = &spec.container.options else { return };
    let mut require = |field: &str, holds: bool, description: &str| {
        if !holds {
            found.add(format!("spec.container.options.{field}"), description);
        }
    };
    let is_made_of = |text: &str, others: &[u8]| {
        text.len() <= MAX_TEXT_BYTES
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
    };
    let (limit, swap) = (spec.resources.limit.memory_bytes, options.memory_swap_bytes);
    let is_isolated = options.no_network || !options.network_of.is_empty();
    require("cpu_shares", options.cpu_shares <= MAX_CPU_SHARES, &format!("must be at most {MAX_CPU_SHARES}"));
    require("cpuset", is_made_of(&options.cpuset, b",-"), "must list cores, such as 0-3,6");
    require("runtime", is_made_of(&options.runtime, b"._-"), "must be the name of a runtime, such as runsc");
    require("swappiness", options.swappiness.is_none_or(|value| value <= 100), "must be between 0 and 100");
    require(
        "memory_swap_bytes",
        matches!(swap, 0 | -1) || u64::try_from(swap).is_ok_and(|swap| (1..=swap).contains(&limit)),
        "includes the memory, so it requires a memory limit that is not larger",
    );
    for rule in options.required_affinities() {
        let is_network = rule.service == options.network_of;
        require(
            if is_network { "network_of" } else { "processes_of" },
            rule.service != spec.name
                && !(is_network && options.no_network)
                && spec.placement.affinities.contains(&rule),
            "must be another service, to which this one has a required affinity",
        );
    }
    require(
        if options.no_network { "no_network" } else { "network_of" },
        !is_isolated || (spec.ports.is_empty() && !spec.networking.host),
        "a container without a network of its own cannot have ports",
    );
    for (name, hooks) in [("post_start", &options.post_start), ("pre_stop", &options.pre_stop)] {
        let field = format!("spec.container.options.{name}");
        if hooks.len() > MAX_HOOKS || hooks.iter().any(|hook| hook.command.is_empty()) {
            found.add(&field, format!("must be at most {MAX_HOOKS} hooks, each with a command"));
        }
        hooks.iter().for_each(|hook| hook.check(&field, &[], found));
    }
}
