//! Decides what to report about logs that are delayed or incomplete.

use std::collections::BTreeSet;

use skein_proto::v1::{LogMark, StreamLogsResponse};

use crate::failure::Failure;

#[derive(Default)]
pub struct LogProblems {
    /// The names of whatever has missing lines.
    incomplete: BTreeSet<String>,
    /// Nodes that have sent no line since their outage was reported.
    interrupted: BTreeSet<String>,
    reported: BTreeSet<String>,
}

impl LogProblems {
    /// Returns a message for the user, unless it would repeat an earlier one.
    pub fn record(&mut self, message: &StreamLogsResponse) -> Option<String> {
        let StreamLogsResponse { instance_name, service_name, node_name, error, .. } = message;
        let text = match message.mark() {
            _ if message.is_line() => {
                return self
                    .interrupted
                    .remove(node_name)
                    .then(|| format!("node {node_name}: its logs continue"));
            }
            LogMark::Interrupted => {
                return self
                    .interrupted
                    .insert(node_name.clone())
                    .then(|| format!("node {node_name}: {error}; waiting for its logs"));
            }
            LogMark::NoLog => format!("warning: the logging driver of {service_name} keeps no log"),
            _ if error.is_empty() => return None,
            _ => {
                let name = match (instance_name.is_empty(), node_name.is_empty()) {
                    (false, _) => instance_name.clone(),
                    (true, false) => format!("node {node_name}"),
                    (true, true) => "the whole range".to_owned(),
                };
                self.incomplete.insert(name.clone());
                format!("{name}: {error}")
            }
        };
        self.reported.insert(text.clone()).then_some(text)
    }

    pub fn is_interrupted(&self, node: &str) -> bool {
        self.interrupted.contains(node)
    }

    pub fn failure(&self) -> Option<Failure> {
        let names: Vec<&str> = self.incomplete.iter().map(String::as_str).collect();
        (!names.is_empty()).then(|| failed!("failed to read the logs for {}", names.join(", ")))
    }
}
