//! The health of the masters, which decides whether a machine with a master may reboot.

use std::time::Duration;

use skein_master_consensus::store::{Role, Store};
use skein_master_planner::reboots::MasterHealth;
use tokio::time::{Instant, sleep};

/// A healthy master stores a committed entry within this time. One whose disk hangs keeps responding, but does not.
const STORE_WITHIN: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// Queries the voters. Only the leader knows how far their logs reach.
pub async fn master_health(store: &Store) -> Vec<MasterHealth> {
    let committed = store.status().committed;
    // In an idle cluster, the log of a dead master also looks current.
    let versions = store.versions().await;
    let deadline = Instant::now() + STORE_WITHIN;
    let status = loop {
        let status = store.status();
        let mut stored = status.members.iter().filter_map(|member| member.matched);
        if stored.all(|stored| stored >= committed) || Instant::now() >= deadline {
            break status;
        }
        sleep(CHECK_EVERY).await;
    };
    let voters = status.members.into_iter().filter(|member| member.role == Role::Voter);
    let health = voters.map(|member| {
        let responds = versions.iter().any(|one| one.name == member.name && one.version.is_some());
        MasterHealth {
            host: member.host().to_owned(),
            is_leader: member.id == status.id,
            is_caught_up: responds && member.matched.is_some_and(|matched| matched >= committed),
            name: member.name,
        }
    });
    health.collect()
}
