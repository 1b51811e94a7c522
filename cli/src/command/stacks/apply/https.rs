//! The steps of a deployment that concern certificates.

use std::{collections::BTreeSet, time::Duration};

use skein_common::{config::ConfigRef, service::RouteTls};
use skein_compose::{Stack, StackService};
use skein_output::text::{now, printable};
use skein_proto::v1::{Certificate, CertificateState};
use skein_security::site_certificate::SiteCertificate;

use super::options::DeploymentOptions;
use crate::{
    app::App,
    command::resources::certificate::{outcome, wait_for_orders},
    failure::{Failure, Result},
};

/// An order usually takes a few seconds.
const MAX_WAIT: Duration = Duration::from_secs(90);

fn content<'a>(stack: &'a Stack, file: &ConfigRef) -> Option<&'a [u8]> {
    let mut defined = stack.secrets.iter().chain(&stack.configs);
    defined.find(|one| one.spec.name == file.config).map(|one| &one.spec.content[..])
}

fn tls_fields(service: &StackService) -> impl Iterator<Item = (String, &RouteTls)> {
    let routes = service.spec.routes.iter().enumerate();
    routes.filter_map(|(position, route)| Some((format!("spec.routes[{position}].tls"), route.tls.as_ref()?)))
}

fn automatic_hosts(stack: &Stack) -> BTreeSet<&str> {
    stack.services.iter().flat_map(|service| service.spec.acme_hosts()).collect()
}

/// Validates the certificates that the stack defines. The masters see them only after the first change.
pub fn check_files(stack: &Stack) -> Result<()> {
    let mut errors = Vec::new();
    for service in &stack.services {
        for (field, tls) in tls_fields(service) {
            let Some(chain) = content(stack, &tls.certificate) else { continue };
            let key = content(stack, tls.key.as_ref().unwrap_or(&tls.certificate));
            let checked = SiteCertificate::parse(chain)
                .and_then(|one| key.map(|key| one.with_key(key)).transpose().and(one.check(now())));
            if let Err(problem) = checked {
                errors.push(stack.diagnostic_for_field(
                    service,
                    &field,
                    format!("the certificate cannot be used: {problem}"),
                ));
            }
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(Failure::File(errors)) }
}

/// Sets `acme.agree` if the stack needs it and the user agrees, with the flag or at a prompt.
pub async fn agree_to_terms(app: &App, stack: &Stack, has_flag: bool) -> Result<()> {
    if automatic_hosts(stack).is_empty() {
        return Ok(());
    }
    let known = app.api.cluster_config().await?;
    let mut config = known.config.unwrap_or_default();
    let acme = config.acme.get_or_insert_default();
    if acme.agree() || !(has_flag || (acme.agree.is_none() && prompt(app, &acme.directory).await)) {
        return Ok(());
    }
    acme.agree = Some(true);
    match app.api.set_cluster_config(config, &known.etag).await {
        Err(failure) if failure.is_denied() => {
            app.warn("only an operator can accept the certificate authority's terms");
        }
        result => drop(result?),
    }
    Ok(())
}

async fn prompt(app: &App, directory: &str) -> bool {
    if !app.terminal.can_prompt() {
        return false;
    }
    let authority =
        if directory.is_empty() { "Let's Encrypt (https://letsencrypt.org/repository/)" } else { directory };
    app.terminal
        .confirm(&format!(
            "tls: auto orders certificates from {}.\nAccept its terms of service for this cluster?",
            printable(authority)
        ))
        .await
}

/// A certificate for another host is deployed, because a proxy in front of the cluster may accept it.
async fn warn_of_invalid_certificates(app: &App, stack: &Stack) {
    if stack.services.iter().flat_map(tls_fields).all(|(_, tls)| tls.acme.is_some()) {
        return;
    }
    // The deployment has succeeded, and this user may not be allowed to list certificates.
    for certificate in app.api.certificates().await.unwrap_or_default() {
        let is_used = stack.services.iter().any(|service| certificate.services.contains(&service.spec.name));
        if is_used && certificate.state() == CertificateState::Invalid {
            let (name, reason) = (&certificate.source, &certificate.last_error);
            app.warn(&printable(&format!("clients will reject certificate {name}: {reason}")));
        }
    }
}

/// Waits for automatic certificates. Unless they are required, a failure is only a warning, because the DNS record may
/// follow the deployment.
pub async fn report(app: &App, stack: &Stack, options: &DeploymentOptions) -> Result<()> {
    warn_of_invalid_certificates(app, stack).await;
    let hosts = automatic_hosts(stack);
    if hosts.is_empty() {
        return Ok(());
    }
    let (wait, is_required) = (&options.wait, options.requires_certificates);
    let limit = if is_required { wait.wait_timeout } else { wait.wait_timeout.min(MAX_WAIT) };
    let certificates = wait_for_orders(app, &hosts, if wait.detach { Duration::ZERO } else { limit }).await?;
    for certificate in &certificates {
        match outcome(certificate) {
            None => app.terminal.note(&format!(
                "the certificate for {} is not ready yet; see: skein certificate ls",
                certificate.host
            )),
            Some(Ok(message)) => app.terminal.note(&message),
            Some(Err(message)) => app.warn(&message),
        }
    }
    match certificates.iter().find(|one| is_required && is_missing(one)) {
        Some(Certificate { host, .. }) => Err(failed!(
            "the services are deployed, but {host} has no valid certificate\nnext: skein certificate ls"
        )),
        None => Ok(()),
    }
}

/// After a failed renewal, the previous certificate still works.
fn is_missing(certificate: &Certificate) -> bool {
    certificate.expires_at.is_none() || certificate.state() == CertificateState::Expired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_order_matters_only_without_a_usable_certificate() {
        use CertificateState::{Expired, Failing, Pending};
        for (state, is_issued, expected) in
            [(Pending, false, true), (Failing, false, true), (Failing, true, false), (Expired, true, true)]
        {
            let expires_at = is_issued.then(Default::default);
            let certificate = Certificate { state: state.into(), expires_at, ..Certificate::default() };
            assert_eq!(is_missing(&certificate), expected, "{state:?}");
        }
    }
}
