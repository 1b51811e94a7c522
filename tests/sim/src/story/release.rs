//! The versions of a story's stack: a front end with a route and a published port, and an API with a migration.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use skein_common::service::{
    Dependency, DependencyCondition, PortPublishing, Route, STACK_LABEL, ServiceMode, ServiceSpec,
};

use super::{Defect, app};
use crate::rng::SimRng;

pub const STACK: &str = "shop";
pub const STACK_HOST: &str = "shop.example";
const API: &str = "shop_api";
const FRONTS: [&str; 2] = ["shop_blue", "shop_green"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools, reason = "independent choices")]
pub struct Release {
    /// Selects the service that receives the traffic.
    pub is_green: bool,
    /// The replicas of the other front end; `None` = it is pruned.
    pub standby: Option<u32>,
    pub changes_port: bool,
    pub defect: Option<Defect>,
    pub rolls_back: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_highly_available: bool,
}

impl Release {
    pub(super) fn drawn(rng: &mut SimRng) -> Self {
        Self {
            is_green: rng.percent(40),
            standby: rng.percent(40).then(|| rng.below(2)),
            changes_port: rng.percent(25),
            defect: Defect::drawn(rng),
            rolls_back: rng.percent(50),
            is_highly_available: false,
        }
    }

    #[must_use]
    pub fn specs(self, version: u64) -> Vec<Arc<ServiceSpec>> {
        let service = |name, replicas| {
            let mut spec = app::plain(name);
            spec.mode = ServiceMode::Replicated { replicas };
            spec.labels.insert(STACK_LABEL.to_owned(), STACK.to_owned());
            app::listen_on(&mut spec, 80 + u16::from(self.changes_port));
            app::set_version(&mut spec, version);
            if self.is_highly_available {
                app::make_highly_available(&mut spec);
            }
            spec
        };
        let (mut api, mut front) = (service(API, 1), service(FRONTS[usize::from(self.is_green)], 2));
        api.pre_start = vec![app::migration("migrate")];
        front.depends_on =
            vec![Dependency { service: API.to_owned(), condition: DependencyCondition::Started }];
        front.routes = vec![Route::new(STACK_HOST, "/", front.ports[0].container_port)];
        front.ports[0].publish = PortPublishing::Ingress { port: Some(8080) };
        if let Some(defect) = self.defect {
            defect.introduce(if defect == Defect::Crashes { &mut front } else { &mut api });
        }
        let standby = self.standby.map(|replicas| service(FRONTS[usize::from(!self.is_green)], replicas));
        [front, api].into_iter().chain(standby).map(Arc::new).collect()
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{STACK} with its route on {}", FRONTS[usize::from(self.is_green)])?;
        if let Some(replicas) = self.standby {
            write!(f, ", with {replicas} of the other")?;
        }
        let settings = [
            (self.changes_port, "port 81"),
            (self.rolls_back, "a rollback on failure"),
            (self.is_highly_available, "high availability"),
        ];
        for (_, setting) in settings.iter().filter(|(is_set, _)| *is_set) {
            write!(f, ", with {setting}")?;
        }
        self.defect.map_or(Ok(()), |defect| write!(f, ", {defect}"))
    }
}
