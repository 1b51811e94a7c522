//! Translates Docker CLI commands into their Skein equivalents, and accepts options that have no effect here.
//!
//! Invariant: a command line is translated only if Skein cannot parse it.

mod compose;
pub mod entry_point;

use std::ffi::OsString;

use crate::terminal::Terminal;

/// A Docker command, the Skein command to use instead, and, unless that command makes it clear, why Skein does not have
/// it.
struct DockerEquivalent {
    /// The words of the command, then an option that may appear anywhere after them. `_` matches any value.
    typed: &'static str,
    why: &'static str,
    /// `*` stands for the rest of the command line.
    next: &'static str,
}

const fn same(typed: &'static str, next: &'static str) -> DockerEquivalent {
    DockerEquivalent { typed, why: "", next }
}

const fn because(typed: &'static str, why: &'static str, next: &'static str) -> DockerEquivalent {
    DockerEquivalent { typed, why, next }
}

const NO_SINGLE: &str = "services are created from a Compose file";
const WHOLE: &str = "change this setting in the Compose file";
/// The command line is invalid, so the cluster has not been asked which of the two fits.
const DEPLOY: &str = "run skein compose up -d for a project, or skein stack deploy -c compose.yaml STACK";
const REGISTRY: &str = "nodes pull images with the credentials in the secret registry.HOST \
    (skein secret set), or with their own docker login";
const MASTERS: &str = "masters are separate processes that do not run services";

/// The first match is used.
const SPELLINGS: &[DockerEquivalent] = &[
    same("node update --availability drain", "skein node drain *"),
    same("node update --availability active", "skein node activate *"),
    same("node update --availability pause", "skein node pause *"),
    same("node update --label-add _", "skein node label * KEY=VALUE"),
    same("node update --label-rm _", "skein node label * KEY-"),
    because("node update", "only labels and availability can be changed", "skein node --help"),
    because("node promote", MASTERS, "skein cluster add-master --help"),
    because("node demote", MASTERS, "skein cluster remove-master --help"),
    same("service logs", "skein logs *"),
    because("service create", NO_SINGLE, DEPLOY),
    same("service update --rollback", "skein service rollback *"),
    because("service update --publish-add _", WHOLE, DEPLOY),
    because("service update --mount-add _", WHOLE, DEPLOY),
    because("service update --config-add _", WHOLE, DEPLOY),
    because("service update --secret-add _", WHOLE, DEPLOY),
    because("service update --network-add _", WHOLE, DEPLOY),
    same("service inspect --pretty", "skein service inspect *"),
    same("service ls --filter _", "skein service ls --label KEY=VALUE"),
    same("service ls -f _", "skein service ls --label KEY=VALUE"),
    same("secret create", "skein secret set *"),
    because("secret inspect", "secret values cannot be displayed", "skein secret ls -o yaml"),
    because("network connect", WHOLE, DEPLOY),
    because("network disconnect", WHOLE, DEPLOY),
    because("network create --attachable", "only services can join a network", "skein network create --help"),
    because("volume create", "nodes create volumes when an instance needs them", "skein volume ls"),
    same("swarm init", "skein init"),
    same("swarm join-token worker", "skein cluster join-token node"),
    same("swarm join-token manager", "skein cluster join-token master"),
    same("swarm join", "skein join --help"),
    same("swarm leave", "skein leave"),
    same("swarm unlock", "skein cluster unlock"),
    same("swarm unlock-key", "skein cluster lock"),
    same("swarm ca", "skein cluster rotate-key"),
    same("swarm", "skein cluster --help"),
    same("info", "skein cluster status"),
    same("ps", "skein instance ls"),
    same("container ls", "skein instance ls"),
    same("stats", "skein top"),
    because("run -p _", NO_SINGLE, DEPLOY),
    because("run --name _", NO_SINGLE, DEPLOY),
    because("login -u _", REGISTRY, "docker login"),
    because("login --username _", REGISTRY, "docker login"),
    same("--no-trunc", "skein * -o wide"),
    same("--format _", "skein * -o json"),
];

/// Global options that take a value and may precede the command.
const WITH_VALUE: [&str; 6] = ["-m", "--master", "--context", "-o", "--output", "--timeout"];

