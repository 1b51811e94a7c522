//! Gives each replica of a project's service one port of a range, as in `8000-8002:80`.

use std::ops::RangeInclusive;

use super::{PortPublishing, PortSpec, ServiceMode, ServiceSpec};

impl ServiceSpec {
    /// The range of replica ports that includes this port.
    #[must_use]
    pub fn replica_range(&self, port: &PortSpec) -> Option<RangeInclusive<u16>> {
        let PortPublishing::Ingress { port: Some(number) } = port.publish else { return None };
        self.known_labels().replica_ports().find_map(|(protocol, range)| {
            (protocol == port.protocol && range.contains(&number)).then_some(range)
        })
    }

    /// The replica that this port leads to. `None` = all of them, also if some might get no port.
    #[must_use]
    pub fn replica_behind(&self, port: &PortSpec) -> Option<u32> {
        let PortPublishing::Ingress { port: Some(number) } = port.publish else { return None };
        let ServiceMode::Replicated { replicas } = self.mode else { return None };
        let range = self.replica_range(port).filter(|_| self.autoscale.is_none())?;
        let [slot, last] = [number, *range.end()].map(|one| u32::from(one - range.start()) + 1);
        (slot..=last).contains(&replicas).then_some(slot)
    }
}
