//! `skein cluster`: manages the masters, and the settings of the whole cluster.

mod config;
pub mod create;
mod entry_point;
mod join;
mod key;
mod secure;
mod status;

use clap_complete::ArgValueCompleter;
use skein_proto::v1::{AddMasterRequest, RemoveMasterResponse};

use crate::{app::App, completion, failure::Result};

/// Manage masters and cluster settings
#[derive(Debug, clap::Subcommand)]
pub enum ClusterCommand {
    Create(create::CreateArgs),
    Status(StatusArgs),
    AddMaster(AddArgs),
    RemoveMaster(RemoveArgs),
    TransferLeadership(TransferArgs),
    #[command(subcommand)]
    JoinToken(join::JoinTokenCommand),
    Ca(CaArgs),
    Secure(secure::SecureArgs),
    RotateKey(key::RotateArgs),
    Lock(key::LockArgs),
    Unlock(key::UnlockArgs),
    Config(config::ClusterConfigArgs),
    #[command(subcommand)]
    EntryPoint(entry_point::EntryPointCommand),
}

/// Show the masters, the leader, and any masters that are lagging or unreachable
///
/// skein queries each master directly, so this command works even without a leader.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein cluster status\n  skein cluster status -o json")]
pub struct StatusArgs {}

/// Print the CA certificate that clients use to verify the masters
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  skein cluster ca > ca.pem
  grpcurl -cacert ca.pem -H 'authorization: Bearer skt_...' 10.0.0.1:7070 list")]
pub struct CaArgs {}

/// Add a master to the cluster
///
/// Start the new master without --initial-masters first. It replicates the log as a learner and is promoted to a voter
/// once it has caught up.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  skein cluster add-master m4 --api-address 10.0.0.4:7070 --cluster-address 10.0.0.4:7071")]
pub struct AddArgs {
    /// Name that the master was started with
    pub name: String,
    /// API address of the new master
    #[arg(long, value_name = "HOST:PORT")]
    pub api_address: String,
    /// Address at which the other masters can reach it
    #[arg(long, value_name = "HOST:PORT")]
    pub cluster_address: String,
}

/// Remove a master from the cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein cluster remove-master m3")]
pub struct RemoveArgs {
    /// Name of the master
    #[arg(add = ArgValueCompleter::new(completion::masters))]
    pub name: String,
}

/// Transfer leadership to another master
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein cluster transfer-leadership           transfer to the most up-to-date master
  skein cluster transfer-leadership m2")]
pub struct TransferArgs {
    /// Name of the new leader [default: the most up-to-date master]
    #[arg(default_value = "", hide_default_value = true, add = ArgValueCompleter::new(completion::masters))]
    pub to: String,
}

/// # Errors
/// When the command fails.
pub async fn run(app: &App, command: ClusterCommand) -> Result<()> {
    match command {
        // It has already run, because it does not need a master.
        ClusterCommand::Create(_) => Ok(()),
        ClusterCommand::Status(_) => status::run(app).await,
        ClusterCommand::JoinToken(args) => join::run(app, args).await,
        ClusterCommand::Secure(args) => secure::run(app, &args).await,
        ClusterCommand::RotateKey(_) => key::rotate(app).await,
        ClusterCommand::Lock(args) => key::lock(app, &args).await,
        ClusterCommand::Unlock(_) => key::unlock(app).await,
        ClusterCommand::Ca(_) => Ok(app.terminal.print(&app.api.authority().await?)?),
        ClusterCommand::Config(args) => config::run(app, &args).await,
        ClusterCommand::EntryPoint(command) => entry_point::run(app, command).await,
        ClusterCommand::AddMaster(args) => {
            let request = AddMasterRequest {
                name: args.name.clone(),
                api_address: args.api_address,
                cluster_address: args.cluster_address,
            };
            app.api.add_master(request).await?;
            app.report(&format!("{} is now a voting member\n", args.name))
        }
        ClusterCommand::RemoveMaster(args) => {
            app.report(&removal_report(&args.name, &app.api.remove_master(&args.name).await?))
        }
        ClusterCommand::TransferLeadership(args) => {
            let leader = app.api.transfer_leadership(&args.to).await?;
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
