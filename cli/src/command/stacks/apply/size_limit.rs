//! Decides which parts of a stack do not travel in its deployment, which is one entry of the Raft log.
//!
//! Invariant: all specs do, so that the services change together or not at all.

use std::{cmp::Reverse, collections::BTreeSet};

use prost::Message as _;
use skein_common::service::Route;
use skein_compose::{Stack, StackFile};
use skein_output::text::bytes;
use skein_proto::{MAX_DEPLOYMENT_BYTES, v1};

use crate::failure::{Failure, Result};

/// The margin is for the request ID and an etag.
const LIMIT: usize = MAX_DEPLOYMENT_BYTES - 256;

/// What a deployment has no room for.
#[derive(Debug, Default)]
pub struct Overflow {
    pub configs: Vec<StackFile>,
    pub secrets: Vec<StackFile>,
    /// The history gets no Compose file.
    pub compose_file: bool,
}

/// Fails before a command builds or sends anything for a stack that cannot be deployed.
pub fn check_specs(stack: &Stack) -> Result<()> {
    let size: usize = stack.services.iter().map(|one| v1::ServiceSpec::from(&one.spec).encoded_len()).sum();
    if size > LIMIT { Err(too_large(stack, size)) } else { Ok(()) }
}

fn too_large(stack: &Stack, size: usize) -> Failure {
    failed!(
        "the services of stack {} are {} without their configs and secrets, and the limit of a deployment is {}\n\
         next: move large values into configs or secrets, or split the stack",
        stack.name,
        bytes(size as u64),
        bytes(MAX_DEPLOYMENT_BYTES as u64)
    )
}

/// Empties as few configs and secrets of the request as it takes to fit.
///
/// # Errors
/// When the request is too large even without them.
pub fn fit(stack: &Stack, request: &mut v1::DeployStackRequest) -> Result<Overflow> {
    let (mut overflow, mut size) = (Overflow::default(), request.encoded_len());
    if size <= LIMIT {
        return Ok(overflow);
    }
    let contents: usize = request.configs.iter().chain(&request.secrets).map(|one| one.content.len()).sum();
    if size - contents > LIMIT {
        overflow.compose_file = true;
        request.compose_file.clear();
        size = request.encoded_len();
    }
    let routes = stack.services.iter().flat_map(|one| &one.spec.routes);
    let of_routes: BTreeSet<_> = routes.flat_map(Route::configs).map(|file| &file.config).collect();
    let configs = stack.configs.iter().zip(&mut request.configs).map(|(file, wire)| (false, file, wire));
    let secrets = stack.secrets.iter().zip(&mut request.secrets).map(|(file, wire)| (true, file, wire));
    let mut files: Vec<_> = configs.chain(secrets).collect();
    // The masters validate the content of a route's files, and a rollback restores only a secret that was deployed.
    files.sort_by_key(|(is_secret, file, wire)| {
        (of_routes.contains(&file.spec.name), *is_secret, Reverse(wire.content.len()))
    });
    for (is_secret, file, wire) in files {
        if size > LIMIT {
            size -= std::mem::take(&mut wire.content).len();
            let list = if is_secret { &mut overflow.secrets } else { &mut overflow.configs };
            list.push(file.clone());
        }
    }
    if size > LIMIT { Err(too_large(stack, size)) } else { Ok(overflow) }
}
