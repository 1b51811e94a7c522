//! Interleaves edits in two checkouts, container writes and deletions, deployments, rollbacks, restores and crashes.
//!
//! The model knows what each directory is for. The code under test has only the ignore rules, and not for all of them.

use std::collections::BTreeSet;

use rand::seq::{IndexedRandom as _, IteratorRandom as _};

use super::*;

type Files = BTreeMap<String, String>;

const CHECKOUTS: [&str; 2] = ["ann", "bob"];
const RULES: &str = "/dist\n/data/\n/uploads/*\n";
/// `db` is not ignored. Like any database, it changes its control file with every write.
const DATA: [&str; 3] = ["data", "uploads", "db"];

struct Story {
    test: Test,
    random: StdRng,
    /// Every content is unique, and belongs to the step with this number.
    step: usize,
    history: Vec<(ImageManifest, Files)>,
    /// The directories that a container has changed.
    written: BTreeSet<&'static str>,
    backups: Vec<(String, BTreeSet<&'static str>)>,
}

fn below(files: &Files, directory: &str) -> Files {
    files.clone().into_iter().filter(|(path, _)| Path::new(path).starts_with(directory)).collect()
}

impl Story {
    fn write_in(&mut self, directory: &str) {
        let name = ["a", "b", "c", "x/a", "x/b", "y/z/a"].choose(&mut self.random).unwrap();
        self.test.write(&format!("{directory}/{name}"), self.step.to_string());
        if directory.ends_with("db") {
            self.test.write(&format!("{directory}/control"), self.step.to_string());
        }
    }

    fn edit(&mut self) {
        let checkout = CHECKOUTS.choose(&mut self.random).unwrap();
        let name = *["src", "src", "dist", "data", "uploads", "db"].choose(&mut self.random).unwrap();
        let directory = format!("{checkout}/{name}");
        match self.random.random_range(0..4) {
            0 if name == "src" => {
                let path = ["a", "b", "x", "y"].choose(&mut self.random).unwrap();
                self.test.remove(&format!("{directory}/{path}"));
            }
            0 => self.test.remove(&directory),
            _ => self.write_in(&directory),
        }
    }

    fn run_container(&mut self) {
        let name = *DATA.choose(&mut self.random).unwrap();
        let files = below(&self.test.files("node"), name);
        // A file that comes and goes between two deployments leaves no trace, so the container deletes deployed ones.
        let deployed = files
            .iter()
            .filter(|(path, content)| self.history.iter().any(|(_, sent)| sent.get(*path) == Some(content)));
        match deployed.choose(&mut self.random).filter(|_| self.random.random()) {
            Some((path, _)) => self.test.remove(&format!("node/{path}")),
            None => self.write_in(&format!("node/{name}")),
        }
        if name == "db" {
            self.write_in("node/db");
        }
        self.written.insert(name);
    }

    fn push(&mut self) {
        let checkout = CHECKOUTS.choose(&mut self.random).unwrap();
        self.history.push((self.test.push(checkout).unwrap(), self.test.files(checkout)));
    }

    /// Stops an update to any version after some of its changes. The last file may lack its content.
    fn crash(&mut self) {
        let (manifest, _) = self.history.choose(&mut self.random).unwrap();
        let (update, record) = self.test.copy.begin(&self.test.store, Some(manifest)).unwrap();
        let (done, open) = record.pending.split_at(self.random.random_range(0..=record.pending.len()));
        done.iter().for_each(|(path, new)| update.change(&record, path, new.as_ref()).unwrap());
        let real = |path| update.root.join(Path::new(path).strip_prefix(ROOT).unwrap());
        if let Some((path, Some(_))) = open.first() {
            fs::write(real(path).with_file_name(PARTIAL), "partial").unwrap();
        }
        let last =
            done.last().map(|(path, _)| real(path)).filter(|path| path.starts_with(update.root.join("src")));
        if let Some(path) = last.filter(|path| path.is_file() && self.random.random()) {
            let time = path.metadata().unwrap().modified().unwrap();
            File::create(path).unwrap().set_modified(time).unwrap();
        }
    }

    fn deploy(&mut self) {
        self.test.copy.version().unwrap();
        let before = self.test.files("node");
        while self.random.random_ratio(1, 3) {
            self.crash();
        }
        let (manifest, sent) = self.history.last().unwrap();
        self.test.apply(Some(manifest));
        let (after, step) = (self.test.files("node"), self.step);
        assert_eq!(below(&after, "src"), below(sent, "src"), "source files, step {step}");
        for name in DATA.into_iter().chain(["dist"]) {
            let (before, after) = (below(&before, name), below(&after, name));
            if self.written.contains(name) {
                assert_eq!(after, before, "data, step {step}");
            } else {
                let is_updated =
                    below(sent, name).iter().all(|(path, content)| after.get(path) == Some(content));
                assert!(is_updated, "{name} is not updated, step {step}");
                let is_kept = name == "db" || before.keys().all(|path| after.contains_key(path));
                assert!(is_kept, "{name} has lost an ignored file, step {step}");
            }
        }
        for path in before.keys().filter(|path| !after.contains_key(*path)) {
            let is_kept = self.test.files("removed-files").keys().any(|kept| kept.ends_with(path));
            assert!(is_kept, "{path} is not recoverable, step {step}");
        }
        assert!(self.written.is_empty() || self.test.is_written(), "step {step}");
    }

    fn advance(&mut self) {
        match self.random.random_range(0..20) {
            0..10 => return self.edit(),
            10..12 => return self.run_container(),
            12 => {
                let name = format!("backup-{}", self.step);
                self.test.back_up(&name);
                return self.backups.push((name, self.written.clone()));
            }
            13 => {
                let Some((name, written)) = self.backups.choose(&mut self.random) else { return };
                // On another node.
                if self.random.random() {
                    [VOLUME_RECORD, HOLDS_DATA].iter().for_each(|path| self.test.remove(path));
                }
                self.test.restore(name);
                self.written.clone_from(written);
            }
            14..16 => self.history.push(self.history.choose(&mut self.random).unwrap().clone()),
            _ => self.push(),
        }
        self.deploy();
    }
}

#[test]
fn deployments_update_source_files_and_never_change_data() {
    for seed in 0..std::env::var("SKEIN_FILE_SEEDS").map_or(25, |count| count.parse().unwrap()) {
        println!("seed {seed}");
        let (test, random) = (Test::with_git(), StdRng::seed_from_u64(seed));
        for checkout in CHECKOUTS {
            test.fill(checkout, &format!("src/main=0 .gitignore={RULES}"));
        }
        let (history, written, backups) = Default::default();
        let mut story = Story { test, random, step: 0, history, written, backups };
        story.push();
        story.deploy();
        for step in 1..100 {
            story.step = step;
            story.advance();
        }
    }
}
