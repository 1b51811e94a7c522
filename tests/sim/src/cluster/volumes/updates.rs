//! Simulates a registry whose tag moves, and the automatic update of the project's database.

use std::sync::Arc;

use skein_common::{
    OperationId,
    service::{IMAGE_LABEL, ImageUpdatePolicy, ServiceSpec},
};
use skein_master_planner::volume_tasks::{
    OperationKey, Transition, VolumePlanner, catalog::Snapshot, copies::CopySurvey, updates::UpdateRequest,
};
use skein_master_state::{
    CommandKind,
    storage::operations::{OperationState, OperationStep, StepWork},
    workloads::{deployments::DeployStack, image_updates::UpdateState},
};

use crate::{
    cluster::{SimCluster, user::UserCommand},
    promise::Promise,
    story::{CRASHING_DIGEST, PROJECT, Part, UpdateAction},
};

const TAG: &str = "plain:1";
const FIRST: &str = "plain:1@sha256:1111111111111111111111111111111111111111111111111111111111111111";
const GOOD: &str = "plain:1@sha256:2222222222222222222222222222222222222222222222222222222222222222";

/// What the leader's loop does, if the tag refers to `latest`.
pub(super) fn decide(
    planner: &VolumePlanner,
    id: OperationId,
    latest: &str,
    backups: Vec<Snapshot>,
) -> Option<Transition> {
    if let Some(tag) = planner.due_lookup() {
        return Some(planner.looked_up(&tag.tag, Ok(latest)));
    }
    let key = OperationKey { id, fingerprint: 0 };
    let request = UpdateRequest { key, tag: planner.due_update()?, skips_rehearsal: false };
    match planner.plan_update(&request, &CopySurvey { backups, ..CopySurvey::default() }) {
        Ok((_, next)) => Some(next),
        Err(reason) => planner.postpone_update(&request.tag, &reason),
    }
}

impl SimCluster {
    /// Waits until the update has an outcome, and counts that.
    pub(in crate::cluster) fn update_project(&mut self, action: UpdateAction) -> Option<String> {
        let mut spec = ServiceSpec::clone(&self.raft.state.service_by_name(&Part::Db.service())?.spec);
        let policy = ImageUpdatePolicy { min_age: std::time::Duration::ZERO, ..ImageUpdatePolicy::new(true) };
        (spec.container.image, spec.image_updates) = (FIRST.to_owned(), Some(Box::new(policy)));
        spec.labels.insert(IMAGE_LABEL.to_owned(), TAG.to_owned());
        self.project.moved_tag = Some(if action.crashes { CRASHING_DIGEST } else { GOOD });
        let deploy =
            DeployStack { stack: PROJECT.to_owned(), services: vec![Arc::new(spec)], ..Default::default() };
        self.ask_and_wait(UserCommand::Send(Arc::new(CommandKind::DeployStack(Arc::new(deploy)))));
        let mut interruption = action.interruption;
        for _ in 0..9_000 {
            self.wait(100);
            self.check_copy_writes();
            let tasks = self.raft.state.volume_tasks().clone();
            let Some(update) = tasks.tags().find_map(|tag| tag.current()) else { continue };
            self.check_update(update.state, action.crashes);
            let operation = update.operation.and_then(|id| tasks.operation(id));
            let is_open = matches!(update.state, UpdateState::Waiting | UpdateState::Updating);
            if !is_open && operation.is_none_or(|one| !one.is_active()) {
                self.count_event(&format!("Update{:?}", update.state));
                return Some(format!("the update of {PROJECT} has ended: {update:?}"));
            }
            let Some(operation) = operation else { continue };
            let expand = |step: &OperationStep| match step.work {
                StepWork::Rehearse(id) => {
                    tasks.operation(id).map(|one| one.steps.clone()).unwrap_or_default()
                }
                _ => vec![step.clone()],
            };
            let steps: Vec<_> = operation.steps.iter().flat_map(expand).collect();
            let has_begun = |position: usize| {
                steps.get(position).is_some_and(|step| step.state != OperationState::Waiting)
            };
            if let Some((_, kind)) = interruption.take_if(|(position, _)| has_begun(*position)) {
                self.interrupt_copy(kind, operation.id, &steps)?;
            }
        }
        None
    }

    fn check_update(&mut self, state: UpdateState, crashes: bool) {
        self.coverage.check(Promise::OutcomesAreTrue);
        if self.raft.state.services_of_stack(PROJECT).any(|one| one.spec.container.image == CRASHING_DIGEST) {
            self.violate(
                Promise::OutcomesAreTrue,
                "an image that crashes has passed its rehearsal".to_owned(),
            );
        } else if state == UpdateState::Rejected && !crashes {
            self.violate(Promise::OutcomesAreTrue, "a good image is rejected".to_owned());
        }
    }
}
