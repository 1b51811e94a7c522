//! Takes over what agents of earlier releases left on the node.
//!
//! Invariant: no container is replaced only because an earlier release created it, which would lose its files outside
//! volumes. Each step therefore runs when its object is next used, and changes nothing the second time.
//!
//! The following data is not converted, because its current reader accepts it as it is:
//!
//! - Containers from before 0.4 have no stack label (`ContainerView::stack`), and their anonymous volumes have random
//!   names, which `anonymous_volumes` reads from the container. Its ledger accepts the entries of 0.4.
//! - Older routed containers share files above the directory in which `resolv_conf` writes and deletes.
//! - Checkpoints from before 0.5 have no `cause_kind` (`agent/core`).
//! - 0.4 saved no claimed ranges, and up to 0.7 fallbacks were saved in a list of their own (`agent/network`).
//! - The port holders of 0.5 have no claim (`agent/balancer`).
//!
//! See `runtime::docker::migrate` for the settings of containers.

pub(crate) mod project_files;
