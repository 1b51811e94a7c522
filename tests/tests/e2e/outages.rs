//! Services and their data while machines, masters, engines or clocks fail.

pub mod chaos;
pub mod clocks;
pub mod clustered;
pub mod continuity;
pub mod dead_machines;
pub mod dns;
pub mod engine;
pub mod leader;
pub mod power;
pub mod reboots;
pub mod site;
