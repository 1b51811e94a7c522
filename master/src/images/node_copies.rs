//! Decides what a tag means, given the images that the nodes have under it.

use std::collections::BTreeSet;

use skein_proto::v1::{ImageOrigin, ServeImageTasksRequest as Inspection};

/// The results of inspecting one `NAME:TAG` on several nodes.
#[derive(Debug, Default)]
pub(super) struct NodeCopies(pub Vec<Inspection>);

/// The version of a registry's image that the nodes have.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PulledVersion<'a> {
    None,
    One(&'a str),
    Several,
}

impl NodeCopies {
    pub fn has(&self, origin: ImageOrigin) -> bool {
        self.0.iter().any(|one| one.origin() == origin)
    }

    /// A node without the image reports no digest.
    fn identified(&self) -> impl Iterator<Item = &Inspection> {
        self.0.iter().filter(|one| !one.digest.is_empty())
    }

    /// The digests or IDs of the images that seem to have been built or loaded on their nodes.
    pub fn own_builds(&self) -> BTreeSet<&str> {
        self.identified().filter(|one| one.origin() == ImageOrigin::Local).map(|one| &*one.digest).collect()
    }

    /// Whether own builds may be leftovers, which only the registry can show. Building a name on every node is
    /// legitimate, and users cannot publish one without a namespace.
    pub fn may_have_leftovers(&self, name: &str) -> bool {
        let builds = self.own_builds().len();
        let is_everywhere = self.0.iter().all(|one| one.origin() == ImageOrigin::Local);
        if is_everywhere { builds > 1 && name.contains('/') } else { builds > 0 }
    }

    pub fn pulled_version(&self) -> PulledVersion<'_> {
        let Some(first) = self.identified().next() else { return PulledVersion::None };
        if self.identified().any(|one| one.has_other_version || one.digest != first.digest) {
            return PulledVersion::Several;
        }
        PulledVersion::One(&first.digest)
    }
}

#[cfg(test)]
mod tests {
    use ImageOrigin::{Local, Registry, Unspecified};

    use super::*;

    fn copies(nodes: &[(ImageOrigin, &str)]) -> NodeCopies {
        let inspection = |&(origin, digest): &(ImageOrigin, &str)| Inspection {
            origin: origin.into(),
            digest: digest.to_owned(),
            ..Default::default()
        };
        NodeCopies(nodes.iter().map(inspection).collect())
    }

    #[test]
    fn the_registry_is_asked_about_an_own_build_only_if_nodes_disagree() {
        for (name, nodes, expected) in [
            ("app:1", [(Local, "a"), (Unspecified, "")], true),
            ("app:1", [(Local, "a"), (Registry, "b")], true),
            ("team/app:1", [(Local, "a"), (Local, "b")], true),
            ("team/app:1", [(Local, "a"), (Local, "a")], false),
            ("app:1", [(Local, "a"), (Local, "b")], false),
            ("app:1", [(Local, ""), (Unspecified, "")], false),
        ] {
            assert_eq!(copies(&nodes).may_have_leftovers(name), expected, "{name} {nodes:?}");
        }
    }

    #[test]
    fn a_pulled_version_counts_only_if_it_is_the_only_one() {
        let mut found = copies(&[(Registry, "a"), (Unspecified, "")]);
        assert_eq!(found.pulled_version(), PulledVersion::One("a"));
        found.0[0].has_other_version = true;
        assert_eq!(found.pulled_version(), PulledVersion::Several);
        assert_eq!(copies(&[(Registry, "a"), (Registry, "b")]).pulled_version(), PulledVersion::Several);
        assert_eq!(copies(&[(Registry, "")]).pulled_version(), PulledVersion::None);
    }
}
