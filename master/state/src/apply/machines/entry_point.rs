//! Records the calls to the entry point's provider.

use std::sync::Arc;

use skein_common::event::EventReason;

use crate::{
    apply::ApplyContext,
    entry_point::{EntryPointReport, EntryPointStatus},
    state::ClusterSettings,
};

pub(super) fn record(step: &mut ApplyContext<'_>, report: &EntryPointReport) {
    let mut settings = ClusterSettings::clone(&step.state.settings);
    let (now, ttl, status) =
        (step.state.time(), settings.config.entry_point.ttl(), &mut settings.entry_point);
    if report.drawn_from != settings.modified_revision || !status.is_changed_by(report) {
        return;
    }
    status.problem.clone_from(&report.problem);
    if let Some(problem) = &report.problem {
        step.warn(EventReason::EntryPointFailed, format!("the entry point's provider failed: {problem}"));
    } else {
        // Before the first call, the names may have led to any node.
        let is_first = status.published.is_empty();
        for node in step.state.nodes().filter(|node| is_first || status.published.contains_key(&node.id)) {
            status.cached_until.insert(node.id, now + ttl);
        }
        status
            .cached_until
            .retain(|node, _| !report.nodes.contains_key(node) && step.state.node(*node).is_some());
        status.published.clone_from(&report.nodes);
        let mut names: Vec<_> = report.nodes.values().map(|node| node.name.as_str()).collect();
        names.sort_unstable();
        step.inform(EventReason::EntryPointChanged, format!("the entry point leads to {}", names.join(", ")));
    }
    step.put_settings(settings);
}

/// A cluster that is rebuilt from a backup may be a rehearsal, which must not take the original's visitors.
pub(in crate::apply) fn suspend(step: &mut ApplyContext<'_>) {
    let mut settings = ClusterSettings::clone(&step.state.settings);
    if Arc::make_mut(&mut settings.config).entry_point.provider.take().is_none() {
        return;
    }
    (settings.entry_point, settings.modified_revision) = (EntryPointStatus::default(), step.state.revision);
    step.put_settings(settings);
    let message =
        "the entry point is suspended, because the original cluster may still use it; to take it over, run \
        skein cluster entry-point set again"
            .to_owned();
    step.warn(EventReason::EntryPointChanged, message);
}
