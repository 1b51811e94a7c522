//! The leader's measurements since the last pass.

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{
    NodeId, ServiceId, Timestamp,
    instance::Instance,
    metric::{load::LoadReport, usage::InstanceUsage},
};

/// The measurements since the last pass.
pub struct Observations<'a> {
    pub now: Timestamp,
    pub reports: &'a [(NodeId, Arc<LoadReport>)],
    /// Returns the latest usage sample of an instance.
    pub usage: &'a dyn Fn(&Instance) -> Option<InstanceUsage>,
    /// Values of external metrics, by service and name. Unavailable metrics are omitted.
    pub external: &'a BTreeMap<(ServiceId, String), u64>,
}
