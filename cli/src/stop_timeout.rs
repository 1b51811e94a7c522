//! The `-t, --timeout SECONDS` of Docker Compose.
//!
//! Every command also has Skein's `--timeout DURATION`, and clap allows one meaning for each name. A duration has a unit,
//! so a plain number is rewritten to `-t`.

use std::{ffi::OsString, time::Duration};

#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct StopTimeout {
    /// Seconds until a stopping container is killed; also --timeout SECONDS [default: its stop_grace_period]
    #[arg(short = 't', value_name = "SECONDS")]
    stop_timeout: Option<u32>,
}

impl StopTimeout {
    pub const KILL: Self = Self { stop_timeout: Some(0) };

    pub fn duration(self) -> Option<Duration> {
        self.stop_timeout.map(|seconds| Duration::from_secs(seconds.into()))
    }
}

/// The arguments with `-t` in place of `--timeout SECONDS`; `None` = they have no such option.
pub fn with_short_flag(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let is_seconds = |text: &str| text.parse::<u32>().is_ok();
    let rewrite = |(position, word): (usize, &OsString)| {
        let next = arguments.get(position + 1).and_then(|next| next.to_str());
        match word.to_str().and_then(|word| word.strip_prefix("--timeout")) {
            Some("") if next.is_some_and(is_seconds) => "-t".into(),
            Some(value) if value.strip_prefix('=').is_some_and(is_seconds) => format!("-t{value}").into(),
            _ => word.clone(),
        }
    };
    Some(arguments.iter().enumerate().map(rewrite).collect::<Vec<_>>()).filter(|new| new != arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_timeout_without_a_unit_is_rewritten() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for (typed, rewritten) in [
            ("stop --timeout 0 web", Some("stop -t 0 web")),
            ("--timeout 5s down --timeout=60", Some("--timeout 5s down -t=60")),
            ("stop --timeout 5s", None),
            ("stop --timeout", None),
        ] {
            assert_eq!(with_short_flag(&words(typed)), rewritten.map(words), "{typed}");
        }
    }
}
