//! Installing Skein, and creating and securing a cluster.

pub mod layouts;
pub mod over_ssh;
pub mod packages;
pub mod public_address;
pub mod release;
pub mod setup;
pub mod source;
pub mod transition;
pub mod up;
