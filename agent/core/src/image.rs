//! Images that are missing from the node, and when to retry their pulls.
//!
//! Invariant: at most one pull per image is in flight, and a pull does not consume an attempt. If an image is on the
//! node and pulling a newer version fails, nothing changes.
//!
//! This module does not track which images are present. `create` detects a missing image, so a normal start does not
//! need an extra engine call.

pub mod cleanup;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{Timestamp, cause::RegistryRefusal};

use crate::backoff::{self, BackoffState};

/// If the image is already on the node, an unresponsive registry delays an instance for at most this long.
const MAX_PULL_WAIT: Duration = Duration::from_secs(10);
/// After this many failures, which take about a minute, the instance should be tried on another node.
const GIVE_UP_AFTER: u32 = 7;
/// The same if the registry has refused the image.
const GIVE_UP_UNKNOWN_AFTER: u32 = 2;

/// The state of the images in use. An image that is not listed has not been tried.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ImagePulls(BTreeMap<String, ImagePullState>);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct ImagePullState {
    /// Whether the image was on the node when it was last tried.
    present: bool,
    /// The pull in flight.
    pull: Option<PullInFlight>,
    retry: BackoffState,
    /// Why the last pull failed; empty while none has.
    reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PullInFlight {
    since: Timestamp,
    /// The pull only checks for a newer version. The local image is sufficient, unless it turns out to be missing.
    is_anew: bool,
}

/// What has to happen before a container of this image can be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ImageRequirement {
    /// Nothing: the image was on the node when it was last used.
    Nothing,
    /// Unknown: try to create the container.
    Try,
    /// Pull the image now.
    Pull { reason: String },
    /// Wait for the pull in flight, or for the time of the next one.
    Wait { until: Option<Timestamp>, reason: String },
}

impl ImagePulls {
    /// `anew`: check the registry for a newer version first.
    pub(crate) fn need(&self, image: &str, anew: bool, now: Timestamp) -> ImageRequirement {
        if anew {
            let reason = String::new();
            return match self.0.get(image).and_then(|known| known.pull) {
                None => ImageRequirement::Pull { reason },
                Some(PullInFlight { is_anew: false, .. }) => ImageRequirement::Wait { until: None, reason },
                Some(PullInFlight { since, .. }) if since + MAX_PULL_WAIT <= now => ImageRequirement::Try,
                Some(PullInFlight { since, .. }) => {
                    ImageRequirement::Wait { until: Some(since + MAX_PULL_WAIT), reason }
                }
            };
        }
        let Some(known) = self.0.get(image) else { return ImageRequirement::Try };
        let reason = known.reason.clone();
        if known.present {
            ImageRequirement::Nothing
        } else if known.pull.is_some() {
            ImageRequirement::Wait { until: None, reason }
        } else if now < known.retry.not_before {
            ImageRequirement::Wait { until: Some(known.retry.not_before), reason }
        } else {
            ImageRequirement::Pull { reason }
        }
    }

    /// Whether the image was tried and found missing.
    pub(crate) fn is_missing(&self, image: &str) -> bool {
        self.0.get(image).is_some_and(|known| !known.present)
    }

    fn entry(&mut self, image: &str) -> &mut ImagePullState {
        self.0.entry(image.to_owned()).or_default()
    }

    /// Records the start of a pull. It checks for a newer version, unless the image is known to be missing.
    pub(crate) fn pulling(&mut self, image: &str, now: Timestamp) {
        let is_anew = !self.is_missing(image);
        self.entry(image).pull = Some(PullInFlight { since: now, is_anew });
    }

    /// Records that `create` created a container from the image.
    pub(crate) fn present(&mut self, image: &str) {
        let known = self.entry(image);
        (known.present, known.retry) = (true, BackoffState::default());
        known.reason.clear();
    }

    /// Records that `create` did not find the image. If an earlier pull reported success, it was useless (for example,
    /// it fetched the image for another platform), so the backoff for a failed pull applies.
    pub(crate) fn missing(&mut self, image: &str, reason: &str, now: Timestamp) {
        let known = self.entry(image);
        let pulled_in_vain = known.present && known.retry.failures > 0;
        known.present = false;
        known.pull = known.pull.map(|pull| PullInFlight { is_anew: false, ..pull });
        if pulled_in_vain {
            known.retry.fail(backoff::PULL, now);
            known.reason = reason.to_owned();
        }
    }

    /// The pull succeeded. Earlier failures are forgotten only when a container could be created (`present`).
    pub(crate) fn pulled(&mut self, image: &str) {
        let known = self.entry(image);
        (known.present, known.pull) = (true, None);
        known.retry.failures = known.retry.failures.max(1);
    }

    /// Records a failed pull. Returns whether it has failed so often that another node should try.
    pub(crate) fn failed(&mut self, image: &str, reason: &str, now: Timestamp) -> bool {
        if self.0.get(image).and_then(|known| known.pull).is_some_and(|pull| pull.is_anew) {
            self.0.remove(image);
            return false;
        }
        let known = self.entry(image);
        (known.present, known.pull) = (false, None);
        known.retry.fail(backoff::PULL, now);
        known.reason = reason.to_owned();
        known.retry.failures
            >= if RegistryRefusal::is_final(reason) { GIVE_UP_UNKNOWN_AFTER } else { GIVE_UP_AFTER }
    }

    /// Makes the next instance look for the image on the node again, because a user may have loaded it.
    pub(crate) fn forget(&mut self, image: &str) {
        self.0.remove(image);
    }

    /// Forgets images that are no longer wanted, except those with a pull in flight.
    pub(crate) fn keep(&mut self, wanted: &BTreeSet<&str>) {
        self.0.retain(|image, known| known.pull.is_some() || wanted.contains(image.as_str()));
    }
}
