//! Services and their data while machines, masters, engines or clocks fail.

pub(crate) mod chaos;
mod clocks;
mod clustered;
mod continuity;
mod dead_machines;
mod engine;
mod leader;
mod power;
