//! Owners: the stack that each name in the cluster belongs to.
//!
//! Invariant: the first stack that uses a name owns it. Volumes, backups and hosts outlive their services, so their
//! owners are retained until an operator releases them. [`claims`] is part of `apply`: changing its result for an
//! existing spec requires a feature level.
//!
//! See `authorization/names.rs` for the names that a deployer may claim.

use std::{collections::BTreeSet, fmt};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use skein_common::{
    Revision, Violations, placeholder,
    service::{Mount, PortPublishing, Protocol, Route, ServiceSpec, host_error, is_volume_name},
};

const MAX_NAME: usize = 255;

/// What a name refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NameKind {
    Service,
    Config,
    Secret,
    /// `*` stands for a part that differs between instances.
    Volume,
    /// The backups that are stored under a service name.
    Backup,
    Host,
    /// `8080/tcp`.
    Port,
    Network,
}

impl NameKind {
    pub(crate) const fn outlives_service(self) -> bool {
        matches!(self, Self::Volume | Self::Backup | Self::Host)
    }

    /// The spelling under which a name is stored. DNS ignores case.
    #[must_use]
    pub fn normalize(self, name: &str) -> String {
        match self {
            Self::Service | Self::Host => name.to_ascii_lowercase(),
            Self::Port if !name.contains('/') => format!("{name}/tcp"),
            Self::Port | Self::Config | Self::Secret | Self::Volume | Self::Backup | Self::Network => {
                name.to_owned()
            }
        }
    }

    pub(crate) fn accepts(self, name: &str) -> bool {
        let is_port = |text: &str| text.parse::<u16>().is_ok() && !text.starts_with(['0', '+']);
        let is_valid = match self {
            Self::Host => host_error(name).is_none(),
            Self::Port => matches!(name.split_once('/'), Some((port, "tcp" | "udp")) if is_port(port)),
            Self::Volume => is_volume_name(&name.replace('*', "x")),
            // The same characters as in volume names, but one is enough.
            Self::Service | Self::Config | Self::Secret | Self::Backup | Self::Network => {
                is_volume_name(&format!("{name}x"))
            }
        };
        is_valid && (1..=MAX_NAME).contains(&name.len())
    }
}

impl fmt::Display for NameKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Service => "service",
            Self::Config => "config",
            Self::Secret => "secret",
            Self::Volume => "volume",
            Self::Backup => "backup",
            Self::Host => "host",
            Self::Port => "port",
            Self::Network => "network",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// More than one only if an operator shares the name. Empty = only operators may use it.
    pub stacks: BTreeSet<String>,
    /// `None` = the name has this owner only while an object uses it.
    pub retained_since: Option<Revision>,
}

impl Owner {
    /// An empty `stack` means no stack.
    pub(crate) fn new(stack: &str, retained_since: Option<Revision>) -> Self {
        Self { stacks: (!stack.is_empty()).then(|| stack.to_owned()).into_iter().collect(), retained_since }
    }

    pub(crate) fn is_only(&self, stack: &str) -> bool {
        self.stacks.iter().eq((!stack.is_empty()).then_some(stack))
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.stacks.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
            [] => f.write_str("no stack"),
            [stack] => write!(f, "the stack {stack}"),
            stacks => write!(f, "the stacks {}", stacks.join(", ")),
        }
    }
}

/// Owners by normalized name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OwnerTable(pub(crate) OrdMap<(NameKind, String), Owner>);

impl OwnerTable {
    pub fn entries(&self) -> impl Iterator<Item = (NameKind, &str, &Owner)> {
        self.0.iter().map(|((kind, name), owner)| (*kind, name.as_str(), owner))
    }

    /// The owner of a name that contains no `*`.
    #[must_use]
    pub fn of(&self, kind: NameKind, name: &str) -> Option<&Owner> {
        self.matching(kind, name).into_iter().next()
    }

    /// The entry for exactly this name or pattern.
    #[must_use]
    pub fn exact(&self, kind: NameKind, name: &str) -> Option<&Owner> {
        self.0.get(&(kind, kind.normalize(name)))
    }

    /// The owners of everything that the name can refer to. An entry for the name itself overrides patterns.
    pub(crate) fn matching(&self, kind: NameKind, name: &str) -> Vec<&Owner> {
        match (self.exact(kind, name), kind) {
            (None, NameKind::Volume) => {
                let volumes =
                    self.0.range((kind, String::new())..).take_while(|((other, _), _)| *other == kind);
                volumes.filter(|((_, other), _)| may_overlap(name, other)).map(|(_, owner)| owner).collect()
            }
            // As in the balancer, the most specific wildcard wins.
            (None, NameKind::Host) => {
                let mut wildcards = name.match_indices('.').map(|(dot, _)| format!("*{}", &name[dot..]));
                wildcards.find_map(|wildcard| self.exact(kind, &wildcard)).into_iter().collect()
            }
            (exact, _) => exact.into_iter().collect(),
        }
    }

    /// Gives the name to the claim's stack, unless it has an owner.
    pub(crate) fn claim(&mut self, claim: &NameClaim<'_>, retained_since: Option<Revision>) {
        let NameClaim { kind, name, stack } = claim;
        if self.exact(*kind, name).is_some() {
            return;
        }
        let is_contested =
            *kind == NameKind::Volume && self.matching(*kind, name).iter().any(|owner| !owner.is_only(stack));
        let stack = match (is_contested, name.contains('*')) {
            (false, _) => stack,
            // Another stack's pattern covers the volume.
            (true, false) => return,
            // The pattern matches volumes of several stacks, so none of them gets it.
            (true, true) => "",
        };
        self.0.insert((*kind, kind.normalize(name)), Owner::new(stack, retained_since));
    }
}

