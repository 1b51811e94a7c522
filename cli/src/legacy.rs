//! Fallbacks for masters of older releases, and for projects that those releases deployed.
//!
//! See `per_service` in `skein apply` for masters without deployments. It also serves stacks that are too large for one.
//! See `legacy` in `skein volume restore` for masters without operations.

pub mod capabilities;
pub mod diagnosis;
pub mod earlier_name;
pub mod instance_names;
pub mod lifecycle;
pub mod one_off;
pub mod readiness;
