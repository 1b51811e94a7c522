//! Remembers the images of a project's removed services, so that `down` and `up` do not upgrade them.

use skein_common::{image::with_tag, service::ServiceSpec};

use super::{ClusterState, Service, images::has_no_replicas};
use crate::{replay_rules::ReplayRule, workloads::lifecycle::RemovedImage};

/// Bounds the state of a cluster that keeps deploying projects under new names. The oldest entry is dropped first.
const MAX_REMOVED_IMAGES: usize = 4_096;

impl ClusterState {
    pub fn removed_images(&self) -> impl Iterator<Item = &RemovedImage> {
        self.removed_images.values()
    }

    /// The reference that the name of a registry's image had for a removed service of the stack.
    #[must_use]
    pub fn removed_digest(&self, stack: &str, name: &str) -> Option<&str> {
        let key = (stack.to_owned(), with_tag(name));
        let reference = &self.removed_images.get(&key)?.reference;
        reference.split_once('@').is_some_and(|(tagged, _)| tagged == key.1).then_some(reference.as_str())
    }

    pub(super) fn remember_image(&mut self, removed: &Service) {
        let applies = self.follows(ReplayRule::ImageRetention)
            && removed.owner.is_none()
            && removed.spec.is_in_project();
        let Some(key) = self.image_key(&removed.spec).filter(|_| applies) else { return };
        let reference = removed.spec.container.image.clone();
        // A service that exists only for `run` may have missed an upgrade.
        let is_idle = has_no_replicas(&removed.spec) && removed.spec.data_mounts().next().is_none();
        if is_idle && reference.contains('@') && self.removed_digest(&key.0, &key.1).is_some() {
            return;
        }
        self.removed_images.insert(key, RemovedImage { reference, removed_at: self.time });
        if self.removed_images.len() > MAX_REMOVED_IMAGES
            && let Some((oldest, _)) =
                self.removed_images.clone().iter().min_by_key(|(_, one)| one.removed_at)
        {
            self.removed_images.remove(oldest);
        }
    }

    /// A deployment has given the name another meaning, which services that return later must share.
    pub(crate) fn update_removed_image(&mut self, deployed: &ServiceSpec) {
        if let Some(known) = self.image_key(deployed).and_then(|key| self.removed_images.get_mut(&key)) {
            known.reference.clone_from(&deployed.container.image);
        }
    }

    /// The stack, and the name that the image was resolved from.
    fn image_key(&self, spec: &ServiceSpec) -> Option<(String, String)> {
        let name = match self.image(&spec.container.image) {
            Some(pushed) => pushed.spec.name.as_str(),
            None => spec.container.image.split_once('@')?.0,
        };
        Some((spec.stack().to_owned(), name.to_owned()))
    }
}
