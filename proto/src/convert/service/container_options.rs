//! Conversions of the settings of a container that need no validation here.

use skein_common::service::{
    ContainerOptions, HomePath, HostAccess, HostDevice, LoggingConfig, MountOptions, PreStartStep,
    ProcessOverrides, ProjectMembership, Ulimit,
};

use crate::v1;

field!(ProjectMembership, u64, |value| value.volume_epoch, |volume_epoch| Self { volume_epoch });
mirror!(ContainerOptions <=> v1::ContainerOptions {
    cpu_shares, cpuset, memory_swap_bytes, swappiness, runtime, no_network, network_of, processes_of,
    project as volume_epoch, post_start, pre_stop,
});
mirror!(MountOptions <=> v1::MountOptions {
    propagation, no_copy, subpath, driver, driver_options, labels, size_bytes, mode, files, create,
    tmpfs_flags, home,
});
mirror!(HomePath <=> v1::HomePath { project, path, travels, tracked });
field!(Box<HomePath>, v1::HomePath, |value| value.as_ref().into(), |wire| Self::new(wire.into()));
mirror!(HostAccess <=> v1::HostAccess { privileged, pid, ipc, devices, security_options });
mirror!(HostDevice <=> v1::HostDevice { source, target, permissions });
mirror!(LoggingConfig <=> v1::Logging { driver, options });
mirror!(PreStartStep <=> v1::PreStartStep { image, process });
mirror!(ProcessOverrides <=> v1::ProcessOverrides { command, user, working_dir, environment });
mirror!(Ulimit <=> v1::Ulimit { name, soft, hard });
