//! A node's load balancer: accepts connections to published ports and virtual addresses, and forwards requests to
//! instances.
//!
//! `Balancer` is the control task. It receives endpoints from the leader and configures the ports. Traffic runs on
//! dedicated threads, which never wait for the control task. If all masters are down, the balancer keeps working with
//! the last endpoints it received and with its own observations.
//!
//! The leader decides which instances are endpoints. See `balance` in `agent/core` for endpoint selection.

mod access_log;
mod balancer;
mod connection_permit;
mod connection_pool;
mod forward_error;
mod headers;
mod host;
mod http;
mod http1;
pub mod http_probe;
mod port_key;
mod port_listeners;
mod request_body;
mod response_body;
mod rules;
mod service_port;
mod shared_port;
mod tcp;
mod tls;
mod transport;
mod udp;

pub use self::{
    access_log::{AccessLog, AccessLogTarget},
    balancer::{
        AppliedEndpoints, Balancer, BalancerHandle, HostNames, PortWarnings, ProxyConfig,
        certificates::FetchCertificate,
        load_meter::{LoadMeter, MeasuredPort},
        saved_endpoints::SavedEndpoints,
        service_names::ServiceNames,
    },
    host::{
        file_descriptors::MeasuredDescriptors,
        firewall_table::FirewallTable,
        socket_store::{ListeningPart, SocketKey, SocketStore},
    },
    port_listeners::Admission,
    service_port::MeasuredInstance,
};

#[cfg(test)]
mod tests;
