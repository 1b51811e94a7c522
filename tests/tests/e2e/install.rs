//! Installing Skein, and creating and securing a cluster.

mod packages;
mod setup;
mod transition;
mod up;
