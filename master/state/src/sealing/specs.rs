//! Turns the specs of a stack into those of its sealed copy.
//!
//! Invariant: sealing the result changes nothing. The patterns have no `..`, so a new field does not compile until it is
//! classified. A label with a meaning is dropped unless it is listed here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_common::{
    ServiceId, placeholder,
    placement::{
        PlacementPolicy,
        constraint::{Constraint, ConstraintKey, ConstraintOperand, ConstraintTest},
    },
    service::{
        BACKUP_LABEL, BackupMethod, BackupPolicy, BalancePolicy, ContainerOptions, ContainerSpec,
        DATA_GROUP_LABEL, IMAGE_LABEL, MOVABLE_LABEL, NetworkAttachment, PULLED_LABEL, PortPublishing,
        RESERVED_NAMES_LABEL, RESTARTED_LABEL, SEALED_LABEL, STACK_LABEL, ServiceAvailability, ServiceMode,
        ServiceNetworking, ServicePath, ServiceSpec, USE_ALIASES_LABEL, service_key,
    },
};

use super::mounts::needs_host;
use crate::seal::Seal;

const KEPT_LABELS: [&str; 4] = [IMAGE_LABEL, MOVABLE_LABEL, RESERVED_NAMES_LABEL, USE_ALIASES_LABEL];
/// Docker's default capabilities, and those that act only on the container's own processes and network.
const CONFINED_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID IPC_LOCK KILL MKNOD NET_ADMIN \
    NET_BIND_SERVICE NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_CHROOT SYS_NICE SYS_PTRACE SYS_RESOURCE";
/// The kernel kills the copy's processes first.
const OOM_SCORE: i32 = 1000;
const MAX_DNS_LABEL: usize = 63;

/// Why a copy cannot have this service.
pub(super) fn omission(spec: &ServiceSpec) -> Option<&'static str> {
    let container = &spec.container;
    let is_confined = |name: &String| {
        CONFINED_CAPABILITIES.split(' ').any(|one| one == name.to_uppercase().trim_start_matches("CAP_"))
    };
    let reasons = [
        (spec.schedule.is_some(), "it runs on a schedule"),
        (spec.networking.needs_internet, "it cannot start without the internet"),
        (spec.networking.host, "it uses the host's network"),
        (container.mounts.iter().any(needs_host), "it mounts a socket or a system path of the host"),
        (container.host_access.is_some(), "it has access to the host"),
        (!spec.placement.generic.is_empty(), "it reserves devices of the host"),
        (!container.cap_add.iter().all(is_confined), "it has capabilities that affect the host"),
    ];
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// The part of a policy that loads and checks restored data.
fn restore_commands(BackupPolicy { method, check, .. }: BackupPolicy) -> Option<Box<BackupPolicy>> {
    let dump = Some(method).filter(|method| matches!(method, BackupMethod::Dump { .. }));
    (dump.is_some() || !check.is_empty()).then(|| {
        let (cron, method) = (BackupPolicy::OFF.to_owned(), dump.unwrap_or_default());
        Box::new(BackupPolicy { cron, method, check, ..BackupPolicy::default() })
    })
}

/// Names the settings that sealing has changed.
pub(super) fn difference(spec: &ServiceSpec, sealed: &ServiceSpec) -> &'static str {
    let parts = [
        (spec.name != sealed.name, "name"),
        (spec.ports != sealed.ports || spec.routes != sealed.routes, "published ports or routes"),
        (spec.networking != sealed.networking, "networks"),
        (spec.container.mounts != sealed.container.mounts, "mounts"),
        (spec.container != sealed.container, "configs, secrets, container labels, DNS, logging or weights"),
        (spec.placement != sealed.placement, "placement"),
    ];
    parts.into_iter().find_map(|(differs, name)| differs.then_some(name)).unwrap_or("labels or policies")
}

