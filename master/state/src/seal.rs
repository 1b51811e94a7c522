//! Sealed copies: stacks that run the services of another stack with its data, and cannot affect anything outside.
//!
//! See `sealing` for how a seal is applied and enforced, and `docs/design/sealed-copies.md` for the rationale.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skein_common::Timestamp;

use crate::workloads::deployments::DeployStack;

/// Precedes the original name and a zero byte in the encrypted content of a copied secret.
pub(crate) const COPIED: &[u8] = b"\0copied secret\0";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum CopyPurpose {
    #[default]
    Clone,
    Drill,
    Rehearsal,
}

/// The property that makes a stack a sealed copy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Seal {
    pub stack: String,
    pub source: String,
    pub purpose: CopyPurpose,
    /// A node that has been down since before this time has no volumes of the copy.
    pub created_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    /// The volume that replaces each writable path on the source's nodes. A later deployment may list only some of the
    /// services, and must not choose other volumes.
    pub paths: BTreeMap<String, String>,
    /// The name of the source's home node, if the copy reads files that only this node has.
    pub node: Option<String>,
}

impl CopyPurpose {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Clone => "clone",
            Self::Drill => "drill",
            Self::Rehearsal => "rehearsal",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct SealedDeployment {
    pub deploy: DeployStack,
    /// The reason for each omitted service, by the name that it had.
    pub omitted: BTreeMap<String, String>,
}

/// The name for which the content of a secret was encrypted, and the ciphertext. A copy has that of its original,
/// because it is made without the cluster key.
#[must_use]
pub fn encrypted_as<'a>(name: &'a str, stored: &'a [u8]) -> (&'a str, &'a [u8]) {
    let original = stored.strip_prefix(COPIED).and_then(|rest| {
        let mut parts = rest.splitn(2, |byte| *byte == 0);
        Some((std::str::from_utf8(parts.next()?).ok()?, parts.next()?))
    });
    original.unwrap_or((name, stored))
}
