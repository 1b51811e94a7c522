//! Plans with one call per service, where `apply/per_service.rs` would deploy the stack.

use serde_json::Value;
use skein_compose::{Stack, StackService};
use skein_output::{self as output, service::name};
use skein_proto::v1::{ApplyResult, ServiceSpec};

use super::changes::{PlanAction, ServicePlan, StackPlan, attach, note_omitted, spec};
use crate::{
    app::App,
    command::stacks::apply::{
        files::{self, MissingFiles},
        per_service as apply,
    },
    failure::Failure,
};

pub async fn plan(app: &App, stack: &Stack, prune: bool) -> Result<StackPlan, Failure> {
    let missing = files::missing(app, stack).await?;
    let (mut steps, mut refused) = (Vec::new(), Vec::new());
    for service in &stack.services {
        match Box::pin(step(app, stack, service, &missing)).await {
            Ok(step) => steps.push(step),
            Err(failure) => refused.extend(apply::violations(failure, stack, service)?),
        }
    }
    if !refused.is_empty() {
        return Err(Failure::File(refused));
    }
    let mut surplus = apply::surplus(app, stack).await?;
    if !prune {
        note_omitted(app, std::mem::take(&mut surplus).iter());
    }
    steps
        .extend(surplus.iter().map(|service| ServicePlan::new(name(service).to_owned(), PlanAction::Remove)));
    let remove = surplus.into_iter().map(|service| service.id).collect();
    let specs = stack.services.iter().map(|service| files::without_missing_files(&service.spec, &missing));
    let specs = specs.map(|spec| ServiceSpec::from(&spec)).collect();
    let planned = app.api.plan(specs, remove, "").await?;
    attach(&mut steps, planned.instances);
    Ok(StackPlan { steps, etag: planned.plan_etag })
}

async fn step(
    app: &App,
    stack: &Stack,
    service: &StackService,
    missing: &MissingFiles,
) -> Result<ServicePlan, Failure> {
    let name = service.spec.name.clone();
    let known = match app.api.service(&name).await {
        Ok(known) if !known.deleting => Some(known),
        Ok(_) => None,
        Err(failure) if failure.is_not_found() => None,
        Err(failure) => return Err(failure),
    };
    let answer =
        app.api.apply(ServiceSpec::from(&files::without_missing_files(&service.spec, missing)), true).await?;
    apply::warn(app, stack, service, &answer.warnings);
    let planned = answer.service.clone().unwrap_or_default();
    let Some(known) = known else { return Ok(ServicePlan::new(name, PlanAction::Create)) };
    let planned_spec = with_missing_configs(&spec(&planned), &service.spec);
    Ok(match answer.result() {
        ApplyResult::Unchanged => ServicePlan::new(name, PlanAction::Keep),
        _ => ServicePlan::of_update(&known, &planned, &planned_spec),
    })
}

/// Adds the configs that do not exist yet, which were omitted for validation.
fn with_missing_configs(planned: &Value, wanted: &skein_common::service::ServiceSpec) -> Value {
    let wanted = output::json::with_field_names("ServiceSpec", &ServiceSpec::from(wanted));
    let mut planned = planned.clone();
    let configs = wanted.pointer("/container/configs").and_then(Value::as_array).cloned().unwrap_or_default();
    let known = planned.pointer("/container/configs").and_then(Value::as_array).cloned().unwrap_or_default();
    if configs.len() != known.len()
        && let Some(container) = planned.get_mut("container").and_then(Value::as_object_mut)
    {
        container.insert("configs".to_owned(), Value::Array(configs));
    }
    if let (Some(routes), Some(planned)) = (wanted.pointer("/routes"), planned.as_object_mut())
        && routes.as_array().map(Vec::len) != planned.get("routes").and_then(Value::as_array).map(Vec::len)
    {
        planned.insert("routes".to_owned(), routes.clone());
    }
    planned
}
