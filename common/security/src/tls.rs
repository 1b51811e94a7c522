//! TLS settings for all connections: between masters, from agents to masters, and from users to masters.
//!
//! Invariant: only ring is used, with X25519 and P-256. Masters accept each other because both hold the CA's private
//! key. Validity dates and names are ignored, so clock skew cannot partition a cluster. Skein's own clients identify
//! the cluster by its CA pin, and request a fixed server name instead of the address that they connect to, so addresses
//! may change.
//!
//! Whether a node's key is known is not checked here: masters look it up in the replicated state for each session.

use std::{
    sync::{Arc, OnceLock},
    time::SystemTime,
};

use rustls::{
    CertificateError, CipherSuite, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    RootCertStore, ServerConfig, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use skein_common::access::Digest;

use crate::{
    ClusterKey,
    issue_certificates::{self, API_NAME, IssuedCertificate, NODES_NAME, key_digest},
};

/// HTTP/2, which gRPC needs.
const H2: &[u8] = b"h2";
/// Browsers open WebSockets over HTTP/1.1.
const HTTP_1: &[u8] = b"http/1.1";

/// The algorithms of all connections.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    let mut provider = CryptoProvider { kx_groups, ..ring::default_provider() };
    // AES-128 is as strong as these key exchanges, and faster than rustls' first choice, AES-256.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// The settings of a master's API port.
#[derive(Debug, Clone)]
pub struct ApiServer {
    /// For agents. Requests a client certificate.
    pub nodes: Arc<ServerConfig>,
    /// For all other clients. Does not request a certificate, because browsers would prompt the user to select one.
    pub users: Arc<ServerConfig>,
}

impl ApiServer {
    /// Creates settings with a new certificate for these host names and addresses.
    ///
    /// # Errors
    /// rustls rejects the certificate.
    pub fn new(cluster: &ClusterKey, names: &[String], now: SystemTime) -> Result<Self, Error> {
        Self::with_certificate(issue_certificates::for_api(cluster, names, now))
    }

    /// # Errors
    /// rustls rejects the certificate.
    pub fn with_certificate(IssuedCertificate { chain, key }: IssuedCertificate) -> Result<Self, Error> {
        let builder =
            || ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let any_key = Arc::new(AnyKeyVerifier { provider: provider() });
        let mut nodes = builder()?
            .with_client_cert_verifier(any_key)
            .with_single_cert(chain.clone(), key.clone_key().into())?;
        let mut users = builder()?.with_no_client_auth().with_single_cert(chain, key.into())?;
        nodes.alpn_protocols = vec![H2.to_vec()];
        // An agent starts each session with new settings, and only the master that issued a ticket would accept it.
        nodes.send_tls13_tickets = 0;
        users.alpn_protocols = vec![H2.to_vec(), HTTP_1.to_vec()];
        Ok(Self { nodes: Arc::new(nodes), users: Arc::new(users) })
    }

    /// The settings for users, with another certificate.
    #[must_use]
    pub fn presenting(&self, certificate: Arc<CertifiedKey>) -> Arc<ServerConfig> {
        let mut config = ServerConfig::clone(&self.users);
        config.cert_resolver = Arc::new(SingleCertAndKey::from(certificate));
        Arc::new(config)
    }

    /// Returns the settings for a client that requests this server name.
    #[must_use]
    pub fn for_name(&self, name: Option<&str>) -> Arc<ServerConfig> {
        if name == Some(NODES_NAME) { self.nodes.clone() } else { self.users.clone() }
    }
}

/// How a client connects: its TLS settings, and the server name that it requests.
#[derive(Debug, Clone)]
pub struct TlsClient {
    pub config: Arc<ClientConfig>,
    pub name: ServerName<'static>,
}

/// The settings of connections between masters that hold the same cluster key, in both directions.
#[derive(Debug, Clone)]
pub struct MasterPeerTls {
    pub server: Arc<ServerConfig>,
    pub client: TlsClient,
}

impl MasterPeerTls {
    /// # Errors
    /// The TLS library rejects the key.
    pub fn new(cluster: &ClusterKey) -> Result<Self, Error> {
        let IssuedCertificate { chain, key } =
            issue_certificates::for_key(cluster.authority().secret_pkcs8_der())
                .ok_or_else(|| Error::General("the masters' key is invalid".to_owned()))?;
        let same_key = Arc::new(SameKeyVerifier { digest: cluster.pin(), provider: provider() });
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(same_key.clone())
            .with_single_cert(chain.clone(), key.clone_key().into())?;
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(same_key)
            .with_client_auth_cert(chain, key.into())?;
        server.alpn_protocols = vec![H2.to_vec()];
        client.alpn_protocols = vec![H2.to_vec()];
        let name = masters_name(cluster.pin());
        let name = ServerName::try_from(name).map_err(|error| Error::General(error.to_string()))?;
        let client = TlsClient { config: Arc::new(client), name };
        Ok(Self { server: Arc::new(server), client })
    }
}

/// The server name that a master requests from other masters with the same cluster key. During a key rotation, masters
/// hold two keys.
#[must_use]
pub fn masters_name(pin: Digest) -> String {
    format!("{}.masters.skein", pin.short())
}

/// The pin of the CA that replaced the pinned one. It is empty until a master has proved the rotation.
#[derive(Debug, Clone, Default)]
pub struct SuccessorPin(Arc<OnceLock<Digest>>);

impl SuccessorPin {
    #[must_use]
    pub fn get(&self) -> Option<Digest> {
        self.0.get().copied()
    }
}

/// Creates the settings for an API client that verifies the cluster by its pin. `key` is the node's private key, for
/// agents. `successor` receives the new pin if the cluster key was rotated.
///
/// # Errors
/// rustls rejects the key.
pub fn api_client(pin: Digest, key: Option<&[u8]>, successor: SuccessorPin) -> Result<ClientConfig, Error> {
    let pinned = Arc::new(PinnedCaVerifier { pin, successor, provider: provider() });
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(pinned);
    let mut config = match key {
        Some(key) => {
            let invalid = || Error::General("the node's key is invalid".to_owned());
            let IssuedCertificate { chain, key } = issue_certificates::for_key(key).ok_or_else(invalid)?;
            builder.with_client_auth_cert(chain, key.into())?
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![H2.to_vec()];
    Ok(config)
}

/// The server name that a client requests.
#[must_use]
pub fn server_name(is_node: bool) -> ServerName<'static> {
    let name = if is_node { NODES_NAME } else { API_NAME };
    ServerName::try_from(name).unwrap_or_else(|_| unreachable!("{name} is a host name"))
}

/// Implements the parts of a verifier that check signatures with `self.provider`.
macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(
                message,
                certificate,
                signed,
                &self.provider.signature_verification_algorithms,
            )
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(
                message,
                certificate,
                signed,
                &self.provider.signature_verification_algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider.signature_verification_algorithms.supported_schemes()
        }
    };
}

