//! The health of the masters, which decides whether a machine with a master may reboot.

use skein_master_consensus::store::{Role, Store};
use skein_master_planner::reboots::MasterHealth;

/// A healthy follower of a busy leader is always some log entries behind.
const MAX_LAG: u64 = 100;

/// Queries the voters. Only the leader knows how far their logs reach.
pub async fn master_health(store: &Store) -> Vec<MasterHealth> {
    let committed = store.status().committed;
    // In an idle cluster, the log of a dead master also looks current.
    let versions = store.versions().await;
    let status = store.status();
    let voters = status.members.into_iter().filter(|member| member.role == Role::Voter);
    let health = voters.map(|member| {
        let responds = versions.iter().any(|one| one.name == member.name && one.version.is_some());
        let (host, _port) = member.api_address.rsplit_once(':').unwrap_or_default();
        MasterHealth {
            host: host.trim_matches(['[', ']']).to_owned(),
            is_leader: member.id == status.id,
            is_caught_up: responds && member.matched.is_some_and(|matched| matched + MAX_LAG >= committed),
            name: member.name,
        }
    });
    health.collect()
}
