//! Tracks which of the node's reports a leader has received, and computes the next ones.
//!
//! Invariant: reports are the difference between two states of the node, so they are never lost or queued. An instance
//! that the node no longer holds is reported as Gone.
//!
//! See `stream` for when reports are sent.

use imbl::{OrdMap, ordmap::DiffItem};
use skein_common::{
    InstanceId,
    instance::{InstanceReport, ReportedStatus},
};

/// The maximum number of reports per message, at about 200 bytes each.
const MAX_REPORTS: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct SentReports(OrdMap<InstanceId, ReportedStatus>);

impl SentReports {
    /// Returns reports for all instances, for the Hello.
    pub(super) fn everything(news: &OrdMap<InstanceId, ReportedStatus>) -> (Self, Vec<InstanceReport>) {
        let reports =
            news.iter().map(|(instance, news)| InstanceReport { instance: *instance, news: news.clone() });
        (Self(news.clone()), reports.collect())
    }

    /// Returns the changes that fit into one message, and whether there are more.
    pub(super) fn next(&mut self, news: &OrdMap<InstanceId, ReportedStatus>) -> (Vec<InstanceReport>, bool) {
        let mut reports = Vec::new();
        let mut forgotten = Vec::new();
        let mut is_whole = true;
        for item in self.0.diff(news) {
            if reports.len() >= MAX_REPORTS {
                is_whole = false;
                break;
            }
            match item {
                DiffItem::Add(instance, news) | DiffItem::Update { new: (instance, news), .. } => {
                    reports.push(InstanceReport { instance: *instance, news: news.clone() });
                }
                DiffItem::Remove(instance, ReportedStatus::Gone) => forgotten.push(*instance),
                DiffItem::Remove(instance, ReportedStatus::Observed(_)) => {
                    forgotten.push(*instance);
                    reports.push(InstanceReport { instance: *instance, news: ReportedStatus::Gone });
                }
            }
        }
        if is_whole {
            self.0 = news.clone();
            return (reports, false);
        }
        for instance in forgotten {
            self.0.remove(&instance);
        }
        for told in reports.iter().filter(|told| news.contains_key(&told.instance)) {
            self.0.insert(told.instance, told.news.clone());
        }
        (reports, true)
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{
        Timestamp,
        instance::{AttemptProgress, InstancePhase, ObservedState},
    };

    use super::*;

    fn id(number: u64) -> InstanceId {
        InstanceId::from_random(number)
    }

    fn at(phase: InstancePhase) -> ReportedStatus {
        ReportedStatus::Observed(ObservedState::of(
            AttemptProgress { attempt: 1, phase },
            Timestamp::default(),
        ))
    }

    #[test]
    fn each_change_is_reported_once() {
        let before: OrdMap<_, _> = [
            (id(1), at(InstancePhase::Creating)),
            (id(2), at(InstancePhase::Ready)),
            (id(3), ReportedStatus::Gone),
        ]
        .into_iter()
        .collect();
        let (mut told, hello) = SentReports::everything(&before);
        assert_eq!(hello.len(), 3);
        let now: OrdMap<_, _> =
            [(id(1), at(InstancePhase::Ready)), (id(4), at(InstancePhase::Ready))].into_iter().collect();
        let (reports, more) = told.next(&now);
        let expected = [
            InstanceReport { instance: id(1), news: at(InstancePhase::Ready) },
            InstanceReport { instance: id(2), news: ReportedStatus::Gone },
            InstanceReport { instance: id(4), news: at(InstancePhase::Ready) },
        ];
        assert_eq!(reports, expected, "what was told as gone is not told again");
        assert!(!more);
        assert_eq!(told.next(&now), (Vec::new(), false));
    }

    #[test]
    fn large_diffs_are_split_across_messages() {
        let before: OrdMap<_, _> = (0..1500).map(|n| (id(n * 2 + 1), at(InstancePhase::Ready))).collect();
        let now: OrdMap<_, _> = (0..1500).map(|n| (id(n * 2 + 2), at(InstancePhase::Ready))).collect();
        let (mut told, _) = SentReports::everything(&before);
        let mut gone = 0;
        let mut new = 0;
        loop {
            let (reports, more) = told.next(&now);
            assert!(reports.len() <= MAX_REPORTS);
            gone += reports.iter().filter(|report| report.news == ReportedStatus::Gone).count();
            new += reports.iter().filter(|report| report.news != ReportedStatus::Gone).count();
            if !more {
                break;
            }
        }
        assert_eq!((gone, new), (1500, 1500));
    }
}
