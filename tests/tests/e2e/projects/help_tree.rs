//! Compares `skein compose` with the commands and flags that Docker Compose lists in its help.
//!
//! Skein's help lists only the flags that have an effect. Any other flag must be rejected with an alternative, or be
//! listed here. See `installer` for the effects.

use std::{
    collections::BTreeSet,
    path::Path,
    process::{Command, Output},
};

use anyhow::{Result, ensure};
use skein_tests::tools;

/// Flags that only change how progress looks, or that request what Skein does anyway.
const COSMETIC: &[(&str, &str)] = &[
    ("", "--all-resources --ansi --compatibility --progress"),
    ("create", "--quiet-pull -y --yes"),
    ("ls", "-a --all"),
    ("ps", "--no-trunc --orphans"),
    ("rm", "-v --volumes"),
    ("run", "--quiet-build --quiet-pull --rm"),
    ("stats", "--no-trunc"),
    ("up", "--menu --no-color --quiet-build --quiet-pull -y --yes"),
];
/// Other names of `--no-prefix` and `--message`; and `--master`, which rejects a memory size once it is parsed.
const OTHER_NAMES: &[(&str, &str)] = &[("logs", "--no-log-prefix"), ("commit", "-m"), ("build", "-m")];

fn run(program: &Path, line: &str) -> Result<Output> {
    Ok(Command::new(program).args(line.split_whitespace()).env_clear().output()?)
}

/// The flags in a help text, each with whether it takes a value.
fn flags(help: &str) -> BTreeSet<(&str, bool)> {
    let lines = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    lines
        .flat_map(|line| {
            let words = line.trim().split("  ").next().unwrap_or_default().split(' ');
            let (names, value): (Vec<_>, Vec<_>) = words.partition(|word| word.starts_with('-'));
            // The value of `--flag[=VALUE]` is optional.
            names
                .into_iter()
                .filter_map(move |name| Some((name.split([',', '[']).next()?, !value.is_empty())))
        })
        .collect()
}

fn names_alternative(output: &Output) -> bool {
    !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("\nnext: ")
}

/// The flags of a command that neither work, nor are cosmetic, nor are rejected with an alternative.
fn unhandled(docker: &Path, skein: &Path, command: &str) -> Result<Vec<String>> {
    let own = run(skein, &format!("compose {command} --help"))?;
    if !own.status.success() {
        return Ok(Vec::from_iter((!names_alternative(&own)).then(|| command.to_owned())));
    }
    let (own, theirs) = (
        String::from_utf8(own.stdout)?,
        String::from_utf8(run(docker, &format!("{command} --help"))?.stdout)?,
    );
    // Of Skein's global options, only --quiet means what it means to Docker.
    let mut working = flags(own.split("Global options:").next().unwrap_or_default());
    working.extend([("-q", false), ("--quiet", false)]);
    working.extend(own.contains("also --timeout").then_some(("--timeout", true)));
    working.extend([("-o", true), ("--output", true)].into_iter().filter(|_| own.contains("also --output")));
    ensure!(flags(&theirs).contains(&("--dry-run", false)), "cannot read the help of {command}: {theirs}");
    let mut found = Vec::new();
    for &(flag, has_value) in flags(&theirs).difference(&working) {
        let value = match flag {
            "--ansi" | "--progress" => "auto",
            _ if has_value => "1",
            _ => "",
        };
        let output = run(skein, &format!("compose {command} {flag} {value} --help"))?;
        let is_listed = COSMETIC
            .iter()
            .chain(OTHER_NAMES)
            .any(|(of, all)| *of == command && all.split(' ').any(|one| one == flag));
        if !(if is_listed { output.status.success() } else { names_alternative(&output) }) {
            found.push(format!("{command} {flag}"));
        }
    }
    Ok(found)
}

pub async fn every_command_and_flag_of_docker_compose_is_handled() -> Result<()> {
    tokio::task::spawn_blocking(|| {
        let (docker, skein) = (
            tools::unpacked("compose/bin/docker-compose", "compose")?,
            skein_tests::process::binary("skein")?,
        );
        let help = String::from_utf8(run(&docker, "--help")?.stdout)?;
        let listed = help
            .lines()
            .skip_while(|line| !line.ends_with("Commands:"))
            .filter(|line| line.starts_with("  "));
        let commands: Vec<_> = listed.filter_map(|line| line.split_whitespace().next()).chain([""]).collect();
        ensure!(commands.len() > 30, "only these commands were found: {commands:?}");
        let found = commands
            .iter()
            .map(|command| unhandled(&docker, &skein, command))
            .collect::<Result<Vec<_>>>()?
            .concat();
        ensure!(found.is_empty(), "implement these, or reject them with an alternative: {found:#?}");
        Ok(())
    })
    .await?
}
