//! Rejects unusable certificates and password lists of routes before they are proposed. The state machine cannot,
//! because secrets are encrypted.
//!
//! Invariant: only what a command changes is checked, so an expired certificate does not block unrelated updates.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    ConfigId, Revision, Timestamp, Violations,
    access::htpasswd::{self, InvalidHtpasswd},
    cluster::ClusterConfig,
    config::{ConfigBytes, ConfigRef},
    service::{Route, RouteTls, STACK_LABEL, ServiceSpec},
};
use skein_master_state::{
    ClusterState, Command, CommandKind,
    access::AccessCommand,
    command::Actor,
    workloads::deployments::{DeployStack, add_under},
};
use skein_security::site_certificate::{CertificateProblem, SiteCertificate};

use super::CertificateReader;
use crate::security::credentials::CredentialError;

const NEEDS_KEY: &str = "automatic certificates require a cluster key, which encrypts their private keys; see docs/operate/enable-tls.md";

fn validate(chain: &[u8], key: &[u8], now: Timestamp) -> Result<(), CertificateProblem> {
    let certificate = SiteCertificate::parse(chain)?;
    certificate.with_key(key).and(certificate.check(now))
}

/// A host whose valid certificate would be replaced by an expired one, and the name of that one.
fn newly_expired(
    before: &[Route],
    after: &[Route],
    has_expired: impl Fn(&ConfigRef) -> bool,
) -> Option<(String, String)> {
    after.iter().find_map(|new| {
        let file = &new.tls.as_ref().filter(|tls| has_expired(&tls.certificate))?.certificate;
        let mut current =
            before.iter().filter(|old| old.key() == new.key()).filter_map(|old| old.tls.as_ref());
        current.any(|tls| !has_expired(&tls.certificate)).then(|| (new.host.clone(), file.config.clone()))
    })
}

