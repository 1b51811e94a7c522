//! Conversions of `pre_start` steps and one-off commands.

use skein_common::service::{PreStartStep, ProcessOverrides};

use crate::v1;

impl From<v1::ProcessOverrides> for ProcessOverrides {
    fn from(wire: v1::ProcessOverrides) -> Self {
        let v1::ProcessOverrides { command, user, working_dir, environment } = wire;
        Self { command, user, working_dir, environment: environment.into_iter().collect() }
    }
}

impl From<ProcessOverrides> for v1::ProcessOverrides {
    fn from(ProcessOverrides { command, user, working_dir, environment }: ProcessOverrides) -> Self {
        Self { command, user, working_dir, environment: environment.into_iter().collect() }
    }
}

impl From<v1::PreStartStep> for PreStartStep {
    fn from(wire: v1::PreStartStep) -> Self {
        Self { image: wire.image, process: wire.process.unwrap_or_default().into() }
    }
}

impl From<&PreStartStep> for v1::PreStartStep {
    fn from(step: &PreStartStep) -> Self {
        Self { image: step.image.clone(), process: Some(step.process.clone().into()) }
    }
}
