//! Issues the certificates of masters and nodes.
//!
//! See `tls.rs` for how they are verified.

use std::time::{Duration, SystemTime};

use rcgen::{ExtendedKeyUsagePurpose, SanType, date_time_ymd};
use rustls::{
    CertificateError,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, UnixTime},
};
use skein_common::{Timestamp, access::Digest};

use crate::{
    ClusterKey,
    authority::{self, base_params},
    crypto::digest,
    key_pair::{new_key, parse},
};

/// Certificates are backdated by this much, so that clients whose clock is behind accept them.
const BEFORE: Duration = Duration::from_hours(24 * 7);
/// The validity period. Masters issue a new certificate daily and at each start.
const LIFE: Duration = Duration::from_hours(24 * 90);
/// The server name that Skein's own clients request, regardless of the address they connect to.
pub const API_NAME: &str = "api.skein";
/// Like [`API_NAME`], but for agents. A master requests a client certificate only for this name.
pub const NODES_NAME: &str = "nodes.skein";

/// The digest of a certificate's public key, which identifies nodes and CAs.
#[must_use]
pub fn key_digest(certificate: &CertificateDer<'_>) -> Option<Digest> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    Some(digest(&certificate.subject_public_key_info()))
}

/// A certificate with its private key.
#[derive(Debug)]
pub struct IssuedCertificate {
    /// The leaf certificate, then its CA certificate, then the certificates of previous CAs.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivatePkcs8KeyDer<'static>,
}

/// Issues a certificate for a master's API. `names` are host names and IP addresses; anything else is ignored.
#[must_use]
pub fn for_api(cluster: &ClusterKey, names: &[String], now: SystemTime) -> IssuedCertificate {
    let mut params = base_params("Skein API");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let since_1970 = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + since_1970.saturating_sub(BEFORE);
    params.not_after = epoch + since_1970 + LIFE;
    let own = [API_NAME, NODES_NAME, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let alternative = |name: &String| match name.parse() {
        Ok(address) => Some(SanType::IpAddress(address)),
        Err(_) => name.clone().try_into().ok().map(SanType::DnsName),
    };
    params.subject_alt_names = own.iter().chain(names).filter_map(alternative).collect();
    let key = new_key();
    let certificate = authority::sign(cluster.authority().secret_pkcs8_der(), params, &key);
    let authorities = match cluster.former() {
        [] => vec![cluster.authority_certificate()],
        // The first of them has the current CA's key and is signed by the previous CA.
        former => former.to_vec(),
    };
    IssuedCertificate { chain: [vec![certificate], authorities].concat(), key: key.into() }
}

/// If the client rejected the certificate because of its validity period, returns the client's time and the master's
/// time when it issued the certificate.
pub(crate) fn differing_clocks(error: &CertificateError) -> Option<(Timestamp, Timestamp)> {
    let at = |time: &UnixTime| Timestamp::default() + Duration::from_secs(time.as_secs());
    match error {
        CertificateError::NotValidYetContext { time, not_before } => {
            Some((at(time), at(not_before) + BEFORE))
        }
        CertificateError::ExpiredContext { time, not_after } => Some((at(time), at(not_after) - LIFE)),
        _ => None,
    }
}

/// Creates a self-signed certificate that is distinguished only by its key. Nodes present such certificates, and
/// masters recognize the keys.
#[must_use]
pub fn for_key(key: &[u8]) -> Option<IssuedCertificate> {
    let certificate = base_params("Skein").self_signed(&parse(key)?).ok()?;
    Some(IssuedCertificate { chain: vec![certificate.der().clone()], key: key.to_vec().into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_pair::public_key;

    #[test]
    fn ca_is_identified_by_its_key() {
        let key = ClusterKey::generate();
        assert_eq!(key_digest(&key.authority_certificate()), Some(key.pin()));
        assert!(key.authority_pem().starts_with("-----BEGIN CERTIFICATE-----"));
        assert_ne!(ClusterKey::generate().pin(), key.pin());
    }

    #[test]
    fn nodes_are_identified_by_their_keys() {
        let key = new_key();
        let first = for_key(&key).unwrap();
        assert_eq!(key_digest(&first.chain[0]), Some(digest(&public_key(&key))));
        assert!(for_key(b"no key").is_none());
        assert!(public_key(b"no key").is_empty());
    }

    #[test]
    fn invalid_certificate_names_are_omitted() {
        let names = ["10.0.0.1", "m1.example", "ü.example", ""].map(str::to_owned);
        let issued = for_api(&ClusterKey::generate(), &names, SystemTime::now());
        let certificate = webpki::EndEntityCert::try_from(&issued.chain[0]).unwrap();
        for (name, expected) in [("10.0.0.1", true), ("m1.example", true), (API_NAME, true), ("other", false)]
        {
            let name = rustls::pki_types::ServerName::try_from(name).unwrap();
            assert_eq!(certificate.verify_is_valid_for_subject_name(&name).is_ok(), expected, "{name:?}");
        }
    }
}
