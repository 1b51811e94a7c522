//! Simulates a whole cluster in one thread and in virtual time. It runs the pure cores of master and agent, with models
//! of the network, the container engines, the disks, a cloud provider and the replicated log.
//!
//! Invariant: a seed repeats a run exactly. There is no clock, no randomness except [`SimRng`], and no map with random
//! order.
//!
//! See `docs/design/simulator.md`. The integration and end-to-end tests cover gRPC, openraft, Docker and tokio.

mod cluster;
mod coverage;
mod promise;
mod rng;
mod routing;
mod shrink;
mod story;
mod workload;

pub use self::{
    cluster::{CONTROL_PLANE, SimCluster, SimOutcome, SimSettings},
    coverage::Coverage,
    promise::{Promise, Violation},
    rng::SimRng,
    routing::PlainRouting,
    shrink::shrink,
    story::{
        Action, Conditions, CopyAction, Defect, Interruption, NodeAction, Release, StackControl, Step,
        StoredStory, Story, UpdateAction,
    },
    workload::{Survey, Workload},
};
