//! The command-line definition: global options and exit codes. See `help` for the list of commands.
//!
//! Invariant: an invalid flag or value exits with code 64 and a message that lists what is allowed. Help exits with
//! code 0.

pub mod help;

use std::time::Duration;

use clap::{Args, Parser};
use clap_complete::ArgValueCompleter;
use skein_output::OutputFormat;

use crate::{command::Command, completion};

#[derive(Debug, Parser)]
#[command(
    name = "skein",
    version,
    about = "Run containers on a cluster of machines",
    long_about = "Run containers on a cluster of machines.\n\nskein sends each request to one of the masters. If that \
                  master is unreachable, skein tries the next one. Retries are safe, because the cluster applies each \
                  change only once.",
    after_help = "\
Exit codes:
  0   success
  1   failure
  2   accepted but not completed: timed out, rolled back, paused, or waiting for promotion
  64  invalid usage, or an error in an input file
  69  no master is reachable",
    max_term_width = 110,
    disable_help_subcommand = true
)]
pub struct Cli {
    #[command(flatten)]
    pub global: GlobalOptions,
    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalOptions {
    /// Master addresses, tried in order; the default port is 7070 [env: SKEIN_MASTERS]
    ///
    /// Without this option, skein uses SKEIN_MASTERS, then the current context (see skein context), then the master on
    /// this machine: its socket in /run/skein if you have access to it, otherwise 127.0.0.1:7070. Credentials come from
    /// skein login, or from SKEIN_TOKEN and SKEIN_CLUSTER_PIN.
    #[arg(long, short = 'm', global = true, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub master: Vec<String>,
    /// Context to use (see skein context) [env: SKEIN_CONTEXT]
    #[arg(
        add = ArgValueCompleter::new(completion::contexts),
        long,
        global = true,
        value_name = "NAME",
        conflicts_with = "master"
    )]
    pub context: Option<String>,
    /// Output format
    #[arg(
        long,
        short,
        global = true,
        value_enum,
        default_value_t,
        value_name = "FORMAT",
        hide_possible_values = false
    )]
    pub output: OutputFormat,
    /// How long to retry when the masters are unreachable or have no leader
    #[arg(long, global = true, value_name = "DURATION", default_value = "60s", value_parser = humantime::parse_duration)]
    pub timeout: Duration,
    /// Print only results and errors; in lists, print only names
    #[arg(long, short, global = true)]
    pub quiet: bool,
    /// Read from any master, even without a leader; results may be stale
    #[arg(long, global = true)]
    pub stale: bool,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use clap::error::ErrorKind;
    use skein_sources::{
        command_reference::add_program,
        commands::{self, ShownCommand},
        generated_page::GeneratedPage,
    };

    use super::*;

    #[test]
    fn the_command_tree_is_consistent() {
        Cli::command().debug_assert();
    }

    /// Every command has a help text and, unless it is trivial, an example.
    #[test]
    fn every_command_has_help_and_examples() {
        let mut open = vec![Cli::command()];
        while let Some(command) = open.pop() {
            let name = command.get_name().to_owned();
            assert!(command.get_about().is_some(), "{name} has no summary");
            let has_children = command.get_subcommands().next().is_some();
            let example = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(has_children || example.contains("skein "), "{name} has no example");
            for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
                let id = argument.get_id();
                assert!(
                    argument.get_help().is_some() || *id == "help" || *id == "version",
                    "{name} {id} has no help"
                );
            }
            open.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn documented_commands_parse() {
        let mut cli = Cli::command();
        let refusal = |shown: &ShownCommand| {
            let error = match shown.is_complete {
                true => cli.try_get_matches_from_mut(&shown.words).err()?,
                // In `--to N`, the N is a placeholder for a value.
                false => cli.try_get_matches_from_mut(shown.with_help()).err().filter(|error| {
                    !matches!(error.kind(), ErrorKind::ValueValidation | ErrorKind::InvalidValue)
                })?,
            };
            let text = error.to_string();
            text.starts_with("error").then(|| shown.refused_with(&text))
        };
        let commands = commands::of_program("skein");
        assert!(commands.len() > 150, "only {} commands were found", commands.len());
        let refused: Vec<String> = commands.iter().filter_map(refusal).collect();
        assert!(refused.is_empty(), "{}", refused.join("\n"));
    }

    #[test]
    fn generated_command_reference_is_current() {
        let mut page = GeneratedPage::new("Command reference", "the `--help` texts of `skein`");
        page.markdown(
            "The options in the first section apply to every command. [The skein command](cli.md) explains\n\
             connections, output formats and exit codes.",
        );
        add_program(&mut page, Cli::command());
        page.assert_matches("docs/reference/commands.md");
    }

    #[test]
    fn a_rehearsal_excludes_the_flags_that_act_outside_the_deployment() {
        let is_read =
            |flags: &str| Cli::try_parse_from(format!("skein compose up {flags}").split(' ')).is_ok();
        assert!(is_read("-d --rehearse --keep-failed") && !is_read("--keep-failed"));
        for flag in ["--move-home", "--no-recreate", "--no-start", "--watch"] {
            assert!(is_read(flag) && !is_read(&format!("--rehearse {flag}")), "{flag}");
        }
    }

    #[test]
    fn parses_pool_commands() {
        let is_read = |line: &str| Cli::try_parse_from(line.split_whitespace()).is_ok();
        for line in [
            "skein pool apply -f pools.yaml --dry-run",
            "skein pools ls",
            "skein pool inspect burst -o json",
            "skein pool scale burst 3 --for 2h",
            "skein pool scale burst --release",
            "skein pool history burst --limit 5",
            "skein pool simulate -f pools.yaml --scale web=40",
            "skein pool rm burst --force",
        ] {
            assert!(is_read(line), "{line}");
        }
        for line in [
            "skein pool scale burst",
            "skein pool scale burst 3 --release",
            "skein pool simulate --scale web",
        ] {
            assert!(!is_read(line), "{line}");
        }
    }

    #[test]
    fn parses_access_commands() {
        let is_read = |line: &str| Cli::try_parse_from(line.split_whitespace()).is_ok();
        for line in [
            "skein cluster join-token node --uses 3 --valid-for 2h",
            "skein cluster join-token node --node n4",
            "skein cluster join-token master",
            "skein login skl_x@m1:7070,m2:7070 --context prod",
            "skein user add anna --role deployer --stack shop --stack blog* --allow bind-mounts",
            "skein users ls",
            "skein user login anna",
            "skein token create ci --note pipeline --valid-for 30d",
            "skein token rm 00070e151c23 01070e151c23",
            "skein secret set db_password ./password",
            "skein secrets ls -o json",
        ] {
            assert!(is_read(line), "{line}");
        }
        for line in [
            "skein cluster join-token",
            "skein cluster join-token master --uses 3",
            "skein user add anna",
            "skein user add anna --role root",
            "skein secret set",
        ] {
            assert!(!is_read(line), "{line}");
        }
    }

    #[test]
    fn parses_alert_commands() {
        let fits = |line: &&str| Cli::try_parse_from(line.split_whitespace()).is_ok();
        let lines = [
            "skein alert ls --firing severity=critical",
            "skein alert rules NodeDown",
            "skein alert apply -f alerts.yaml --dry-run",
            "skein alert config",
            "skein alert test pager",
            "skein alert silence add node=n1 --for 2h --comment disks",
            "skein alert silence ls --active",
            "skein alert silence expire 0a1b2c3d4e5f6",
        ];
        assert_eq!(lines.iter().find(|line| !fits(line)), None);
        let wrong = ["skein alert silence add --for 2h", "skein alert silence add node=n1"];
        assert_eq!(wrong.iter().find(|line| fits(line)), None);
    }

    #[test]
    fn parses_volume_commands() {
        let fits = |line: &&str| Cli::try_parse_from(line.split_whitespace()).is_ok();
        let lines = [
            "skein volumes ls --node n1",
            "skein volume backup db",
            "skein volume backups",
            "skein volume restore db.1 --to n3 --at 2026-01-31T12:00:00Z",
            "skein volume copy data copy",
            "skein volume copy data data --node n1 --to n3 --while-used",
        ];
        assert_eq!(lines.iter().find(|line| !fits(line)), None);
        let wrong =
            ["skein volume restore db.1 --cancel --to n3", "skein volume backup", "skein volume copy data"];
        assert_eq!(wrong.iter().find(|line| fits(line)), None);
    }

    #[test]
    #[allow(clippy::too_many_lines)] // A table.
    fn parses_valid_command_lines_and_rejects_invalid_ones() {
        for line in [
            "skein",
            "skein apply -f compose.yaml",
            "skein apply -f - --name shop --prune --dry-run",
            "skein stack deploy -c compose.yaml demo",
            "skein stack deploy -c a.yaml -c b.yaml demo",
            "skein stack config -c a.yaml -c b.yaml",
            "skein plan -f a.yaml -c b.yaml --prune",
            "skein stack deploy --prune --detach -c compose.yaml demo",
            "skein stack ls -o json",
            "skein service ls --watch",
            "skein services ls -o wide",
            "skein service ps demo_web --watch -o json",
            "skein service scale demo_web=9 demo_db=1 --wait-timeout 30s",
            "skein service rm a b",
            "skein service update a --image b:2 --env A=1 --detach",
            "skein service rollback a --to 3",
            "skein service history a -o json",
            "skein service promote a",
            "skein service pause a",
            "skein service resume a",
            "skein job ls --watch",
            "skein job run shop_backup --detach",
            "skein job suspend a b",
            "skein jobs resume a",
            "skein job history a -o json",
            "skein service ls --runs",
            "skein node drain n2 --detach",
            "skein node label n1 zone=a disk-",
            "skein node rm n1 --force",
            "skein logs -f demo_web --tail 10 --since 5m --no-prefix",
            "skein events -w --subject web",
            "skein cp shop_web.3:/etc/hosts -",
            "skein port-forward shop_web 8080:80 :9090 --address 0.0.0.0",
            "skein cluster status",
            "skein cluster config --set scheduling.strategy=binpack --unset scheduling.preemption_gap",
            "skein rebalance --dry-run --service shop_web",
            "skein rebalance --consolidate --detach",
            "skein rebalance --stop",
            "skein cluster add-master m4 --api-address h:7070 --cluster-address h:7071",
            "skein cluster transfer-leadership m2",
            "skein top",
            "skein top nodes --watch",
            "skein metrics query sum(skein_node_up) --since 1h --step 30s",
            "skein metrics ls cpu",
            "skein completions bash",
            "skein context use prod",
            "skein version --client",
            "skein --master a,b:7080 node ls",
            "skein node ls --master a --timeout 5s -q",
        ] {
            let words: Vec<&str> = line.split_whitespace().collect();
            assert!(Cli::try_parse_from(&words).is_ok(), "{line}");
        }
        for line in [
            "skein serve",
            "skein apply",
            "skein stack deploy demo",
            "skein service scale",
            "skein service scale web",
            "skein service scale web=many",
            "skein node ls -o xml",
            "skein node ls --timeout soon",
            "skein logs",
            "skein metrics query",
            "skein rebalance --stop --dry-run",
            "skein node ls --master a --context b",
        ] {
            let words: Vec<&str> = line.split_whitespace().collect();
            assert!(Cli::try_parse_from(&words).is_err(), "{line}");
        }
    }
}
