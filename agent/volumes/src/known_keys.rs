//! Remembers decrypted key files, because deriving a key from a password is slow by design.
//!
//! Invariant: an entry applies only to the same content of a key file and the same password, so the outcome is always
//! that of a derivation. The agent keeps the entries for later processes, in memory only.

use parking_lot::Mutex;
use rustic_core::repofile::MasterKey;
use skein_volumes_protocol::{FromProcess, KnownKey};

use crate::pipe;

/// `None` = the agent keeps none.
static KNOWN: Mutex<Option<Vec<KnownKey>>> = Mutex::new(None);

pub(crate) fn init(keys: Option<Vec<KnownKey>>) {
    *KNOWN.lock() = keys;
}

pub(crate) fn name(key_file: &[u8], password: &str) -> String {
    blake3::keyed_hash(blake3::hash(key_file).as_bytes(), password.as_bytes()).to_string()
}

pub(crate) fn get(name: &str) -> Option<MasterKey> {
    let known = KNOWN.lock();
    serde_json::from_str(&known.iter().flatten().find(|one| one.name == name)?.key).ok()
}

pub(crate) fn add(name: String, key: &MasterKey) {
    if let (Some(known), Ok(key)) = (KNOWN.lock().as_mut(), serde_json::to_string(key)) {
        let new = KnownKey { name, key };
        // If the agent is gone, the process is about to exit.
        let _ = pipe::send(&FromProcess::Key(new.clone()));
        known.push(new);
    }
}