/// Rejects the `-m SIZE` of `docker compose build`, which parses as `--master`.
pub fn check_build_masters(masters: &[String]) -> Result<(), String> {
    let is_size = |text: &&String| {
        let unit =
            text.trim_start_matches(|one: char| one.is_ascii_digit() || one == '.').to_ascii_lowercase();
        let number = text.get(..text.len() - unit.len()).unwrap_or_default();
        number.parse::<f64>().is_ok()
            && ["", "k", "m", "g", "t"].contains(&unit.trim_end_matches("ib").trim_end_matches('b'))
    };
    let Some(size) = masters.iter().find(is_size) else { return Ok(()) };
    Err(format!("-m {size} is not supported: {}", compose::hint(&["build", "--memory"]).unwrap_or_default()))
}

/// Renames the `-m TEXT` of `docker compose commit`, which parses as `--master`.
pub fn with_message(arguments: &[OsString]) -> impl Iterator<Item = OsString> {
    let mut is_after_command = false;
    arguments.iter().map(move |word| {
        is_after_command |= word == "commit";
        match word.to_str().and_then(|text| text.strip_prefix("-m")).filter(|_| is_after_command) {
            Some("") => "--message".into(),
            Some(text) => format!("--message={}", text.trim_start_matches('=')).into(),
            None => word.clone(),
        }
    })
}

/// Renames the `-o FILE` of `docker compose config` and `export`, which parses as the global `-o FORMAT`.
pub fn with_output_file(arguments: &[OsString]) -> impl Iterator<Item = OsString> {
    arguments.iter().map(|word| match word.to_str() {
        Some("-o" | "--output") => "--output-file".into(),
        Some(text) if text.starts_with("--output=") => text.replacen('=', "-file=", 1).into(),
        _ => word.clone(),
    })
}

/// Returns a hint for a command line that is valid for Docker but not for Skein.
pub fn hint(words: &[String]) -> Option<String> {
    // `--option=value` and `--option value` are equivalent.
    let words: Vec<&str> = words
        .iter()
        .flat_map(|word| match word.split_once('=') {
            Some((option, value)) if option.starts_with("--") => vec![option, value],
            _ => vec![word.as_str()],
        })
        .collect();
    let words = skip_options(&words, &WITH_VALUE);
    if let ["compose", rest @ ..] = words {
        return compose::hint(skip_options(rest, &[&WITH_VALUE[..], &compose::WITH_VALUE].concat()));
    }
    if let ["explain", name] = words
        && !name.starts_with('-')
        && !"instance".starts_with(name)
    {
        let next = format!("next: skein explain instance {name}");
        // Only the masters know whether this is a service, a container or an ID.
        return Some(if name.contains('.') {
            next
        } else {
            format!("{next}, or {name}.1 if that is a service")
        });
    }
    SPELLINGS.iter().find_map(|spelling| {
        let rest = rest(spelling.typed, words)?;
        let rest = shlex::try_join(rest).unwrap_or_default();
        let next = spelling.next.replace('*', &rest).split_whitespace().collect::<Vec<_>>().join(" ");
        let why = if spelling.why.is_empty() { String::new() } else { format!("{}\n", spelling.why) };
        Some(format!("{why}next: {next}"))
    })
}

fn skip_options<'a, 'b>(mut words: &'a [&'b str], with_value: &[&str]) -> &'a [&'b str] {
    while let Some((first, rest)) = words.split_first().filter(|(first, _)| first.starts_with('-')) {
        words = if with_value.contains(first) { rest.get(1..).unwrap_or_default() } else { rest };
    }
    words
}

/// Returns the words that the pattern does not cover, or `None` if it does not match.
fn rest<'a>(typed: &str, words: &[&'a str]) -> Option<Vec<&'a str>> {
    let pattern: Vec<&str> = typed.split(' ').collect();
    let (command, option) =
        pattern.split_at(pattern.iter().take_while(|word| !word.starts_with('-')).count());
    if !words.starts_with(command) {
        return None;
    }
    let words = &words[command.len()..];
    if option.is_empty() {
        return Some(words.to_vec());
    }
    let is_it = |window: &[&str]| option.iter().zip(window).all(|(want, word)| *want == "_" || want == word);
    let at = words.windows(option.len()).position(is_it)?;
    Some([&words[..at], &words[at + option.len()..]].concat())
}

/// Options of `docker stack deploy` and `docker service update` that are accepted for script compatibility and ignored.
#[derive(Debug, Clone, clap::Args)]
pub struct IgnoredDockerFlags {
    #[arg(long, hide = true)]
    with_registry_auth: bool,
}

