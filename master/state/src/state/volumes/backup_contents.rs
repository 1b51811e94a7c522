//! The data in a replica's backups, and the names under which they have its host paths and anonymous volumes.
//!
//! Invariant: such a name encodes the path, so a restore does not need the records, which are deleted with their node.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use skein_common::{NodeId, instance::Slot};

use super::{DataRecord, VolumeIndex};
use crate::state::{DataKind, Service};

/// Follows the stack in the name of a host path.
const HOST_INFIX: &str = "_host.";
/// Follows the replica in the name of an anonymous volume. It cannot occur in an escaped path.
const ANONYMOUS_INFIX: &str = "_anonymous.";
/// With a prefix, the name must be a valid file name.
const MAX_NAME_BYTES: usize = 230;

fn escaped(path: &Path) -> String {
    let escape = |byte: &u8| match byte.is_ascii_alphanumeric() || *byte == b'-' {
        true => char::from(*byte).to_string(),
        false => format!("_{byte:02x}"),
    };
    let parts = path.iter().skip(1).map(|part| String::from_iter(part.as_encoded_bytes().iter().map(escape)));
    Vec::from_iter(parts).join(".")
}

/// A writable host path. A backup has it as a volume, and a restore writes it to the same path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPath<'a> {
    /// Such as `shop_host.srv.data`. Different paths have different names.
    pub name: String,
    pub path: &'a Path,
}

impl<'a> HostPath<'a> {
    #[must_use]
    pub fn new(stack: &str, path: &'a Path) -> Self {
        Self { name: format!("{stack}{HOST_INFIX}{}", escaped(path)), path }
    }

    #[must_use]
    pub fn contains(&self, source: &str) -> bool {
        Path::new(source).starts_with(self.path)
    }

    #[must_use]
    pub fn overlaps(&self, source: &str) -> bool {
        self.contains(source) || (!source.is_empty() && self.path.starts_with(source))
    }
}

/// Whether a volume in a backup of this stack has the name of a [`HostPath`].
#[must_use]
pub fn is_host_path_name(stack: &str, volume: &str) -> bool {
    volume.strip_prefix(stack).is_some_and(|rest| rest.starts_with(HOST_INFIX))
}

/// The name of an anonymous volume in a backup, such as `shop_db.1_anonymous.var.lib.mysql`.
#[must_use]
pub fn anonymous_name(service: &Service, slot: Slot, target: &str) -> String {
    let number = if let Slot::Number(number) = slot { number } else { 0 };
    format!("{}.{number}{ANONYMOUS_INFIX}{}", service.spec.name, escaped(target.as_ref()))
}

