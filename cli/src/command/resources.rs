//! Commands for the objects that services use.

pub mod certificate;
pub mod config;
pub mod image;
pub mod network;
pub mod secret;
pub mod volume;
