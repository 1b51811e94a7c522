//! `skein cluster`: manages the masters, and the settings of the whole cluster.

mod config;
pub mod create;
mod entry_point;
mod join;
mod key;
mod secure;
mod status;
mod upgrade;

use clap_complete::ArgValueCompleter;
use skein_proto::v1::{AddMasterRequest, RemoveMasterResponse};

use crate::{app::App, completion, failure::Result};

/// Manage masters and cluster settings
#[derive(Debug, clap::Subcommand)]
pub enum ClusterCommand {
    Create(create::CreateArgs),
    Upgrade(upgrade::UpgradeArgs),
    /// Show the masters, the leader, and any masters that are lagging or unreachable
    ///
    /// skein queries each master directly, so this command works even without a leader.
    #[command(after_help = "Examples:\n  skein cluster status\n  skein cluster status -o json")]
    Status,
    /// Add a master to the cluster
    ///
    /// Start the new master without --initial-masters first. It replicates the log as a learner and is promoted to a
    /// voter once it has caught up.
    #[command(after_help = "\
Example:
  skein cluster add-master m4 --api-address 10.0.0.4:7070 --cluster-address 10.0.0.4:7071")]
    AddMaster {
        /// Name that the master was started with
        name: String,
        /// API address of the new master
        #[arg(long, value_name = "HOST:PORT")]
        api_address: String,
        /// Address at which the other masters can reach it
        #[arg(long, value_name = "HOST:PORT")]
        cluster_address: String,
    },
    /// Remove a master from the cluster
    #[command(after_help = "Example:\n  skein cluster remove-master m3")]
    RemoveMaster {
        /// Name of the master
        #[arg(add = ArgValueCompleter::new(completion::masters))]
        name: String,
    },
    /// Transfer leadership to another master
    #[command(after_help = "\
Examples:
  skein cluster transfer-leadership           transfer to the most up-to-date master
  skein cluster transfer-leadership m2")]
    TransferLeadership {
        /// Name of the new leader [default: the most up-to-date master]
        #[arg(default_value = "", hide_default_value = true, add = ArgValueCompleter::new(completion::masters))]
        to: String,
    },
    #[command(subcommand)]
    JoinToken(join::JoinTokenCommand),
    /// Print the CA certificate that clients use to verify the masters
    #[command(after_help = "\
Example:
  skein cluster ca > ca.pem
  grpcurl -cacert ca.pem -H 'authorization: Bearer skt_...' 10.0.0.1:7070 list")]
    Ca,
    Secure(secure::SecureArgs),
    /// Rotate the cluster key shared by all masters
    ///
    /// Rotate the key if someone who should no longer have access has a copy. Nothing is restarted, and logins remain
    /// valid. All masters must be running.
    #[command(after_help = "Example:\n  skein cluster rotate-key")]
    RotateKey,
    /// Lock the cluster key stored on the masters' disks
    ///
    /// Prints an unlock key. From then on, a master that starts waits until you provide that key with skein cluster
    /// unlock. A stolen disk cannot be read without it.
    #[command(after_help = "\
Examples:
  skein cluster lock               print a new unlock key and invalidate the old one
  skein cluster lock --off         let masters start without an unlock key")]
    Lock {
        /// Disable locking, so that masters start without an unlock key
        #[arg(long)]
        off: bool,
    },
    /// Unlock the master on this machine
    ///
    /// Run this command as root on the master's machine. It prompts for the unlock key that skein cluster lock printed.
    #[command(after_help = "\
Examples:
  skein cluster unlock
  skein cluster unlock < unlock-key")]
    Unlock,
    Config(config::ClusterConfigArgs),
    #[command(subcommand)]
    EntryPoint(entry_point::EntryPointCommand),
}

pub async fn run(app: &App, command: ClusterCommand) -> Result<()> {
    match command {
        // It has already run, because it does not need a master.
        ClusterCommand::Create(_) => Ok(()),
        ClusterCommand::Upgrade(args) => Box::pin(upgrade::run(app, &args)).await,
        ClusterCommand::Status => status::run(app).await,
        ClusterCommand::JoinToken(args) => join::run(app, args).await,
        ClusterCommand::Secure(args) => secure::run(app, &args).await,
        ClusterCommand::RotateKey => key::rotate(app).await,
        ClusterCommand::Lock { off } => key::lock(app, off).await,
        ClusterCommand::Unlock => key::unlock(app).await,
        ClusterCommand::Ca => Ok(app.terminal.print(&app.api.authority().await?)?),
        ClusterCommand::Config(args) => config::run(app, &args).await,
        ClusterCommand::EntryPoint(command) => entry_point::run(app, command).await,
        ClusterCommand::AddMaster { name, api_address, cluster_address } => {
            let request = AddMasterRequest { name: name.clone(), api_address, cluster_address };
            app.api.add_master(request).await?;
            app.report(&format!("{name} is now a voting member\n"))
        }
        ClusterCommand::RemoveMaster { name } => {
            app.report(&removal_report(&name, &app.api.remove_master(&name).await?))
        }
        ClusterCommand::TransferLeadership { to } => {
            let leader = app.api.transfer_leadership(&to).await?;
            app.report(&format!("{leader} is the leader\n"))
        }
    }
}

/// The name may be mistyped, and the user must then not stop the intended master.
fn removal_report(name: &str, response: &RemoveMasterResponse) -> String {
    if response.removed {
        return format!("{name} is no longer a member; you can stop its process\n");
    }
    let names: Vec<_> = response.members.iter().map(|member| member.name.as_str()).collect();
    format!("no master is named {name}; the masters are: {}\n", names.join(", "))
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::Member;

    use super::*;

    #[test]
    fn removing_an_unknown_master_lists_the_members() {
        let members = vec![Member { name: "m3".to_owned(), ..Default::default() }];
        let report = removal_report("m33", &RemoveMasterResponse { members, removed: false });
        assert_eq!(report, "no master is named m33; the masters are: m3\n");
    }
}
