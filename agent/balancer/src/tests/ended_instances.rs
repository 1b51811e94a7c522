//! Tests that an instance that has exited on this node receives no requests, even if the masters still list it.

use skein_agent_core::HeldInstances;
use skein_common::{
    Timestamp,
    instance::{AttemptProgress, InstancePhase, ObservedState, ReportedStatus},
};
use tokio::sync::watch;

use super::{TestBalancer, TestEndpoint, http};

fn holding(endpoint: &TestEndpoint, attempt: u32, phase: InstancePhase) -> HeldInstances {
    let news =
        ReportedStatus::Observed(ObservedState::of(AttemptProgress { attempt, phase }, Timestamp::default()));
    HeldInstances { news: [(endpoint.instance, news)].into_iter().collect(), ..HeldInstances::default() }
}

#[tokio::test]
async fn exited_local_instance_gets_no_requests_until_it_runs_again() {
    let (mine, other) = (TestEndpoint::start(1).await, TestEndpoint::start(2).await);
    let (holds, holdings) = watch::channel(holding(&mine, 1, InstancePhase::Ready));
    let rig = TestBalancer::holding(http(), &[&mine, &other], holdings).await;
    // Waits until both instances have responded, or until one has responded many times and the other never.
    let settles = async |both: bool| {
        let mut alone = 0;
        loop {
            let before = mine.served();
            for _ in 0..8 {
                assert_eq!(rig.get("/who").await.0, 200);
            }
            alone = if mine.served() == before { alone + 1 } else { 0 };
            if (both && alone == 0) || (!both && alone == 3) {
                return;
            }
        }
    };
    settles(true).await;
    for (attempt, phase, is_asked) in [
        (1, InstancePhase::Failed, false),
        (2, InstancePhase::Running, false),
        (2, InstancePhase::Ready, true),
        (2, InstancePhase::Stopping, false),
        (3, InstancePhase::Assigned, false),
        (3, InstancePhase::Ready, true),
    ] {
        holds.send_replace(holding(&mine, attempt, phase));
        settles(is_asked).await;
    }
    // An instance that is unknown here may run on another node.
    holds.send_replace(HeldInstances::default());
    settles(true).await;
    rig.stop().await;
}
