//! Strips the optional details of a command that masters of an earlier release would drop.
//!
//! See `command::compatibility` for the level that each detail requires.

use std::sync::Arc;

use skein_common::instance::{ObservedState, ReportedStatus};

use crate::{
    access::AccessCommand,
    command::{Actor, Command, CommandKind, RecoveryCommand},
    feature_level::FeatureLevel,
    scaling::scaling_decision::ScalingReason,
};

impl Command {
    /// Adapts the command for masters at this level by stripping optional details that they do not support.
    #[must_use]
    pub fn for_level(mut self, level: FeatureLevel) -> Self {
        if let CommandKind::Observe { reports } = &mut self.kind {
            for report in reports {
                if let ReportedStatus::Observed(observed) = &mut report.news {
                    strip_report(observed, level);
                }
            }
        }
        if let CommandKind::Recovery(RecoveryCommand::Finish { adopt, .. }) = &mut self.kind {
            for instance in adopt {
                strip_report(&mut instance.observed, level);
                instance.lineage.take_if(|_| level < FeatureLevel::SIXTH);
            }
        }
        if level < FeatureLevel::FIFTH {
            strip_fifth_level_of_specs(&mut self.kind);
        }
        if level < FeatureLevel::SIXTH
            && let CommandKind::Autoscale { decisions } = &mut self.kind
        {
            // The text of the event still has the causes.
            for record in decisions.iter_mut().map(|one| Arc::make_mut(&mut one.record)) {
                record.obstacle = None;
                record.limits.retain(|limit| !limit.kind.needs_sixth_level());
                if matches!(record.reason, ScalingReason::Limited(kind) if kind.needs_sixth_level()) {
                    record.reason = ScalingReason::Within;
                }
            }
        }
        if level < FeatureLevel::FOURTH
            && let CommandKind::Autoscale { decisions } = &mut self.kind
        {
            decisions.iter_mut().for_each(|decision| decision.busy.clear());
        }
        if level < FeatureLevel::THIRD {
            if let Actor::Deployer { name, .. } = self.actor {
                self.actor = Actor::Person(name);
            }
            if let CommandKind::Access(AccessCommand::SetSecret { defer_rollout, .. }) = &mut self.kind {
                *defer_rollout = false;
            }
        }
        if level >= FeatureLevel::SECOND {
            return self;
        }
        if let Actor::Person(_) = self.actor {
            self.actor = Actor::User;
        }
        match &mut self.kind {
            // A service that may sleep then sleeps until it gets requests, as in version 0.1.
            CommandKind::ScaleService { stops, .. } => *stops = false,
            // The node is rejected until its old record is removed or the level is raised.
            CommandKind::RegisterNode { replaces, .. } => *replaces = None,
            CommandKind::Observe { reports } => {
                for report in reports {
                    if let ReportedStatus::Observed(observed) = &mut report.news {
                        observed.warns = false;
                        observed.restarts.interrupted = 0;
                    }
                }
            }
            _ => {}
        }
        self
    }
}

fn strip_report(observed: &mut ObservedState, level: FeatureLevel) {
    // The report still has the message.
    if level < FeatureLevel::SIXTH {
        (observed.process, observed.has_served, observed.stayed_up) = (None, false, None);
        observed.reported_cause.take_if(|cause| cause.needs_sixth_level());
    }
    if level < FeatureLevel::FIFTH {
        (observed.has_closed_route, observed.reported_cause, observed.listened) = (false, None, None);
    }
    // Sessions report these again when the level has been raised.
    if level < FeatureLevel::FOURTH {
        observed.volumes.clear();
    }
}

/// Rollouts below the fifth level monitor every batch in any case. A port without its address is on loopback.
fn strip_fifth_level_of_specs(kind: &mut CommandKind) {
    let specs = match kind {
        CommandKind::CreateService { spec, .. } | CommandKind::UpdateService { spec, .. } => {
            std::slice::from_mut(spec)
        }
        CommandKind::DeployStack(deploy) => Arc::make_mut(deploy).services.as_mut_slice(),
        _ => return,
    };
    for spec in specs.iter_mut().filter(|spec| spec.has_explicit_defaults()) {
        Arc::make_mut(spec).clear_explicit_defaults();
    }
    for spec in specs.iter_mut().filter(|spec| !spec.balance.port_addresses.is_empty()) {
        Arc::make_mut(spec).balance.port_addresses.clear();
    }
}
