//! Replays the shrunk stories in `tests/sim/stories`, each of which once broke a promise.

use std::{fs, path::Path};

use skein_sim::{SimCluster, StoredStory};

/// Replays every second story, so that two cores share them.
fn replay(first: usize) {
    let directory = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("stories")).unwrap();
    let mut files: Vec<_> = directory.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    for file in files.iter().skip(first).step_by(2) {
        let (name, text) = (file.display(), fs::read_to_string(file).unwrap());
        let stored: StoredStory = text.parse().unwrap_or_else(|error| panic!("{name}: {error}"));
        let outcome = SimCluster::play(&stored.story);
        if let Some(violation) = outcome.violations.values().next() {
            panic!("{}\nrepeat: cargo run -p skein-sim -- --replay {name}", violation.story.join("\n"));
        }
        for situation in &stored.reaches {
            assert!(outcome.has_reached(situation), "{name} misses {situation}: {:?}", outcome.happened);
        }
    }
}

#[test]
fn stored_stories_keep_the_promises() {
    replay(0);
}

#[test]
fn further_stored_stories_keep_the_promises() {
    replay(1);
}
