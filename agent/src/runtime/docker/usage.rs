//! Reads a container's resource usage from the kernel, or else from the engine.

pub(super) mod cgroup;
pub(super) mod stats;
