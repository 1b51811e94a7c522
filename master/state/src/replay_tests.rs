//! Requires that stored logs lead to the states that version 0.7 derived from them.
//!
//! A failure means that this build would silently change a user's cluster when it opens the data directory, or diverge
//! from the other masters during an upgrade. Never replace a recording; see `tests/replay/README.md`.

#![allow(clippy::disallowed_methods)] // Reading the recordings is what these tests are for.

use std::{fs, path::PathBuf};

use skein_common::Revision;
use skein_msgpack::split_first;

use crate::{ClusterState, Command, FeatureLevel};

/// A log entry, and what it led to.
struct RecordedEntry {
    revision: Revision,
    command: Command,
    is_accepted: bool,
    state: Option<ClusterState>,
}

fn read(path: &PathBuf) -> Vec<RecordedEntry> {
    let bytes = zstd::decode_all(fs::read(path).unwrap().as_slice()).unwrap();
    let (mut entries, mut unread) = (Vec::new(), bytes.as_slice());
    while !unread.is_empty() {
        let (revision, rest) = split_first(unread).unwrap();
        let (command, rest) = split_first(rest).unwrap();
        let (is_accepted, rest) = split_first(rest).unwrap();
        let (state, rest) = split_first(rest).unwrap();
        entries.push(RecordedEntry { revision: Revision(revision), command, is_accepted, state });
        unread = rest;
    }
    entries
}

/// The first line in which the states differ, after the lines that show which object it belongs to.
fn difference(actual: &ClusterState, expected: &ClusterState) -> String {
    let [actual, expected] = [actual, expected].map(|state| format!("{state:#?}"));
    let pairs: Vec<_> = actual.lines().zip(expected.lines()).collect();
    let first = pairs.iter().position(|(actual, expected)| actual != expected).unwrap_or_default();
    let context: Vec<_> = pairs[first.saturating_sub(30)..=first].iter().map(|(line, _)| *line).collect();
    format!("{}\nexpected:\n{}", context.join("\n"), pairs[first].1)
}

fn replay_all(directory: &str) {
    let directory = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/replay").join(directory);
    let paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(!paths.is_empty());
    for path in paths {
        let mut state = ClusterState::default();
        for RecordedEntry { revision, command, is_accepted, state: expected } in read(&path) {
            let outcome = state.apply(revision, &command).outcome;
            let place = path.display();
            assert_eq!(
                outcome.is_ok(),
                is_accepted,
                "{place}, entry {revision}: {outcome:?} for {command:?}"
            );
            if let Some(expected) = expected {
                let actual = state.comparable().reloaded();
                assert!(actual == expected, "{place}, entry {revision}:\n{}", difference(&actual, &expected));
            }
        }
        assert_eq!(state.level(), FeatureLevel::SEVENTH, "{} ends before its migration", path.display());
    }
}

#[test]
fn logs_of_released_masters_lead_to_the_recorded_states() {
    replay_all("released");
}

#[test]
fn simulated_logs_of_every_level_lead_to_the_recorded_states() {
    replay_all("simulated");
}
