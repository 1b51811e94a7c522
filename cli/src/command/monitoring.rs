//! Commands that show, explain and predict the cluster's behavior.

pub mod alert;
pub mod autoscale;
pub mod balance;
pub mod console;
pub mod events;
pub mod explain;
pub mod metrics;
pub mod recommend;
pub mod simulate;
pub mod top;
