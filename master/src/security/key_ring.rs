//! The cluster keys that a master holds: the current key and the candidates to replace it.
//!
//! Invariant: a candidate key is accepted on connections between masters as soon as this master holds it, because
//! another master may already be using it. A key that has been replaced is no longer accepted.
//!
//! See `key_files.rs` for storage and `security.rs` for when a key is replaced.

use std::sync::Arc;

use skein_common::access::Digest;
use skein_security::{
    ClusterKey, sealing,
    tls::{MasterPeerTls, TlsClient, masters_name},
};
use tokio_util::sync::CancellationToken;

/// A cluster key and its TLS settings for connections between masters.
#[derive(Debug, Clone)]
pub struct HeldKey {
    pub key: Arc<ClusterKey>,
    pub masters: MasterPeerTls,
    /// Cancelled when the key is no longer accepted.
    pub replaced: CancellationToken,
}

/// All keys of one master.
#[derive(Debug, Clone)]
pub struct KeyRing {
    pub present: HeldKey,
    /// There are several if masters started key rotations concurrently. The state determines which one wins.
    pub next: Vec<HeldKey>,
}

impl HeldKey {
    fn new(key: ClusterKey) -> Result<Self, rustls::Error> {
        let masters = MasterPeerTls::new(&key)?;
        Ok(Self { key: Arc::new(key), masters, replaced: CancellationToken::new() })
    }
}

impl KeyRing {
    /// # Errors
    /// The TLS library rejects the key.
    pub fn new(present: ClusterKey) -> Result<Self, rustls::Error> {
        Ok(Self { present: HeldKey::new(present)?, next: Vec::new() })
    }

    /// Adds a candidate for the next key.
    ///
    /// # Errors
    /// The TLS library rejects the key.
    pub fn with_next(mut self, key: ClusterKey) -> Result<Self, rustls::Error> {
        if self.with_pin(key.pin()).is_none() {
            self.next.push(HeldKey::new(key)?);
        }
        Ok(self)
    }

    /// Makes the key with this pin the current key; `None` if it is not held.
    #[must_use]
    pub fn replaced_by(&self, pin: Digest) -> Option<Self> {
        let present = self.next.iter().find(|held| held.key.pin() == pin)?.clone();
        // Another master may already have started the next rotation.
        let follows = |held: &&HeldKey| held.key.former_pins().next() == Some(pin);
        let next = self.next.iter().filter(follows).cloned().collect();
        Some(Self { present, next })
    }

    /// The keys accepted on connections between masters, with the preferred key first.
    fn accepted(&self) -> impl Iterator<Item = &HeldKey> {
        std::iter::once(&self.present).chain(&self.next)
    }

    /// The TLS clients that this master tries when connecting to other masters.
    #[must_use]
    pub fn clients(&self) -> Vec<TlsClient> {
        self.accepted().map(|held| held.masters.client.clone()).collect()
    }

    /// The key for a master that requests this server name.
    #[must_use]
    pub fn for_name(&self, name: Option<&str>) -> &HeldKey {
        let named = self.next.iter().find(|held| name == Some(masters_name(held.key.pin()).as_str()));
        named.unwrap_or(&self.present)
    }

    /// The key with this pin.
    #[must_use]
    pub fn with_pin(&self, pin: Digest) -> Option<&Arc<ClusterKey>> {
        self.accepted().map(|held| &held.key).find(|key| key.pin() == pin)
    }

    /// Decrypts a secret with the key that encrypted it.
    #[must_use]
    pub fn open(&self, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (name, sealed) = skein_master_state::seal::encrypted_as(name, sealed);
        self.accepted().find_map(|held| sealing::open(&held.key, name, sealed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_only_the_chosen_key_and_its_successors() {
        let first = ClusterKey::generate();
        let (second, rival) = (first.successor(), first.successor());
        let third = second.successor();
        let mut ring = KeyRing::new(first.clone()).unwrap();
        for next in [&second, &rival, &third, &second] {
            ring = ring.with_next(next.clone()).unwrap();
        }
        assert_eq!(ring.clients().len(), 4);
        for key in [&first, &second, &rival] {
            let name = masters_name(key.pin());
            assert_eq!(*ring.for_name(Some(&name)).key, *key);
        }
        assert_eq!(*ring.for_name(Some("api.skein")).key, first);
        assert!(ring.replaced_by(ClusterKey::generate().pin()).is_none());

        let sealed = sealing::seal(&first, "db", b"content");
        let ring = ring.replaced_by(second.pin()).unwrap();
        let held: Vec<_> = ring.accepted().map(|held| held.key.pin()).collect();
        assert_eq!(held, [second.pin(), third.pin()], "the third one was begun after the second");
        assert_eq!(ring.open("db", &sealed).as_deref(), Some(&b"content"[..]));
        let copied = [&b"\0copied secret\0db\0"[..], &sealed].concat();
        assert_eq!(ring.open("review_db", &copied).as_deref(), Some(&b"content"[..]));
        assert_eq!(*ring.for_name(Some(&masters_name(first.pin()))).key, second, "the first one is refused");
    }
}
