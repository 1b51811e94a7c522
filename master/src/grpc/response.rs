//! How handlers present the state: as single objects, as pages of a list, or as a watch.

pub mod page;
pub mod view;
pub mod watch;
