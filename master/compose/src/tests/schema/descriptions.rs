//! The texts that editors show for the keys of `x-skein`. Most come from the tables of the reference.

use std::collections::BTreeMap;

/// For keys that the reference describes outside of its tables.
const SUMMARIES: &[(&str, &str)] = &[
    ("autoscale", "Scales the number of instances with demand."),
    ("autoscale.floors", "Raises the minimum number of instances on a schedule."),
    ("autoscale.targets", "The metric values that the autoscaler maintains."),
    ("backup", "Backs up each replica's volumes."),
    ("balance", "How traffic is distributed among the instances."),
    ("canary", "Starts a few instances of a new version before the others."),
    ("data", "Which mounts keep a replica on its node, and for how long."),
    ("devices", "Node devices, such as GPUs, that each instance needs."),
    ("disruption", "Limits how many instances rollouts, drains, rebalancing and preemption can stop."),
    ("job", "Settings for `deploy.mode: replicated-job` and `global-job`."),
    ("monitoring", "Overrides the cluster's sampling interval for this service."),
    ("probes", "Startup, readiness and liveness checks."),
    ("restart", "The backoff between restarts."),
    ("routes", "Routes HTTP and HTTPS requests to this service by host and path."),
    ("schedule", "Runs a job on a schedule."),
    (
        "send_files",
        "Whether bind-mounted project files are sent to the nodes. By default, a project on a node uses them in place.",
    ),
    ("sizing", "Adjusts the reservations of running instances to their usage."),
    ("spread", "Spreads instances evenly across nodes, pools or zones."),
    ("updates", "Follows the image's tag, and deploys or reports each new digest."),
];

/// Prefixes that the reference omits.
const IMPLIED: [&str; 5] =
    ["anti_", "autoscale.targets.", "probes.liveness.", "probes.readiness.", "probes.startup."];

/// Descriptions by key path, such as `routes[].host`.
pub struct KeyDescriptions(BTreeMap<String, String>);

impl KeyDescriptions {
    pub fn parse(reference: &str) -> Self {
        let mut texts: BTreeMap<_, _> =
            SUMMARIES.iter().map(|&(path, text)| (path.to_owned(), text.to_owned())).collect();
        for row in reference.lines().filter(|line| line.starts_with("| `")) {
            let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
            let text = match cells[..] {
                [_, value, meaning] | [_, value, "", meaning] => format!("{meaning}\n\nValue: {value}."),
                [_, value, default, meaning] => format!("{meaning}\n\nValue: {value}. Default: {default}."),
                _ => continue,
            };
            let paths = cells[0].split('`').skip(1).step_by(2);
            texts.extend(paths.map(|path| (path.to_owned(), without_links(&text))));
        }
        Self(texts)
    }

    pub fn get(&self, path: &str) -> Option<&String> {
        self.0.get(path).or_else(|| self.0.get(IMPLIED.iter().find_map(|prefix| path.strip_prefix(*prefix))?))
    }
}

/// Keeps only the text of each link, because an editor cannot follow relative ones.
fn without_links(text: &str) -> String {
    let Some((before, after)) = text.split_once("](") else { return text.to_owned() };
    let (start, label) = before.rsplit_once('[').unwrap();
    format!("{start}{label}{}", without_links(after.split_once(')').unwrap().1))
}
