//! `skein completions`: prints a shell completion script for commands, options and names.

use crate::{completion, failure::Result, terminal::Terminal};

/// Generate a shell completion script
///
/// The script completes commands and options. In bash, zsh and fish, it also queries the cluster to complete the names
/// of services, nodes, stacks, configs, pools, jobs and instances.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein completions bash > /etc/bash_completion.d/skein
  skein completions zsh > \"${fpath[1]}/_skein\"
  skein completions fish > ~/.config/fish/completions/skein.fish")]
pub struct CompletionsArgs {
    /// Shell to generate the script for
    pub shell: clap_complete::Shell,
}

/// # Errors
/// When standard output cannot be written.
pub fn run(terminal: &Terminal, mut skein: clap::Command, args: &CompletionsArgs) -> Result<()> {
    let script = completion::script(args.shell).unwrap_or_else(|| {
        let mut script = Vec::new();
        clap_complete::generate(args.shell, &mut skein, "skein", &mut script);
        String::from_utf8_lossy(&script).into_owned()
    });
    Ok(terminal.print(&script)?)
}