/// Whether two patterns can match the same name. Only the text before the first `*` and after the last one is compared,
/// so the answer errs toward `true`.
pub(crate) fn may_overlap(one: &str, other: &str) -> bool {
    fn ends(pattern: &str) -> Option<(&str, &str)> {
        Some((pattern.split_once('*')?.0, pattern.rsplit_once('*')?.1))
    }
    match (ends(one), ends(other)) {
        (None, None) => one == other,
        (Some((start, end)), None) => other.starts_with(start) && other.ends_with(end),
        (None, Some(_)) => may_overlap(other, one),
        (Some((a, y)), Some((b, z))) => {
            (a.starts_with(b) || b.starts_with(a)) && (y.ends_with(z) || z.ends_with(y))
        }
    }
}

/// A name that an object occupies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NameClaim<'a> {
    pub kind: NameKind,
    pub name: String,
    /// The stack that gets the name if it is free; empty = none.
    pub stack: &'a str,
}

/// All names that a service occupies.
pub(crate) fn claims(spec: &ServiceSpec) -> Vec<NameClaim<'_>> {
    let stack = spec.stack();
    let claim = |kind, name: &str| NameClaim { kind, name: name.to_owned(), stack };
    let mut claims = vec![claim(NameKind::Service, &spec.name)];
    // The aliases of a service without a stack resolve in all stacks.
    claims.extend(
        spec.aliases.iter().filter(|_| stack.is_empty()).map(|alias| claim(NameKind::Service, alias)),
    );
    let defined = spec.networking.networks.iter().filter(|network| !network.external);
    claims.extend(defined.map(|network| claim(NameKind::Network, &network.name)));
    if spec.networking.routed {
        claims.extend(spec.default_network().map(|name| claim(NameKind::Network, &name)));
    }
    claims.extend(can_have_backups(spec).then(|| claim(NameKind::Backup, &spec.name)));
    for (mount, name) in volumes(spec) {
        // An operator who mounts an external volume, or one backed by the host, does not give it away.
        let is_lent = mount.reaches_host() || !has_prefix(&name, stack);
        claims.push(NameClaim { kind: NameKind::Volume, name, stack: if is_lent { "" } else { stack } });
    }
    claims.extend(
        published_ports(spec).map(|(protocol, port)| claim(NameKind::Port, &port_name(protocol, port))),
    );
    for (key, _) in spec.routes.iter().flat_map(Route::claimed_keys) {
        claims.push(match key.host.as_str() {
            "" => claim(NameKind::Port, &port_name(Protocol::Tcp, key.listen)),
            host => claim(NameKind::Host, host),
        });
    }
    claims
}

pub(crate) fn can_have_backups(spec: &ServiceSpec) -> bool {
    spec.backup.is_some() || spec.has_local_volumes()
}

/// The mounts of named volumes, each with the pattern of its names.
pub(crate) fn volumes(spec: &ServiceSpec) -> impl Iterator<Item = (&Mount, String)> {
    let mounts = spec.container.mounts.iter().filter(|mount| mount.storage().is_volume());
    mounts
        .map(|mount| (mount, placeholder::pattern(spec, &mount.source)))
        .filter(|(_, name)| !name.is_empty())
}

/// The node ports that a service publishes, excluding its routes.
pub fn published_ports(spec: &ServiceSpec) -> impl Iterator<Item = (Protocol, u16)> {
    spec.ports.iter().filter_map(|one| match one.publish {
        PortPublishing::Ingress { port } => Some((one.protocol, port?)),
        PortPublishing::Host { port } => Some((one.protocol, port)),
    })
}

pub(crate) fn port_name(protocol: Protocol, port: u16) -> String {
    format!("{port}/{protocol}")
}

/// Whether the name starts with `STACK_`.
#[must_use]
pub fn has_prefix(name: &str, stack: &str) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
}

/// Validates an operator's assignment.
pub(crate) fn violations(kind: NameKind, name: &str, stacks: &BTreeSet<String>) -> Violations {
    let mut found = Violations::default();
    if !kind.accepts(name) {
        let example = match kind {
            NameKind::Host => "shop.example or *.shop.example",
            NameKind::Port => "8080/tcp or 53/udp",
            _ => "shop_db",
        };
        found.add("owner.name", format!("{name:?} is not a valid {kind} name, such as {example}"));
    }
    for stack in stacks.iter().filter(|stack| !NameKind::Service.accepts(stack)) {
        found.add("owner.stacks", format!("{stack:?} is not a valid stack name"));
    }
    found
}

#[cfg(test)]
mod tests {
    use skein_common::random::SplitMix64;

    use super::*;

    #[test]
    fn patterns_of_the_same_name_always_overlap() {
        let mut random = SplitMix64::new(1);
        for _ in 0..2_000 {
            let name: String = (0..8).map(|_| ['a', 'b', '_'][random.index(3)]).collect();
            let [one, other] = [(); 2].map(|()| {
                let mut pattern = name.clone();
                for _ in 0..random.index(3) {
                    let end = random.index(pattern.len() + 1);
                    pattern.replace_range(random.index(end + 1)..end, "*");
                }
                pattern
            });
            assert!(may_overlap(&one, &other), "{one} {other}");
            assert!(!may_overlap(&format!("x{one}"), &format!("y{other}")), "{one} {other}");
            assert!(!may_overlap(&format!("{one}x"), &format!("{other}y")), "{one} {other}");
        }
    }
}
