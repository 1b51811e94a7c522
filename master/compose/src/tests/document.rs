//! Checks the documentation against the code. Each block in `x-skein.md` is read as a section of a service, each block
//! in `swarm.md` as a file, and `compose.md` and `x-skein.md` must contain every key. `BLESS=1` rewrites the tables in
//! `compose.md`.

use std::{collections::BTreeSet, fmt::Write as _, fs};

use super::{
    super::keys::{self, KeySupport, KeyTable},
    lines, stack,
};

const DOCUMENT: &str = include_str!("../../../../docs/reference/x-skein.md");

const FROM_SWARM: &str = include_str!("../../../../docs/start/swarm.md");

const COMPOSE_KEYS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/compose.md");

/// The sections of a Compose file: the prefix of their keys, and the keys.
pub(super) const PARTS: [(&str, KeyTable); 36] = [
    ("", keys::TOP),
    ("services.NAME.", keys::SERVICE),
    ("build.", crate::service::build::KEYS),
    ("deploy.", keys::DEPLOY),
    ("deploy.placement.", keys::PLACEMENT),
    ("deploy.placement.preferences[].", keys::PREFERENCE),
    ("deploy.resources.limits.", keys::LIMIT),
    ("deploy.resources.reservations.", keys::RESERVATION),
    ("deploy.restart_policy.", keys::RESTART),
    ("deploy.update_config.", keys::UPDATE),
    ("deploy.rollback_config.", keys::UPDATE),
    ("depends_on.NAME.", keys::DEPENDENCY),
    ("develop.", crate::service::develop::KEYS),
    ("develop.watch[].", crate::service::develop::RULE_KEYS),
    ("env_file[].", keys::ENV_FILE),
    ("include[].", keys::INCLUDE),
    ("extends.", keys::EXTENDS),
    ("devices[].", keys::HOST_DEVICE),
    ("pre_start[].", keys::PRE_START),
    ("post_start[].", keys::HOOK),
    ("pre_stop[].", keys::HOOK),
    ("gpus[].", keys::DEVICE_REQUEST),
    ("healthcheck.", keys::HEALTHCHECK),
    ("logging.", keys::LOGGING),
    ("ports[].", keys::PORT),
    ("services.NAME.volumes[].", keys::MOUNT),
    ("services.NAME.volumes[].bind.", keys::MOUNT_BIND),
    ("services.NAME.volumes[].volume.", keys::MOUNT_VOLUME),
    ("services.NAME.volumes[].tmpfs.", keys::MOUNT_TMPFS),
    ("services.NAME.configs[].", keys::CONFIG_MOUNT),
    ("services.NAME.secrets[].", keys::CONFIG_MOUNT),
    ("services.NAME.networks.NAME.", keys::ATTACHMENT),
    ("configs.NAME.", keys::CONFIG),
    ("secrets.NAME.", keys::SECRET),
    ("networks.NAME.", keys::NETWORK),
    ("volumes.NAME.", keys::VOLUME),
];

fn blocks(document: &str) -> Vec<&str> {
    document.split("```yaml\n").skip(1).filter_map(|rest| Some(rest.split_once("```")?.0)).collect()
}

#[test]
fn swarm_guide_examples_parse_without_warnings() {
    let files = blocks(FROM_SWARM);
    assert_eq!(files.len(), 2);
    for file in files {
        assert_eq!(lines(&stack(file).warnings), "", "{file}");
    }
}

#[test]
fn extension_reference_examples_parse() {
    let blocks = blocks(DOCUMENT);
    // A backup also has a schedule.
    let is_job = |block: &str| block.contains("schedule:") && !block.contains("backup:");
    assert!(blocks.len() > 8, "{} blocks", blocks.len());
    for block in blocks {
        let (mode, ports) =
            if is_job(block) { ("replicated-job", "") } else { ("replicated", "'8080:8080'") };
        let section: String = block.lines().map(|line| format!("      {line}\n")).collect();
        stack(&format!(
            "name: shop\nconfigs: {{ shop-cert: {{ external: true }} }}\nservices:\n  db: {{ image: x }}\n  web:\n    image: x\n    \
             ports: [{ports}]\n    deploy: {{ mode: {mode}, resources: {{ reservations: {{ cpus: 1 }} }} }}\n    x-skein:\n{section}"
        ));
    }
}

