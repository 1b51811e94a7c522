//! Applies the planner's decisions about the instances that are kept for a rollback.
//!
//! Invariant: an instance returns to its slot only while it is warm, and only alongside its own successor.

use skein_common::{
    InstanceId,
    instance::{DesiredState, Instance, Reserve},
};

use crate::{apply::ApplyContext, command::ReserveStep};

pub(super) fn apply(step: &mut ApplyContext<'_>, id: InstanceId, change: ReserveStep) {
    let Some(before) = step.state.instance(id) else { return };
    let is_free = step
        .state
        .instances_in(before.service, before.slot)
        .all(|other| !other.is_live() || other.beside == Some(id));
    let mut instance = Instance::clone(before);
    match change {
        ReserveStep::Keep if before.is_live() => instance.reserve = Some(Reserve::Warm),
        ReserveStep::Return if before.is_warm() && is_free => {
            (instance.desired, instance.reserve) = (DesiredState::Run, None);
            instance.explanation.clear();
        }
        ReserveStep::Release if before.is_warm() => instance.reserve = Some(Reserve::Released),
        ReserveStep::Keep | ReserveStep::Return | ReserveStep::Release => return,
    }
    step.put_instance(instance);
}
