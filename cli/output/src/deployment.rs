//! Table rows for the deployments of a stack.

use std::collections::BTreeSet;

use skein_proto::v1::{DeployedChange, DeployedService, Deployment, DeploymentOutcome};

use super::{TableRow, image, text};

/// Number of names in a cell. The others are counted.
const SHOWN: usize = 3;

pub(crate) fn short_commit(commit: &str) -> String {
    let id = commit.trim_end_matches("-dirty");
    format!("{id:.8}{}", &commit[id.len()..])
}

impl TableRow for Deployment {
    columns!(|row, _| {
        let images: BTreeSet<_> =
            row.services.iter().filter(|one| !one.image.is_empty()).map(image).collect();
        let changed = row.services.iter().filter_map(|service| {
            let mark = match service.change() {
                DeployedChange::Created => '+',
                DeployedChange::Updated => '~',
                DeployedChange::Removed => '-',
                _ => return None,
            };
            Some(format!("{mark}{}", service.name))
        });
        let rollback =
            if row.restores == 0 { String::new() } else { format!("rollback to {}", row.restores) };
        let message: Vec<_> = [rollback.as_str(), &row.message, &row.reason]
            .into_iter()
            .filter(|part| !part.is_empty())
            .collect();
        [
            column("DEPLOYMENT", row.number.to_string()),
            column(
                "TIME",
                text::instant(row.created_at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default(),
            ),
            column("USER", row.user.clone()),
            column("OUTCOME", outcome(row).to_owned()),
            column("COMMIT", short_commit(&row.commit)),
            column("IMAGES", some(images.into_iter().collect())),
            wide("CHANGED", some(changed.collect())),
            column("MESSAGE", message.join("; ")),
        ]
    });

    name_and_json!(|row| row.number.to_string(), "Deployment");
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
