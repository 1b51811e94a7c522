//! Tests each boundary between a deployer and other stacks, nodes and the outside world.

use std::sync::Arc;

use skein_common::{
    Revision,
    access::{Caller, Privilege, Role},
    service::rollout::RolloutControl,
};

use super::{caller, tenants::parse};
use crate::{
    Command, CommandKind, FeatureLevel,
    authorization::{authorize, authorize_exec, authorize_restore, exemptions, flag, foreign_name_warnings},
    command::{Actor, RequestKey},
    owners::NameKind,
    testing::Cluster,
};

fn cluster() -> Cluster {
    Cluster::with_deployer(FeatureLevel::THIRD)
}

#[test]
fn a_deployer_cannot_claim_or_shadow_foreign_names() {
    let mut cluster = cluster();
    cluster.deploy("shop_eu shop_eu_db");
    cluster.deploy("bank shop_legacy");
    cluster.expect_verdicts(&[
        ("shop_db", "allowed"),
        ("shop_europe_db", "allowed"),
        ("db.bank", "must start with shop_"),
        ("bank_cache", "must start with shop_"),
        ("shop_api.partner.example", "can shadow a host name"),
        ("shop_EU_db", "belongs to the stack shop_eu"),
        ("shop_Legacy", "belongs to the stack bank"),
        ("shop_Eu_cache", "reserved for the stack shop_eu"),
        // The secret could be created between this check and the commit.
        ("shop_db secret=bank_later", "must start with shop_"),
    ]);
    let secret = cluster.new_secret("shop", "shop_eu_pw");
    assert!(cluster.verdict_on(&secret).contains("reserved for the stack shop_eu"));
    cluster.assign(NameKind::Service, "db", &["shop"]);
    cluster.expect_verdicts(&[("db", "allowed")]);
}

#[test]
fn volumes_and_backups_keep_their_owner_after_removal() {
    let mut cluster = cluster();
    let id = cluster
        .deploy("shop_eu shop_eu_db volume=shop_eu_data volume=shop_eu_log{{.Task.Slot}} volume=shop_old");
    cluster.remove_service(id);
    assert_eq!(cluster.state.reloaded(), cluster.state);
    cluster.assign(NameKind::Service, "shop_eu_db", &["shop"]);
    cluster.expect_verdicts(&[
        ("shop_db volume=shop_data volume={{.Service.Name}}-{{.Task.Slot}}", "allowed"),
        ("shop_db volume=shop_eu_data", "belongs to the stack shop_eu"),
        ("shop_db volume=shop_eu_log2", "belongs to the stack shop_eu"),
        ("shop_db volume=shop_{{.Service.Labels.x}} x=eu_data", "belongs to the stack shop_eu"),
        ("shop_db volume=shop_{{.Node.Labels.unset}}eu_data", "the stack shop_eu"),
        ("shop_db volume=shop_old", "reserved for operators"),
        ("shop_db volume=pgdata", "skein owner set volume pgdata --stack shop"),
        ("shop_eu_db volume=shop_data", "backup shop_eu_db, which belongs to the stack shop_eu"),
    ]);
    let same_name = cluster.deploy("shop shop_eu_db volume=shop_data");
    let own = cluster.deploy("shop shop_db volume=pgdata read=shop_eu_data");
    for (id, volume, expected) in
        [(same_name, "shop_data", false), (own, "shop_eu_data", false), (own, "pgdata", true)]
    {
        let verdict = authorize_restore(&caller(Role::Deployer), &cluster.state, id, &[volume.to_owned()]);
        assert_eq!(verdict.is_ok(), expected, "{volume}: {verdict:?}");
    }
}