impl Seal {
    /// Returns the sealed specs, and the reason for each omitted service by its name in `specs`. `exists` tells whether
    /// the copy already has a service, because a deployment may list only some.
    pub fn sealed_specs(
        &self,
        specs: &[Arc<ServiceSpec>],
        exists: impl Fn(&str) -> bool,
    ) -> (Vec<ServiceSpec>, BTreeMap<String, String>) {
        let reasons = specs.iter().filter_map(|spec| Some((spec.name.clone(), omission(spec)?.to_owned())));
        let mut omitted: BTreeMap<_, _> = reasons.collect();
        let has = |omitted: &BTreeMap<String, String>, name: &str| {
            let own = self.own_name(name);
            let listed = specs.iter().find(|spec| self.own_name(&spec.name) == own);
            listed.map_or_else(|| exists(&own), |spec| !omitted.contains_key(&spec.name))
        };
        while let Some((name, main)) =
            specs.iter().filter(|spec| !omitted.contains_key(&spec.name)).find_map(|spec| {
                let mut joined = spec.container.options().required_affinities();
                Some((spec.name.clone(), joined.find(|main| !has(&omitted, &main.service))?.service))
            })
        {
            omitted.insert(name, format!("it shares the namespaces of {main}, which is omitted"));
        }
        let kept: Vec<_> = specs.iter().filter(|spec| !omitted.contains_key(&spec.name)).cloned().collect();
        let seal = self.clone().with_paths_of(&kept);
        let sealed = kept.into_iter().map(Arc::unwrap_or_clone).map(|mut spec| {
            spec.depends_on.retain(|one| has(&omitted, &one.service));
            spec.placement.affinities.retain(|one| has(&omitted, &one.service));
            seal.keep_identity(&mut spec);
            seal.confine(&mut spec);
            spec
        });
        (sealed.collect(), omitted)
    }

    /// Lets the service find its peers, its files and its data as it does in the source. None of this affects the seal.
    fn keep_identity(&self, spec: &mut ServiceSpec) {
        let own = self.own_name(&spec.name);
        let key = service_key(&self.stack, &own);
        let name = key.strip_prefix('_').map_or_else(|| format!("{}_{key}", self.source), str::to_owned);
        spec.name.clone_from(&name);
        placeholder::fill_volume_names(spec, ServiceId::from_random(1));
        if let (ServiceMode::Replicated { replicas }, Some(_)) = (&mut spec.mode, &spec.autoscale) {
            *replicas = (*replicas).max(1);
        }
        // Some databases store their host name, and look for their data under it.
        let host = name.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let is_scaled = spec.replicas().is_some_and(|replicas| replicas > 1);
        let hostname = format!("{host}-{}", if is_scaled { "{{.Task.Slot}}" } else { "1" });
        if spec.container.hostname.is_empty() && spec.replicas().is_some() && hostname.len() <= MAX_DNS_LABEL
        {
            spec.container.hostname = hostname;
        }
        let key = service_key(&self.source, &name);
        let first = format!("{}-{key}-1", self.source);
        let names = [name.clone(), format!("{key}.{}", self.source), first.clone()];
        // An alias leads to all replicas.
        let is_wanted = |alias: &String| {
            !(is_scaled && *alias == first) && alias.split('.').all(|part| part.len() <= MAX_DNS_LABEL)
        };
        let attachment = |(name, aliases): (String, Vec<String>)| {
            let aliases = BTreeSet::from_iter(aliases.into_iter().chain(names.clone()).filter(is_wanted));
            NetworkAttachment { name, aliases: Vec::from_iter(aliases), ..NetworkAttachment::default() }
        };
        spec.networking.networks = spec.networks().into_iter().map(attachment).collect();
        let is_free = !(spec.placement.selects_nodes() || spec.mode.is_per_node());
        let is_tied = is_free || spec.container.mounts.iter().any(|mount| mount.only_at_home().is_some());
        if let Some(node) = self.node.clone().filter(|_| is_tied) {
            let test = ConstraintTest::Equal(ConstraintOperand::Text(node));
            spec.placement.constraints.push(Constraint { key: ConstraintKey::NodeName, test });
        }
    }

