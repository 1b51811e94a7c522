//! Collects the facts for [`Stack::prepare`] through the API.

use std::collections::BTreeSet;

use skein_common::placement::constraint::ROLE_LABEL;
use skein_compose::{
    STACK_LABEL, Stack,
    stack::{free_ports, preparation::DeploymentFacts},
};
use skein_proto::v1::{Node, Service};
use tonic::Code;

use super::https;
use crate::{app::App, failure::Failure, images};

/// Adapts a stack that was read from files to the cluster, and returns the services that it has there.
pub async fn adapt(app: &App, stack: &mut Stack) -> Result<Vec<Service>, Failure> {
    https::check_files(stack)?;
    let known = app.api.services(&[(STACK_LABEL, &stack.name)]).await?;
    let facts = fetch_facts(app, stack, &known).await?;
    let mut warnings = Vec::new();
    let result = stack.prepare(&facts, &mut warnings);
    for warning in warnings {
        app.terminal.print_stderr(&warning.to_string());
    }
    result.map_err(Failure::File)?;
    Ok(known)
}

async fn fetch_facts(app: &App, stack: &Stack, known: &[Service]) -> Result<DeploymentFacts, Failure> {
    let deployed = images::deployed_specs(known);
    let required = stack.required_facts(&deployed);
    let running = known.iter().filter(|one| one.status.as_ref().is_some_and(|status| status.running > 0));
    let nodes = if required.node_roles { app.api.nodes().await? } else { Vec::new() };
    Ok(DeploymentFacts {
        deployed,
        running: running.filter_map(images::spec_of).map(|spec| (spec.name.clone(), spec)).collect(),
        node_roles: nodes.iter().map(role).collect(),
        stored_file: if required.stored_file { stored_file(app, &stack.name).await? } else { String::new() },
        has_history: required.has_history && has_history(app, &stack.name).await?,
        level: if required.level { app.api.status().await?.level } else { 0 },
        used_ports: if required.used_ports { used_ports(app).await? } else { BTreeSet::new() },
    })
}

pub async fn used_ports(app: &App) -> Result<BTreeSet<u16>, Failure> {
    Ok(free_ports::used_by(images::deployed_specs(&app.api.services(&[]).await?).values()))
}

fn role(node: &Node) -> Option<String> {
    let of_agent = node.description.as_ref().and_then(|description| description.labels.get(ROLE_LABEL));
    node.labels.get(ROLE_LABEL).or(of_agent).cloned()
}

async fn stored_file(app: &App, stack: &str) -> Result<String, Failure> {
    match app.api.deployed_definition(stack, 0).await {
        Err(failure) if is_unrecorded(&failure) => Ok(String::new()),
        latest => Ok(latest?.0.compose_file),
    }
}

async fn has_history(app: &App, stack: &str) -> Result<bool, Failure> {
    match app.api.deployments(stack).await {
        Err(failure) if is_unrecorded(&failure) => Ok(false),
        history => Ok(!history?.deployments.is_empty()),
    }
}

fn is_unrecorded(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(why) if matches!(why.code, Code::NotFound | Code::Unimplemented))
}
