//! Validates commands before they are proposed.
//!
//! Invariant: nothing here reads the state. Only the proposing master validates, so masters of different versions apply
//! a log entry identically even if their rules differ.
//!
//! Version 0.2 wrote three kinds of command to the log without these checks, and rejected them when it applied
//! them: [`replicas`], [`node_description`] and [`silence`]. `apply` runs these three checks again, so that such an
//! entry is still rejected on replay. They must therefore never change: any additional rule for these kinds belongs
//! only in [`CommandKind::violations`].
//!
//! See `apply` for checks that depend on the state. The API validates the expressions and templates in alert rules with
//! `master/metrics`.

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    Violations,
    alert::{AlertConfig, Silence, matcher},
    node::{Availability, NodeDescription},
};

use super::{CommandKind, Rejection};
use crate::{access::AccessCommand, owners};

/// The same limit applies to a service's spec.
const MAX_REPLICAS: u32 = 100_000;
/// Larger amounts are not plausible, and their sums could overflow: 1 EiB, 10^12 cores.
const MAX_MEMORY_BYTES: u64 = 1 << 60;
const MAX_CPU_MILLIS: u64 = 1_000_000_000_000_000;
const MAX_NODE_NAME: usize = 253;

impl CommandKind {
    /// Rejects a command that no state would accept.
    ///
    /// # Errors
    /// [`Rejection::Invalid`] with all violations.
    pub fn check(&self) -> Result<(), Rejection> {
        refuse(self.violations())
    }

    /// All errors that can be found without the state, by the field paths of the API.
    #[must_use]
    pub fn violations(&self) -> Violations {
        match self {
            Self::CreateService { spec, .. } | Self::UpdateService { spec, .. } => spec.violations(),
            Self::ScaleService { replicas: count, .. } => replicas(*count),
            Self::DeployStack(deploy) => deploy.violations(),
            Self::ControlStack(command) => command.violations(),
            Self::RunOneOff { one_off, .. } => one_off.violations(),
            Self::CreateConfig { spec, .. } => spec.violations(),
            Self::SetOwner { kind, name, stacks: Some(stacks) } => owners::violations(*kind, name, stacks),
            Self::Network(command) => command.violations(),
            Self::RegisterNode { description, .. } => node_description(description),
            Self::UpdateNode { availability, labels, drain_within, .. } => {
                node_update(*availability, labels.as_ref(), *drain_within)
            }
            Self::ConfigureCluster { config, .. } => config.violations(),
            Self::CreatePool { spec, .. } | Self::UpdatePool { spec, .. } => spec.violations(),
            Self::ConfigureAlerts { config, .. } => alert_config(config),
            Self::CreateSilence { silence: one } => silence(one),
            Self::Access(AccessCommand::SetUser { user }) => user.violations(),
            // These contain no user input that can be invalid independently of the state.
            Self::FormCluster { .. }
            | Self::RaiseLevel { .. }
            | Self::CompareStates { .. }
            | Self::DeleteService { .. }
            | Self::ControlRollout { .. }
            | Self::RunJob { .. }
            | Self::ControlSchedule { .. }
            | Self::RestartInstance { .. }
            | Self::DeleteConfig { .. }
            | Self::SetOwner { stacks: None, .. }
            | Self::AbandonNode { .. }
| Self::DeleteNode { .. }
            | Self::Maintenance(_)
            | Self::Rebalance { .. }
            | Self::StopRebalance
            | Self::ScalePool { .. } | Self::ControlPool { .. }
            | Self::DeletePool { .. }
            | Self::ExpireSilence { .. }
            // Images are checked before their layers are accepted.
            | Self::Image(_)
            // Secrets are checked before they are encrypted.
            | Self::Access(_)
            | Self::Recovery(_) => Violations::default(),
            // Conclusions of controllers. `apply` skips the parts that do not fit the state.
            Self::Observe { .. }
            | Self::Data(_)
            | Self::JudgeNodes { .. } | Self::WithdrawNode { .. }
            | Self::Plan(_)
            | Self::ConcludeDeployment(_)
            | Self::ConcludeRemoval(_)
            | Self::Autoscale { .. }
            | Self::RecordDemand { .. } | Self::Sizing(_)
            | Self::PoolSteps { .. }
            | Self::Alerts(_)
            | Self::Certificate(_)
            | Self::VolumeTask(_)
            | Self::Volumes(_) => Violations::default(),
        }
    }
}

