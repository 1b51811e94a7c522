//! Commands for masters, nodes and the cluster's state.

pub mod backup;
pub mod cluster;
pub mod node;
pub mod operation;
pub mod pool;
pub mod rebalance;
pub mod recovery;
