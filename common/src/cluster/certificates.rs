//! Cluster settings for automatic certificates, and for the certificate of the web console.

use serde::{Deserialize, Serialize};

use crate::{
    Violations,
    config::ConfigRef,
    network::acme::{self, AUTO},
    service::host_error,
};

/// How the cluster obtains certificates. `None` = the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeConfig {
    /// The user accepts the certificate authority's terms. Until then, it is never contacted.
    pub agree: Option<bool>,
    pub email: Option<String>,
    pub directory: Option<String>,
    /// The config with the CA certificates that verify a private ACME server.
    pub ca: Option<String>,
    /// The executable in the provider directory that sets DNS records.
    pub dns_provider: Option<String>,
    /// The secret that this executable receives.
    pub dns_secret: Option<String>,
    /// Use DNS-01 for all hosts, not only for wildcards.
    pub dns_only: Option<bool>,
}

/// The certificate that masters present on the API port to clients that request `host`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsoleConfig {
    pub host: Option<String>,
    /// The name of a secret, or `auto`.
    pub certificate: Option<String>,
}

impl AcmeConfig {
    pub const DEFAULT_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";

    #[must_use]
    pub fn agrees(&self) -> bool {
        self.agree == Some(true)
    }

    #[must_use]
    pub fn directory(&self) -> &str {
        self.directory.as_deref().unwrap_or(Self::DEFAULT_DIRECTORY)
    }

    /// Whether this host is validated with DNS-01 instead of HTTP-01.
    #[must_use]
    pub fn uses_dns(&self, host: &str) -> bool {
        host.starts_with("*.") || self.dns_only == Some(true)
    }

    pub(super) fn effective(&self) -> Self {
        Self {
            agree: Some(self.agrees()),
            directory: Some(self.directory().to_owned()),
            dns_only: Some(self.dns_only == Some(true)),
            ..self.clone()
        }
    }

    pub(super) fn check(&self, found: &mut Violations) {
        let consists_of = |text: &str, signs: &str| {
            (1..=1024).contains(&text.len())
                && text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
        };
        let directory = self.directory();
        if !directory.strip_prefix("https://").is_some_and(|rest| consists_of(rest, "-._~:/[]?&=%+")) {
            found.add("config.acme.directory", format!("{directory:?} is not a valid https:// URL"));
        }
        if let Some(email) = &self.email
            && !email
                .split_once('@')
                .is_some_and(|(user, host)| consists_of(user, "-._+'") && consists_of(host, "-."))
        {
            found.add("config.acme.email", format!("{email:?} is not a valid email address"));
        }
        match &self.dns_provider {
            Some(name) if name.starts_with('.') || !consists_of(name, "-._") => found.add(
                "config.acme.dns_provider",
                format!("{name:?} must be the name of a file in the masters' provider directory, not a path"),
            ),
            None if self.dns_only == Some(true) => {
                found.add("config.acme.dns_only", "requires acme.dns_provider");
            }
            _ => {}
        }
        for (field, name) in [("config.acme.ca", &self.ca), ("config.acme.dns_secret", &self.dns_secret)] {
            name.iter().for_each(|name| ConfigRef::named(name).check(field, found));
        }
    }
}

impl ConsoleConfig {
    /// The host, if the cluster obtains its certificate.
    #[must_use]
    pub fn acme_host(&self) -> Option<&str> {
        self.host.as_deref().filter(|_| self.certificate.as_deref() == Some(AUTO))
    }

    /// The secret with the certificate and its key, if the user provides them.
    #[must_use]
    pub fn secret(&self) -> Option<&str> {
        self.certificate.as_deref().filter(|name| *name != AUTO)
    }

    pub(super) fn check(&self, found: &mut Violations) {
        if let Some(name) = self.secret() {
            ConfigRef::named(name).check("config.console.certificate", found);
        }
        match self.host.as_deref() {
            None if self.certificate.is_some() => found.add("config.console.certificate", "requires console.host"),
            // Agents and the CLI request such names, and expect the cluster's own certificate.
            Some(host) if host.ends_with(".skein") => found.add("config.console.host", "names that end in .skein are reserved"),
            Some(host) if host.starts_with('*') || host_error(host).or(acme::host_error(host)).is_some() => found.add(
                "config.console.host",
                format!("{host:?} is not a valid host name: use console.example, in lowercase and without a port"),
            ),
            _ => {}
        }
    }
}
