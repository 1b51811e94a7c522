//! The protocols of other projects that Skein speaks, generated from the `.proto` files of this folder.
//!
//! `skein-proto` exports them. They use no domain type, so a change in `common` does not compile them again.

/// The cloud providers of the Kubernetes cluster autoscaler.
#[allow(clippy::all, clippy::pedantic, clippy::large_futures)]
pub mod externalgrpc {
    include!("../../generated/clusterautoscaler.cloudprovider.v1.externalgrpc.rs");
}
