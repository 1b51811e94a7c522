//! Applies the seal of a copy to names, and rejects what would break it.
//!
//! Invariant: every name of a copy starts with `COPY_`, and no other stack uses such a name while the seal exists. A
//! spec of the copy is accepted only if sealing it changes nothing, so a stricter seal requires a feature level.

mod deployment;
mod mounts;
mod specs;

use std::sync::Arc;

use skein_common::{Timestamp, cluster::NetworkMode, config::MAX_NAME, service::ServiceSpec};

use crate::{
    ClusterState, Rejection,
    command::Precondition,
    owners::{self, NameKind, has_prefix},
    seal::{CopyPurpose, Seal},
};

impl Seal {
    /// `saved` are the source's specs to which the backups belong.
    #[must_use]
    pub fn new(
        stack: &str,
        source: &str,
        purpose: CopyPurpose,
        expires_at: Option<Timestamp>,
        saved: &[Arc<ServiceSpec>],
    ) -> Self {
        let (stack, source) = (stack.to_owned(), source.to_owned());
        Self { stack, source, purpose, expires_at, ..Self::default() }.with_paths_of(saved)
    }

    /// The copy's name for a service, network or volume. It is the one that Compose derives from the copy's name, or
    /// `COPY__NAME` for a fixed name.
    #[must_use]
    pub fn own_name(&self, name: &str) -> String {
        if has_prefix(name, &self.stack) {
            name.to_owned()
        } else if has_prefix(name, &self.source) {
            format!("{}{}", self.stack, &name[self.source.len()..])
        } else {
            format!("{}__{name}", self.stack)
        }
    }

    /// Like [`Self::own_name`], for a config or secret. A long name keeps its end, which has the hash of the content.
    #[must_use]
    pub fn file_name(&self, name: &str) -> String {
        let own = self.own_name(name);
        let rest = own.get(self.stack.len() + 1 + own.len().saturating_sub(MAX_NAME)..);
        format!("{}_{}", self.stack, rest.unwrap_or_default())
    }

    /// Why the spec, of this stack or of another one, would break the seal.
    fn breach(&self, spec: &ServiceSpec) -> Option<String> {
        let Self { stack, source, .. } = self;
        if spec.stack() != stack {
            let name = names(spec).find(|name| has_prefix(name, stack))?;
            return Some(format!(
                "{name} is reserved for the sealed copy {stack}: choose another name, or run skein stack rm {stack}"
            ));
        }
        let reason = specs::omission(spec).map(str::to_owned).or_else(|| {
            let mut sealed = spec.clone();
            self.confine(&mut sealed);
            (sealed != *spec)
                .then(|| format!("its {} would break the seal", specs::difference(spec, &sealed)))
        })?;
        Some(format!(
            "{stack} is a sealed copy of {source}, and cannot run {}, because {reason}: change the copy with skein \
             compose -p {stack} up",
            spec.name
        ))
    }
}

/// The names through which a service could reach the instances or the data of another stack.
fn names(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let files = spec.container.configs.iter().map(|file| file.config.clone());
    let volumes = owners::volumes(spec).map(|(_, pattern)| pattern);
    files.chain(volumes).chain(spec.networks().into_keys()).chain([spec.name.clone()])
}

fn refuse(precondition: Precondition, message: Option<String>) -> Result<(), Rejection> {
    message.map_or(Ok(()), |message| Err(Rejection::FailedPrecondition { message, precondition }))
}

impl ClusterState {
    #[must_use]
    pub fn seal(&self, stack: &str) -> Option<&Arc<Seal>> {
        self.seals.get(stack)
    }

    pub fn seals(&self) -> impl Iterator<Item = &Arc<Seal>> {
        self.seals.values()
    }

    /// The copy whose cleanup would delete a volume with this name.
    #[must_use]
    pub fn copy_reserving(&self, name: &str) -> Option<&String> {
        self.seals.keys().find(|copy| has_prefix(name, copy))
    }

    /// # Errors
    /// The seal could not hold, or the copy would take over names that are in use.
    pub fn check_new_copy(&self, seal: &Seal) -> Result<(), Rejection> {
        let Seal { stack, source, .. } = seal;
        let overlaps = |other: &str| {
            other.eq_ignore_ascii_case(stack) || has_prefix(other, stack) || has_prefix(stack, other)
        };
        let reason = if self.network_mode() != NetworkMode::Routed {
            Some("only routed networks isolate a copy: see skein network switch".to_owned())
        } else if !NameKind::Service.accepts(stack) || stack.contains('.') {
            Some("use a name of letters, digits, - and _".to_owned())
        } else if self.seal(source).is_some() {
            Some(format!("{source} is itself a copy, and has no backups: copy its source"))
        } else {
            let copies = self.seals.keys().map(String::as_str).filter(|other| overlaps(other));
            let stacks = self.specs.values().map(|spec| spec.stack()).chain([source.as_str()]);
            let stacks = stacks.filter(|other| other.eq_ignore_ascii_case(stack) || has_prefix(other, stack));
            let taken = copies.chain(stacks).next().map(str::to_owned).or_else(|| self.name_under(stack));
            taken.map(|name| format!("the name {name} is in use: choose another name for the copy"))
        };
        refuse(Precondition::InUse, reason.map(|why| format!("cannot copy {source} to {stack}: {why}")))
    }

    /// A name with the stack's prefix that is in use, or was given to another stack.
    fn name_under(&self, stack: &str) -> Option<String> {
        let used = self.specs.values().flat_map(|spec| names(spec));
        let files = self.configs().map(|one| &one.spec.name).chain(self.access.secrets.keys());
        let owned = self.retained_owners.entries().filter(|(_, _, owner)| !owner.is_only(stack));
        let others = files.chain(self.created_networks.keys()).map(String::as_str);
        let others = others.chain(owned.map(|(_, name, _)| name)).chain(self.volumes.known_sources());
        used.chain(others.map(str::to_owned)).find(|name| has_prefix(name, stack))
    }

    /// Rejects a spec that would break a seal from the inside or from the outside.
    pub(crate) fn check_seals(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        refuse(Precondition::Immutable, self.seals().find_map(|seal| seal.breach(spec)))
    }

    /// Stores a new seal, or changes the purpose and the expiry of an existing one.
    pub(crate) fn set_seal(&mut self, seal: &Arc<Seal>) -> Result<(), Rejection> {
        let renewed =
            |known: &Seal| Seal { purpose: seal.purpose, expires_at: seal.expires_at, ..known.clone() };
        if self.seal(&seal.stack).is_none_or(|known| renewed(known) != **seal) {
            self.check_new_copy(seal)?;
        }
        self.seals.insert(seal.stack.clone(), seal.clone());
        Ok(())
    }

    /// A service of the copy keeps its seal, even while it is being deleted.
    pub(crate) fn end_seal(&mut self, stack: &str) {
        if self.all_in_stack(stack).next().is_none() {
            self.seals.remove(stack);
        }
    }
}

#[cfg(test)]
mod tests;
