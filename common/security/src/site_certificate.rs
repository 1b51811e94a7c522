//! Validates the certificates of routes and of the web console, and creates signing requests for them.
//!
//! Trust is not checked, because only clients know which authorities they trust.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::{
    InconsistentKeys,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    sign::CertifiedKey,
};
use skein_common::{Timestamp, access::Digest};
use x509_parser::{
    certificate::X509Certificate, extensions::ParsedExtension, parse_x509_certificate, time::ASN1Time,
};

use crate::{crypto::digest, tls::provider};

/// A certificate may have just been issued by a machine whose clock is ahead.
const CLOCK_SKEW: Duration = Duration::from_hours(1);

/// Why a certificate cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateProblem {
    #[error("no PEM certificate found")]
    NoCertificate,
    #[error("a certificate is malformed, or is not X.509 version 3")]
    Malformed,
    #[error("no PEM private key found; if the key has a passphrase, remove it with: openssl pkey")]
    NoKey,
    #[error("the private key is not supported: use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")]
    UnsupportedKey,
    #[error("the private key does not match the certificate {0:?}")]
    WrongKey(String),
    #[error(
        "the chain is in the wrong order: {0:?} comes too early; put the site's certificate first, followed by each issuer"
    )]
    WrongOrder(String),
    #[error("the certificate expired at {0}")]
    Expired(Timestamp),
    #[error("the certificate is not valid until {0}")]
    NotYetValid(Timestamp),
}

/// A certificate chain. The fields describe its first certificate.
#[derive(Debug, Clone)]
pub struct SiteCertificate {
    pub issuer: String,
    pub fingerprint: Digest,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub serial: Vec<u8>,
    pub authority_key_id: Option<Vec<u8>>,
    chain: Vec<CertificateDer<'static>>,
    /// The subject and issuer of each certificate.
    names: Vec<(String, String)>,
}

impl SiteCertificate {
    /// # Errors
    /// The input has no certificate, or a malformed one.
    pub fn parse(pem: &[u8]) -> Result<Self, CertificateProblem> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        let chain = chain.map_err(|_| CertificateProblem::Malformed)?;
        let parsed: Option<Vec<X509Certificate<'_>>> =
            chain.iter().map(|der| Some(parse_x509_certificate(der).ok()?.1)).collect();
        let parsed = parsed.ok_or(CertificateProblem::Malformed)?;
        let (der, leaf) = chain.first().zip(parsed.first()).ok_or(CertificateProblem::NoCertificate)?;
        let at = |time: ASN1Time| {
            Timestamp::default() + Duration::from_secs(time.timestamp().try_into().unwrap_or(0))
        };
        Ok(Self {
            issuer: leaf.issuer().to_string(),
            fingerprint: digest(der),
            not_before: at(leaf.validity().not_before),
            not_after: at(leaf.validity().not_after),
            serial: leaf.raw_serial().to_vec(),
            authority_key_id: leaf.iter_extensions().find_map(|extension| {
                match extension.parsed_extension() {
                    ParsedExtension::AuthorityKeyIdentifier(id) => {
                        Some(id.key_identifier.as_ref()?.0.to_vec())
                    }
                    _ => None,
                }
            }),
            names: parsed.iter().map(|one| (one.subject().to_string(), one.issuer().to_string())).collect(),
            chain: chain.clone(),
        })
    }

    /// Combines the chain with its private key.
    ///
    /// # Errors
    /// The key is unusable, or does not belong to the first certificate.
    pub fn with_key(&self, pem: &[u8]) -> Result<Arc<CertifiedKey>, CertificateProblem> {
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| CertificateProblem::NoKey)?;
        let key =
            provider().key_provider.load_private_key(key).map_err(|_| CertificateProblem::UnsupportedKey)?;
        let matches = |der: &CertificateDer<'static>| {
            CertifiedKey::new(vec![der.clone()], key.clone()).keys_match().is_ok()
        };
        let subject = self.names.first().map(|(subject, _)| subject.clone()).unwrap_or_default();
        let certified = CertifiedKey::new(self.chain.clone(), key.clone());
        match certified.keys_match() {
            Ok(()) => Ok(Arc::new(certified)),
            Err(_) if self.chain.iter().any(matches) => Err(CertificateProblem::WrongOrder(subject)),
            Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
                Err(CertificateProblem::WrongKey(subject))
            }
            Err(_) => Err(CertificateProblem::Malformed),
        }
    }

    /// Checks the order of the chain and the validity period. Additional certificates, such as cross-signed ones, are
    /// accepted.
    ///
    /// # Errors
    /// Clients would reject the chain.
    pub fn check(&self, now: Timestamp) -> Result<(), CertificateProblem> {
        for (position, (name, _)) in self.names.iter().enumerate() {
            let first_issued =
                self.names.iter().position(|(subject, issuer)| issuer == name && subject != name);
            if first_issued.is_some_and(|issued| issued > position) {
                return Err(CertificateProblem::WrongOrder(name.clone()));
            }
        }
        if self.not_after < now {
            return Err(CertificateProblem::Expired(self.not_after));
        }
        if self.not_before > now + CLOCK_SKEW {
            return Err(CertificateProblem::NotYetValid(self.not_before));
        }
        Ok(())
    }

    /// Whether browsers accept the certificate for this host. A route for several hosts may need only some of them, so
    /// one is enough.
    #[must_use]
    pub fn covers(&self, host: &str) -> bool {
        let leaf = self.chain.first().and_then(|der| webpki::EndEntityCert::try_from(der).ok());
        if let Some(domain) = host.strip_prefix('*') {
            let is_below = |name: &str| name.to_ascii_lowercase().ends_with(domain);
            return leaf.is_some_and(|leaf| leaf.valid_dns_names().any(is_below));
        }
        let Ok(name) = ServerName::try_from(host) else { return true };
        leaf.is_some_and(|leaf| leaf.verify_is_valid_for_subject_name(&name).is_ok())
    }
}

/// From when until when a certificate in DER is valid; `None` = it is malformed.
#[must_use]
pub fn validity(der: &[u8]) -> Option<(SystemTime, SystemTime)> {
    let (_, leaf) = parse_x509_certificate(der).ok()?;
    let at = |seconds: i64| SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    Some((at(leaf.validity().not_before.timestamp()), at(leaf.validity().not_after.timestamp())))
}

/// Generates a P-256 key in PEM.
///
/// # Errors
/// The system has no source of randomness.
pub fn generate_key() -> Result<String, rcgen::Error> {
    Ok(KeyPair::generate()?.serialize_pem())
}

/// Creates a certificate signing request in DER.
///
/// # Errors
/// The host or the key is invalid.
pub fn signing_request(host: &str, key_pem: &str) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&KeyPair::from_pem(key_pem)?)?.der().to_vec())
}

#[cfg(test)]
mod tests;
