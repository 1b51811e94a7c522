//! Fallbacks for masters of older releases.

pub mod capabilities;
pub mod instance_names;
pub mod lifecycle;
pub mod one_off;

pub use crate::migrate as earlier_name;
