//! Tests what a restricted user sees of changes and messages. `tests/sim` covers the projection.

use skein_common::{
    ClusterId,
    access::{Caller, Role, User},
    service::STACK_LABEL,
};

use super::*;
use crate::{
    CommandKind, FeatureLevel,
    access::AccessCommand,
    testing::{Cluster, spec},
};

fn user() -> Arc<User> {
    let (name, stacks) = ("ann".to_owned(), ["shop".to_owned()].into());
    Arc::new(User { name, role: Role::Viewer, stacks, privileges: [].into(), restricted: true })
}

fn two_stacks(level: FeatureLevel) -> (Cluster, [ServiceId; 2], ReadScope) {
    let mut cluster = Cluster::unformed(1);
    cluster.accept(CommandKind::FormCluster { id: ClusterId::from_random(1), level, routed: false });
    let ids = ["shop", "bank"].map(|stack| {
        let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
        cluster.create(ServiceSpec { labels, ..spec(&format!("{stack}_web")) })
    });
    cluster.settle();
    (cluster, ids, ReadScope::of(&Caller::User(user())))
}

#[test]
fn events_from_before_the_upgrade_belong_to_the_stack_of_their_service() {
    let (cluster, [shop, _], scope) = two_stacks(FeatureLevel::THIRD);
    assert!(cluster.state.events().all(|event| event.stack.is_empty()));
    let visible = Arc::new(cluster.state).visible_to(&scope);
    let mut services: Vec<_> = visible.events().filter_map(|event| event.subject.service()).collect();
    services.dedup();
    assert_eq!(services, [shop]);
}

#[test]
fn a_late_watcher_receives_the_deletion_of_its_own_instances_only() {
    let (mut cluster, ids, scope) = two_stacks(FeatureLevel::FOURTH);
    let changes =
        ids.map(|id| StateChange::Instance { instance: cluster.live(id)[0].clone(), deleted: true });
    for id in ids {
        cluster.accept(CommandKind::DeleteService { id, expected: None });
    }
    cluster.settle();
    assert_eq!(cluster.state.services().count(), 0);
    assert_eq!(changes.map(|change| cluster.state.visible_change(&scope, &change).is_some()), [true, false]);
}

#[test]
fn messages_hide_the_services_of_other_stacks() {
    let (mut cluster, [shop, bank], scope) = two_stacks(FeatureLevel::FOURTH);
    assert_eq!(
        cluster.state.hide_names(&scope, "used by bank_web, shop_web → (bank_web.n1.example) bank_web2"),
        "used by <hidden>, shop_web → (<hidden>) bank_web2"
    );
    let other = cluster.state.service(bank).unwrap().spec.clone();
    assert_eq!(cluster.state.name_for_readers_of(shop, &other), "bank_web");
    cluster.accept(CommandKind::Access(AccessCommand::SetUser { user: user() }));
    assert_eq!(cluster.state.name_for_readers_of(shop, &other), HIDDEN);
    assert_eq!(cluster.state.name_for_readers_of(bank, &other), "bank_web");
}

#[test]
fn a_service_that_changes_its_stack_invalidates_the_views_of_both_stacks() {
    let (mut cluster, [shop, _], scope) = two_stacks(FeatureLevel::FIFTH);
    for (stack, expected) in [("shop", false), ("bank", true), ("blog", false), ("shop", true)] {
        let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
        let spec = Arc::new(ServiceSpec { labels, ..spec("shop_web") });
        let changes = cluster.accept(CommandKind::UpdateService { id: shop, expected: None, spec }).changes;
        assert_eq!(
            changes.iter().any(|one| cluster.state.invalidates_view(&scope, one)),
            expected,
            "{stack}"
        );
    }
}
