//! The data path of routed networks on one node: container interfaces, routes, the nftables table and the tunnel.
//!
//! Invariant: no packet passes through this code. It configures the kernel, which keeps forwarding when the agent
//! exits. On a node that has never been in a routed cluster, it only adds service addresses to the loopback interface.
//!
//! `plan`, `table` and `flows` are pure and make the decisions, and `data_path` applies them. See
//! docs/design/routed-networks.md.

mod client_tag;
mod command;
mod conntrack;
mod controller;
mod data_path;
mod docker_user;
pub mod driver;
mod family;
mod firewall;
#[cfg(test)]
mod fixtures;
mod flows;
mod guests;
mod handle;
mod host_ports;
mod ipv6;
mod journal;
mod keys;
mod links;
mod loopback_addresses;
mod netlink;
mod nft;
mod peers;
mod plan;
pub mod probe;
mod probe_loop;
mod routes;
mod saved;
mod step_thread;
mod table;
mod tcp_reset;
mod tunnel;
mod veth;

pub use self::{
    client_tag::ClientTag,
    controller::{NetworkConfig, NetworkController, disconnect, uninstall},
    data_path::DataPath,
    docker_user::DockerUserJump,
    guests::{GuestNetwork, endpoint::offer_to_guests, guest_networks},
    handle::{NetworkHandle, NetworkProgress, NetworkTask},
    host_ports::{HostPorts, is_port_taken},
    keys::PrivateKey,
    loopback_addresses::{LoopbackInterface, machine_addresses},
    nft::{TableFingerprint, run_nft, table_fingerprint},
    plan::{LocalFacts, NodePlan},
};
