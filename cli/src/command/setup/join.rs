//! `skein join`: adds this machine to a cluster, in the role that the token allows.
//!
//! Invariant: the cluster checks the token and the name before anything on this machine changes.

mod node_args;

use std::time::Duration;

use skein_common::access::Digest;
use skein_output::{
    check::{CheckResult, CheckStatus},
    text,
};
use skein_proto::v1::{CheckJoinResponse, MemberRole, TokenKind};
use skein_security::{TokenPurpose, TokenText};
use tokio::net::TcpStream;
use tonic::Code;

use crate::{
    api::ApiClient,
    connection::{ClientCredentials, MasterProblem},
    failure::{Failure, Result},
    host::{
        address,
        checks::{self, MachineRoles},
        docker::DockerEndpoint,
        ranges,
        setup::{MachineArgs, MachineSetup},
        unit::Installation,
    },
    target,
    terminal::Terminal,
};

const NEW_TOKEN: &str =
    "next: on a master, run skein cluster join-token node, or skein cluster join-token master";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Add this machine to a cluster
///
/// A node token makes the machine a node. A master token makes it a master and a node. Checks the machine, writes the
/// settings in /etc/skein, enables the systemd units, and waits until they are ready. Requires root and the Skein
/// package. It is safe to repeat, and skein leave undoes it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein join skj_...@10.0.0.1:7070
  skein join skj_...@10.0.0.1:7070 --name n4 --address 10.0.0.4")]
pub struct JoinArgs {
    /// The value printed by skein init or skein cluster join-token
    #[arg(value_name = "TOKEN@HOST:PORT", env = "SKEIN_JOIN", hide_env_values = true)]
    pub token: String,
    #[command(flatten)]
    pub machine: MachineArgs,
    /// Other nodes cannot connect to this one, so it opens the tunnel itself; needs a node token and a routed cluster
    #[arg(long, conflicts_with = "master_only")]
    pub behind_nat: bool,
    #[command(flatten)]
    pub node: node_args::NodeArgs,
}

/// # Errors
/// When the cluster rejects the machine, a check fails, or the machine is not ready in time.
pub async fn run(terminal: &Terminal, timeout: Duration, args: &JoinArgs) -> Result<()> {
    let (token, pin, masters) = parse(&args.token)?;
    let (behind_nat, node) = (args.behind_nat, &args.node);
    let (args, target) = (&args.machine, format!("{token}@{}", masters.join(",")));
    let mut host = Installation::lock()?;
    if host.belongs_elsewhere(pin) {
        return Err(usage!(
            "this machine belongs to another cluster\nnext: run skein leave, then repeat this command"
        ));
    }
    let access = ClientCredentials::encrypted(pin, None).map_err(Failure::Failed)?;
    let api = ApiClient::silent(masters.clone(), access, timeout);
    let (name, has_joined) = (args.name(&host)?, host.has_master() || host.has_node());
    let offer = match api.check_join(token.to_string(), name.clone()).await {
        Ok(offer) => Some(offer),
        // An earlier run may have used the token up.
        Err(Failure::Refused(rejection)) if rejection.code == Code::Unauthenticated && has_joined => {
            terminal.print_stderr("the token is no longer valid; this machine keeps its current role");
            None
        }
        Err(failure) => return Err(explain(failure)),
    };
    let address = own_address(terminal, args.address(&host), &masters)?;
    let master = offer.as_ref().map_or(host.has_master(), |offer| offer.kind() == TokenKind::Master);
    if args.master_only && !master {
        return Err(usage!(
            "--master-only requires a master token\nnext: on a master, run skein cluster join-token master"
        ));
    }
    if behind_nat && master {
        return Err(usage!(
            "a master cannot be behind NAT\nnext: on a master, run skein cluster join-token node"
        ));
    } else if behind_nat {
        host.agent.settings.set("behind-nat", true);
    }
    node.configure(&mut host.agent);
    let routed = offer.as_ref().is_some_and(|offer| !offer.instance_addresses.is_empty());
    let roles = MachineRoles { master, node: !args.master_only, routed };
    let (name, token) =
        offer.as_ref().map_or((name, None), |offer| (offer.name.clone(), Some(target.as_str())));
    let setup =
        MachineSetup { terminal, args, timeout, roles, name, address, token, ranges: None, source: None };
    let mut results = Vec::new();
    if let Some(offer) = &offer {
        let now = text::now();
        results.extend(
            text::instant(offer.now.as_ref()).map(|at| checks::clock_skew(at.since(now).max(now.since(at)))),
        );
        check_name(&setup, &host, offer).await.map_err(Failure::Usage)?;
        if roles.node {
            results.extend(ranges::check_offer(offer));
        }
        results.extend(check_raft_ports(&setup, offer).await);
    }
    setup.run(&mut host, results).await?;
    if master
        && let Ok(status) = host.master_api(timeout).status().await
        && status.members.iter().filter(|member| member.role() == MemberRole::Voter).count() == 2
    {
        terminal.note("next: join a third master; with two, the failure of either one blocks all changes");
    } else {
        terminal.note("next: run skein doctor on a master to check the connections between the nodes");
    }
    Ok(())
}

