//! The results of `skein doctor`.

use serde_json::{Value, json};
use skein_common::Timestamp;
pub use skein_master_diagnosis::check::{CheckResult, CheckStatus};

use super::{Column, TableRow, column};

impl TableRow for CheckResult {
    const COLUMNS: &'static [Column] =
        &[column("STATUS"), column("CHECK"), column("MESSAGE"), column("REMEDY")];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        vec![self.status.word().to_owned(), self.name(), self.message.clone(), self.remedy.clone()]
    }

    fn name(&self) -> String {
        self.check.clone()
    }

    fn json(&self) -> Value {
        json!({ "status": self.status.word(), "check": self.check, "message": self.message, "remedy": self.remedy })
    }
}