/// Accepts any client certificate. The handshake signature proves that the client holds the key; whether the key is
/// known is checked on each call.
#[derive(Debug)]
struct AnyKeyVerifier {
    provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for AnyKeyVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    check_signatures!();
}

/// Accepts only certificates with one specific key.
#[derive(Debug)]
struct SameKeyVerifier {
    digest: Digest,
    provider: Arc<CryptoProvider>,
}

impl SameKeyVerifier {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if key_digest(certificate) == Some(self.digest) {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }
}

impl ClientCertVerifier for SameKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(certificate).map(|()| ClientCertVerified::assertion())
    }

    check_signatures!();
}

impl ServerCertVerifier for SameKeyVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(certificate).map(|()| ServerCertVerified::assertion())
    }

    check_signatures!();
}

/// Accepts a certificate signed by the pinned CA or one of its successors. Servers send the certificates of their
/// current CA and of its predecessors, in that order.
#[derive(Debug)]
struct PinnedCaVerifier {
    pin: Digest,
    successor: SuccessorPin,
    provider: Arc<CryptoProvider>,
}

impl PinnedCaVerifier {
    fn signed_by(&self, authority: &CertificateDer<'_>) -> Result<Arc<WebPkiServerVerifier>, Error> {
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone());
        verifier.build().map_err(|error| Error::General(error.to_string()))
    }
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authority = chain.iter().find(|one| key_digest(one) == Some(self.pin));
        let authority = authority.ok_or(CertificateError::UnknownIssuer)?;
        let verified = self.signed_by(authority)?.verify_server_cert(certificate, chain, name, ocsp, now)?;
        if let Some((present, pin)) = chain.first().and_then(|one| Some((one, key_digest(one)?)))
            && pin != self.pin
            && self.signed_by(present)?.verify_server_cert(certificate, &[], name, ocsp, now).is_ok()
        {
            // Later connections prove the same successor.
            let _is_known = self.successor.0.set(pin);
        }
        Ok(verified)
    }

    check_signatures!();
}

#[cfg(test)]
mod tests {
    use std::{io, time::Duration};

    use rustls::{ClientConnection, ServerConnection};

    use super::*;
    use crate::key_pair::{new_key, public_key};

