//! The shell script that turns a new machine into a node of its pool. Clouds run it as user data.
//!
//! Invariant: its only credential for the cluster is a single-use token for one name, because any process on the
//! machine can read user data. Every value is quoted.

use serde::Serialize;
use skein_common::pool::PoolSpec;

use super::ProviderContext;
use crate::security::credentials::SecretValues;

#[derive(Serialize)]
pub(super) struct BootScript {
    /// `TOKEN@HOST:PORT,...`
    #[serde(skip)]
    pub join: String,
    pub user_data: String,
}

impl BootScript {
    /// `None` = the cluster cannot issue a join token.
    pub async fn for_node(spec: &PoolSpec, name: &str, context: &ProviderContext) -> Option<Self> {
        let token = context.tokens.as_ref()?.for_node(name, &format!("pool {}", spec.name), false).await?;
        let join = format!("{token}@{}", context.masters.join(","));
        Some(Self { user_data: header(spec, name, &join) + include_str!("boot_script.sh"), join })
    }

    /// Keeps the token out of error messages, which all users can read.
    pub fn conceal(&self, secrets: &mut SecretValues) {
        secrets.0.insert("join token".to_owned(), self.join.clone());
    }
}

fn header(spec: &PoolSpec, name: &str, join: &str) -> String {
    let (template, reserved) = (&spec.template, spec.template.reserved);
    let mut flags = vec![format!("--name={name}"), format!("--pool={}", spec.name)];
    flags.extend(template.labels.iter().map(|(key, value)| format!("--label={key}={value}")));
    flags.extend(template.generic.iter().map(|resource| format!("--resource={resource}")));
    if reserved.cpu_millis > 0 {
        flags.push(format!("--reserve-cpu={}", reserved.cpu_millis as f64 / 1e3));
    }
    if reserved.memory_bytes > 0 {
        flags.push(format!("--reserve-memory={}", reserved.memory_bytes));
    }
    let quote = |text: &str| shlex::try_quote(text).unwrap_or_default().into_owned();
    let flags = flags.iter().map(|flag| quote(flag)).collect::<Vec<_>>().join(" ");
    let (url, sha256) =
        spec.package.as_ref().map(|one| (quote(&one.url), quote(&one.sha256))).unwrap_or_default();
    format!("#!/bin/sh\nset -eu\nurl={url}\nsha256={sha256}\nSKEIN_JOIN={}\nset -- {flags}\n", quote(join))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use skein_common::{pool::PoolPackage, random::SplitMix64};
    use skein_master_planner::testing::pool;

    use super::*;

    #[test]
    fn the_script_does_not_wait_for_the_network_inside_cloud_init() {
        for (is_in_cloud_init, expected) in [("true", "detached\n"), ("false", "")] {
            let stubs =
                format!("skein () {{ false; }}\nsleep () {{ :; }}\ngrep () {{ {is_in_cloud_init}; }}\n");
            let script = include_str!("boot_script.sh").replace("systemd-run", "echo detached && :");
            let script = header(&pool("burst", 0, 1), "n", "t") + &stubs + &script;
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
            assert_eq!(output.status.success(), !expected.is_empty());
        }
    }

    #[test]
    fn values_reach_the_script_unchanged() {
        let pieces = ["'", "\"", "$(echo x)", "`echo x`", "\\", "\n", " ", "*", "&", "é", "a"];
        let mut random = SplitMix64::new(1);
        for _ in 0..30 {
            let text: String = (0..6).map(|_| pieces[usize::try_from(random.below(11)).unwrap()]).collect();
            let mut spec = pool("burst", 0, 1);
            spec.template.labels.insert("key".to_owned(), text.clone());
            spec.template.reserved.cpu_millis = 250;
            spec.package = Some(PoolPackage { url: text.clone(), sha256: String::new() });
            let script = header(&spec, "n", "t") + r#"printf '%s|' "$url" "$@""#;
            let output = Command::new("sh").args(["-c", &script]).output().unwrap().stdout;
            let expected = format!("{text}|--name=n|--pool=burst|--label=key={text}|--reserve-cpu=0.25|");
            assert_eq!(String::from_utf8(output).unwrap(), expected);
        }
    }
}
