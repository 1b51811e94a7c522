//! Keeps an automatic rollback from replacing a valid certificate with an expired one. The planner cannot, because
//! secrets are encrypted.

use std::sync::Arc;

use skein_common::{
    Timestamp,
    config::ConfigRef,
    service::{Route, RouteTls},
};
use skein_master_state::workloads::deployments::DeployStack;
use skein_security::site_certificate::SiteCertificate;

use super::CertificateReader;

impl CertificateReader<'_> {
    pub fn keep_valid_certificates(self, rollback: &mut DeployStack, now: Timestamp) {
        let services = self.state.services_of_stack(&rollback.stack);
        let current: Vec<_> = services.flat_map(|one| one.spec.routes.clone()).collect();
        keep_valid(rollback, &current, |file| self.has_expired(file, now));
    }

    pub(super) fn has_expired(self, file: &ConfigRef, now: Timestamp) -> bool {
        SiteCertificate::parse(&self.content(file).unwrap_or_default()).is_ok_and(|one| one.not_after < now)
    }
}

fn keep_valid(rollback: &mut DeployStack, current: &[Route], has_expired: impl Fn(&ConfigRef) -> bool) {
    let mut kept: Vec<ConfigRef> = Vec::new();
    for route in rollback.services.iter_mut().flat_map(|spec| &mut Arc::make_mut(spec).routes) {
        let key = route.key();
        let Some(tls) = route.tls.as_mut().filter(|tls| has_expired(&tls.certificate)) else { continue };
        let in_use = current.iter().find(|one| one.key() == key).and_then(|one| one.tls.as_ref());
        let Some(valid) = in_use.filter(|tls| !has_expired(&tls.certificate)) else { continue };
        *tls = RouteTls { redirect_from: tls.redirect_from, ..valid.clone() };
        kept.extend(route.certificate_configs().cloned());
        rollback
            .info
            .warnings
            .push(format!("{key} keeps its certificate, because the earlier one has expired"));
    }
    // Any other reference to the earlier version of a secret would restore it.
    let version = |name: &str| kept.iter().find(|file| file.config == name).and_then(|file| file.id);
    for spec in rollback.services.iter_mut().map(Arc::make_mut) {
        for mount in &mut spec.container.configs {
            mount.id = version(&mount.config).or(mount.id);
        }
        for tls in spec.routes.iter_mut().filter_map(|route| route.tls.as_mut()) {
            for file in tls.key.iter_mut().chain([&mut tls.certificate]) {
                file.id = version(&file.config).or(file.id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{ConfigId, service::ServiceSpec};
    use skein_master_planner::testing::spec;

    use super::*;

    #[test]
    fn only_an_expired_certificate_is_not_restored() {
        let [expired, old, new] = [1, 2, 3].map(|number| Some(ConfigId::from_random(number)));
        let route = |host: &str, id| {
            let mut tls = RouteTls::named("site", None);
            tls.certificate.id = id;
            Route { tls: Some(tls), ..Route::new(host, "/", 80) }
        };
        for (earlier, expected) in [(expired, new), (old, old)] {
            let routes = |id| vec![route("a.example", id), route("removed.example", id)];
            let services = vec![Arc::new(ServiceSpec { routes: routes(earlier), ..spec("web") })];
            let mut rollback = DeployStack { services, ..DeployStack::default() };
            keep_valid(&mut rollback, &[route("a.example", new)], |file| file.id == expired);
            assert_eq!(rollback.services[0].routes, routes(expected));
        }
    }
}
