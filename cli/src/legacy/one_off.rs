//! One-off runs on masters before 0.5, which can use only a service's deployed spec.

use skein_common::service::{OneOff, ServiceSpec};
use skein_proto::v1::RunOneOffRequest;

use crate::{app::App, failure::Failure, images::spec_of};

/// Rejects a run that the deployed spec cannot stand in for.
pub async fn require_deployed_settings(
    app: &App,
    spec: &ServiceSpec,
    request: &RunOneOffRequest,
    has_new_secrets: bool,
) -> Result<(), Failure> {
    let deployed = spec_of(&app.api.service(&spec.name).await?);
    if has_new_secrets
        || !request.name.is_empty()
        || !deployed.is_some_and(|deployed| runs_alike(&deployed, spec))
    {
        return Err(Failure::Failed(format!(
            "this run differs from the deployed {0}, which requires version 0.5 on all masters\nnext: upgrade the \
             masters, or run skein compose up -d first; skein run {0} uses the deployed settings",
            spec.name
        )));
    }
    Ok(())
}

/// Whether a command gets the same container from both specs.
fn runs_alike(deployed: &ServiceSpec, own: &ServiceSpec) -> bool {
    let container = |spec| {
        let mut container = OneOff::default().job(spec).container;
        // The cluster decides these.
        container.configs.iter_mut().for_each(|mount| mount.id = None);
        container.host_access = None;
        container
    };
    own.ports.is_empty() && container(deployed) == container(own)
}

#[cfg(test)]
mod tests {
    use skein_common::service::ContainerSpec;

    use super::*;

    #[test]
    fn older_masters_never_run_another_image() {
        let spec = |image| ServiceSpec::new("web", ContainerSpec::new(image));
        assert!(runs_alike(&spec("web:1"), &OneOff::default().job(&spec("web:1"))));
        assert!(!runs_alike(&spec("web:1"), &spec("web:2")));
    }
}
