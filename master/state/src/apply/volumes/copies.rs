//! Applies what an operation does to its sealed copy.
//!
//! Invariant: a stack without a seal is never changed, even if it has taken the name of a copy.

use std::{sync::Arc, time::Duration};

use crate::{
    apply::{
        ApplyContext,
        stacks::{deployment, stack_commands},
    },
    command::{Precondition, Rejection},
    state::ClusterState,
    storage::copies::StackDrills,
    workloads::{
        deployments::DeployStack,
        lifecycle::{RemoveOptions, StackAction, StackCommand},
    },
};

pub(super) fn deploy(step: &mut ApplyContext<'_>, deploy: &DeployStack) -> Result<(), Rejection> {
    if step.state.seal(&deploy.stack).is_none() {
        return Precondition::WrongMode.reject(format!("{} is not a sealed copy", deploy.stack));
    }
    deployment::deploy(step, deploy).map(drop)
}

pub(super) fn remove(step: &mut ApplyContext<'_>, stack: &str) {
    if step.state.seal(stack).is_some() {
        // Its data is discarded, so a long shutdown would gain nothing.
        let (action, timeout) = (StackAction::Remove(RemoveOptions::default()), Some(Duration::from_secs(1)));
        // Only a handover can prevent a removal, and a copy has no ports or routes.
        let _removed =
            stack_commands::apply(step, &StackCommand { timeout, ..StackCommand::new(stack, action) });
    }
}

pub(super) fn record_drill(state: &mut ClusterState, stack: &str, drills: &Arc<StackDrills>) {
    let mut all = std::mem::take(&mut state.volume_tasks.drills);
    all.insert(stack.to_owned(), drills.clone());
    let exists = |stack: &str| state.services_of_stack(stack).next().is_some();
    state.volume_tasks.drills = all.into_iter().filter(|(stack, _)| exists(stack)).collect();
}