/// The violations as a rejection, if there are any.
pub(crate) fn refuse(found: Violations) -> Result<(), Rejection> {
    found.into_result(()).map_err(|found| Rejection::Invalid { violations: found.0 })
}

/// Must never change, because `apply` also runs it when replaying old logs.
pub(crate) fn replicas(count: u32) -> Violations {
    let mut found = Violations::default();
    if count > MAX_REPLICAS {
        let description = format!("{count} exceeds the limit of {MAX_REPLICAS}");
        found.add("spec.mode.replicated.replicas", description);
    }
    found
}

/// Must never change, because `apply` also runs it when replaying old logs.
pub(crate) fn node_description(description: &NodeDescription) -> Violations {
    let mut found = Violations::default();
    let name = &description.name;
    let is_odd = |c: char| c.is_whitespace() || c.is_control();
    if name.is_empty() || name.len() > MAX_NODE_NAME || name.chars().any(is_odd) {
        found.add("description.name", format!("must be 1 to {MAX_NODE_NAME} characters without whitespace"));
    }
    if description.address.is_empty() || description.address.chars().any(char::is_whitespace) {
        found.add("description.address", "an address at which this node is reachable is required");
    }
    if description.capacity.memory_bytes > MAX_MEMORY_BYTES {
        found.add("description.capacity.memory_bytes", format!("must be at most {MAX_MEMORY_BYTES}"));
    }
    if description.capacity.cpu_millis > MAX_CPU_MILLIS {
        found.add("description.capacity.cpu_millis", format!("must be at most {MAX_CPU_MILLIS}"));
    }
    found
}

/// Must never change, because `apply` also runs it when replaying old logs.
pub(crate) fn silence(silence: &Silence) -> Violations {
    let mut found = Violations::default();
    for (at, text) in silence.matchers.iter().enumerate() {
        if let Err(description) = matcher(text) {
            found.add(format!("silence.matchers[{at}]"), description);
        }
    }
    if silence.matchers.is_empty() {
        found.add("silence.matchers", "at least one is required");
    }
    if silence.ends_at <= silence.starts_at {
        found.add("silence.ends_at", SILENCE_IS_OVER);
    }
    found
}

/// The rejection message for a silence that ends before it starts, or in the past.
pub(crate) const SILENCE_IS_OVER: &str = "the silence would expire before it starts";

/// Validates a user's change of a node.
#[must_use]
pub fn node_update(
    availability: Option<Availability>,
    labels: Option<&BTreeMap<String, String>>,
    drain_within: Option<Duration>,
) -> Violations {
    let mut found = Violations::default();
    if labels.is_some_and(|labels| labels.keys().any(String::is_empty)) {
        found.add("labels", "a label needs a name");
    }
    if drain_within.is_some() && availability != Some(Availability::Drained) {
        found.add("drain_within", "a deadline applies only to a drain: set availability to drained");
    }
    found
}

