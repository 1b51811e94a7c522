//! Private keys of nodes, masters and the certificate authority.
//!
//! Invariant: all keys are P-256, which every client supports and which is ten times as fast as the libraries' default.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData as _};
use rustls::pki_types::PrivatePkcs8KeyDer;

/// The panic message if the library cannot generate a key or a certificate, which would be a bug in this crate.
pub(crate) const IMPOSSIBLE: &str = "P-256 keys and certificates with valid names can always be made";

/// Generates a private key in PKCS #8 format.
///
/// # Panics
/// If the operating system cannot provide random numbers.
#[must_use]
pub fn new_key() -> Vec<u8> {
    let Ok(key) = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256) else { unreachable!("{IMPOSSIBLE}") };
    key.serialize_der()
}

pub(crate) fn parse(key: &[u8]) -> Option<KeyPair> {
    let key = PrivatePkcs8KeyDer::from(key);
    KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256).ok()
}

pub(crate) fn is_key(key: &[u8]) -> bool {
    parse(key).is_some()
}

/// The public key (SubjectPublicKeyInfo) of a private key; empty if the key is invalid.
#[must_use]
pub fn public_key(key: &[u8]) -> Vec<u8> {
    parse(key).map(|key| key.subject_public_key_info()).unwrap_or_default()
}
