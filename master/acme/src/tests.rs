//! Tests the issuer with the real state machine and a model of an ACME server.

mod world;

use std::time::Duration;

use skein_master_state::{
    CommandKind,
    access::{AccessCommand, SealedVersion},
    certificates::{CertificateCommand, FailureKind, HostChange, HostRecord},
};

use self::world::{HOST, World};
use crate::{Environment as _, schedule};

const MINUTE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);

#[tokio::test(start_paused = true)]
async fn a_leader_may_fail_after_any_effect_without_a_second_certificate() {
    for uses_dns in [false, true] {
        for effects in 1.. {
            let world = World::new();
            world.configure(|config| {
                (config.acme.dns_only, config.acme.dns_provider) = (Some(uses_dns), Some("dns".to_owned()));
            });
            world.model().effects_left = effects;
            let has_finished = tokio::time::timeout(DAY, world.run_after(Duration::ZERO)).await.is_ok();
            world.model().effects_left = usize::MAX;
            world.run_after(Duration::ZERO).await;
            let record = world.record();
            assert!(record.certificate.is_some() && record.order.is_none(), "{effects}: {record:?}");
            let model = world.model();
            assert_eq!((model.issued, model.has_txt_record), (1, false), "{effects}");
            assert_eq!(model.cluster.state.reloaded(), model.cluster.state);
            if has_finished {
                assert!(effects > 10);
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn renewal_follows_the_lifetime_or_the_suggested_window() {
    let world = World::new();
    for (days, issued) in [(0, 1), (59, 1), (1, 2)] {
        world.run_after(DAY * days).await;
        assert_eq!(world.model().issued, issued);
    }
    let now = world.now();
    world.model().window = Some([now + DAY * 2, now + DAY * 3]);
    // In the end the window is in the past even for the new certificate, which must not cause a loop.
    for (days, issued) in [(1, 2), (2, 3), (0, 3), (0, 3)] {
        world.run_after(DAY * days).await;
        assert_eq!(world.model().issued, issued);
    }
    assert!(world.model().replaces.is_string());
}

#[tokio::test(start_paused = true)]
async fn a_host_that_becomes_reachable_ends_the_backoff_once() {
    let world = World::new();
    world.model().passes_validation = false;
    for (minutes, is_reachable, orders) in [
        (0, false, 1),
        (14, false, 1),
        (1, false, 2),
        (1, true, 3),
        (1, true, 3),
        (1, true, 4),
        (1, false, 4),
        (28, true, 4),
        (1, true, 5),
    ] {
        world.model().is_reachable = is_reachable;
        world.run_after(MINUTE * minutes).await;
        assert_eq!(world.model().orders, orders);
    }
    assert_eq!(world.record().failure.unwrap().message, "dns: no such host");
    world.model().passes_validation = true;
    world
        .model()
        .cluster
        .accept(CommandKind::Certificate(CertificateCommand::Renew { host: HOST.to_owned() }));
    world.run_after(Duration::ZERO).await;
    assert_eq!(world.record().failure, None);
    assert_eq!(world.model().issued, 1);
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_is_respected_and_keeps_the_certificate() {
    let world = World::new();
    world.run_after(Duration::ZERO).await;
    let first = world.record().certificate;
    world.model().is_rate_limited = true;
    world.run_after(DAY * 60).await;
    assert_eq!(world.record().failure.unwrap().kind, FailureKind::RateLimited);
    world.model().is_rate_limited = false;
    world.run_after(MINUTE * 119).await;
    assert_eq!(world.record().certificate, first);
    world.run_after(MINUTE).await;
    assert_eq!(world.model().issued, 2);
}

#[tokio::test(start_paused = true)]
async fn settings_prevent_orders_and_outdate_results() {
    let world = World::new();
    let state = world.state();
    world.configure(|config| config.acme.agree = None);
    assert_eq!(schedule::due(&world.state(), world.now()), []);
    crate::Issuer::new(world.clone()).perform(&state, &schedule::due(&state, world.now())[0]).await;
    assert_eq!((world.record().order, world.record().failure), (None, None));
    for (directory, issued) in [("https://staging.test/dir", 1), ("https://ca.test/dir", 2)] {
        world.configure(|config| {
            (config.acme.agree, config.acme.directory) = (Some(true), Some(directory.to_owned()));
        });
        world.run_after(Duration::ZERO).await;
        assert_eq!(world.model().issued, issued);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unused_certificate_is_kept_for_thirty_days() {
    let world = World::new();
    for (is_used, days, is_kept) in [
        (true, 0, true),
        (false, 0, true),
        (false, 29, true),
        (true, 0, true),
        (false, 0, true),
        (false, 29, true),
        (false, 1, false),
    ] {
        world.configure(|config| config.console.certificate = is_used.then(|| "auto".to_owned()));
        world.run_after(DAY * days).await;
        assert_eq!(world.state().acme().certificate(HOST).is_some(), is_kept);
    }
    assert_eq!(world.model().issued, 1);
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_key_replaces_stored_keys_and_outdates_results() {
    let world = World::new();
    world.run_after(Duration::ZERO).await;
    let (before, new) = (world.state(), skein_common::access::Digest([1; 32]));
    let reseal = |id| SealedVersion { id, sealed: b"new".to_vec().into(), fingerprint: new };
    let secrets = before.acme().sealed_keys().map(|key| reseal(key.id)).collect();
    let rotate = AccessCommand::ReplaceClusterKey {
        former: None,
        former_unlock_key: None,
        new,
        secrets,
        unlock_key: None,
    };
    world.model().cluster.accept(CommandKind::Access(rotate));
    let HostRecord { version, certificate, .. } = HostRecord::clone(&before.acme().hosts[HOST]);
    let change = HostChange::Issued(certificate.unwrap()).into();
    assert_eq!(
        world
            .commit(CertificateCommand::Update { host: HOST.to_owned(), version, change, cluster_key: None })
            .await,
        None
    );
    assert_eq!(
        world.state().acme().sealed_keys().map(|key| &key.sealed[..]).collect::<Vec<_>>(),
        [b"new"; 2]
    );
}

#[tokio::test(start_paused = true)]
async fn a_transient_404_keeps_the_order() {
    for (uses_dns, challenge) in [(false, "/http-01"), (true, "/dns-01")] {
        for path in ["/authorization", challenge, "/order", "/finalize", "/chain"] {
            let world = World::new();
            world.configure(|config| {
                (config.acme.dns_only, config.acme.dns_provider) = (Some(uses_dns), Some("dns".to_owned()));
            });
            world.model().not_found = (path, 3);
            tokio::time::timeout(MINUTE / 4, world.run_after(Duration::ZERO)).await.unwrap();
            assert!(world.record().certificate.is_some(), "{path}: {:?}", world.record().failure);
            let model = world.model();
            assert_eq!((model.orders, model.issued, model.has_txt_record), (1, 1, false), "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lasting_404_ends_the_order() {
    for (path, orders) in [("/chain", 1), ("/order", 2)] {
        let world = World::new();
        world.model().not_found = (path, usize::MAX);
        world.run_after(Duration::ZERO).await;
        let record = world.record();
        assert_eq!((record.failure.unwrap().kind, record.order), (FailureKind::Rejected, None), "{path}");
        assert_eq!(world.model().orders, orders, "{path}");
    }
}
