//! Derives the status of each host's certificate for the API.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{Timestamp, network::acme::AUTO, service::RouteTls};
use skein_master_acme::schedule;
use skein_proto::{
    convert::timestamp_to_wire,
    v1::{self, CertificateState},
};
use skein_security::site_certificate::{CertificateProblem, SiteCertificate};

use super::{CertificateReader, ServedCertificates};

/// The users of one certificate for one host.
#[derive(Debug, Default)]
pub struct CertificateUse {
    /// `None` = the certificate is automatic.
    files: Option<RouteTls>,
    services: BTreeSet<String>,
    console: bool,
}

impl CertificateReader<'_> {
    /// By host and source. The source of an automatic certificate is empty.
    #[must_use]
    pub fn uses(self) -> BTreeMap<(String, String), CertificateUse> {
        let recorded = self.state.acme().hosts.keys();
        let mut uses: BTreeMap<_, _> =
            recorded.map(|host| ((host.clone(), String::new()), CertificateUse::default())).collect();
        let console = &self.state.settings().config.console;
        if let Some(host) = console.host.clone().filter(|_| console.certificate.is_some()) {
            let used = uses.entry((host, console.secret().unwrap_or_default().to_owned())).or_default();
            used.files = console
                .secret()
                .map(|name| RouteTls { certificate: self.latest(name), ..RouteTls::named(name, None) });
            used.console = true;
        }
        for service in self.state.services().filter(|service| !service.deleting) {
            for route in &service.spec.routes {
                let Some(tls) = &route.tls else { continue };
                let used = uses.entry((route.host.clone(), tls.certificate.config.clone())).or_default();
                used.files = tls.acme.is_none().then(|| tls.clone());
                used.services.insert(service.spec.name.clone());
            }
        }
        uses
    }

    #[must_use]
    pub fn status(
        self,
        key: &(String, String),
        used: &CertificateUse,
        served: &ServedCertificates,
        now: Timestamp,
    ) -> v1::Certificate {
        let mut status = v1::Certificate {
            host: key.0.clone(),
            source: if used.files.is_some() { &key.1 } else { AUTO }.to_owned(),
            automatic: used.files.is_none(),
            services: used.services.iter().cloned().collect(),
            console: used.console,
            ..Default::default()
        };
        let pem =
            used.files.as_ref().map_or_else(|| self.automatic(&key.0), |tls| self.content(&tls.certificate));
        let certificate = SiteCertificate::parse(&pem.unwrap_or_default());
        if let Ok(certificate) = &certificate {
            status.issuer.clone_from(&certificate.issuer);
            status.fingerprint = certificate.fingerprint.to_string();
            status.expires_at = Some(timestamp_to_wire(certificate.not_after));
        }
        let (state, error) = match &used.files {
            Some(tls) => self.state_of_provided(&key.0, tls, certificate, now),
            None if used.services.is_empty() && !used.console => (CertificateState::Unused, String::new()),
            None => self.state_of_automatic(&mut status, now),
        };
        if !used.services.is_empty() {
            status.nodes = served.of(self.state, key, &status.fingerprint);
        }
        v1::Certificate { state: state.into(), last_error: error, ..status }
    }

    fn state_of_provided(
        self,
        host: &str,
        tls: &RouteTls,
        certificate: Result<SiteCertificate, CertificateProblem>,
        now: Timestamp,
    ) -> (CertificateState, String) {
        let key = self.content(tls.key.as_ref().unwrap_or(&tls.certificate)).unwrap_or_default();
        match certificate.and_then(|one| one.with_key(&key).and(one.check(now)).map(|()| one.covers(host))) {
            Ok(true) => (CertificateState::Valid, String::new()),
            Ok(false) => (
                CertificateState::Invalid,
                format!("{host} is not among the certificate's subject alternative names"),
            ),
            Err(problem @ CertificateProblem::Expired(_)) => (CertificateState::Expired, problem.to_string()),
            Err(problem) => (CertificateState::Invalid, problem.to_string()),
        }
    }

    /// Also sets the time of the next attempt.
    fn state_of_automatic(self, status: &mut v1::Certificate, now: Timestamp) -> (CertificateState, String) {
        let config = &self.state.settings().config.acme;
        let record = self.state.acme().hosts.get(&status.host).cloned().unwrap_or_default();
        let (obstacle, next) = (
            schedule::obstacle(config, &status.host),
            schedule::next_attempt(config, &record).unwrap_or(now),
        );
        status.next_attempt_at = obstacle.is_none().then(|| timestamp_to_wire(next));
        let error = obstacle.or(record.failure.as_ref().map(|failure| failure.message.as_str()));
        let state = match &record.certificate {
            Some(issued) if issued.expires_at < now => CertificateState::Expired,
            _ if error.is_some() => CertificateState::Failing,
            None => CertificateState::Pending,
            Some(_) if next <= now => CertificateState::Renewing,
            Some(_) => CertificateState::Valid,
        };
        (state, error.unwrap_or_default().to_owned())
    }
}