#[test]
fn hosts_and_ports_have_one_owner_unless_shared() {
    let mut cluster = cluster();
    let bank = cluster.deploy("bank bank_web route=bank.example/ route=*.bank.example/ port=8000");
    cluster.deploy("bank bank_all route=/ listen=8001");
    cluster.settle();
    let dynamic = format!("shop_web port={}", cluster.live(bank)[0].ports[0].host_port);
    cluster.expect_verdicts(&[
        ("shop_web route=shop.example/ port=9000", "allowed"),
        ("shop_web route=bank.example/login", "skein owner set host bank.example --stack shop --stack bank"),
        ("shop_web route=bank.example/ listen=443", "belongs to the stack bank"),
        ("shop_web route=a.b.bank.example/", "belongs to the stack bank"),
        ("shop_web route=*.example/", "skein owner set host '*.example' --stack shop"),
        ("shop_web route=/login", "which service bank_web uses"),
        ("shop_web route=any.example/ listen=8001", "the owner of that port"),
        ("shop_web route=shop.example/ listen=22", "below 1024"),
        ("shop_web port=80", "add a route with a host"),
        ("shop_web port=22 priority=99", "skein user add\nanna may not use port 22/tcp"),
        ("shop_web port=22", "below 1024"),
        ("shop_web port=8000", "belongs to the stack bank"),
        (&dynamic, "which service bank_web uses"),
    ]);
    cluster.assign(NameKind::Host, "bank.example", &["bank", "shop"]);
    cluster.remove_service(bank);
    cluster.expect_verdicts(&[
        ("shop_web route=bank.example/shop port=8000", "allowed"),
        ("shop_web route=a.bank.example/", "belongs to the stack bank"),
    ]);
    cluster.accept(CommandKind::SetOwner {
        kind: NameKind::Host,
        name: "*.bank.example".to_owned(),
        stacks: None,
    });
    cluster.expect_verdicts(&[("shop_web route=a.bank.example/", "allowed")]);
}

#[test]
fn names_move_with_their_service() {
    let mut cluster = cluster();
    cluster.deploy("shop shop_web route=a.example/ volume=shop_data");
    let warnings = foreign_name_warnings(&cluster.state, &parse("bank bank_web route=a.example/b"));
    assert!(warnings[0].contains("host a.example belongs to the stack shop"), "{warnings:?}");
    let moves = cluster.deployment("bank shop_web route=a.example/ volume=shop_data");
    assert!(cluster.verdict_on(&moves).contains("may not move service shop_web to the stack bank"));
    let id = cluster.deploy("bank shop_web route=a.example/ volume=shop_data");
    cluster.expect_verdicts(&[
        ("shop_new route=a.example/b", "the stack bank"),
        ("shop_new volume=shop_data", "reserved"),
    ]);
    let denied = authorize_exec(&caller(Role::Deployer), &cluster.state, id).unwrap_err();
    assert!(denied.to_string().contains("may not access the containers of service shop_web"));
}

#[test]
fn settings_that_affect_others_require_a_privilege() {
    let mut cluster = cluster();
    cluster.expect_verdicts(&[(
        "shop_web priority=50 oom=500 nofile=65536 rtprio=0 log=local away=shop_db replicas=1000",
        "allowed",
    )]);
    for (privilege, settings) in [
        (Privilege::Scheduling, "priority=51 tolerate=* away=bank_db"),
        (Privilege::ResourceLimits, "oom=-1 rtprio=99 memlock=-1 nofile=-1 pids=5000 replicas=1001"),
        (Privilege::HostAccess, "privileged=true security=label=disable"),
        (Privilege::LogDrivers, "log=syslog log=some/plugin"),
        (Privilege::MetricSources, "metric=http://queue.example/"),
    ] {
        let Caller::User(mut user) = caller(Role::Deployer) else { unreachable!() };
        Arc::make_mut(&mut user).privileges.insert(privilege);
        for setting in settings.split(' ') {
            let command = cluster.deployment(&format!("shop shop_web {setting}"));
            assert!(cluster.verdict_on(&command).contains(flag(privilege)), "{setting}");
            assert_eq!(authorize(&Caller::User(user.clone()), &cluster.state, &command), Ok(()));
        }
    }
    let id = cluster.deploy("shop shop_web replicas=2000");
    for (replicas, expected) in [(1_500, "allowed"), (2_001, "resource-limits")] {
        assert!(
            cluster
                .verdict_on(&CommandKind::ScaleService { id, expected: None, replicas, stops: true })
                .contains(expected)
        );
    }
}

