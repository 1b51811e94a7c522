//! Adapts a stack to its seal before it is deployed to a sealed copy.
//!
//! The masters do the same. Doing it here first keeps the command from creating, checking or awaiting the networks,
//! files and services that the copy does not have.

use std::sync::Arc;

use skein_compose::Stack;
use skein_master_state::seal::Seal;
use skein_output::{service::name, text::printable};
use skein_proto::v1::Service;

use crate::app::App;

/// Does nothing unless the deployed services belong to a copy.
pub(super) fn adapt(app: &App, stack: &mut Stack, known: &[Service]) {
    let Some(copy) = known.iter().find_map(|service| service.copy.clone()) else { return };
    let seal = Seal {
        stack: stack.name.clone(),
        source: copy.source,
        paths: copy.paths.into_iter().collect(),
        node: Some(copy.node).filter(|node| !node.is_empty()),
        ..Seal::default()
    };
    let specs: Vec<_> = stack.services.iter().map(|one| Arc::new(one.spec.clone())).collect();
    let (sealed, omitted) = seal.sealed_specs(&specs, |wanted| known.iter().any(|one| name(one) == wanted));
    for (service, reason) in &omitted {
        app.terminal.note(&printable(&format!("the sealed copy omits {service}, because {reason}")));
    }
    stack.services.retain(|one| !omitted.contains_key(&one.spec.name));
    stack.services.iter_mut().zip(sealed).for_each(|(service, spec)| service.spec = spec);
    for file in stack.configs.iter_mut().chain(&mut stack.secrets) {
        file.spec.name = seal.file_name(&file.spec.name);
    }
    stack.external_volumes.clear();
}
