//! What the balancer uses of its machine: firewall rules, file descriptors, ports and systemd's socket store.

pub(crate) mod file_descriptors;
pub(crate) mod firewall_table;
pub(crate) mod port_holders;
pub(crate) mod session_queue;
pub(crate) mod socket_store;
