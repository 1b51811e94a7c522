//! Tests that a run's own spec grants nothing that an update of its service would not.

use skein_common::{
    placement::ProjectHome,
    service::{HomePath, OneOff},
};

use super::*;

fn run(id: ServiceId, spec: ServiceSpec) -> CommandKind {
    let one_off = OneOff { spec: Some(spec.into()), ..OneOff::default() }.into();
    CommandKind::RunOneOff { id, run: ServiceId::from_random(9), one_off }
}

fn mounting(stack: &str, kind: MountKind, source: &str) -> ServiceSpec {
    let mut spec = spec(stack);
    let (source, target) = (source.to_owned(), "/data".to_owned());
    spec.container.mounts.push(Mount {
        kind,
        source,
        target,
        read_only: false,
        options: MountOptions::default(),
    });
    spec
}

#[test]
fn a_run_with_its_own_spec_is_authorized_like_an_update() {
    let mut cluster = Cluster::new(1);
    let own = created(&mut cluster, 1, spec("shop"));
    let other = created(&mut cluster, 2, mounting("bank", MountKind::Volume, "bank_data"));
    for (kind, expected) in [
        (run(own, mounting("shop", MountKind::Volume, "shop_data")), true),
        (run(own, mounting("shop", MountKind::Volume, "bank_data")), false),
        (run(own, mounting("shop", MountKind::Bind, "/etc")), false),
        (run(own, spec("bank")), false),
        (run(other, spec("shop")), false),
    ] {
        assert_eq!(authorize(&caller(Role::Deployer), &cluster.state, &kind).is_ok(), expected, "{kind:?}");
    }
    assert!(
        cluster.apply(run(own, spec("bank"))).outcome.is_err(),
        "a run stays in the stack of its service"
    );
}

#[test]
fn a_deployer_keeps_the_paths_of_a_home_but_cannot_add_or_widen_one() {
    let at_home = |kind, path: &str, tracked: &str| {
        let (stack, node_id) = ("shop".to_owned(), skein_common::NodeId::from_random(1).to_string());
        let project =
            ProjectHome { stack, node_id, directory: "/srv/shop".to_owned(), node: "n1".to_owned() };
        let mut spec = mounting("shop", kind, "shop_project.conf");
        spec.placement.home = Some(Box::new(project.clone()));
        let home = HomePath { project, path: path.to_owned(), travels: false, tracked: tracked.to_owned() };
        let mount = &mut spec.container.mounts[0];
        (mount.options.files, mount.options.home) = (Some(String::new()), Some(Box::new(home)));
        mount.read_only = kind == MountKind::Files;
        spec
    };
    let mut cluster = Cluster::new(1);
    let id = created(&mut cluster, 1, at_home(MountKind::Files, "/srv/shop/conf", "first"));
    for (kind, path, expected) in [
        (MountKind::Files, "/srv/shop/conf", true),
        (MountKind::Volume, "/srv/shop/conf", false),
        (MountKind::Files, "/srv/bank", false),
    ] {
        let command = run(id, at_home(kind, path, "second"));
        assert_eq!(
            authorize(&caller(Role::Deployer), &cluster.state, &command).is_ok(),
            expected,
            "{kind:?} {path}"
        );
    }
}