/// The path in the container, if this is an [`anonymous_name`].
#[must_use]
pub fn anonymous_target(volume: &str) -> Option<String> {
    let (replica, path) = volume.rsplit_once(ANONYMOUS_INFIX)?;
    replica.rsplit_once('.')?.1.parse::<u32>().ok()?;
    let path = format!("/{}", path.replace('.', "/"));
    let mut pieces = path.split('_');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (code, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

/// Whether a volume in a backup of this stack stands for a host path or an anonymous volume.
#[must_use]
pub fn is_derived_name(stack: &str, volume: &str) -> bool {
    is_host_path_name(stack, volume) || anonymous_target(volume).is_some()
}

impl<'a> VolumeIndex<'a> {
    /// The outermost host paths that a backup of the service can contain.
    #[must_use]
    pub fn host_paths(self, service: &Service) -> Vec<HostPath<'_>> {
        let spec = &service.spec;
        let binds = spec
            .savable_host_paths()
            .filter(|mount| !mount.source.contains("{{") && !spec.omits_from_backups(&mount.target));
        let all: BTreeSet<_> = binds.map(|mount| Path::new(&mount.source)).collect();
        let outermost = all.iter().filter(|path| !path.ancestors().skip(1).any(|above| all.contains(above)));
        outermost
            .map(|path| HostPath::new(spec.stack(), path))
            .filter(|one| one.name.len() <= MAX_NAME_BYTES)
            .collect()
    }

    /// The host paths that the service's next backup contains.
    #[must_use]
    pub fn saved_host_paths(self, service: &Service) -> Vec<HostPath<'_>> {
        let is_wanted = service.spec.saves_all_files() && service.owner.is_none();
        if is_wanted { self.host_paths(service) } else { Vec::new() }
    }

    /// The anonymous volumes with the replica's current data, by their names in a backup.
    #[must_use]
    pub fn anonymous_volumes(self, service: &Service, slot: Slot) -> BTreeMap<String, &'a DataRecord> {
        let node = self.content_node(service.id, slot).filter(|_| service.owner.is_none());
        let records = self.data_records(service, slot).iter().filter(|one| Some(one.node) == node);
        let (mut anonymous, others): (Vec<_>, Vec<_>) =
            records.partition(|one| one.kind == DataKind::AnonymousVolume);
        // A later container has run without the volume, for example because its image no longer declares it.
        let since = others.iter().map(|one| one.instance).max();
        anonymous.retain(|one| {
            Some(one.instance) >= since && one.is_mounted_by(service, service.generation, &service.spec)
        });
        anonymous.sort_by_key(|one| one.instance);
        anonymous.into_iter().map(|one| (anonymous_name(service, slot, &one.target), one)).collect()
    }

    /// The anonymous volumes in the replica's next backup. One inside a listed volume looks like a part of that.
    #[must_use]
    pub fn saved_anonymous_volumes(self, service: &Service, slot: Slot) -> BTreeMap<String, &'a DataRecord> {
        let (spec, mut found) = (&service.spec, self.anonymous_volumes(service, slot));
        found.retain(|name, one| {
            let is_inside =
                spec.saved_volumes().any(|mount| Path::new(&one.target).starts_with(&mount.target));
            (spec.saves_all_files() || is_inside)
                && !spec.omits_from_backups(&one.target)
                && name.len() <= MAX_NAME_BYTES
        });
        found
    }

    /// The names of the volumes and host paths in the replica's next backup.
    #[must_use]
    pub fn backup_contents(self, service: &Service, slot: Slot, node: NodeId) -> Vec<String> {
        let anonymous = self.saved_anonymous_volumes(service, slot).into_keys();
        let paths = self.saved_host_paths(service).into_iter().map(|path| path.name);
        self.saved_volumes(service, slot, node).into_iter().chain(anonymous).chain(paths).collect()
    }

    /// The name under which the replica's next backup has the volume or host path with this source.
    #[must_use]
    pub fn name_in_backup(self, service: &Service, slot: Slot, node: NodeId, source: &str) -> Option<String> {
        let named = self.saved_volumes(service, slot, node).into_iter().find(|name| name == source);
        let anonymous =
            self.saved_anonymous_volumes(service, slot).into_iter().find(|(_, one)| one.source == source);
        let path = self.saved_host_paths(service).into_iter().find(|path| path.contains(source));
        named.or(anonymous.map(|(name, _)| name)).or(path.map(|path| path.name))
    }

    /// The volumes and host paths that restores must write on another node before the replica runs there.
    #[must_use]
    pub fn restore_contents(self, service: &Service, slot: Slot) -> Vec<String> {
        let anonymous =
            self.saved_anonymous_volumes(service, slot).into_values().map(|one| one.source.clone());
        let paths = self.saved_host_paths(service).into_iter().map(|path| path.name);
        self.volume_names(service, slot).into_iter().chain(anonymous).chain(paths).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_anonymous_volume_encodes_its_path() {
        for path in ["/data", "/var/lib/my_sql.d/größe", "/a_anonymous.b"] {
            let name = format!("shop_db.1{ANONYMOUS_INFIX}{}", escaped(path.as_ref()));
            assert_eq!(anonymous_target(&name).as_deref(), Some(path), "{name}");
        }
        assert_eq!(["shop_data", "shop_anonymous.data"].map(anonymous_target), [None, None]);
    }
}