/// Returns the page's tables of keys that are read, without effect, and rejected.
fn tables() -> String {
    let mut read = "## Keys that are read\n\n| Part of the file | Keys |\n|---|---|\n".to_owned();
    let (mut inert, mut refused) = (Vec::new(), Vec::new());
    for (part, keys) in PARTS {
        let names: Vec<String> =
            keys.iter().filter(|(_, fate)| fate.is_read()).map(|(name, _)| format!("`{name}`")).collect();
        let shown = if part.is_empty() {
            "top level".to_owned()
        } else {
            format!("`{}`", part.trim_end_matches('.'))
        };
        let _ = writeln!(read, "| {shown} | {} |", names.join(", "));
        for (name, fate) in keys {
            let key = format!("`{part}{name}`");
            match fate {
                KeySupport::Read | KeySupport::Sets(..) => {}
                KeySupport::Inert => inert.push(format!("- {key}\n")),
                KeySupport::Only(value) => {
                    inert.push(format!("- {key} with the value `{value}`; others are rejected\n"));
                }
                KeySupport::Refused(reason) => {
                    refused.push((key, reason.trim_start_matches("not supported: ")));
                }
            }
        }
    }
    let (inert, refused) = (inert.concat(), rows_by_reason(&refused));
    format!(
        "{read}\n## Keys without effect\n\n{inert}\n\
         ## Keys that are rejected\n\n| Keys | What to do |\n|---|---|\n{refused}"
    )
}

/// Returns one row for each reason, with all keys that share it.
fn rows_by_reason(keys: &[(String, &str)]) -> String {
    let (mut rows, mut seen) = (String::new(), BTreeSet::new());
    for (_, reason) in keys.iter().filter(|(_, reason)| seen.insert(*reason)) {
        let names: Vec<_> =
            keys.iter().filter(|(_, other)| other == reason).map(|(name, _)| name.as_str()).collect();
        let _ = writeln!(rows, "| {} | {} |", names.join(", "), reason.replace('|', "\\|"));
    }
    rows
}

#[test]
fn generated_key_reference_is_current() {
    let (begin, end) = ("<!-- keys -->\n", "<!-- /keys -->\n");
    let text = fs::read_to_string(COMPOSE_KEYS).unwrap();
    let (before, rest) = text.split_once(begin).unwrap();
    let (printed, after) = rest.split_once(end).unwrap();
    let known = tables();
    if std::env::var_os("BLESS").is_some() {
        return fs::write(COMPOSE_KEYS, format!("{before}{begin}{known}{end}{after}")).unwrap();
    }
    assert_eq!(printed, known, "run `make docs` and review the diff");
}

/// The sections of `x-skein`, and how the reference writes their keys.
const EXTENSION: [(&str, KeyTable); 40] = [
    ("", keys::TOP_EXTENSION),
    ("", keys::EXTENSION),
    ("affinity[].", keys::AFFINITY),
    ("spread[].", keys::SPREAD),
    ("devices.NAME.", keys::DEVICE),
    ("disruption.", keys::DISRUPTION),
    ("probes.", keys::PROBES),
    ("", keys::PROBE),
    ("restart.", keys::BACKOFF),
    ("canary.", keys::CANARY),
    ("balance.", keys::BALANCE),
    ("balance.ports[].", keys::PORT_PROTOCOL),
    ("balance.weights[].", keys::NODE_WEIGHT),
    ("balance.ejection.", keys::EJECTION),
    ("balance.check.", keys::ACTIVE_CHECK),
    ("balance.timeouts.", keys::TIMEOUTS),
    ("routes[].", keys::ROUTE),
    ("routes[].auth.", keys::ROUTE_AUTH),
    ("routes[].headers.", keys::ROUTE_HEADERS),
    ("routes[].rate_limit.", keys::ROUTE_RATE_LIMIT),
    ("routes[].tls.", keys::ROUTE_TLS),
    ("routes[].timeouts.", keys::ROUTE_TIMEOUTS),
    ("autoscale.", keys::AUTOSCALE),
    ("autoscale.targets.", keys::AUTOSCALE_TARGETS),
    ("autoscale.up.", keys::SCALE_RULES),
    ("autoscale.down.", keys::SCALE_RULES),
    ("autoscale.burst.", keys::BURST),
    ("autoscale.floors[].", keys::FLOOR),
    ("autoscale.forecast.", keys::FORECAST),
    ("external[].", keys::EXTERNAL_TARGET),
    ("job.", keys::JOB),
    ("schedule.", keys::SCHEDULE),
    ("monitoring.", keys::MONITORING),
    ("data.", keys::DATA),
    ("sizing.", keys::SIZING),
    ("sizing.min.", keys::SIZE),
    ("sizing.max.", keys::SIZE),
    ("backup.", keys::BACKUP),
    ("backup.keep.", keys::BACKUP_KEEP),
    ("updates.", keys::UPDATES),
];

#[test]
fn the_reference_has_every_key_of_the_extension() {
    let mut missing = Vec::new();
    for (part, keys) in EXTENSION {
        for (name, _) in keys {
            // `balance.check` may be written by itself or with one of its keys.
            let spellings = ["`", ".", "[", " ", ","].map(|end| format!("{part}{name}{end}"));
            if !spellings.iter().any(|spelling| DOCUMENT.contains(spelling)) {
                missing.push(format!("{part}{name}"));
            }
        }
    }
    assert!(missing.is_empty(), "docs/reference/x-skein.md lacks {missing:?}");
}