impl CertificateReader<'_> {
    #[must_use]
    pub fn violations(self, kind: &CommandKind, now: Timestamp) -> Violations {
        let mut found = Violations::default();
        match kind {
            CommandKind::CreateService { spec, .. } | CommandKind::UpdateService { spec, .. } => {
                self.check_routes(spec, now, &mut found);
            }
            CommandKind::ConfigureCluster { config, .. } => self.check_settings(config, now, &mut found),
            CommandKind::Access(AccessCommand::SetSecret { name, sealed, defer_rollout, .. }) => {
                self.check_secret(name, sealed, now, &mut found);
                if !defer_rollout {
                    self.check_hosts(name, sealed, self.state, &mut found);
                }
                self.check_password_list(name, sealed, &mut found);
            }
            CommandKind::DeployStack(deploy) if deploy.is_rollback() => {
                self.check_rollback(deploy, kind, now, &mut found);
            }
            CommandKind::DeployStack(deploy) => self.check_deployment(deploy, now, &mut found),
            _ => {}
        }
        found
    }

    /// A rollback restores earlier versions of secrets, which may have expired since.
    fn check_rollback(
        self,
        deploy: &DeployStack,
        kind: &CommandKind,
        now: Timestamp,
        found: &mut Violations,
    ) {
        if deploy.services.iter().flat_map(|spec| &spec.routes).all(|route| route.tls.is_none()) {
            return;
        }
        let mut after = self.state.clone();
        if after
            .apply(Revision(after.revision().0 + 1), &Command::by(Actor::User, kind.clone()))
            .outcome
            .is_err()
        {
            return;
        }
        let routes = |state: &ClusterState| -> Vec<Route> {
            state.services_of_stack(&deploy.stack).flat_map(|one| one.spec.routes.clone()).collect()
        };
        let has_expired = |file: &ConfigRef| self.has_expired(file, now);
        if let Some((host, name)) = newly_expired(&routes(self.state), &routes(&after), has_expired) {
            found.add(
                "to",
                format!(
                    "the earlier certificate {name} of {host} has expired: instead of rolling back, deploy the \
                     earlier files with the current certificate"
                ),
            );
        }
    }

    /// Checks the routes with the configs and secrets that the same deployment brings.
    fn check_deployment(self, deploy: &DeployStack, now: Timestamp, found: &mut Violations) {
        let mut state = self.state.clone();
        let secrets = deploy.secrets.iter().cloned().map(CommandKind::Access);
        let configs = deploy.configs.iter().zip(1..).map(|(spec, id)| CommandKind::CreateConfig {
            id: ConfigId::from_random(id),
            spec: spec.clone(),
        });
        for (position, kind) in secrets.chain(configs).enumerate() {
            add_under(found, "secrets", position, self.violations(&kind, now));
            state.apply(state.revision(), &Command::by(Actor::User, kind));
        }
        for (position, spec) in deploy.services.iter().enumerate() {
            let mut own = Violations::default();
            CertificateReader { state: &state, ..self }.check_routes(spec, now, &mut own);
            add_under(found, "services", position, own);
        }
        let routes = self.state.services().flat_map(|service| &service.spec.routes);
        let mut certificates = routes.filter_map(|route| Some(&route.tls.as_ref()?.certificate.config));
        if !certificates.any(|used| deploy.secret_names().any(|name| name == used)) {
            return;
        }
        // The deployment may change a host together with its certificate.
        let (mut after, kind) = (self.state.clone(), CommandKind::DeployStack(Arc::new(deploy.clone())));
        if after.apply(Revision(after.revision().0 + 1), &Command::by(Actor::User, kind)).outcome.is_err() {
            return;
        }
        for (position, secret) in deploy.secrets.iter().enumerate() {
            let AccessCommand::SetSecret { name, sealed, .. } = secret else { continue };
            let mut own = Violations::default();
            self.check_hosts(name, sealed, &after, &mut own);
            add_under(found, "secrets", position, own);
        }
    }

    /// Rejects a certificate that lacks a host which the current one covers, and which still uses it in `after`.
    fn check_hosts(self, name: &str, sealed: &[u8], after: &ClusterState, found: &mut Violations) {
        let uses = |state: &ClusterState| -> Vec<(String, ConfigRef)> {
            let routes = state.services().filter(|one| !one.deleting).flat_map(|one| &one.spec.routes);
            let files = routes.filter_map(|route| Some((&route.host, &route.tls.as_ref()?.certificate)));
            let files = files.filter(|(_, file)| file.config == name);
            let console = &state.settings().config.console;
            let console = console.host.clone().filter(|_| console.secret() == Some(name));
            let console = console.map(|host| (host, self.latest(name)));
            files.map(|(host, file)| (host.clone(), file.clone())).chain(console).collect()
        };
        let Ok(new) = SiteCertificate::parse(&self.security.open(name, sealed).unwrap_or_default()) else {
            return;
        };
        let remaining = uses(after);
        let lost = uses(self.state).into_iter().find(|(host, file)| {
            !new.covers(host)
                && remaining.iter().any(|(other, _)| other == host)
                && SiteCertificate::parse(&self.content(file).unwrap_or_default())
                    .is_ok_and(|old| old.covers(host))
        });
        if let Some((host, _)) = lost {
            found.add(
                "content",
                format!(
                    "secret {name} is the certificate of {host}, which the new version does not cover: check the file, \
                     or first give that host another secret"
                ),
            );
        }
    }

    fn check_routes(self, spec: &ServiceSpec, now: Timestamp, found: &mut Violations) {
        let deployed =
            self.state.service_by_name(&spec.name).into_iter().flat_map(|service| &service.spec.routes);
        let deployed: Vec<&RouteTls> = deployed.filter_map(|route| route.tls.as_ref()).collect();
        for (position, route) in spec.routes.iter().enumerate() {
            let Some(tls) = &route.tls else { continue };
            let field = format!("spec.routes[{position}].tls");
            if tls.acme.is_some() && !self.security.has_key() {
                found.add(&field, NEEDS_KEY);
            }
            let (chain, key) =
                (self.latest(&tls.certificate.config), tls.key.as_ref().map(|key| self.latest(&key.config)));
            // The state machine reports a missing file.
            if !deployed.iter().any(|known| known.certificate == chain && known.key == key)
                && let Some(contents) = self.content(&chain).zip(self.content(key.as_ref().unwrap_or(&chain)))
                && let Err(problem) = validate(&contents.0, &contents.1, now)
            {
                let with_key = key.map(|key| format!(" with key {}", key.config)).unwrap_or_default();
                found.add(field, format!("certificate {}{with_key} cannot be used: {problem}", chain.config));
            }
        }
    }

    /// A certificate and its separate key are replaced one at a time, so they may mismatch in between. See
    /// [`Self::breaks_pair`].
    fn check_secret(self, name: &str, sealed: &[u8], now: Timestamp, found: &mut Violations) {
        let services = self.state.services().filter(|service| !service.deleting);
        let routes = services.flat_map(|service| {
            service.spec.routes.iter().filter_map(|route| Some((&service.spec.name, route.tls.as_ref()?)))
        });
        let routes = routes
            .filter(|(_, tls)| tls.certificate.config == name)
            .map(|(service, tls)| (format!("service {service}"), tls.key.is_none()));
        let is_console = self.state.settings().config.console.secret() == Some(name);
        let users = routes.chain(is_console.then(|| ("the web console".to_owned(), true)));
        let Some((user, has_key)) = users.max_by_key(|(_, has_key)| *has_key) else { return };
        let pem = self.security.open(name, sealed).unwrap_or_default();
        let result = if has_key {
            validate(&pem, &pem, now)
        } else {
            SiteCertificate::parse(&pem).and_then(|one| one.check(now))
        };
        if let Err(problem) = result
            && self.content(&self.latest(name)).is_none_or(|before| before[..] != pem[..])
        {
            found.add("content", format!("secret {name} is the certificate of {user}: {problem}"));
        }
    }

    /// The other halves of the pairs of a certificate and a separate key in which routes use this secret, and whether
    /// each is the key.
    fn partners(self, name: &str) -> BTreeSet<(String, bool)> {
        let routes = self.state.services().filter(|one| !one.deleting).flat_map(|one| &one.spec.routes);
        let partners = routes.filter_map(|route| {
            let tls = route.tls.as_ref()?;
            let (certificate, key) = (&tls.certificate.config, &tls.key.as_ref()?.config);
            match (certificate == name, key == name) {
                (true, false) => Some((key.clone(), true)),
                (false, true) => Some((certificate.clone(), false)),
                _ => None,
            }
        });
        partners.collect()
    }

    /// Whether this content does not match the other half of a pair. Its rollout must then wait for that half, because
    /// a restarted agent could not serve the route.
    #[must_use]
    pub fn breaks_pair(self, name: &str, content: &[u8]) -> bool {
        self.partners(name).into_iter().any(|(partner, is_key)| {
            self.content(&self.latest(&partner)).is_some_and(|other| {
                let (chain, key) = if is_key { (content, &other[..]) } else { (&other[..], content) };
                SiteCertificate::parse(chain).and_then(|one| one.with_key(key)).is_err()
            })
        })
    }

    /// The names and contents of the secrets whose rollout has waited for this one.
    #[must_use]
    pub fn waiting_partners(self, name: &str) -> Vec<(String, ConfigBytes)> {
        let is_waiting = |partner: &String| {
            self.state.access().secrets.get(partner).is_some_and(|one| one.rollout_pending)
        };
        let waiting = self.partners(name).into_iter().map(|(partner, _)| partner).filter(is_waiting);
        waiting
            .filter_map(|partner| self.content(&self.latest(&partner)).map(|content| (partner, content)))
            .collect()
    }

    /// An empty list is accepted, so that the last password can be revoked.
    fn check_password_list(self, name: &str, sealed: &[u8], found: &mut Violations) {
        let user = self.state.services().filter(|service| !service.deleting).find(|service| {
            service.spec.routes.iter().filter_map(|route| route.rules.users()).any(|list| list.config == name)
        });
        if let Some(service) = user
            && let Err(problem) = htpasswd::parse(&self.security.open(name, sealed).unwrap_or_default())
            && problem != InvalidHtpasswd::Empty
        {
            found.add(
                "content",
                format!("secret {name} lists the users of service {}: {problem}", service.spec.name),
            );
        }
    }

    fn check_settings(
        self,
        ClusterConfig { acme, console, entry_point, .. }: &ClusterConfig,
        now: Timestamp,
        found: &mut Violations,
    ) {
        let before = &self.state.settings().config;
        if let Some(name) = acme.ca.as_ref().filter(|_| acme.ca != before.acme.ca) {
            match self.state.config_by_name(name).map(|config| SiteCertificate::parse(&config.spec.content)) {
                None => found.add(
                    "config.acme.ca",
                    format!("config {name} does not exist: run skein config create {name} FILE"),
                ),
                Some(Err(problem)) => found.add("config.acme.ca", format!("config {name}: {problem}")),
                Some(Ok(_)) => {}
            }
        }
        if let Some(name) = acme.dns_secret.as_ref().filter(|_| acme.dns_secret != before.acme.dns_secret)
            && let Some(problem) = self.problem_of_cluster_secret(name)
        {
            found.add("config.acme.dns_secret", problem);
        }
        if let Some(name) =
            entry_point.secret.as_ref().filter(|_| entry_point.secret != before.entry_point.secret)
            && let Some(problem) = self.problem_of_cluster_secret(name)
        {
            found.add("config.entry_point.secret", problem);
        }
        if console.acme_host().is_some() && !self.security.has_key() {
            found.add("config.console.certificate", NEEDS_KEY);
        }
        if let Some(name) = console.secret().filter(|_| *console != before.console) {
            let pem = self.content(&self.latest(name)).unwrap_or_default();
            let unusable = validate(&pem, &pem, now).err().map(|problem| format!("secret {name}: {problem}"));
            if let Some(problem) = self.problem_of_cluster_secret(name).or(unusable) {
                found.add("config.console.certificate", problem);
            }
        }
    }

    fn problem_of_cluster_secret(self, name: &str) -> Option<String> {
        let error = match self.state.access().secrets.get(name) {
            None => CredentialError::Missing,
            Some(secret) if secret.labels.contains_key(STACK_LABEL) => CredentialError::InStack,
            Some(_) => return None,
        };
        Some(error(name.to_owned()).to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_a_valid_certificate_blocks_a_rollback() {
        let with =
            |name| [Route { tls: Some(RouteTls::named(name, None)), ..Route::new("a.example", "/", 80) }];
        for (before, after, is_blocked) in
            [("new", "expired", true), ("expired", "expired", false), ("new", "old", false)]
        {
            let found = newly_expired(&with(before), &with(after), |file| file.config == "expired");
            assert_eq!(found.is_some(), is_blocked, "{before} to {after}");
        }
    }
}