impl IgnoredDockerFlags {
    pub fn report_ignored(&self, terminal: &Terminal) {
        if self.with_registry_auth {
            terminal.note(
                "--with-registry-auth has no effect: nodes use the credentials in secret registry.HOST, or \
                 their own docker login",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn docker_commands_get_a_hint_with_the_skein_equivalent() {
        for (typed, next) in [
            ("node update --availability drain n1", "skein node drain n1"),
            ("node update --availability=active n1", "skein node activate n1"),
            ("node update n1 --availability pause", "skein node pause n1"),
            ("node update --label-add zone=a n1", "skein node label n1 KEY=VALUE"),
            ("node update --role manager n1", "skein node --help"),
            ("service logs web", "skein logs web"),
            ("--master a:1 -q service logs -f --tail 5 web", "skein logs -f --tail 5 web"),
            ("service create --name web nginx", DEPLOY),
            ("service update --rollback web", "skein service rollback web"),
            ("service update --publish-add 80:80 web", DEPLOY),
            ("service ls -f name=web", "skein service ls --label KEY=VALUE"),
            ("login -u anna registry.example", "docker login"),
            ("service ls --filter name=web", "skein service ls --label KEY=VALUE"),
            ("service ps --no-trunc web", "skein service ps web -o wide"),
            ("node ls --format {{.Hostname}}", "skein node ls -o json"),
            ("secret create db_password ./p", "skein secret set db_password ./p"),
            ("secret inspect db_password", "skein secret ls -o yaml"),
            ("swarm join-token worker", "skein cluster join-token node"),
            ("swarm join-token -q manager", "skein cluster --help"),
            ("network connect back web", DEPLOY),
            ("swarm init", "skein init"),
            ("swarm unlock", "skein cluster unlock"),
            ("swarm unlock-key --rotate", "skein cluster lock"),
            ("swarm leave", "skein leave"),
            ("volume create data", "skein volume ls"),
            ("ps", "skein instance ls"),
            ("compose -f a.yaml --ansi never publish web", "docker compose publish"),
        ] {
            assert!(Cli::try_parse_from(words(&format!("skein {typed}"))).is_err(), "{typed} needs no hint");
            let found = hint(&words(typed)).unwrap_or_default();
            assert_eq!(found.lines().last(), Some(format!("next: {next}").as_str()), "{typed}");
        }
    }

    #[test]
    fn a_memory_size_is_not_taken_for_a_master() {
        for size in ["512m", "1.5GB", "2GiB", "1073741824"] {
            assert!(
                check_build_masters(&words(size)).is_err_and(|error| error.contains("--builder")),
                "{size}"
            );
        }
        assert_eq!(check_build_masters(&words("10.0.0.1 10.0.0.1:7070 m1 m 1m.example")), Ok(()));
    }

    #[test]
    fn non_docker_commands_get_no_hint() {
        for line in ["serve", "service", "service lgs web", "apply", "node drian n1", ""] {
            assert_eq!(hint(&words(line)), None, "{line}");
        }
    }

    /// Every suggested command can be parsed.
    #[test]
    fn every_suggested_command_parses() {
        for spelling in SPELLINGS {
            let Some(line) = spelling.next.strip_prefix("skein ") else { continue };
            let (line, rest) = (line.replace('*', ""), if line.contains('*') { " web" } else { "" });
            let line = match line.trim() {
                "config" => "config ls".to_owned(),
                "-o wide" | "-o json" => format!("service ls {line}"),
                "node label  KEY=VALUE" => "node label n1 KEY=VALUE".to_owned(),
                "node label  KEY-" => "node label n1 KEY-".to_owned(),
                line => format!("{line}{rest}"),
            };
            let read = Cli::try_parse_from(words(&format!("skein {line}")));
            assert!(read.as_ref().err().is_none_or(|error| !error.use_stderr()), "{line}: {read:?}");
        }
    }

    #[test]
    fn compatible_docker_flags_are_accepted() {
        for line in [
            "stack deploy -c compose.yaml --with-registry-auth --detach=false shop",
            "stack deploy --resolve-image always -c compose.yaml -d shop",
            "service update --with-registry-auth --image nginx:1.28 web",
            "service update --env-add A=1 --label-add a=b --constraint-add node.labels.a==b web",
            "service scale --detach=true web=3",
        ] {
            assert!(Cli::try_parse_from(words(&format!("skein {line}"))).is_ok(), "{line}");
        }
    }
}