fn alert_config(config: &AlertConfig) -> Violations {
    let mut found = config.violations();
    found.0.iter_mut().for_each(|violation| violation.field.insert_str(0, "config."));
    found
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_common::{
        ConfigId, NodeId, PoolId, ServiceId, SilenceId,
        cluster::{ClusterConfig, SchedulingConfig},
        config::ConfigSpec,
    };

    use super::*;
    use crate::testing::{EPOCH, node, pool, replicated, spec};

    fn fields(kind: &CommandKind) -> Vec<String> {
        kind.violations().0.into_iter().map(|violation| violation.field).collect()
    }

    #[test]
    fn each_command_kind_is_validated_before_it_is_proposed() {
        let (id, expected) = (ServiceId::from_random(1), None);
        let content = b"x".to_vec().into();
        let scheduling = SchedulingConfig { preemption_gap: Some(u8::MAX), ..SchedulingConfig::default() };
        let mut alerts = AlertConfig::default();
        alerts.route.matchers = vec!["a=b".to_owned()];
        let update = |labels, drain_within| CommandKind::UpdateNode {
            id: NodeId::from_random(1),
            expected,
            availability: Some(Availability::Active),
            labels,
            drain_within,
        };
        let nameless = BTreeMap::from([(String::new(), "x".to_owned())]);
        for (kind, wrong) in [
            (CommandKind::CreateService { id, spec: Arc::new(spec("-")) }, "spec.name"),
            (CommandKind::UpdateService { id, expected, spec: Arc::new(spec("-")) }, "spec.name"),
            (
                CommandKind::CreateConfig {
                    id: ConfigId::from_random(1),
                    spec: Arc::new(ConfigSpec { name: "-".to_owned(), labels: BTreeMap::new(), content }),
                },
                "spec.name",
            ),
            (update(Some(nameless), None), "labels"),
            (update(None, Some(Duration::ZERO)), "drain_within"),
            (
                CommandKind::ConfigureCluster {
                    expected,
                    config: Arc::new(ClusterConfig { scheduling, ..ClusterConfig::default() }),
                },
                "config.scheduling.preemption_gap",
            ),
            (
                CommandKind::CreatePool { id: PoolId::from_random(1), spec: Arc::new(pool("burst", 5, 1)) },
                "spec.min",
            ),
            (CommandKind::ConfigureAlerts { expected, config: Arc::new(alerts) }, "config.route.matchers"),
        ] {
            assert_eq!(fields(&kind), [wrong], "{kind:?}");
            assert!(matches!(kind.check(), Err(Rejection::Invalid { violations }) if violations.len() == 1));
        }
        assert_eq!(CommandKind::CreateService { id, spec: Arc::new(spec("web")) }.check(), Ok(()));
    }

    #[test]
    fn scaling_has_the_same_replica_limit_as_specs() {
        let id = ServiceId::from_random(1);
        for replicas in [MAX_REPLICAS, MAX_REPLICAS + 1] {
            let scaled = CommandKind::ScaleService { id, expected: None, replicas, stops: true };
            assert_eq!(scaled.violations(), replicated("web", replicas).violations());
            assert_eq!(scaled.check().is_ok(), replicas == MAX_REPLICAS);
        }
    }

    /// Version 0.2 wrote these entries to the log, with these responses.
    #[test]
    fn invalid_old_log_entries_are_still_rejected_on_replay() {
        use crate::{Command, command::Actor, testing::Cluster};
        let mut cluster = Cluster::new(1);
        let id = cluster.create(spec("web"));
        let mut nameless = node("n9");
        "a b".clone_into(&mut nameless.name);
        nameless.capacity.memory_bytes = u64::MAX;
        let silence = |matchers: &[&str], lasts| CommandKind::CreateSilence {
            silence: Arc::new(Silence {
                id: SilenceId::from_random(1),
                matchers: matchers.iter().map(|text| (*text).to_owned()).collect(),
                starts_at: EPOCH - Duration::from_secs(9),
                ends_at: EPOCH - Duration::from_secs(9) + Duration::from_secs(lasts),
                author: String::new(),
                comment: String::new(),
            }),
        };
        for (kind, answer) in [
            (
                CommandKind::ScaleService { id, expected: None, replicas: 100_001, stops: true },
                "invalid: spec.mode.replicated.replicas: 100001 exceeds the limit of 100000",
            ),
            (
                CommandKind::RegisterNode {
                    id: NodeId::from_random(9),
                    description: Arc::new(nameless),
                    incarnation: 1,
                    replaces: None,
                },
                "invalid: description.name: must be 1 to 253 characters without whitespace; \
                 description.capacity.memory_bytes: must be at most 1152921504606846976",
            ),
            (silence(&[], 60), "invalid: silence.matchers: at least one is required"),
            (silence(&["a=b"], 5), "invalid: silence.ends_at: the silence would expire before it starts"),
            (silence(&["a=b"], 0), "invalid: silence.ends_at: the silence would expire before it starts"),
        ] {
            let revision = skein_common::Revision(cluster.state.revision().0 + 1);
            let command = Command { request: None, at: EPOCH, actor: Actor::User, kind };
            let applied = cluster.state.apply(revision, &command);
            assert_eq!(applied.outcome.map_err(|refused| refused.to_string()), Err(answer.to_owned()));
            assert_eq!(applied.changes, []);
        }
    }
}
