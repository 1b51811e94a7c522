//! Does the I/O for image updates: it looks up tags through the nodes, and surveys them for a rehearsal.
//!
//! See `volume_tasks::updates` in `master/planner` for the decisions.

use std::sync::Arc;

use skein_common::OperationId;
use skein_master_leader::volumes::TICK;
use skein_master_planner::volume_tasks::{OperationKey, copies::CopySurvey, updates::UpdateRequest};
use skein_master_state::{storage::operations::Operation, workloads::image_updates::FollowedTag};
use tokio::time::sleep;

use super::{LeaderVolumes, VolumeError};
use crate::images::TagSource;

impl LeaderVolumes {
    /// Never returns.
    pub(super) async fn tend_updates(self: &Arc<Self>) {
        loop {
            sleep(TICK).await;
            if let Some(tag) = self.planner().due_lookup() {
                Box::pin(self.look_up(&tag)).await;
            }
            let Some(tag) = self.planner().due_update() else { continue };
            let key = OperationKey { id: OperationId::from_random(rand::random()), fingerprint: 0 };
            let request = UpdateRequest { key, tag, skips_rehearsal: false };
            if let Err(error) = Box::pin(self.update_image(&request, false)).await {
                let reason = error.to_string();
                self.try_to_decide(|planner| planner.postpone_update(&request.tag, &reason)).await;
            }
        }
    }

    /// Records the tag's digest, or returns why that is unknown.
    pub async fn look_up(self: &Arc<Self>, tag: &FollowedTag) -> Option<String> {
        let constraints = self.planner().lookup_constraints(tag);
        let found = self.holders.images.resolve(&tag.tag, &constraints, TagSource::Registry).await;
        let result = match (found.reference.as_str(), found.error.as_str()) {
            ("", "") => Err("no node is ready to query the registry"),
            ("", error) => Err(error),
            (reference, _) => Ok(reference),
        };
        self.try_to_decide(|planner| Some(planner.looked_up(&tag.tag, result))).await;
        result.err().map(|error| format!("cannot look up {}: {error}", tag.tag))
    }

    /// Plans an update, and starts it unless the caller wants a preview.
    pub async fn update_image(
        self: &Arc<Self>,
        request: &UpdateRequest,
        is_preview: bool,
    ) -> Result<Operation, VolumeError> {
        let mut survey = CopySurvey::default();
        if let Some(copy) = self.planner().rehearsal_for(request).map_err(VolumeError::Rejected)? {
            let surveyed = Box::pin(self.survey_copy(&copy)).await;
            survey = surveyed
                .map_err(|error| VolumeError::Rejected(request.cannot_rehearse(&error.to_string())))?
                .0;
        }
        let mut operation = self.planner().plan_update(request, &survey).map_err(VolumeError::Rejected)?.0;
        if !is_preview {
            let decision = self.decide(|planner| {
                let next;
                (operation, next) = planner.plan_update(request, &survey)?;
                Ok(Some(next))
            });
            decision.await?;
        }
        Ok(operation)
    }
}
