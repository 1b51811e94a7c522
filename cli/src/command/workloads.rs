//! Commands for individual services, jobs and instances.

pub mod instance;
pub mod job;
pub mod service;