    /// Removes everything through which a service that is not omitted could affect anything outside the copy.
    pub(super) fn confine(&self, spec: &mut ServiceSpec) {
        self.confine_labels(spec);
        let joined = spec.networks();
        #[rustfmt::skip]
        let ServiceSpec {
            name, container, placement, ports, depends_on, balance, routes, autoscale, networking, backup, data, sizing,
            availability, image_updates,
            // See `confine_labels` and `omission`. A step runs with the service's container.
            labels: _, schedule: _, pre_start: _,
            // These concern only the service's own instances.
            mode: _, resources: _, restart: _, update: _, rollback: _, disruption: _, job: _, aliases: _,
            monitoring_interval: _,
        } = spec;
        #[rustfmt::skip]
        let PlacementPolicy {
            priority, home, affinities,
            // These choose a node. See `omission` for `generic`.
            constraints: _, strategy: _, max_replicas_per_node: _, spread: _, preferences: _, tolerations: _, generic: _,
        } = placement;
        let ServiceNetworking { networks, path, host: _, needs_internet: _, dnsrr: _, ipv6: _, routed: _ } =
            networking;
        let others = depends_on.iter_mut().map(|one| &mut one.service);
        for name in others.chain(affinities.iter_mut().map(|one| &mut one.service)).chain([name]) {
            *name = self.own_name(name);
        }
        let joined: BTreeMap<_, _> =
            joined.into_iter().map(|(name, all)| (self.own_name(&name), all)).collect();
        let internal = |(name, aliases)| NetworkAttachment { name, aliases, internal: true, external: false };
        (*networks, *path) = (joined.into_iter().map(internal).collect(), ServicePath::Automatic);
        // An unpublished port still tells the agent that the service is a server.
        let mut seen = BTreeSet::new();
        ports.retain_mut(|port| {
            port.publish = PortPublishing::Ingress { port: None };
            seen.insert((port.protocol, port.container_port))
        });
        (*routes, *balance, *availability) =
            (Vec::new(), BalancePolicy::default(), ServiceAvailability::default());
        (*autoscale, *data, *sizing, *image_updates, *home, *priority) = (None, None, None, None, None, 0);
        *backup = backup.take().and_then(|policy| restore_commands(*policy));
        self.confine_container(container);
    }

    fn confine_labels(&self, spec: &mut ServiceSpec) {
        let known = spec.known_labels();
        let optional: Vec<_> = known.optional_dependencies().map(|name| self.own_name(name)).collect();
        let volume = |source: &str| match source.starts_with('/') {
            true => self.volume_around(source.as_ref()).map(|(volume, _)| volume.clone()),
            false => Some(self.own_name(source)),
        };
        let group = Vec::from_iter(known.data_group().filter_map(volume)).join(",");
        let is_free = |label: &str| !(label.starts_with("skein.") || label.starts_with("io.skein."));
        spec.labels.retain(|label, _| is_free(label) || KEPT_LABELS.contains(&label.as_str()));
        spec.set_optional_dependencies(&optional);
        let own =
            [(STACK_LABEL, self.stack.as_str()), (BACKUP_LABEL, "false"), (DATA_GROUP_LABEL, group.as_str())];
        let own = own.into_iter().filter(|(_, value)| !value.is_empty());
        spec.labels.extend(own.map(|(label, value)| (label.to_owned(), value.to_owned())));
    }

    fn confine_container(&self, container: &mut ContainerSpec) {
        #[rustfmt::skip]
        let ContainerSpec {
            mounts, configs, labels, dns, logging, oom_score_adj,
            // See below, and `omission`.
            options: _, host_access: _, cap_add: _,
            // These take effect inside the container.
            image: _, pull: _, entrypoint: _, command: _, environment: _, removed_environment: _, user: _, groups: _,
            working_dir: _, healthcheck: _, probes: _, stop_signal: _, stop_grace: _, hostname: _, init: _, read_only: _,
            tty: _, stdin_open: _, attached: _, cap_drop: _, extra_hosts: _, dns_search: _, dns_options: _, sysctls: _,
            ulimits: _, shm_bytes: _, no_new_privileges: _,
        } = container;
        *mounts = self.own_mounts(mounts);
        for file in configs {
            (file.target, file.config) = (file.path(), self.file_name(&file.config));
        }
        // Proxies and schedulers that watch Docker would take the container for one of production.
        labels.retain(|label, _| [PULLED_LABEL, RESTARTED_LABEL].contains(&label.as_str()));
        labels.insert(SEALED_LABEL.to_owned(), self.stack.clone());
        // Log drivers connect from the node.
        (*dns, *logging, *oom_score_adj) = (Vec::new(), None, OOM_SCORE);
        container.change_options(|options| {
            #[rustfmt::skip]
            let ContainerOptions {
                network_of, processes_of, cpu_shares,
                cpuset: _, memory_swap_bytes: _, swappiness: _, runtime: _, no_network: _, project: _, post_start: _,
                pre_stop: _,
            } = options;
            *cpu_shares = 0;
            for main in [network_of, processes_of].into_iter().filter(|main| !main.is_empty()) {
                *main = self.own_name(main);
            }
        });
    }
}
