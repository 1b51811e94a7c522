//! The metrics page that a scrape returns.
//!
//! Invariant: the name, type and help text of each family come from the catalogue ([`AGENTS`]).

use std::fmt::Display;

use skein_common::metric::{MetricLabels, catalogue::AGENTS, exposition::ExpositionWriter};

/// The name of a family, and how to read its value from an item.
pub(super) type Figure<T, V = u64> = (&'static str, fn(&T) -> V);

/// The exposition text, written one metric family at a time.
#[derive(Debug, Default)]
pub(super) struct ScrapePage(pub(super) ExpositionWriter);

impl ScrapePage {
    /// Writes the family's name, type and help text from the catalogue.
    pub(super) fn head(&mut self, name: &str) {
        if let Some(metric) = AGENTS.iter().find(|metric| metric.name == name) {
            self.0.family(metric.name, metric.kind, metric.help);
        }
    }

    /// Writes a family with all its samples. A family without samples is omitted.
    pub(super) fn family<'a, V: Display>(
        &mut self,
        name: &str,
        samples: impl IntoIterator<Item = (&'a MetricLabels, V)>,
    ) {
        let mut samples = samples.into_iter().peekable();
        if samples.peek().is_some() {
            self.head(name);
        }
        for (labels, value) in samples {
            self.0.labelled(name, labels.iter(), value);
        }
    }

    /// Writes one family for each figure, with a sample for each of the labelled items.
    pub(super) fn figures<T, V: Display>(&mut self, items: &[(MetricLabels, &T)], figures: &[Figure<T, V>]) {
        for (name, figure) in figures {
            self.family(name, items.iter().map(|(labels, item)| (labels, figure(item))));
        }
    }

    /// Writes a metric without labels. An unknown value is omitted.
    pub(super) fn single(&mut self, name: &str, value: Option<impl Display>) {
        let none = MetricLabels::default();
        self.family(name, value.map(|value| (&none, value)));
    }
}
