//! The node's part in the cluster's network: service names, the port filter, and probes of other machines.
//!
//! See `agent/network` for the routed data path, and `agent/balancer` for published ports.

pub(crate) mod local_containers;
mod machine_watch;
pub mod names;
pub(crate) mod node_checks;
pub mod port_filter;
