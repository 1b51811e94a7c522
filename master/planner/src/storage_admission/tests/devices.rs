//! Services with device files that only some nodes have.

use skein_common::service::{HostAccess, HostDevice};

use super::*;

const STICK: &str = "/dev/ttyUSB0";

fn with_stick(mut spec: ServiceSpec) -> ServiceSpec {
    let device =
        HostDevice { source: STICK.to_owned(), target: STICK.to_owned(), permissions: "rw".to_owned() };
    spec.container.host_access = HostAccess { devices: vec![device], ..HostAccess::default() }.boxed();
    spec
}

#[test]
fn a_service_runs_where_its_device_is_also_after_an_update() {
    for node in ["n1", "n2", "n3"] {
        for volumes in [&[][..], &["data"]] {
            let mut site = SurveyedCluster::with_data(&[(node, STICK)]);
            site.deploy(project("broker", &["messages"])).unwrap();
            site.runs_on(with_stick(project("zigbee", volumes)), node);
            site.runs_on(with_image(with_stick(project("zigbee", volumes)), "zigbee:2"), node);
        }
    }
}

#[test]
fn a_service_follows_a_device_that_has_moved_but_does_not_leave_its_data() {
    for (volumes, expected) in [(&[][..], "n3"), (&["data"], "n2")] {
        let mut site = SurveyedCluster::with_data(&[("n2", STICK)]);
        site.runs_on(with_stick(project("zigbee", volumes)), "n2");
        site.disks = SurveyedCluster::with_data(&[("n3", STICK), ("n2", "data")]).disks;
        site.runs_on(with_image(with_stick(project("zigbee", volumes)), "zigbee:2"), expected);
    }
}

#[test]
fn a_service_waits_for_the_node_with_its_device() {
    let mut site = SurveyedCluster::with_data(&[("n2", STICK)]);
    let (id, node) = (site.runs_on(with_stick(project("zigbee", &[])), "n2"), site.cluster.node("n2"));
    site.cluster.judge(node, Liveness::Down);
    assert_eq!(node_of(&mut site.cluster, id), None);
    let explanation = site.cluster.live(id)[0].explanation.clone();
    assert!(explanation.contains("2 without /dev/ttyUSB0"), "{explanation}");
    site.cluster.judge(node, Liveness::Ready);
    assert_eq!(node_of(&mut site.cluster, id), Some(node));
}

#[test]
fn a_device_that_is_unplugged_excludes_no_further_node() {
    let mut site = SurveyedCluster::with_data(&[("n2", STICK)]);
    site.runs_on(with_stick(project("zigbee", &[])), "n2");
    site.disks.clear();
    site.runs_on(with_image(with_stick(project("zigbee", &[])), "zigbee:2"), "n2");
}

#[test]
fn a_constraint_outranks_the_lookup() {
    SurveyedCluster::with_data(&[("n2", STICK)]).runs_on(on("n1", with_stick(project("zigbee", &[]))), "n1");
}
