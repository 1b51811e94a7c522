//! Tests which pushed images a deployer may run.

use skein_common::image::{BlobDigest, ImageBlob, ImageManifest};

use super::*;
use crate::{testing::with_image, workloads::images::ImageSpec};

#[test]
fn a_deployer_cannot_run_the_pushed_image_of_another_stack() {
    let mut cluster = Cluster::new(1);
    for (stack, byte) in [("shop", 0x11), ("bank", 0xab)] {
        let config = ImageBlob { digest: BlobDigest::from_hash([byte; 32]), size: 1 };
        let manifest = ImageManifest { layers: vec![config.clone()], config, platform: String::new() };
        let reference = format!("skein.internal/{stack}/web:1");
        let spec = ImageSpec { reference, stack: stack.into(), name: "web:latest".into(), manifest };
        cluster.accept(CommandKind::Image(ImageCommand::Register { spec: spec.into(), holders: [].into() }));
    }
    let foreign = "skein.internal/bank/web:1";
    for (image, expected) in [
        ("skein.internal/shop/web:1", true),
        ("skein.internal/shop/web:planned", true),
        ("db", true),
        ("abab:latest", true),
        (foreign, false),
        ("skein.internal/bank/web:1@sha256:abab", false),
        ("skein.internal/bank/web:deleted", false),
        ("abab", false),
        ("sha256:abab", false),
    ] {
        let spec = Arc::new(with_image(spec("shop"), image));
        let kind = CommandKind::CreateService { id: ServiceId::from_random(1), spec };
        assert_eq!(authorize(&caller(Role::Deployer), &cluster.state, &kind).is_ok(), expected, "{image}");
    }
    let id = created(&mut cluster, 1, with_image(spec("shop"), foreign));
    let scale = CommandKind::ScaleService { id, expected: None, replicas: 2, stops: true };
    assert_eq!(
        authorize(&caller(Role::Deployer), &cluster.state, &scale),
        Ok(()),
        "a service keeps its image"
    );
}
