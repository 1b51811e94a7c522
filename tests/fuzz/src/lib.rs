//! Properties of the parsers that read network input. `make fuzz` searches for inputs that violate them.
//!
//! Private parsers and the comparisons in their unit tests are included as source files. They therefore stay private,
//! and the fuzzer is built without the rest of the agent.

#![allow(clippy::unwrap_used, clippy::expect_used)]
// a panic is a finding
// `--all-targets` would otherwise compile the unit tests of the included files, which need their own crates.
#![cfg(not(test))]

#[allow(dead_code, unused_imports)]
#[path = "../../../agent"]
mod agent {
    // What the unit tests expect in their parent module.
    use skein_agent_core::routes::matcher::{NoMatch, RouteMatcher};
    use skein_common::service::Route;

    use self::balancer::http1::*;

    #[path = "balancer/src"]
    mod balancer {
        pub(super) mod http1;
    }
    #[path = "balancer/src/http1/tests.rs"]
    pub(crate) mod http1_tests;
    #[path = "core/src/routes/matcher/tests.rs"]
    pub(crate) mod matcher_tests;
}

mod targets {
    pub(crate) mod dns;
    pub(crate) mod http1;
    pub(crate) mod path;
    pub(crate) mod proxy;
    pub(crate) mod tracker;
}

use targets::{dns, http1, path, proxy, tracker};

pub struct FuzzTarget {
    /// The name of its file.
    pub name: &'static str,
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Panics if a property is violated. Returns `None` if the input was rejected before the main checks.
    pub check: fn(&[u8]) -> Option<()>,
}

pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget { name: "dns", seeds: dns::seeds, check: dns::check },
    FuzzTarget { name: "http1", seeds: http1::seeds, check: http1::check },
    FuzzTarget { name: "path", seeds: path::seeds, check: path::check },
    FuzzTarget { name: "proxy", seeds: proxy::seeds, check: proxy::check },
    FuzzTarget { name: "tracker", seeds: http1::seeds, check: tracker::check },
];
