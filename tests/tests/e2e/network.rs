//! Traffic between containers, and from clients to published ports and routes.

mod edge;
mod https;
mod isolation;
mod names;
pub(crate) mod routed;
mod routes;
