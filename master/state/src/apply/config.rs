//! Applies config commands, and resolves config names in specs.
//!
//! Invariant: every config that a stored spec references exists. This covers current specs, specs kept for rollback,
//! and the specs of running instances. A spec is accepted only if its configs exist, and a config cannot be deleted
//! while a spec references it.

use std::sync::Arc;

use skein_common::{
    ConfigId, FieldViolation,
    config::{Config, ConfigRef, ConfigSpec, MAX_ALL_CONFIG_BYTES},
    event::{EventReason, EventSeverity, EventSubject},
    service::{RouteAuth, ServiceSpec},
};

use super::{ApplyCommandResult, ApplyContext};
use crate::{
    authorization::stack_of,
    command::{CommandOutcome, ObjectKind, Precondition, Rejection},
    state::ClusterState,
};

pub(super) fn create(
    step: &mut ApplyContext<'_>,
    id: ConfigId,
    spec: &Arc<ConfigSpec>,
) -> ApplyCommandResult {
    if step.state.config_by_name(&spec.name).is_some() || step.state.config(id).is_some() {
        return Err(Rejection::AlreadyExists { kind: ObjectKind::Config, name: spec.name.clone() });
    }
    let kept: usize = step.state.configs().map(|config| config.spec.content.len()).sum();
    if kept + spec.content.len() > MAX_ALL_CONFIG_BYTES {
        let message = format!("total config size would exceed {MAX_ALL_CONFIG_BYTES} bytes ({kept} in use)");
        return Precondition::LimitReached.reject(message);
    }
    let (created_at, created_revision) = (step.state.time, step.state.revision);
    let config = Config { id, spec: ConfigSpec::clone(spec), created_at, created_revision };
    step.state.put_config(Arc::new(config));
    let message = format!("config {} created, {} bytes", spec.name, spec.content.len());
    let stack = stack_of(&spec.labels);
    step.stack_event(stack, EventSeverity::Info, EventReason::ConfigCreated, EventSubject::Cluster, message);
    Ok(CommandOutcome::Config(id))
}

/// Rejected while a stored spec refers to the config.
pub(super) fn delete(step: &mut ApplyContext<'_>, id: ConfigId) -> ApplyCommandResult {
    let Some(config) = step.state.config(id).cloned() else {
        return Err(Rejection::NotFound { kind: ObjectKind::Config, id: id.to_string() });
    };
    let name = &config.spec.name;
    let mut users = step.state.config_users(id);
    if step.state.settings.config.acme.ca.as_ref() == Some(name) {
        users.push("the setting acme.ca".to_owned());
    }
    if !users.is_empty() {
        return Precondition::InUse.reject(format!("config {name} is used by {}", users.join(", ")));
    }
    step.state.drop_config(id);
    let (stack, message) = (stack_of(&config.spec.labels), format!("config {name} deleted"));
    step.stack_event(stack, EventSeverity::Info, EventReason::ConfigDeleted, EventSubject::Cluster, message);
    Ok(CommandOutcome::Done)
}

