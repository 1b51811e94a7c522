//! The result of one check, of the cluster or of a machine.

use std::fmt;

use skein_proto::v1::{Finding, FindingStatus};
use skein_text as text;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckStatus {
    Ok,
    Skipped,
    Warning,
    Failed,
}

#[derive(Debug, Clone)]
pub struct CheckResult {
    pub status: CheckStatus,
    pub check: String,
    pub message: String,
    pub remedy: String,
}

impl CheckStatus {
    pub fn of(self, check: &str, message: impl Into<String>, remedy: impl Into<String>) -> CheckResult {
        let remedy = if self == Self::Ok { String::new() } else { remedy.into() };
        CheckResult { status: self, check: check.to_owned(), message: message.into(), remedy }
    }

    /// Returns this status if there is a problem, and otherwise `Ok`.
    #[must_use]
    pub const fn when(self, has_problem: bool) -> Self {
        if has_problem { self } else { Self::Ok }
    }

    pub const fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Skipped => "skipped",
            Self::Warning => "warning",
            Self::Failed => "failed",
        }
    }
}

impl From<CheckResult> for Finding {
    fn from(CheckResult { status, check, message, remedy }: CheckResult) -> Self {
        let status = match status {
            CheckStatus::Ok => FindingStatus::Ok,
            CheckStatus::Skipped => FindingStatus::Skipped,
            CheckStatus::Warning => FindingStatus::Warning,
            CheckStatus::Failed => FindingStatus::Failed,
        };
        Self { status: status.into(), check, message, remedy }
    }
}

impl From<Finding> for CheckResult {
    fn from(finding: Finding) -> Self {
        let status = match finding.status() {
            FindingStatus::Ok => CheckStatus::Ok,
            FindingStatus::Skipped => CheckStatus::Skipped,
            FindingStatus::Warning | FindingStatus::Unspecified => CheckStatus::Warning,
            FindingStatus::Failed => CheckStatus::Failed,
        };
        status.of(&text::printable(&finding.check), finding.message, finding.remedy)
    }
}

impl fmt::Display for CheckResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<9}{:<12}{}", self.status.word(), self.check, text::printable(&self.message))?;
        if !self.remedy.is_empty() {
            write!(f, "\n{:21}next: {}", "", text::printable(&self.remedy))?;
        }
        Ok(())
    }
}
