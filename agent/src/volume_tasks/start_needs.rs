//! Reports which of the paths, ports and images that containers need this node cannot provide.
//!
//! Invariant: a check changes nothing on the node, and a path that cannot be read counts as present.

use std::path::Path;

use skein_common::service::Protocol;
use skein_proto::v1;
use tokio::task;

use crate::runtime::ContainerRuntime;

pub(super) async fn check(
    runtime: &dyn ContainerRuntime,
    needs: v1::StartNeeds,
) -> Result<v1::UnmetStartNeeds, String> {
    let v1::StartNeeds { mut paths, mut tcp_ports, mut udp_ports, images } = needs;
    for (protocol, ports) in [(Protocol::Tcp, &mut tcp_ports), (Protocol::Udp, &mut udp_ports)] {
        ports.retain(|port| u16::try_from(*port).is_ok_and(|port| runtime.is_port_taken(protocol, port)));
    }
    let paths = task::spawn_blocking(move || {
        paths.retain(|path| !Path::new(path).try_exists().unwrap_or(true));
        paths
    });
    let paths = paths.await.map_err(|panicked| panicked.to_string())?;
    let mut missing = v1::StartNeeds { paths, tcp_ports, udp_ports, images: Vec::new() };
    let mut unmet = v1::UnmetStartNeeds::default();
    for image in images {
        match runtime.image_platform(&image).await.map_err(|error| error.to_string())? {
            Some(platform) => drop(unmet.image_platforms.insert(image, platform)),
            None => missing.images.push(image),
        }
    }
    Ok(v1::UnmetStartNeeds { missing: Some(missing), ..unmet })
}
