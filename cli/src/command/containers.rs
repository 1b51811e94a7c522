//! Commands that connect to a container's processes, output, files or ports.

pub mod attach;
pub mod container_stream;
pub mod cp;
pub mod exec;
pub mod logs;
pub mod port_forward;
pub mod run;
