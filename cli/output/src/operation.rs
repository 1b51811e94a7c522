//! Table rows for operations.

use serde_json::Value;
use skein_common::Timestamp;
use skein_proto::v1::{Operation, OperationState, OperationStep};

use super::{Column, TableRow, column, json, text};

/// The steps that have failed or were canceled.
pub fn unsuccessful(operation: &Operation) -> impl Iterator<Item = &OperationStep> {
    operation
        .steps
        .iter()
        .filter(|step| matches!(step.state(), OperationState::Failed | OperationState::Canceled))
}

impl TableRow for Operation {
    const COLUMNS: &'static [Column] = &[
        column("ID"),
        column("KIND"),
        column("TARGET"),
        column("STATE"),
        column("DONE"),
        column("AGE"),
        column("MESSAGE"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let done = self
            .steps
            .iter()
            .filter(|step| matches!(step.state(), OperationState::Succeeded | OperationState::Skipped));
        let problem = unsuccessful(self).next().map(|step| format!("{}: {}", step.target, step.message));
        vec![
            self.id.clone(),
            self.kind.clone(),
            self.target.clone(),
            text::enum_word(self.state().as_str_name(), "OPERATION_STATE_"),
            format!("{}/{}", done.count(), self.steps.len()),
            text::age(self.created_at.as_ref(), now),
            problem.unwrap_or_default(),
        ]
    }

    fn name(&self) -> String {
        self.id.clone()
    }

    fn json(&self) -> Value {
        json::of_message("Operation", self)
    }
}
