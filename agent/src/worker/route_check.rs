//! Checks that containers listen on the ports to which their routes lead, and reports the ports of services that may
//! scale to zero.
//!
//! Invariant: the result is only reported. It neither restarts a container nor takes it out of the balancers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_agent_core::listening::closed_route;
use tokio::time::{Instant, sleep};

use super::WorkerHandle;
use crate::runtime::ContainerRuntime;

const INTERVAL: Duration = Duration::from_secs(5);
/// Time for a server without a health check to start.
const FIRST_AFTER: Duration = Duration::from_secs(15);
/// Each check is a request to the engine, so a container that listens is checked less often.
const RECHECK_AFTER: Duration = Duration::from_mins(1);

pub(crate) async fn run(runtime: Arc<dyn ContainerRuntime>, worker: WorkerHandle) {
    // When each container is checked next.
    let mut schedule = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        let containers = Arc::clone(&worker.running().borrow());
        let (before, now) = (std::mem::take(&mut schedule), Instant::now());
        for one in containers.iter() {
            let Some(assignment) =
                one.assignment.as_ref().filter(|one| one.may_sleep || !one.route_ports.is_empty())
            else {
                continue;
            };
            let first = if assignment.route_ports.is_empty() { now } else { now + FIRST_AFTER };
            let mut due = before.get(&one.container).copied().unwrap_or(first);
            if due <= now
                && let Ok(ports) = runtime.ports(&one.container).await
            {
                let problem = ports.as_ref().and_then(|ports| closed_route(&assignment.route_ports, ports));
                if problem.is_none() {
                    due = now + RECHECK_AFTER;
                }
                let listening = ports.filter(|_| assignment.may_sleep).map(|ports| ports.listening);
                worker.report_ports(one, problem, listening.unwrap_or_default()).await;
            }
            schedule.insert(one.container.clone(), due);
        }
    }
}
