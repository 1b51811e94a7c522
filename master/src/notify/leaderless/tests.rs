//! Tests leaderless masters with reachable and unreachable receivers.

use skein_common::{
    SilenceId,
    alert::{AlertConfig, AlertRouteSpec, Silence},
};
use skein_master_metrics::alerting::ALERTMANAGER_FORGETS;
use skein_master_planner::testing::Cluster;
use skein_master_state::CommandKind;

use super::*;

/// One master, its clock and all its receivers.
struct OutageHarness {
    cluster: Cluster,
    begun: Instant,
    passed: Duration,
    outage: Option<Outage>,
    /// Receivers that reject every notification.
    deaf: Vec<&'static str>,
    /// Delivered notifications: the time in seconds, the receiver, and whether the alert was firing.
    told: Vec<(u64, String, bool)>,
}

impl OutageHarness {
    fn new() -> Self {
        let receiver = |name: &str, kind| AlertReceiverSpec {
            name: name.to_owned(),
            kind,
            send_resolved: true,
            timeout: None,
        };
        let headers = std::collections::BTreeMap::new();
        let hook =
            ReceiverKind::Webhook { format: None, url: "http://hook/".to_owned(), headers: headers.clone() };
        let manager = ReceiverKind::Alertmanager { urls: vec!["http://am/".to_owned()], headers };
        let route = |name: &str| AlertRouteSpec {
            matchers: vec!["alertname=NoLeader".to_owned()],
            receiver: name.to_owned(),
            goes_on: true,
            ..AlertRouteSpec::default()
        };
        let routes = vec![route("hook"), route("am")];
        let config = AlertConfig {
            route: AlertRouteSpec { receiver: "hook".to_owned(), routes, ..AlertRouteSpec::default() },
            receivers: vec![receiver("hook", hook), receiver("am", manager)],
            ..AlertConfig::default()
        };
        let mut cluster = Cluster::new(0);
        cluster.accept(CommandKind::ConfigureAlerts { expected: None, config: Arc::new(config) });
        let (begun, passed) = (Instant::now(), Duration::ZERO);
        Self { cluster, begun, passed, outage: None, deaf: Vec::new(), told: Vec::new() }
    }

    fn live(&mut self, time: Duration, has_leader: bool) {
        let until = self.passed + time;
        while self.passed < until {
            self.passed += LOOK_EVERY;
            let now =
                ClockReading { instant: self.begun + self.passed, time: self.cluster.now + self.passed };
            self.outage = Outage::after(self.outage.take(), has_leader, now);
            let Some(outage) = &mut self.outage else { continue };
            for notice in outage.notices(self.cluster.state.alerts(), "m1", now) {
                let name = notice.receiver.name.clone();
                if !self.deaf.contains(&name.as_str()) {
                    outage.note(&notice, now);
                    self.told.push((self.passed.as_secs(), name, notice.alerts[0].is_firing));
                }
            }
        }
    }

    /// Takes the notifications that this receiver has received since the last call.
    fn heard(&mut self, receiver: &str) -> Vec<(u64, bool)> {
        let own = self.told.extract_if(.., |(_, name, _)| name == receiver);
        own.map(|(at, _, is_firing)| (at, is_firing)).collect()
    }
}

const fn minutes(minutes: u64) -> Duration {
    Duration::from_secs(60 * minutes)
}

#[test]
fn an_outage_fires_and_resolves_but_an_election_does_not() {
    let mut town = OutageHarness::new();
    town.live(minutes(5), true);
    town.live(Duration::from_secs(50), false);
    town.live(minutes(5), true);
    assert_eq!(town.told, []);
    town.live(minutes(30), false);
    let begun = town.heard("hook");
    assert_eq!(begun.len(), 1, "{begun:?}");
    town.live(minutes(5), true);
    assert_eq!(town.heard("hook").iter().map(|(_, is_firing)| *is_firing).collect::<Vec<_>>(), [false]);
    assert!(town.outage.is_none());
}

#[test]
fn the_alert_is_resent_before_alertmanager_expires_it() {
    let mut town = OutageHarness::new();
    town.live(minutes(30), false);
    let heard = town.heard("am");
    let longest = heard.windows(2).map(|pair| pair[1].0 - pair[0].0).max().unwrap();
    assert!(heard.iter().all(|(_, is_firing)| *is_firing) && heard[heard.len() - 1].0 > 28 * 60, "{heard:?}");
    assert!(3 * longest < ALERTMANAGER_FORGETS.as_secs(), "{longest} s between two");
    town.live(minutes(5), true);
    assert_eq!(town.heard("am").len(), 1, "the end, once");
}

#[test]
fn failures_are_retried_and_only_notified_receivers_get_the_resolution() {
    let mut town = OutageHarness::new();
    town.deaf = vec!["hook", "am"];
    town.live(minutes(5), false);
    town.deaf = vec!["hook"];
    town.live(minutes(1), false);
    town.live(minutes(1), true);
    assert!(town.heard("am").iter().any(|(_, is_firing)| !is_firing));
    town.deaf.clear();
    town.live(minutes(1), true);
    assert_eq!(town.heard("hook"), [], "it never heard of it");
    // The resolution does not reach the receiver, and the leader is soon lost again.
    town.live(minutes(2), false);
    assert_eq!(town.heard("hook").len(), 1);
    town.deaf = vec!["hook"];
    town.live(minutes(2), true);
    town.deaf.clear();
    town.live(minutes(3), false);
    assert_eq!(town.heard("hook"), [], "it believes so already");
    town.live(minutes(1), true);
    assert_eq!(town.heard("hook").len(), 1);
}

#[test]
fn a_silence_suppresses_firing_but_not_resolution() {
    let mut town = OutageHarness::new();
    town.live(minutes(2), false);
    assert_eq!(town.heard("hook").len(), 1);
    let starts_at = town.cluster.now;
    let silence = Silence {
        id: SilenceId::from_random(1),
        matchers: vec!["alertname=NoLeader".to_owned()],
        starts_at,
        ends_at: starts_at + minutes(600),
        author: String::new(),
        comment: String::new(),
    };
    town.cluster.accept(CommandKind::CreateSilence { silence: Arc::new(silence) });
    town.live(minutes(1), true);
    assert_eq!(town.heard("hook").len(), 1, "the end");
    town.live(minutes(5), false);
    assert_eq!(town.heard("hook"), []);
}

#[test]
fn the_resolution_is_sent_after_a_restart() {
    let (mut town, directory) = (OutageHarness::new(), tempfile::tempdir().unwrap());
    assert_eq!(load(directory.path()), None);
    for (has_leader, expected) in [(false, vec![true]), (false, vec![]), (true, vec![false]), (true, vec![])]
    {
        town.live(minutes(2), has_leader);
        assert_eq!(town.heard("hook").iter().map(|(_, is_firing)| *is_firing).collect::<Vec<_>>(), expected);
        save(directory.path(), town.outage.as_ref().and_then(Outage::unresolved).as_ref()).unwrap();
        town.outage = Outage::resume(load(directory.path()), town.begun + town.passed);
    }
}