#[test]
fn a_deployer_cannot_widen_what_an_operator_granted() {
    for (granted, widened) in [
        ("bind=/srv/{{.Service.Labels.x}} x=shop", "bind=/srv/{{.Service.Labels.x}} x=../private"),
        ("read=archive", "volume=archive"),
        // Docker keeps the options with which the volume was created.
        ("device=shop_disk", "volume=shop_disk"),
        ("priority=60", "priority=61"),
        ("route=bank.example/shop", "route=bank.example/login"),
        ("route=shop.example/ listen=443 tls=bank_key", "secret=bank_key"),
        ("route=shop.example/ basic=bank_key", "secret=bank_key"),
        ("route=shop.example/", "route=shop.example/ basic=bank_key"),
        ("route=shop.example/ forward=shop_sso", "route=shop.example/ forward=bank_web"),
    ] {
        let mut cluster = cluster();
        cluster.add_secret("bank", "bank_key");
        cluster.deploy("bank bank_web route=bank.example/");
        cluster.deploy(&format!("shop shop_web {granted}"));
        cluster.expect_verdicts(&[
            (&format!("shop_web {granted} image=web:2"), "allowed"),
            (&format!("shop_web {widened}"), "may not use"),
        ]);
    }
}

#[test]
fn a_rollback_cannot_regain_what_an_operator_removed() {
    for (removed, expected) in [
        ("bind=/srv", "bind-mounts"),
        ("secret=bank_key", "may not use secret bank_key"),
        ("image=web:0", "allowed"),
    ] {
        let mut cluster = cluster();
        cluster.add_secret("bank", "bank_key");
        cluster.deploy(&format!("shop shop_web {removed}"));
        let id = cluster.deploy("shop shop_web");
        for control in [RolloutControl::Undo { to: None }, RolloutControl::Pause] {
            let verdict = cluster.verdict_on(&CommandKind::ControlRollout { id, expected: None, control });
            assert!(verdict.contains(expected), "{verdict}");
        }
        cluster.expect_verdicts(&[
            ("shop_web image=broken on_failure=rollback", expected),
            ("shop_web image=web:2", "allowed"),
        ]);
    }
}

#[test]
fn a_command_is_rejected_if_its_authorization_is_outdated() {
    for (concurrent, is_outdated) in [
        ("shop shop_web", true),
        ("bank bank_web route=a.example/", true),
        ("bank bank_web route=b.example/", false),
    ] {
        let mut cluster = cluster();
        cluster.deploy("shop shop_web bind=/srv");
        let kind = cluster.deployment("shop shop_web bind=/srv route=a.example/login");
        assert_eq!(cluster.verdict_on(&kind), "allowed");
        let actor = Actor::Deployer { name: "anna".to_owned(), authorized_at: cluster.state.revision() };
        cluster.deploy(concurrent);
        let request = Some(RequestKey { id: "r".to_owned(), fingerprint: 1 });
        let next = Revision(cluster.state.revision().0 + 1);
        let applied = cluster.state.apply(next, &Command { request, ..Command::by(actor, kind) });
        assert_eq!(applied.outcome.is_err(), is_outdated, "{concurrent}");
        assert_eq!(cluster.state.request("r").is_none(), is_outdated);
    }
}

#[test]
fn an_upgrade_derives_owners_and_services_keep_what_they_have() {
    let mut cluster = Cluster::with_deployer(FeatureLevel::SECOND);
    let legacy = "web volume=shop_eu_data route=bank.example/shop priority=90";
    let bank = cluster.deploy("bank bank_web route=bank.example/");
    cluster.deploy(&format!("shop {legacy}"));
    cluster.deploy("shop shop_db volume=shop_data");
    let longer = cluster.deploy("shop_eu shop_eu_db volume=shop_eu_data");
    assert_eq!(cluster.state.retained_owners.entries().count(), 0, "the state equals that of version 0.2");
    let check = |cluster: &mut Cluster| {
        cluster.expect_verdicts(&[
            (&format!("{legacy} image=web:2"), "allowed"),
            ("shop_new volume=shop_eu_data", "belongs to the stack shop_eu"),
            ("shop_new route=bank.example/login", "belongs to the stack bank"),
        ]);
        let listed = exemptions(&cluster.state);
        assert_eq!(listed.len(), 4, "{listed:?}");
        for (one, expected) in
            listed.iter().zip(["priority 90", "use service web", "volume shop_eu_data", "host bank.example"])
        {
            assert!(one.object == "service web" && one.denial.to_string().contains(expected), "{one:?}");
        }
    };
    check(&mut cluster);
    cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::THIRD });
    cluster.remove_service(bank);
    cluster.remove_service(longer);
    check(&mut cluster);
}
