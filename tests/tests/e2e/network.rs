//! Traffic between containers, and from clients to published ports and routes.

pub mod edge;
pub mod https;
pub mod ipv6;
pub mod isolation;
pub mod names;
pub mod nginx;
pub mod routed;
pub mod routes;
pub mod stack_names;
