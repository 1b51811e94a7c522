//! Encrypts secrets for the replicated state.
//!
//! Invariant: the name of a secret is authenticated, so one secret cannot be substituted for another.

use skein_common::access::Digest;

use crate::{
    ClusterKey,
    crypto::{decrypt, digest, encrypt},
};

/// Encrypts the content of the secret `name`.
#[must_use]
pub fn seal(cluster: &ClusterKey, name: &str, content: &[u8]) -> Vec<u8> {
    encrypt(cluster.secret(), name, content)
}

/// Decrypts the content of the secret `name`, even if it was sealed with a previous cluster key. Returns `None` if it
/// was sealed with an unrelated key or for another name, or is corrupt.
#[must_use]
pub fn open(cluster: &ClusterKey, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
    cluster.secrets().find_map(|secret| decrypt(secret, name, sealed))
}

/// A hash of the content that only masters can compute. It shows whether two contents are equal, and cannot be used to
/// guess them.
#[must_use]
pub fn fingerprint(cluster: &ClusterKey, name: &str, content: &[u8]) -> Digest {
    let key = cluster.derive("fingerprint", name.as_bytes());
    let tag = ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &key), content);
    digest(tag.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_requires_the_same_cluster_key_and_name() {
        let cluster = ClusterKey::generate();
        for content in [&b""[..], b"correct horse", &[7; 100_000]] {
            let sealed = seal(&cluster, "db", content);
            assert_eq!(open(&cluster, "db", &sealed).as_deref(), Some(content));
            assert_eq!(open(&cluster, "other", &sealed), None);
            assert_eq!(open(&cluster.successor(), "db", &sealed).as_deref(), Some(content));
            assert_eq!(open(&ClusterKey::generate(), "db", &sealed), None);
            assert_ne!(seal(&cluster, "db", content), sealed, "each time with another key");
            let mut damaged = sealed.clone();
            *damaged.last_mut().unwrap() ^= 1;
            assert_eq!(open(&cluster, "db", &damaged), None);
            assert_eq!(open(&cluster, "db", &sealed[..10]), None);
        }
        assert!(!seal(&cluster, "db", b"correct horse").windows(7).any(|part| part == b"correct"));
    }

    #[test]
    fn different_contents_have_different_fingerprints() {
        let cluster = ClusterKey::generate();
        let of = |name, content: &[u8]| fingerprint(&cluster, name, content);
        assert_eq!(of("db", b"a"), of("db", b"a"));
        assert_ne!(of("db", b"a"), of("db", b"b"));
        assert_ne!(of("db", b"a"), of("other", b"a"));
        assert_ne!(of("db", b"a"), fingerprint(&ClusterKey::generate(), "db", b"a"));
    }
}
