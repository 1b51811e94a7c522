//! Describes commands and exec requests for the audit log. See `server/audit.rs` for the log itself.

use skein_common::service::rollout::RolloutControl;
use skein_master_state::{
    ClusterState, CommandKind,
    access::{AccessCommand, TokenKind},
    certificates::CertificateCommand,
    maintenance::MaintenanceCommand,
    networks::NetworkCommand,
    workloads::{
        images::ImageCommand,
        lifecycle::{StackAction, StackCommand},
    },
};
use skein_proto::v1::{self, exec_start::ConnectTo};

use crate::current_call::CallDetails;

pub(super) fn of_command(details: &mut CallDetails, state: &ClusterState, kind: &CommandKind) {
    details.object = object(state, kind).unwrap_or_default();
    match kind {
        CommandKind::Access(AccessCommand::SetUser { user }) => details.granted = Some(user.clone()),
        CommandKind::Access(AccessCommand::CreateToken { token }) => {
            details.action = match &token.kind {
                TokenKind::Login { user } => format!("allow login as {user}"),
                TokenKind::Api { user } => format!("allow API access as {user}"),
                TokenKind::Node { name, .. } if name.is_empty() => "allow joining as any node".to_owned(),
                TokenKind::Node { name, .. } => format!("allow joining as node {name}"),
                TokenKind::Master => "allow joining as a master".to_owned(),
            };
        }
        CommandKind::ControlRollout { control, .. } => {
            details.action = String::from(match control {
                RolloutControl::Pause => "pause",
                RolloutControl::Resume => "resume",
                RolloutControl::Promote => "promote",
                RolloutControl::Undo { .. } | RolloutControl::Revert { .. } => "roll back",
            });
        }
        CommandKind::ControlStack(command) => details.action = stack_action(command),
        CommandKind::DeployStack(deploy) => {
            let action = deploy.info.restores.map(|number| format!("roll back to deployment {number}"));
            details.action = action.unwrap_or_else(|| "deploy".to_owned());
        }
        CommandKind::RunOneOff { one_off, .. } => {
            details.command = match one_off.own_job() {
                Some(job) => [job.container.entrypoint, job.container.command].concat(),
                None => [&one_off.entrypoint[..], &one_off.process.command].concat(),
            };
        }
        CommandKind::SetOwner { stacks, .. } => {
            details.action = match stacks {
                Some(stacks) if stacks.is_empty() => "reserve for operators".to_owned(),
                Some(stacks) => {
                    format!("assign to stacks [{}]", Vec::from_iter(stacks.iter().cloned()).join(", "))
                }
                None => "release".to_owned(),
            };
        }
        _ => {}
    }
}

fn stack_action(command: &StackCommand) -> String {
    let mut words = vec![command.action.verb()];
    words.extend(command.services.iter().map(String::as_str));
    if let StackAction::Remove(options) = &command.action
        && !options.volumes.is_empty()
    {
        words.push("with volumes");
        words.extend(options.volumes.iter().map(String::as_str));
    }
    words.join(" ")
}

/// Environment variables and input are omitted, because they are the way to pass a password.
pub(crate) fn of_exec(details: &mut CallDetails, start: &v1::ExecStart) {
    details.object.clone_from(&start.target);
    details.dry_run = start.check_access;
    match &start.connect_to {
        None => details.command.clone_from(&start.command),
        Some(ConnectTo::Port(port)) => details.action = format!("connect to port {port}"),
        Some(ConnectTo::ReadPath(path)) => details.action = format!("read {path}"),
        Some(ConnectTo::WritePath(path)) => details.action = format!("write {path}"),
        Some(ConnectTo::MainProcess(_)) => details.action = "attach".to_owned(),
        Some(ConnectTo::Paused(true)) => details.action = "pause".to_owned(),
        Some(ConnectTo::Paused(false)) => details.action = "unpause".to_owned(),
        Some(ConnectTo::Signal(_)) => details.action = "send a signal".to_owned(),
        Some(ConnectTo::Processes(_)) => details.action = "list processes".to_owned(),
        Some(ConnectTo::Detached(detached)) => details.command.clone_from(&detached.command),
    }
}

fn object(state: &ClusterState, kind: &CommandKind) -> Option<String> {
    Some(match kind {
        CommandKind::CreateService { spec, .. } => format!("service {}", spec.name),
        CommandKind::UpdateService { id, .. }
        | CommandKind::ScaleService { id, .. }
        | CommandKind::DeleteService { id, .. }
        | CommandKind::ControlRollout { id, .. }
        | CommandKind::RunJob { id, .. }
        | CommandKind::RunOneOff { id, .. }
        | CommandKind::RestartInstance { id, .. }
        | CommandKind::ControlSchedule { id, .. }
        | CommandKind::Rebalance { service: Some(id), .. } => {
            format!("service {}", state.service(*id)?.spec.name)
        }
        CommandKind::DeployStack(deploy) => format!("stack {}", deploy.stack),
        CommandKind::ControlStack(command) => format!("stack {}", command.stack),
        CommandKind::CreateConfig { spec, .. } => format!("config {}", spec.name),
        CommandKind::Image(ImageCommand::Register { spec, .. }) => format!("image {}", spec.reference),
        CommandKind::Image(
            ImageCommand::Delete { reference, .. } | ImageCommand::Remember { reference, .. },
        ) => format!("image {reference}"),
        CommandKind::DeleteConfig { id } => format!("config {}", state.config(*id)?.spec.name),
        CommandKind::Maintenance(
            MaintenanceCommand::Queue { nodes, .. } | MaintenanceCommand::Cancel { nodes },
        ) => {
            format!("nodes {}", nodes.iter().map(|id| state.node_name(*id)).collect::<Vec<_>>().join(", "))
        }
        CommandKind::Maintenance(MaintenanceCommand::LeaveTraffic { node: id })
        | CommandKind::UpdateNode { id, .. }
        | CommandKind::AbandonNode { id, .. }
        | CommandKind::DeleteNode { id, .. } => {
            format!("node {}", state.node_name(*id))
        }
        CommandKind::CreatePool { spec, .. } | CommandKind::UpdatePool { spec, .. } => {
            format!("pool {}", spec.name)
        }
        CommandKind::ScalePool { id, .. }
        | CommandKind::ControlPool { id, .. }
        | CommandKind::DeletePool { id, .. } => {
            format!("pool {}", state.pool(*id)?.spec.name)
        }
        CommandKind::SetOwner { kind, name, .. } => format!("{kind} {name}"),
        CommandKind::Certificate(CertificateCommand::Renew { host }) => format!("certificate {host}"),
        CommandKind::Network(NetworkCommand::Create { name, .. } | NetworkCommand::Delete { name }) => {
            format!("network {name}")
        }
        CommandKind::CreateSilence { silence } => format!("silence {}", silence.id),
        CommandKind::ExpireSilence { id } => format!("silence {id}"),
        CommandKind::Access(command) => match command {
            AccessCommand::SetUser { user } => format!("user {}", user.name),
            AccessCommand::DeleteUser { name } => format!("user {name}"),
            AccessCommand::CreateToken { token } => format!("token {}", token.digest.short()),
            AccessCommand::RevokeToken { digest } => format!("token {}", digest.short()),
            AccessCommand::SetSecret { name, .. } | AccessCommand::DeleteSecret { name } => {
                format!("secret {name}")
            }
            AccessCommand::ReplaceClusterKey { new, .. } => format!("cluster key {}", new.short()),
            _ => return None,
        },
        _ => return None,
    })
}
