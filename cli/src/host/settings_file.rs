//! Edits a daemon's configuration file.
//!
//! Invariant: an edit changes only its own key, and the file is replaced atomically. Comments are preserved unless the
//! key's old definition is more than a plain line.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    path::PathBuf,
};

use skein_os::{durable_file::StagedFile, settings};
use toml::{Table, Value};

use crate::failure::Result;

pub struct SettingsFile {
    pub path: PathBuf,
    text: String,
    values: Table,
    saved: Table,
}

impl SettingsFile {
    /// A missing file counts as empty.
    pub fn load(path: PathBuf) -> Result<Self> {
        let invalid = |cause: String| usage!("{}: {cause}", path.display());
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.map_err(|error| invalid(error.to_string()))?,
        };
        let values: Table = settings::parse(&text).map_err(invalid)?;
        Ok(Self { path, text, saved: values.clone(), values })
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key)?.as_str()
    }

    pub fn set(&mut self, key: &str, value: impl Into<Value>) {
        let value = value.into();
        if self.values.insert(key.to_owned(), value.clone()).as_ref() != Some(&value) {
            self.replace_line(key, Some(&format!("{key} = {value}")));
        }
    }

    /// Like `set`, with a comment on the same line, by which a later command tells the value from the user's own.
    pub fn set_with_comment(&mut self, key: &str, value: impl Into<Value>, comment: &str) {
        let value = value.into();
        self.values.insert(key.to_owned(), value.clone());
        self.replace_line(key, Some(&format!("{key} = {value} # {comment}")));
    }

    pub fn unset_with_comment(&mut self, comment: &str) {
        let lines = self.text.lines().filter(|line| line.trim_end().ends_with(&format!("# {comment}")));
        let keys = Vec::from_iter(lines.filter_map(|line| Some(line.split_once('=')?.0.trim().to_owned())));
        self.unset(&Vec::from_iter(keys.iter().map(String::as_str)));
    }

    /// Keeps a value that the user has chosen.
    pub fn set_default(&mut self, key: &str, value: impl Into<Value>) {
        if !self.values.contains_key(key) {
            self.set(key, value);
        }
    }

    pub fn unset(&mut self, keys: &[&str]) {
        for key in keys {
            if self.values.remove(*key).is_some() {
                self.replace_line(key, None);
            }
        }
    }

    fn replace_line(&mut self, key: &str, new: Option<&str>) {
        let mut lines: Vec<&str> = self.text.lines().collect();
        let find =
            |key: &str| lines.iter().position(|line| line.split('=').next().map(str::trim) == Some(key));
        // A new key goes below its commented example.
        let below = find(&format!("#{key}")).map_or(lines.len(), |example| example + 1);
        let range = find(key).map_or(below..below, |line| line..line + 1);
        lines.splice(range, new);
        let edited = lines.join("\n") + "\n";
        let is_exact = edited.parse::<Table>().is_ok_and(|parsed| parsed == self.values);
        self.text = if is_exact { edited } else { self.values.to_string() };
    }

    /// Returns whether anything changed. A file with a token is made readable only by its owner and by `group`.
    pub fn save(&mut self, group: u32) -> Result<bool> {
        if self.values == self.saved {
            return Ok(false);
        }
        self.write(group).map_err(|error| failed!("cannot write {}: {error}", self.path.display()))?;
        self.saved = self.values.clone();
        Ok(true)
    }

    fn write(&self, group: u32) -> io::Result<()> {
        let target = self.path.canonicalize().unwrap_or_else(|_| self.path.clone());
        let old = fs::metadata(&target).ok();
        let has_token = self.get("join").is_some_and(|join| join.contains('@'));
        let (group, mode) =
            old.as_ref().filter(|_| !has_token).map_or((group, 0o640), |old| (old.gid(), old.mode()));
        let staged = StagedFile::create(target.with_extension("toml.new"), 0o600)?;
        fchown(staged.file(), old.map(|old| old.uid()), Some(group))?;
        staged.file().set_permissions(fs::Permissions::from_mode(mode))?;
        staged.file().write_all(self.text.as_bytes())?;
        staged.commit(&target)
    }
}

#[cfg(test)]
mod tests {
    use skein_common::random::SplitMix64;

    use super::*;

    #[test]
    fn edits_keep_comments_and_hide_tokens_from_other_users() {
        let directory = tempfile::tempdir().unwrap();
        let (path, group) = (directory.path().join("master.toml"), rustix::process::getegid().as_raw());
        fs::write(&path, "# mine\nname='m1'\nnew = true\n#join = 'example'\nother = 1 # kept").unwrap();
        let mut file = SettingsFile::load(path.clone()).unwrap();
        file.set("name", "a");
        file.set("join", "skj_1@b");
        file.unset(&["new"]);
        assert!(file.save(group).unwrap());
        let expected = "# mine\nname = \"a\"\n#join = 'example'\njoin = \"skj_1@b\"\nother = 1 # kept\n";
        assert_eq!(fs::read_to_string(&path).unwrap(), expected);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);
        file.set("name", "a");
        assert!(!file.save(group).unwrap());
    }

    #[test]
    fn any_value_reads_back_and_changes_no_other_key() {
        const PARTS: [&str; 9] = ["\n", "\"", "'''", "\\", "#", "a = 1", "b", "\r", "\u{a0}"];
        let mut random = SplitMix64::new(1);
        let mut file = SettingsFile::load(PathBuf::new()).unwrap();
        let mut expected = Table::new();
        for _ in 0..1000 {
            let key = ["a", "b", "c"][random.index(3)];
            let value: String = (0..random.index(5)).map(|_| PARTS[random.index(PARTS.len())]).collect();
            file.set(key, value.as_str());
            expected.insert(key.to_owned(), value.into());
            assert_eq!(file.text.parse::<Table>().unwrap(), expected);
        }
    }
}
