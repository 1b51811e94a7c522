//! Table rows for the deployments of a stack.

use std::collections::BTreeSet;

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::v1::{DeployedChange, DeployedService, Deployment, DeploymentOutcome};

use super::{Column, TableRow, column, image, json, text, wide};

/// Number of names in a cell. The others are counted.
const SHOWN: usize = 3;

pub(crate) fn short_commit(commit: &str) -> String {
    let id = commit.trim_end_matches("-dirty");
    format!("{id:.8}{}", &commit[id.len()..])
}

impl TableRow for Deployment {
    const COLUMNS: &'static [Column] = &[
        column("DEPLOYMENT"),
        column("TIME"),
        column("USER"),
        column("OUTCOME"),
        column("COMMIT"),
        column("IMAGES"),
        wide("CHANGED"),
        column("MESSAGE"),
    ];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let images: BTreeSet<_> =
            self.services.iter().filter(|one| !one.image.is_empty()).map(image).collect();
        let changed = self.services.iter().filter_map(|service| {
            let mark = match service.change() {
                DeployedChange::Created => '+',
                DeployedChange::Updated => '~',
                DeployedChange::Removed => '-',
                _ => return None,
            };
            Some(format!("{mark}{}", service.name))
        });
        let rollback =
            if self.restores == 0 { String::new() } else { format!("rollback to {}", self.restores) };
        let mut message = vec![rollback.as_str(), &self.message, &self.reason];
        message.retain(|part| !part.is_empty());
        vec![
            self.number.to_string(),
            text::instant(self.created_at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default(),
            self.user.clone(),
            outcome(self).to_owned(),
            short_commit(&self.commit),
            some(images.into_iter().collect()),
            some(changed.collect()),
            message.join("; "),
        ]
    }

    fn name(&self) -> String {
        self.number.to_string()
    }

    fn json(&self) -> Value {
        json::of_message("Deployment", self)
    }
}

pub fn outcome(deployment: &Deployment) -> &'static str {
    match deployment.outcome() {
        DeploymentOutcome::InProgress | DeploymentOutcome::Unspecified => "in progress",
        DeploymentOutcome::Succeeded => "succeeded",
        DeploymentOutcome::Failed => "failed",
        DeploymentOutcome::Superseded => "superseded",
        DeploymentOutcome::RolledBack => "rolled back",
    }
}

/// A pushed image is shown by its name and version, such as `app@3f2a9c`.
fn image(service: &DeployedService) -> String {
    match service.image.rsplit_once(':') {
        Some((_, version))
            if skein_common::image::is_pushed(&service.image) && !service.image_name.is_empty() =>
        {
            format!("{}@{version:.12}", service.image_name)
        }
        _ => image::short(&service.image),
    }
}

fn some(names: Vec<String>) -> String {
    match names.split_at_checked(SHOWN) {
        Some((shown, rest)) if !rest.is_empty() => format!("{} and {} more", shown.join(","), rest.len()),
        _ => names.join(","),
    }
}