/// The spec with the ids that the names of its configs refer to now.
pub(super) fn resolve(state: &ClusterState, spec: &Arc<ServiceSpec>) -> Result<Arc<ServiceSpec>, Rejection> {
    if spec.container.configs.is_empty() && spec.routes.iter().all(|route| route.configs().next().is_none()) {
        return Ok(spec.clone());
    }
    let (mut resolved, mut violations) = (ServiceSpec::clone(spec), Vec::new());
    let secret = |name: &str| Some(state.access.secrets.get(name)?.newest()?.id);
    let config = |name: &str| state.config_by_name(name).map(|config| config.id);
    let mut found = |name: &str, kind: &str, id: Option<ConfigId>, field: String| {
        if id.is_none() {
            let description = format!("{kind} {name:?} does not exist: create it first");
            violations.push(FieldViolation { field, description });
        }
        id
    };
    for (position, mount) in resolved.container.configs.iter_mut().enumerate() {
        let name = mount.config.as_str();
        let (kind, id) = if mount.secret { ("secret", secret(name)) } else { ("config", config(name)) };
        mount.id = found(name, kind, id, format!("spec.container.configs[{position}].config"));
    }
    for (position, route) in resolved.routes.iter_mut().enumerate() {
        if let Some(RouteAuth::Basic(users)) = &mut route.rules.auth {
            let id = secret(&users.config).or_else(|| config(&users.config));
            users.id =
                found(&users.config, "secret", id, format!("spec.routes[{position}].rules.basic_auth"));
        }
        let Some(tls) = route.tls.as_mut().filter(|tls| tls.acme.is_none()) else { continue };
        let field = format!("spec.routes[{position}].tls");
        // A private key belongs in a secret. A config with the same name is the legacy location.
        let mut resolve = |part: &mut ConfigRef, field: String| {
            let id = secret(&part.config).or_else(|| config(&part.config));
            part.id = found(&part.config, "config or secret", id, field);
        };
        resolve(&mut tls.certificate, format!("{field}.certificate"));
        if let Some(key) = &mut tls.key {
            resolve(key, format!("{field}.key"));
        }
    }
    if violations.is_empty() { Ok(Arc::new(resolved)) } else { Err(Rejection::Invalid { violations }) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use skein_common::{ServiceId, config::ConfigMount};

    use super::*;
    use crate::{
        CommandKind,
        state::AppliedCommand,
        testing::{Cluster, spec},
    };

    fn made(cluster: &mut Cluster, number: u64, name: &str, content: &str) -> AppliedCommand {
        let content = content.as_bytes().to_vec().into();
        let spec = Arc::new(ConfigSpec { name: name.to_owned(), labels: BTreeMap::new(), content });
        cluster.apply(CommandKind::CreateConfig { id: ConfigId::from_random(number), spec })
    }

    fn naming(mut spec: ServiceSpec, config: &str) -> ServiceSpec {
        let (target, id) = (String::new(), None);
        spec.container.configs = vec![ConfigMount {
            config: config.to_owned(),
            id,
            target,
            uid: 0,
            gid: 0,
            mode: None,
            template: false,
            secret: false,
        }];
        spec
    }

    fn delete(cluster: &mut Cluster, number: u64) -> AppliedCommand {
        cluster.apply(CommandKind::DeleteConfig { id: ConfigId::from_random(number) })
    }

    fn said(applied: &AppliedCommand) -> String {
        applied.outcome.as_ref().err().map(ToString::to_string).unwrap_or_default()
    }

    #[test]
    fn config_cannot_be_deleted_while_a_stored_spec_references_it() {
        let mut cluster = Cluster::new(1);
        let create = |cluster: &mut Cluster, spec| {
            let id = ServiceId::from_random(7);
            cluster.apply(CommandKind::CreateService { id, spec: Arc::new(spec) })
        };
        let refused = create(&mut cluster, naming(spec("web"), "a"));
        assert!(said(&refused).contains("spec.container.configs[0].config: config \"a\" does not exist"));
        assert_eq!(
            made(&mut cluster, 1, "a", "x").outcome,
            Ok(CommandOutcome::Config(ConfigId::from_random(1)))
        );
        assert!(said(&made(&mut cluster, 2, "a", "x")).contains("already exists"));
        assert!(made(&mut cluster, 2, "b", "y").outcome.is_ok());
        let created = create(&mut cluster, naming(spec("web"), "a"));
        let Ok(CommandOutcome::Service(id)) = created.outcome else { panic!("{created:?}") };
        let held = |cluster: &Cluster| cluster.state.service(id).unwrap().spec.container.configs[0].id;
        assert_eq!(held(&cluster), Some(ConfigId::from_random(1)));
        assert_eq!(said(&delete(&mut cluster, 1)), "config a is used by service web");

        // The same spec again changes nothing. A different config needs a new generation.
        let update = |cluster: &mut Cluster, spec| {
            cluster.apply(CommandKind::UpdateService { id, expected: None, spec: Arc::new(spec) })
        };
        update(&mut cluster, naming(spec("web"), "a"));
        assert_eq!(cluster.state.service(id).unwrap().generation.0, 1);
        update(&mut cluster, naming(spec("web"), "b"));
        assert_eq!(
            (held(&cluster), cluster.state.service(id).unwrap().generation.0),
            (Some(ConfigId::from_random(2)), 2)
        );
        assert_eq!(said(&delete(&mut cluster, 1)), "config a is used by service web (generation 1)");

        // The config is in use until the service and its earlier generations are gone.
        cluster.apply(CommandKind::DeleteService { id, expected: None });
        cluster.plan_out();
        assert_eq!(cluster.state.service(id), None);
        assert_eq!(delete(&mut cluster, 1).outcome, Ok(CommandOutcome::Done));
        assert!(matches!(delete(&mut cluster, 1).outcome, Err(Rejection::NotFound { .. })));
        assert!(made(&mut cluster, 3, "a", "z").outcome.is_ok());
        assert_eq!(crate::invariant::check(&cluster.state), []);
        assert_eq!(cluster.state.reloaded(), cluster.state);
    }

    #[test]
    fn total_config_size_is_bounded() {
        let mut cluster = Cluster::new(1);
        let large = "x".repeat(skein_common::config::MAX_CONFIG_BYTES);
        let fit = MAX_ALL_CONFIG_BYTES / large.len();
        for number in 0..fit {
            assert!(made(&mut cluster, number as u64 + 1, &format!("c{number}"), &large).outcome.is_ok());
        }
        assert!(said(&made(&mut cluster, 9_999, "more", &large)).contains("total config size"));
    }
}
