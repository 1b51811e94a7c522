//! Queries about pushed images.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_common::{
    image::with_tag,
    service::{ServiceMode, ServiceSpec},
};

use super::ClusterState;
use crate::images::PushedImage;

impl ClusterState {
    /// The reference that the stack has last pulled under this name, unless it has used another image since.
    #[must_use]
    pub fn pulled_image(&self, stack: &str, name: &str) -> Option<&str> {
        self.pulled_images.get(&(stack.to_owned(), with_tag(name))).map(String::as_str)
    }

    pub fn images(&self) -> impl Iterator<Item = &Arc<PushedImage>> {
        self.images.values()
    }

    #[must_use]
    pub fn image(&self, reference: &str) -> Option<&Arc<PushedImage>> {
        self.images.get(reference)
    }

    /// The image that was most recently pushed under this name, unless the name has been pulled since.
    #[must_use]
    pub fn image_by_name(&self, stack: &str, name: &str) -> Option<&Arc<PushedImage>> {
        let name = with_tag(name);
        let versions = self.images().filter(|image| image.spec.stack == stack && image.spec.name == name);
        versions.filter(|image| !image.untagged).max_by_key(|image| image.pushed_revision)
    }

    /// The digest that the project's services have for this name. One without replicas counts last, because it only
    /// exists for `run`, and may have missed an upgrade.
    #[must_use]
    pub fn project_digest<'a>(&'a self, stack: &'a str, name: &str) -> Option<&'a str> {
        let prefix = format!("{}@", with_tag(name));
        let users = self
            .services_of_stack(stack)
            .filter(|one| one.spec.is_in_project() && one.spec.container.image.starts_with(&prefix));
        let idle = ServiceMode::Replicated { replicas: 0 };
        let latest = users.max_by_key(|one| (one.spec.mode != idle, one.user_revision))?;
        Some(&latest.spec.container.image)
    }

    /// Whether a project gets this name from its registry, so that a node's own image of that name is a leftover.
    #[must_use]
    pub fn uses_registry(&self, stack: &str, name: &str) -> bool {
        self.pulled_image(stack, name).is_some() || self.project_digest(stack, name).is_some()
    }

    /// The references of the pushed images that a service runs, or that a service or stack can roll back to.
    #[must_use]
    pub fn needed_images(&self) -> BTreeSet<&str> {
        let specs = self.specs.values().map(|spec| &**spec).chain(self.deployed_specs());
        specs.flat_map(ServiceSpec::pushed_references).collect()
    }

    /// The names of the services that use a pushed image in any stored generation, by its reference.
    #[must_use]
    pub fn image_users(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut users = BTreeMap::<_, BTreeSet<_>>::new();
        for spec in self.specs.values() {
            for reference in spec.pushed_references() {
                users.entry(reference).or_default().insert(spec.name.as_str());
            }
        }
        users
    }
}
