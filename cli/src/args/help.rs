//! The top-level help, which lists the commands in groups. clap has no such groups.

use std::fmt::Write as _;

use clap::CommandFactory as _;

use crate::args::Cli;

/// Every visible command is in exactly one group.
const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Common commands",
        &["compose", "stack", "service", "logs", "exec", "top", "events", "node", "console", "doctor"],
    ),
    ("Setup commands", &["init", "join", "leave", "up", "down"]),
    ("Workload commands", &["plan", "apply", "job", "instance", "run", "attach", "cp", "port-forward"]),
    ("Resource commands", &["image", "volume", "network", "config", "secret", "certificate"]),
    (
        "Monitoring commands",
        &["alert", "metrics", "explain", "balance", "autoscale", "recommend", "simulate"],
    ),
    ("Cluster commands", &["cluster", "pool", "rebalance", "backup", "recovery", "operation"]),
    ("Access commands", &["login", "logout", "whoami", "context", "user", "token", "owner"]),
    ("Other commands", &["completions", "version"]),
];

/// The definition of `skein`, with the groups in its help.
pub fn grouped() -> clap::Command {
    let skein = Cli::command();
    let mut groups = String::new();
    for (title, names) in GROUPS {
        let _ = writeln!(groups, "{title}:");
        for command in names.iter().filter_map(|name| skein.find_subcommand(name)) {
            let summary = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(groups, "  {:<14}{summary}", command.get_name());
        }
        groups.push('\n');
    }
    skein.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}Global options:\n{{options}}{{after-help}}\n\n\
         Run skein COMMAND --help for a command's options and examples.\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let skein = Cli::command();
        let visible = skein.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<_> = visible.map(clap::Command::get_name).collect();
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, commands, "list each command once in GROUPS");
    }
}
