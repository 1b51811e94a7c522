//! The changes that a plan lists for each service.

use serde_json::Value;
use skein_output::{self as output, service::name};
use skein_proto::v1::{PlannedInstance, Service};

use crate::{
    app::App,
    difference::{self, Difference},
};

/// The planned change of one service.
pub struct ServicePlan {
    pub name: String,
    pub action: PlanAction,
    pub changes: Vec<Difference>,
    /// Instances that would be created, moved or stopped.
    pub instances: Vec<PlannedInstance>,
}

/// The planned changes, and the value for `skein apply --plan-etag`.
pub struct StackPlan {
    pub steps: Vec<ServicePlan>,
    pub etag: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanAction {
    Create,
    /// The instances are replaced in a rollout.
    Replace,
    /// The instances keep running.
    Change,
    Keep,
    Remove,
}

impl PlanAction {
    pub const fn mark(self) -> char {
        match self {
            Self::Create => '+',
            Self::Replace | Self::Change => '~',
            Self::Keep => '=',
            Self::Remove => '-',
        }
    }

    pub const fn words(self) -> &'static str {
        match self {
            Self::Create => "created",
            Self::Replace => "updated, and its instances replaced",
            Self::Change => "updated without replacing its instances",
            Self::Keep => "unchanged",
            Self::Remove => "removed",
        }
    }

    pub const fn word(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Replace => "replace",
            Self::Change => "change",
            Self::Keep => "keep",
            Self::Remove => "remove",
        }
    }
}

/// Adds the planned instances to their services. Services that are not in the files come last.
pub fn attach(steps: &mut Vec<ServicePlan>, instances: Vec<PlannedInstance>) {
    for instance in instances {
        let name = instance.service_name.clone();
        match steps.iter_mut().find(|step| step.name == name) {
            Some(step) => step.instances.push(instance),
            None => steps
                .push(ServicePlan { instances: vec![instance], ..ServicePlan::new(name, PlanAction::Keep) }),
        }
    }
}

impl ServicePlan {
    pub const fn new(name: String, action: PlanAction) -> Self {
        Self { name, action, changes: Vec::new(), instances: Vec::new() }
    }

    pub fn of_update(known: &Service, planned: &Service) -> Self {
        let changes = difference::between(&spec(known), &spec(planned));
        let action = match changes.is_empty() {
            _ if planned.generation > known.generation => PlanAction::Replace,
            true => PlanAction::Keep,
            false => PlanAction::Change,
        };
        Self { changes, ..Self::new(name(known).to_owned(), action) }
    }
}

fn spec(service: &Service) -> Value {
    service.spec.as_ref().map(|spec| output::json::with_field_names("ServiceSpec", spec)).unwrap_or_default()
}

pub fn note_omitted<'a>(app: &App, services: impl Iterator<Item = &'a Service>) {
    let names: Vec<&str> = services.map(name).collect();
    if !names.is_empty() {
        let names = names.join(", ");
        app.terminal.note(&format!(
            "keeping services that are not in the Compose files (use --prune to remove them): {names}"
        ));
    }
}
