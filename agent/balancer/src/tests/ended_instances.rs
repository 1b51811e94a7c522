//! Tests that an instance that has exited on this node receives no requests, even if the masters still list it.

use skein_agent_core::HeldInstances;
use skein_common::{
    Timestamp,
    instance::{News, Observed, Phase, Progress},
};
use tokio::sync::watch;

use super::{Rig, TestEndpoint, http};

fn holding(endpoint: &TestEndpoint, attempt: u32, phase: Phase) -> HeldInstances {
    let news = News::Observed(Observed::of(Progress { attempt, phase }, Timestamp::default()));
    HeldInstances { news: [(endpoint.instance, news)].into_iter().collect(), ..HeldInstances::default() }
}

#[tokio::test]
async fn who_ended_here_gets_nothing_until_it_runs_again() {
    let (mine, other) = (TestEndpoint::start(1).await, TestEndpoint::start(2).await);
    let (holds, holdings) = watch::channel(holding(&mine, 1, Phase::Ready));
    let rig = Rig::holding(http(), &[&mine, &other], holdings).await;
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
        (1, Phase::Failed, false),
        (2, Phase::Running, false),
        (2, Phase::Ready, true),
        (2, Phase::Stopping, false),
        (3, Phase::Assigned, false),
        (3, Phase::Ready, true),
    ] {
        holds.send_replace(holding(&mine, attempt, phase));
        settles(is_asked).await;
    }
    // An instance that is unknown here may run on another node.
    holds.send_replace(HeldInstances::default());
    settles(true).await;
    rig.stop().await;
}