fn own_address(terminal: &Terminal, given: Option<String>, masters: &[String]) -> Result<String> {
    let routed = || masters.iter().find_map(|master| address::toward(master));
    let address = given.or_else(routed).map_or_else(|| address::choose(terminal), Ok)?;
    if address::is_loopback(&address)
        && !masters.iter().all(|master| address::is_loopback(address::host_of(master)))
    {
        return Err(usage!(
            "other machines cannot reach the loopback address {address}\nnext: pass another --address"
        ));
    }
    Ok(address)
}

fn parse(text: &str) -> Result<(TokenText, Digest, Vec<String>)> {
    let invalid = |cause: &str| usage!("{cause}\n{NEW_TOKEN}");
    let (token, masters) = text
        .trim()
        .split_once('@')
        .ok_or_else(|| invalid("expected the complete skj_...@HOST:PORT value"))?;
    let token = token.parse::<TokenText>().map_err(|error| invalid(&error.to_string()))?;
    let pin = token.pin.filter(|_| token.purpose == TokenPurpose::Join);
    let pin = pin.ok_or_else(|| invalid("this is not a join token, which starts with skj_"))?;
    Ok((token, pin, target::parse(&masters.split(',').map(str::to_owned).collect::<Vec<_>>())?))
}

/// Replaces the usual advice, which is about logins and contexts.
fn explain(failure: Failure) -> Failure {
    match failure {
        Failure::Refused(rejection) if rejection.reason == "INVALID_TOKEN" => failed!(
            "the token has expired, was revoked, has no uses left, or is older than this node's \
             removal\n{NEW_TOKEN}"
        ),
        Failure::Refused(rejection) => failed!(
            "the masters cannot check the token: {}\nnext: run skein doctor on a master",
            rejection.message
        ),
        Failure::Unreachable(attempts)
            if attempts.iter().any(|attempt| attempt.reason == MasterProblem::OTHER_CLUSTER) =>
        {
            failed!("the address after @ is not an API port of the token's cluster\n{NEW_TOKEN}")
        }
        Failure::Unreachable(attempts) => Failure::JoinUnreachable(attempts),
        other => other,
    }
}

async fn check_name(
    setup: &MachineSetup<'_>,
    host: &Installation,
    offer: &CheckJoinResponse,
) -> Result<(), String> {
    let (name, master) = (&offer.name, setup.master_name(host));
    if setup.args.name.as_ref().is_some_and(|given| given != name) {
        return Err(format!("this token is only for the node {name}\nnext: omit --name"));
    }
    let has_joined = host.has_master() && host.master.settings.get("join").is_none();
    let is_listed = host.master.settings.get("name").is_some_and(|name| offer.masters.contains_key(name));
    if setup.roles.master && has_joined && !is_listed {
        return Err(format!(
            "this machine's master was removed from the cluster\n\
             next: run systemctl stop skein-master, move {} away, then repeat this command",
            host.master.data_dir().display()
        ));
    }
    for (other, at) in offer.masters.iter().filter(|_| !host.has_master()) {
        let flag = match (other == master, address::is_local(address::host_of(at))) {
            (true, false) => "another --name".to_owned(),
            (false, true) => format!("--name {other} to replace it"),
            _ => continue,
        };
        return Err(format!(
            "the cluster already has a master named {other}, at {at}\n\
             next: run skein join with {flag}; or, if that master is lost, run skein cluster remove-master {other} \
             and repeat the command"
        ));
    }
    if !setup.roles.node || offer.node_id.is_empty() || host.node_id().as_ref() == Some(&offer.node_id) {
        return Ok(());
    }
    // An agent that has lost its data directory replaces the node whose containers or volumes it finds.
    let docker = DockerEndpoint::of(&host.agent.settings);
    let found = [docker.containers(&offer.node_id, true).await, docker.volumes(&offer.node_id).await];
    if address::is_local(&offer.node_address) && found.iter().flatten().any(|found| !found.is_empty()) {
        return Ok(());
    }
    Err(format!(
        "the cluster already has a node named {name}, at {}\n\
         next: use another hostname, or skein join --name; if this machine replaces that node, first restore its \
         volumes, run skein node rm {name}, and join with a new token",
        offer.node_address
    ))
}

/// A new voter that cannot reach the others weakens the quorum.
async fn check_raft_ports(setup: &MachineSetup<'_>, offer: &CheckJoinResponse) -> Vec<CheckResult> {
    let others: Vec<_> =
        offer.masters.iter().filter(|(_, at)| address::host_of(at) != setup.address).collect();
    let mut unreachable = Vec::new();
    for (name, at) in &others {
        if !matches!(tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(at)).await, Ok(Ok(_))) {
            unreachable.push(format!("master {name} is unreachable at {at}"));
        }
    }
    let status =
        if unreachable.len() * 2 > others.len() { CheckStatus::Failed } else { CheckStatus::Warning };
    unreachable
        .into_iter()
        .map(|message| status.of("masters", message, "start it, and allow this port between the masters"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_and_foreign_tokens_are_rejected_without_being_printed() {
        let [join, login] = [TokenPurpose::Join, TokenPurpose::Login]
            .map(|purpose| TokenText::generate(purpose, Digest([7; 32])).to_string());
        assert_eq!(parse(&format!(" {join}@m1,m2:80\n")).unwrap().2, ["m1:7070", "m2:80"]);
        let truncated = (20..join.len()).map(|length| format!("{}@m1", &join[..length]));
        for text in truncated.chain([format!("{login}@m1"), format!("{join}@"), join.clone()]) {
            assert!(!parse(&text).unwrap_err().to_string().contains(&text[..20]));
        }
    }
}
