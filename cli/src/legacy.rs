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

/// Whether a call was rejected because a master, or an agent that it needs, is older than version 0.7.
#[must_use]
pub fn lacks_operations(failure: &crate::failure::Failure) -> bool {
    matches!(failure, crate::failure::Failure::Refused(why)
        if why.code == tonic::Code::Unimplemented || why.reason == "UPGRADE_INCOMPLETE")
}
