//! Builds service specs for tests concisely.
//!
//! Invariant: fields that a test does not set are absent in the request, so the API applies its defaults.

use std::time::Duration;

use skein_proto::convert::duration_to_wire;
use skein_proto::v1::{
    ContainerSpec, GlobalMode, JobMode, PlacementPolicy, PortSpec, ReplicatedMode, ResourceRequirements,
    Resources, RestartCondition, RestartPolicy, ServiceSpec, UpdatePolicy, service_spec::Mode,
};

/// The image that `tests/setup.sh` builds.
pub const SAMPLE_IMAGE: &str = "skein-sample:v1";
/// A newer version of the sample image.
pub const SAMPLE_IMAGE_NEXT: &str = "skein-sample:v2";
const MIB: u64 = 1024 * 1024;

/// A service spec that is being built.
#[derive(Debug, Clone)]
pub struct TestSpecBuilder(ServiceSpec);

/// Returns a spec with one replica of the sample image.
#[must_use]
pub fn service(name: &str) -> TestSpecBuilder {
    TestSpecBuilder(ServiceSpec {
        name: name.to_owned(),
        container: Some(ContainerSpec {
            image: SAMPLE_IMAGE.to_owned(),
            stop_grace: Some(duration_to_wire(Duration::from_secs(2))),
            ..ContainerSpec::default()
        }),
        ..ServiceSpec::default()
    })
}

impl TestSpecBuilder {
    #[must_use]
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.0.mode = Some(Mode::Replicated(ReplicatedMode { replicas: Some(replicas) }));
        self
    }

    /// Makes the service a job with this number of completions.
    #[must_use]
    pub fn job(mut self, completions: u32, parallelism: u32) -> Self {
        self.0.mode = Some(Mode::Job(JobMode { completions: Some(completions), parallelism }));
        self
    }

    #[must_use]
    pub fn global(mut self) -> Self {
        self.0.mode = Some(Mode::Global(GlobalMode {}));
        self
    }

    #[must_use]
    pub fn image(self, image: &str) -> Self {
        self.container(|container| container.image = image.to_owned())
    }

    #[must_use]
    pub fn variable(self, name: &str, value: &str) -> Self {
        self.container(|container| {
            container.environment.insert(name.to_owned(), value.to_owned());
        })
    }

    /// Publishes the port of the sample on a dynamic port of the node.
    #[must_use]
    pub fn port(mut self, container_port: u32) -> Self {
        self.0.ports.push(PortSpec { container_port, ..PortSpec::default() });
        self
    }

    #[must_use]
    pub fn reserve_memory_mib(mut self, mib: u64) -> Self {
        let resources = self.0.resources.get_or_insert_with(ResourceRequirements::default);
        resources.reservation.get_or_insert_with(Resources::default).memory_bytes = mib * MIB;
        self
    }

    #[must_use]
    pub fn constraint(mut self, constraint: &str) -> Self {
        self.0.placement.get_or_insert_with(PlacementPolicy::default).constraints.push(constraint.to_owned());
        self
    }

    #[must_use]
    pub fn restart(
        mut self,
        condition: RestartCondition,
        delay: Duration,
        max_attempts: Option<u32>,
    ) -> Self {
        self.0.restart = Some(Box::new(RestartPolicy {
            condition: condition.into(),
            delay: Some(duration_to_wire(delay)),
            max_attempts,
            ..RestartPolicy::default()
        }));
        self
    }

    #[must_use]
    pub fn update(mut self, update: UpdatePolicy) -> Self {
        self.0.update = Some(update);
        self
    }

    #[must_use]
    pub fn build(self) -> ServiceSpec {
        self.0
    }

    fn container(mut self, change: impl FnOnce(&mut ContainerSpec)) -> Self {
        change(self.0.container.get_or_insert_with(ContainerSpec::default));
        self
    }
}

impl From<TestSpecBuilder> for ServiceSpec {
    fn from(spec: TestSpecBuilder) -> Self {
        spec.0
    }
}
