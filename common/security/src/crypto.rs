//! Hashes, random numbers, key derivation and symmetric encryption.
//!
//! Invariant: each message is encrypted with its own key, derived from a secret and 16 random bytes, so a nonce is
//! never reused.
//!
//! See `cluster_key.rs` and `sealing.rs` for which secret is used.

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    hkdf,
    rand::{SecureRandom as _, SystemRandom},
};
use skein_common::access::Digest;

/// The first byte of the format: AES-256-GCM with a derived key.
const FORMAT: u8 = 1;
const SALT: usize = 16;

/// SHA-256.
#[must_use]
pub fn digest(bytes: &[u8]) -> Digest {
    let hash = ring::digest::digest(&ring::digest::SHA256, bytes);
    let mut digest = Digest([0; 32]);
    digest.0.copy_from_slice(hash.as_ref());
    digest
}

/// Derives a key for one purpose from a secret.
pub(crate) fn derive(secret: &[u8; 32], purpose: &str, salt: &[u8]) -> [u8; 32] {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    let mut key = [0; 32];
    let purpose = [purpose.as_bytes()];
    let expanded = extracted.expand(&purpose, hkdf::HKDF_SHA256);
    // 32 bytes are always available.
    if expanded.and_then(|expanded| expanded.fill(&mut key)).is_err() {
        unreachable!("HKDF-SHA256 gives up to 8,160 bytes");
    }
    key
}

/// Random bytes from the operating system.
///
/// # Panics
/// If it cannot provide any, because nothing could be kept secret without them.
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    assert!(
        SystemRandom::new().fill(&mut bytes).is_ok(),
        "the operating system's random number generator failed"
    );
    bytes
}

fn key(secret: &[u8; 32], salt: &[u8]) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, &derive(secret, "sealing", salt)).ok().map(LessSafeKey::new)
}

/// Encrypts `content`, and authenticates `name` with it.
pub(crate) fn encrypt(secret: &[u8; 32], name: &str, content: &[u8]) -> Vec<u8> {
    let salt: [u8; SALT] = random();
    let mut sealed = content.to_vec();
    let nonce = Nonce::assume_unique_for_key([0; 12]);
    let encrypted = key(secret, &salt).is_some_and(|key| {
        key.seal_in_place_append_tag(nonce, Aad::from(name.as_bytes()), &mut sealed).is_ok()
    });
    assert!(encrypted, "AES-256-GCM takes keys of 32 bytes and contents up to 64 GB");
    [&[FORMAT], salt.as_slice(), &sealed].concat()
}

/// Returns `None` if the data was encrypted with another secret or for another name, or is corrupt.
pub(crate) fn decrypt(secret: &[u8; 32], name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
    let (format, rest) = sealed.split_first()?;
    let (salt, sealed) = rest.split_at_checked(SALT)?;
    if *format != FORMAT {
        return None;
    }
    let mut content = sealed.to_vec();
    let nonce = Nonce::assume_unique_for_key([0; 12]);
    let length =
        key(secret, salt)?.open_in_place(nonce, Aad::from(name.as_bytes()), &mut content).ok()?.len();
    content.truncate(length);
    Some(content)
}
