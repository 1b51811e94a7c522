//! `skein owner`: shows and changes which stack a name belongs to.

use clap_complete::ArgValueCompleter;
use skein_output::owner::ownership;
use skein_proto::v1::{NameKind, Owner};

use crate::{app::App, command::each, completion, failure::Result};

/// Manage which stacks own hosts, ports, volumes and other names
#[derive(Debug, clap::Subcommand)]
pub enum OwnerCommand {
    /// List names and the stacks that own them
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  skein owner ls host\n  skein owner ls --stack shop"
    )]
    Ls {
        /// Show only names of this kind
        #[arg(value_enum)]
        kind: Option<KindArg>,
        /// Show only the names of this stack
        #[arg(long, add = ArgValueCompleter::new(completion::stacks))]
        stack: Option<String>,
    },
    /// Assign a name to a stack, or share it between stacks
    ///
    /// This replaces the current owners. Services that already use the name keep it.
    #[command(after_help = "\
Examples:
  skein owner set host www.example.com --stack shop --stack blog
  skein owner set volume pgdata --stack shop
  skein owner set port 9100/tcp --reserve")]
    Set {
        /// What the name refers to
        #[arg(value_enum)]
        kind: KindArg,
        /// The name; for backups, the name of their service
        name: String,
        /// Stack whose deployers can use the name; can be repeated
        #[arg(long, required_unless_present = "reserve", add = ArgValueCompleter::new(completion::stacks))]
        stack: Vec<String>,
        /// Allow only operators to use the name
        #[arg(long, conflicts_with = "stack")]
        reserve: bool,
    },
    /// Release names, so that other stacks can claim them
    ///
    /// No data is deleted. A name that a service still uses returns to the stack of that service.
    #[command(visible_alias = "remove", after_help = "Example:\n  skein owner rm host old.example.com")]
    Rm {
        /// What the names refer to
        #[arg(value_enum)]
        kind: KindArg,
        /// Names to release
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// List names and settings that deployers could not create again
    ///
    /// Existing services keep these and can still be updated. An operator added them, or they predate an upgrade.
    #[command(after_help = "Example:\n  skein owner check")]
    Check,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum KindArg {
    Service,
    Config,
    Secret,
    Volume,
    Backup,
    Host,
    Network,
    Port,
}

impl From<KindArg> for NameKind {
    fn from(kind: KindArg) -> Self {
        match kind {
            KindArg::Service => Self::Service,
            KindArg::Config => Self::Config,
            KindArg::Secret => Self::Secret,
            KindArg::Volume => Self::Volume,
            KindArg::Backup => Self::Backup,
            KindArg::Host => Self::Host,
            KindArg::Network => Self::Network,
            KindArg::Port => Self::Port,
        }
    }
}

pub async fn run(app: &App, command: OwnerCommand) -> Result<()> {
    match command {
        OwnerCommand::Ls { kind, stack } => {
            let mut owners = app.api.owners().await?;
            owners.retain(|owner| kind.is_none_or(|kind| owner.kind() == kind.into()));
            owners.retain(|owner| stack.as_ref().is_none_or(|stack| owner.stacks.contains(stack)));
            owners.sort_by(|a, b| (a.kind, &a.name).cmp(&(b.kind, &b.name)));
            app.print_list(&owners)
        }
        OwnerCommand::Set { kind, name, stack, .. } => {
            let kind = NameKind::from(kind).into();
            let before = app.api.owners().await?;
            let owner = app.api.set_owner(Owner { kind, name, stacks: stack, ..Default::default() }).await?;
            for note in assignment_notes(&before, &owner) {
                app.terminal.note(&note);
            }
            app.print_done(&owner, &ownership(&owner))
        }
        OwnerCommand::Rm { kind, names } => each(app, &names, |name| async move {
            app.report(&match app.api.delete_owner(kind.into(), name.clone()).await? {
                Some(owner) => format!("{}, because it is still in use\n", ownership(&owner)),
                None => format!("{name} released\n"),
            })
        })
        .await
        .map(drop),
        OwnerCommand::Check => {
            let mut exemptions = app.api.exemptions().await?;
            if exemptions.is_empty() && app.is_table() {
                return app.report("deployers can recreate everything in their stacks\n");
            }
            exemptions.sort_by(|a, b| (&a.object, &a.denial).cmp(&(&b.object, &b.denial)));
            app.print_list(&exemptions)
        }
    }
}

/// Points out likely mistakes: a stack that loses the name, and one that may be misspelled.
fn assignment_notes(before: &[Owner], owner: &Owner) -> Vec<String> {
    let previous = before.iter().filter(|old| old.kind == owner.kind && old.name == owner.name);
    let removed = previous.flat_map(|old| &old.stacks).filter(|stack| !owner.stacks.contains(stack));
    let unknown = owner.stacks.iter().filter(|stack| !before.iter().any(|old| old.stacks.contains(stack)));
    removed
        .map(|stack| format!("{} no longer belongs to {stack}; services that use it keep it", owner.name))
        .chain(unknown.map(|stack| format!("the stack {stack} does not exist yet")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_reports_removed_and_unknown_stacks() {
        let owner = |stack: &str| Owner {
            name: "a".to_owned(),
            stacks: vec![stack.to_owned()],
            ..Default::default()
        };
        assert!(assignment_notes(&[owner("shop")], &owner("shop")).is_empty());
        assert_eq!(
            assignment_notes(&[owner("shop")], &owner("blgo")),
            [
                "a no longer belongs to shop; services that use it keep it",
                "the stack blgo does not exist yet"
            ]
        );
    }
}
