//! Third-party protocols that Skein implements, generated from the `.proto` files in this directory.
//!
//! `skein-proto` re-exports them. They do not use domain types, so a change in `common` does not recompile them.

/// The cloud providers of the Kubernetes cluster autoscaler.
#[allow(clippy::all, clippy::pedantic, clippy::large_futures)]
pub mod externalgrpc {
    include!("../../generated/clusterautoscaler.cloudprovider.v1.externalgrpc.rs");
}
