//! Deploys a service that has no replicas, so that `skein compose cp` has a container to copy to or from.
//!
//! Invariant: the service is deployed as stopped, and no other service changes.

use skein_proto::v1::Service;

use super::{
    activity::is_placeholder,
    containers::not_running,
    deploy::{self, DeployArgs, find},
    one_off,
};
use crate::{
    app::App,
    command::stacks::apply::{self, DeploymentOptions},
    failure::Result,
    images::spec_of,
    project::Project,
};

fn lacks_replicas(deployed: Option<&Service>) -> bool {
    deployed.is_none_or(|one| !one.deleting && spec_of(one).is_some_and(|spec| is_placeholder(&spec)))
}

/// Whether a copy requires [`create`].
pub async fn is_needed(app: &App, project: &Project, key: &str) -> Result<bool> {
    if !lacks_replicas(project.existing(app, &[key.to_owned()]).await?.first()) {
        return Ok(false);
    }
    // With only -p, the files in this directory may belong to another project.
    if project.own_keys()?.is_none_or(|keys| keys.iter().all(|own| own != key)) {
        return Err(failed!(
            "{key} has no container\nnext: select its Compose file with -f, or run skein compose create {key}"
        ));
    }
    Ok(true)
}

/// Like `skein compose create`, without the dependencies.
pub async fn create(app: &App, project: &Project, key: &str) -> Result<()> {
    // Standard output may carry an archive.
    app.report_to_stderr();
    let args = DeployArgs { names: vec![key.to_owned()], is_for_run: true, ..DeployArgs::default() };
    let mut stack = project.read_quietly(&args.names)?;
    stack.select(&args.names, false);
    stack.withhold_unused_secrets();
    if stack.services.iter().any(|one| is_placeholder(&one.spec) || one.spec.schedule.is_some()) {
        return Err(not_running(key, None));
    }
    app.terminal.note(&format!("{key} has no container: creating one, which stays stopped"));
    Box::pin(deploy::prepare(app, &mut stack, &args, false)).await?;
    let spec = stack.services.first().ok_or_else(|| not_running(key, None))?.spec.clone();
    // A build can take minutes, in which another user may have started the service.
    let known = app.api.stack_services(&stack.name).await?;
    if !lacks_replicas(find(&known, &spec.name)) {
        return Ok(());
    }
    Box::pin(one_off::send_files(app, &mut stack, &spec, &known)).await?;
    let mut options = DeploymentOptions { stopped: vec![spec.name], if_unchanged: true, ..args.options() };
    options.wait.until_ready = false;
    if let Some(started) = Box::pin(deploy::submit(app, &mut stack, known, &args, &options, false)).await? {
        Box::pin(apply::wait(app, &stack, &started, &options)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skein_common::service::{ContainerSpec, ServiceMode, ServiceSpec};

    use super::*;

    #[test]
    fn a_copy_deploys_only_a_service_without_replicas() {
        assert!(lacks_replicas(None));
        for (replicas, deleting, expected) in [(0, false, true), (1, false, false), (0, true, false)] {
            let mut spec = ServiceSpec::new("app", ContainerSpec::new("app:1"));
            spec.mode = ServiceMode::Replicated { replicas };
            let service = Service { spec: Some((&spec).into()), deleting, ..Default::default() };
            assert_eq!(lacks_replicas(Some(&service)), expected);
        }
    }
}
