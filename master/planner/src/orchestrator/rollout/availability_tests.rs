//! Tests the automatic update order of highly available services.

use std::time::Duration;

use skein_common::{
    ServiceId,
    instance::{ObservedVolume, assignment::AssignmentContent},
    service::{PortPublishing, ServiceAvailability, ServiceSpec, UpdateOrder},
};
use skein_master_state::{assignment_sync::SentAssignments, drain::ConnectionDrains};

use crate::testing::{Cluster, GIB, Planning, publishing, replicated, with_image};

fn server() -> ServiceSpec {
    let mut spec = publishing(replicated("web", 1), 80, PortPublishing::Ingress { port: None });
    (spec.availability, spec.update.order) = (ServiceAvailability::High, UpdateOrder::Automatic);
    spec
}

fn running(spec: ServiceSpec) -> (Cluster, ServiceId) {
    let mut cluster = Cluster::new(1);
    let id = cluster.create(spec);
    cluster.settle();
    (cluster, id)
}

/// Releases a new image, and returns whether an instance was ready throughout.
fn release(cluster: &mut Cluster, id: ServiceId, spec: ServiceSpec) -> bool {
    cluster.update(id, with_image(spec, "web:2"));
    let mut has_served = true;
    for _ in 0..30 {
        cluster.plan_out();
        has_served &= cluster.live(id).iter().any(|one| one.is_ready());
        cluster.run_agents();
        cluster.pass(Duration::from_secs(2));
    }
    assert!(cluster.live(id).iter().all(|one| one.is_ready() && cluster.state.is_current(one)));
    has_served
}

#[test]
fn the_only_replica_serves_until_its_successor_listens() {
    let (mut cluster, id) = running(server());
    cluster.update(id, with_image(server(), "web:2"));
    cluster.plan_out();
    let mut sent = SentAssignments::new(cluster.node("n1"), 1);
    let update = sent.full_update(&cluster.state, &ConnectionDrains::default());
    let AssignmentContent::Full(all) = update.content else { panic!("a whole set") };
    let awaited: Vec<_> =
        all.into_iter().filter_map(|one| Some((one.awaited_ports?, one.must_listen))).collect();
    assert_eq!(awaited, [(vec![80], true)]);
    assert!(release(&mut cluster, id, server()));
}

#[test]
fn with_standard_availability_the_agent_also_learns_that_a_successor_takes_over() {
    let mut spec = publishing(replicated("web", 1), 80, PortPublishing::Ingress { port: None });
    spec.update.order = UpdateOrder::StartFirst;
    let (mut cluster, id) = running(spec.clone());
    cluster.update(id, with_image(spec, "web:2"));
    cluster.plan_out();
    let mut sent = SentAssignments::new(cluster.node("n1"), 1);
    let update = sent.full_update(&cluster.state, &ConnectionDrains::default());
    let AssignmentContent::Full(all) = update.content else { panic!("a whole set") };
    let awaited: Vec<_> =
        all.into_iter().filter(|one| one.must_listen).map(|one| one.awaited_ports).collect();
    assert_eq!(awaited, [None]);
}

#[test]
fn a_replica_with_data_in_an_image_volume_stops_first() {
    let (mut cluster, id) = running(server());
    let old = cluster.live(id)[0].id;
    cluster.report_change(old, |observed| {
        observed.volumes = vec![ObservedVolume {
            name: "web.1.g1-0123456789".to_owned(),
            target: "/data".to_owned(),
            anonymous: true,
            origin: String::new(),
            conflicts: Vec::new(),
        }];
    });
    assert!(!release(&mut cluster, id, server()));
}

#[test]
fn a_predecessor_with_a_host_port_stops_first() {
    let mut old = server();
    old.ports[0].publish = PortPublishing::Host { port: 8080 };
    let (mut cluster, id) = running(old);
    assert!(!release(&mut cluster, id, server()));
}

#[test]
fn the_only_replica_stops_first_if_its_successor_does_not_fit() {
    let mut spec = server();
    spec.resources.reservation.memory_bytes = 5 * GIB;
    let (mut cluster, id) = running(spec.clone());
    assert!(!release(&mut cluster, id, spec));
}
