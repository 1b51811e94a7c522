//! Translates the generic resources assigned to an instance into engine options.
//!
//! Invariant: pure. As in Swarm, a container receives its device numbers in environment variables. If the agent knows
//! the device files of these devices, the container gets access to those files and no others.
//!
//! The scheduler decides which instance gets which device.

use std::collections::BTreeMap;

use bollard::models::{DeviceMapping, DeviceRequest};
use skein_common::placement::{DeviceShare, WHOLE_MILLIS};

/// The files under `/dev` for each device, keyed by resource name and device number.
pub type DevicePaths = BTreeMap<(String, u16), Vec<String>>;

/// Resources that are also announced to NVIDIA's runtime.
const NVIDIA: [&str; 3] = ["GPU", "NVIDIA_GPU", "NVIDIA_COM_GPU"];

/// Returns variables such as `DOCKER_RESOURCE_GPU=0,1` and, for fractional shares, `SKEIN_RESOURCE_GPU_MILLIS=500`.
pub(crate) fn environment(shares: &[DeviceShare]) -> Vec<(String, String)> {
    let mut by_name = BTreeMap::<String, (Vec<String>, u16)>::new();
    for share in shares {
        let (numbers, millis) = by_name.entry(variable(&share.name)).or_default();
        numbers.push(share.device.to_string());
        *millis = share.millis;
    }
    let mut environment = Vec::new();
    for (name, (numbers, millis)) in by_name {
        let numbers = numbers.join(",");
        if millis < WHOLE_MILLIS {
            environment.push((format!("SKEIN_RESOURCE_{name}_MILLIS"), millis.to_string()));
        }
        if NVIDIA.contains(&name.as_str()) {
            environment.push(("NVIDIA_VISIBLE_DEVICES".to_owned(), numbers.clone()));
        }
        environment.push((format!("DOCKER_RESOURCE_{name}"), numbers));
    }
    environment
}

/// The equivalent of `docker run --gpus device=0,1`. The variable alone works only with NVIDIA's own runtime.
pub(crate) fn nvidia_request(shares: &[DeviceShare]) -> Option<DeviceRequest> {
    let gpus = shares.iter().filter(|share| NVIDIA.contains(&variable(&share.name).as_str()));
    let numbers: Vec<_> = gpus.map(|share| share.device.to_string()).collect();
    (!numbers.is_empty()).then(|| DeviceRequest {
        driver: Some("nvidia".to_owned()),
        device_ids: Some(numbers),
        capabilities: Some(vec![vec!["gpu".to_owned()]]),
        ..DeviceRequest::default()
    })
}

pub(super) fn mappings(shares: &[DeviceShare], known: &DevicePaths) -> Vec<DeviceMapping> {
    let paths = shares.iter().filter_map(|share| known.get(&(share.name.clone(), share.device))).flatten();
    paths
        .map(|path| DeviceMapping {
            path_on_host: Some(path.clone()),
            path_in_container: Some(path.clone()),
            cgroup_permissions: Some("rwm".to_owned()),
        })
        .collect()
}

/// Converts a resource name to a valid environment variable name.
fn variable(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(name: &str, device: u16, millis: u16) -> DeviceShare {
        DeviceShare { name: name.to_owned(), device, millis }
    }

    #[test]
    fn device_numbers_are_exported_per_resource() {
        let shares = [share("gpu", 0, 1000), share("fpga-x", 3, 250), share("gpu", 2, 1000)];
        let told = environment(&shares);
        let expected = [
            ("SKEIN_RESOURCE_FPGA_X_MILLIS", "250"),
            ("DOCKER_RESOURCE_FPGA_X", "3"),
            ("NVIDIA_VISIBLE_DEVICES", "0,2"),
            ("DOCKER_RESOURCE_GPU", "0,2"),
        ];
        assert_eq!(told, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert!(environment(&[]).is_empty());
    }

    #[test]
    fn only_assigned_device_files_are_mapped() {
        let known = DevicePaths::from([
            (("fpga".to_owned(), 0), vec!["/dev/a0".to_owned(), "/dev/a1".to_owned()]),
            (("fpga".to_owned(), 1), vec!["/dev/b".to_owned()]),
        ]);
        let paths = |shares: &[DeviceShare]| -> Vec<_> {
            mappings(shares, &known).into_iter().filter_map(|mapping| mapping.path_on_host).collect()
        };
        assert_eq!(paths(&[share("fpga", 0, 1000)]), ["/dev/a0", "/dev/a1"]);
        assert_eq!(paths(&[share("fpga", 1, 300), share("gpu", 0, 1000)]), ["/dev/b"]);
    }

    #[test]
    fn only_assigned_gpus_are_requested_from_the_driver() {
        let shares = [share("fpga", 0, 1000), share("gpu", 1, 50), share("nvidia.com/gpu", 3, 1000)];
        assert_eq!(nvidia_request(&shares).unwrap().device_ids.unwrap(), ["1", "3"]);
        assert_eq!(nvidia_request(&shares[..1]), None);
    }
}
