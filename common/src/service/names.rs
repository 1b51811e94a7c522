//! The names that Docker Compose uses for a service and its containers.

use super::ServiceSpec;

/// The name of a service in its stack's Compose file.
#[must_use]
pub fn service_key<'a>(stack: &str, service: &'a str) -> &'a str {
    service.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(service)
}

impl ServiceSpec {
    /// The name that Docker Compose would give the container of a replica. `slot` is 0 in a global service.
    #[must_use]
    pub fn container_name(&self, slot: u32) -> String {
        let declared =
            self.known_labels().container_name().filter(|_| slot <= 1 || self.replicas() == Some(1));
        declared.map(str::to_owned).unwrap_or_else(|| {
            let stack = self.stack();
            format!("{stack}-{}-{}", service_key(stack, &self.name), slot.max(1))
        })
    }
}