    /// Runs a handshake, and returns the key that the client presented.
    fn handshake(
        server: &Arc<ServerConfig>,
        client: &Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Option<Digest>, Error> {
        let mut server = ServerConnection::new(server.clone())?;
        let mut client = ClientConnection::new(client.clone(), name)?;
        let mut bytes = Vec::new();
        while server.is_handshaking() || client.is_handshaking() || server.wants_write() {
            bytes.clear();
            client.write_tls(&mut bytes).unwrap();
            server.read_tls(&mut io::Cursor::new(&bytes)).unwrap();
            server.process_new_packets()?;
            bytes.clear();
            server.write_tls(&mut bytes).unwrap();
            client.read_tls(&mut io::Cursor::new(&bytes)).unwrap();
            client.process_new_packets()?;
        }
        assert!(server.server_name() != Some(NODES_NAME) || client.tls13_tickets_received() == 0);
        Ok(server.peer_certificates().and_then(|chain| key_digest(&chain[0])))
    }

    fn client_of(pin: Digest) -> Result<ClientConfig, Error> {
        api_client(pin, None, SuccessorPin::default())
    }

    #[test]
    fn masters_accept_only_masters_of_their_cluster() {
        let key = ClusterKey::generate();
        let (one, two) = (MasterPeerTls::new(&key).unwrap(), MasterPeerTls::new(&key).unwrap());
        let other = MasterPeerTls::new(&ClusterKey::generate()).unwrap();
        let name = || server_name(false);
        assert_eq!(handshake(&one.server, &two.client.config, name()), Ok(Some(key.pin())));
        assert!(handshake(&one.server, &other.client.config, name()).is_err());
        assert!(handshake(&other.server, &two.client.config, name()).is_err());
        let user = Arc::new(client_of(key.pin()).unwrap());
        assert!(handshake(&one.server, &user, name()).is_err(), "without a certificate");
    }

    #[test]
    fn clients_verify_the_pin_and_nodes_present_their_key() {
        let (key, now) = (ClusterKey::generate(), SystemTime::now());
        let server = ApiServer::new(&key, &[], now).unwrap();
        let node = new_key();
        let agent = Arc::new(api_client(key.pin(), Some(&node), SuccessorPin::default()).unwrap());
        let asked = server.for_name(Some(NODES_NAME));
        assert_eq!(
            handshake(&asked, &agent, server_name(true)),
            Ok(Some(crate::crypto::digest(&public_key(&node))))
        );
        let user = Arc::new(client_of(key.pin()).unwrap());
        assert_eq!(handshake(&server.for_name(None), &user, server_name(false)), Ok(None));
        let stranger = Arc::new(client_of(ClusterKey::generate().pin()).unwrap());
        let refused = handshake(&server.for_name(None), &stranger, server_name(false));
        assert_eq!(refused, Err(CertificateError::UnknownIssuer.into()));
    }

    #[test]
    fn clock_skew_of_a_day_is_tolerated_and_errors_show_both_clocks() {
        let (key, now, day) = (ClusterKey::generate(), SystemTime::now(), Duration::from_hours(24));
        let user = Arc::new(client_of(key.pin()).unwrap());
        let connect = |masters_clock| {
            let server = ApiServer::new(&key, &[], masters_clock).unwrap();
            handshake(&server.users, &user, server_name(false))
        };
        for masters_clock in [now - day, now + day] {
            assert_eq!(connect(masters_clock), Ok(None));
        }
        for masters_clock in [now - 365 * day, now + 365 * day] {
            let Err(Error::InvalidCertificate(refused)) = connect(masters_clock) else {
                panic!("the certificate is accepted");
            };
            let (here, there) = issue_certificates::differing_clocks(&refused).unwrap();
            for (told, real) in [(here, now), (there, masters_clock)] {
                let real = real.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
                assert!((told.unix_ms() / 1000).abs_diff(real) < 60, "{told} instead of {real}");
            }
        }
    }

    #[test]
    fn clients_follow_a_cluster_key_rotation() {
        let first = ClusterKey::generate();
        let second = first.successor();
        let third = second.successor();
        let server = ApiServer::new(&third, &[], SystemTime::now()).unwrap();
        for (pin, expected) in
            [(first.pin(), Some(third.pin())), (second.pin(), Some(third.pin())), (third.pin(), None)]
        {
            let successor = SuccessorPin::default();
            let client = Arc::new(api_client(pin, None, successor.clone()).unwrap());
            assert_eq!(handshake(&server.users, &client, server_name(false)), Ok(None));
            assert_eq!(successor.get(), expected);
        }
        // The old key cannot replace the new one, and a different successor of the old key is not this cluster.
        for other in [&first, &first.successor()] {
            let server = ApiServer::new(other, &[], SystemTime::now()).unwrap();
            let client = Arc::new(client_of(second.pin()).unwrap());
            let refused = handshake(&server.users, &client, server_name(false));
            assert_eq!(refused, Err(CertificateError::UnknownIssuer.into()));
        }
    }

    #[test]
    fn connections_use_fast_algorithms() {
        let groups: Vec<_> = provider().kx_groups.iter().map(|group| group.name()).collect();
        assert_eq!(groups, [rustls::NamedGroup::X25519, rustls::NamedGroup::secp256r1]);
        assert_eq!(provider().cipher_suites[0].suite(), CipherSuite::TLS13_AES_128_GCM_SHA256);
    }
}
