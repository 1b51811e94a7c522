//! What the balancer uses of its machine: firewall rules, file descriptors and systemd's socket store.

pub(crate) mod file_descriptors;
pub(crate) mod firewall_table;
pub(crate) mod socket_store;
