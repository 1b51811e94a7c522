//! Reads and writes the contexts file. A context stores a cluster's master addresses and credentials under a name.
//!
//! The file is TOML: `current = "prod"` and `[contexts.prod] masters = ["m1:7070", ...]`. `skein login` adds `pin` and
//! `token`. Invariant: a file that contains a token is readable only by its owner, and no command shows the token.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skein_common::access::Digest;
use skein_compose::diagnostic::suggest;
use skein_os::durable_file::StagedFile;
use skein_output::{TableRow, columns};

use crate::{
    failure::{Failure, Result},
    files,
    masters::parse_address,
    ssh_tunnel,
};

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContextsFile {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, ClusterContext>,
}

/// The connection settings for one cluster.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterContext {
    pub masters: Vec<String>,
    /// The cluster's pin in hexadecimal. Without it, connections are not encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
    /// The API token (`skt_...`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

impl ClusterContext {
    fn has_one_of(&self, masters: &[String]) -> bool {
        self.masters.iter().filter_map(|text| parse_address(text).ok()).any(|one| masters.contains(&one))
    }
}

/// Returns the file's path: `SKEIN_CONTEXTS` if set, otherwise a path under `XDG_CONFIG_HOME` or `~/.config`.
pub fn path(environment: &BTreeMap<String, String>) -> PathBuf {
    let variable = |name: &str| environment.get(name).filter(|value| !value.is_empty());
    if let Some(path) = variable("SKEIN_CONTEXTS") {
        return PathBuf::from(path);
    }
    let folder = match variable("XDG_CONFIG_HOME") {
        Some(folder) => PathBuf::from(folder),
        None => PathBuf::from(variable("HOME").map_or("/", String::as_str)).join(".config"),
    };
    folder.join("skein/contexts.toml")
}

/// Reads the file. If it does not exist, there are no contexts.
///
/// # Errors
/// When the file cannot be read or is invalid.
pub fn load(path: &Path) -> Result<ContextsFile> {
    let text = match files::read_text(path, files::MAX_TEXT_BYTES) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ContextsFile::default()),
        Err(error) => return Err(usage!("{}: {error}", path.display())),
    };
    toml::from_str(&text).map_err(|error| usage!("{}: {error}", path.display()))
}

impl ContextsFile {
    /// Returns the named context, or the current one. Returns `None` if there is no current context.
    ///
    /// # Errors
    /// When the context is not in the file.
    pub fn get(&self, name: Option<&str>) -> Result<Option<&ClusterContext>> {
        let Some(name) = name.or(self.current.as_deref()) else { return Ok(None) };
        self.contexts.get(name).map(Some).ok_or_else(|| self.unknown(name))
    }

    /// Returns a context that contains one of these masters, preferring the current context.
    pub fn with_master(&self, masters: &[String]) -> Option<ClusterContext> {
        let current = self.current.as_ref().and_then(|name| self.contexts.get(name));
        let mut all = current.into_iter().chain(self.contexts.values());
        all.find(|context| context.has_one_of(masters)).cloned()
    }

    /// # Errors
    /// When there is no such context.
    pub fn make_current(&mut self, name: &str) -> Result<()> {
        self.get(Some(name))?;
        self.current = Some(name.to_owned());
        Ok(())
    }

    /// Adds or replaces a context, and makes it current if there is no current context. Changing the addresses of the
    /// same cluster keeps its credentials.
    pub fn add(&mut self, name: &str, masters: Vec<String>) {
        let known = self.contexts.remove(name).filter(|known| known.has_one_of(&masters));
        self.contexts.insert(name.to_owned(), ClusterContext { masters, ..known.unwrap_or_default() });
        self.current.get_or_insert_with(|| name.to_owned());
    }

    /// # Errors
    /// When there is no such context.
    pub fn remove(&mut self, name: &str) -> Result<()> {
        self.contexts.remove(name).ok_or_else(|| self.unknown(name))?;
        self.current.take_if(|current| current == name);
        Ok(())
    }

    /// Stores credentials and makes their context current. Returns the context's name: the given name, or the name of
    /// an existing context for the same cluster, or the host or address of the first master.
    pub fn log_in(&mut self, name: Option<&str>, context: ClusterContext) -> String {
        let find = |is_same: &dyn Fn(&ClusterContext) -> bool| {
            self.contexts.iter().find(|(_, known)| is_same(known)).map(|(name, _)| name.clone())
        };
        let known = find(&|known| known.pin == context.pin)
            .or_else(|| find(&|known| known.has_one_of(&context.masters)));
        let new = || {
            let address = context.masters.first().map_or("default", String::as_str);
            let destination =
                ssh_tunnel::split(address).and_then(|(destination, _)| destination.rsplit('@').next());
            let host =
                destination.unwrap_or_else(|| address.rsplit_once(':').map_or(address, |(host, _)| host));
            if self.contexts.contains_key(host) { address.to_owned() } else { host.to_owned() }
        };
        let name = name.map(str::to_owned).or(known).unwrap_or_else(new);
        self.contexts.insert(name.clone(), context);
        self.current = Some(name.clone());
        name
    }

    /// Adds masters to the contexts that have this pin and one of the `used` addresses. Returns whether any was new.
    ///
    /// The pin alone does not identify a cluster: a copy that was restored from a backup has the same one.
    pub fn learn_masters(&mut self, pin: Digest, used: &[String], masters: &[String]) -> bool {
        let (pin, mut changed) = (pin.to_string(), false);
        let same_pin = self.contexts.values_mut().filter(|context| context.pin.as_ref() == Some(&pin));
        for context in same_pin.filter(|context| context.has_one_of(used)) {
            for address in masters.iter().filter_map(|text| parse_address(text).ok()) {
                if !context.has_one_of(std::slice::from_ref(&address)) {
                    context.masters.push(address);
                    changed = true;
                }
            }
        }
        changed
    }

    /// The addresses in the contexts that have this pin.
    pub fn masters_of(&self, pin: Digest) -> Vec<String> {
        let same_pin = self.contexts.values().filter(|context| context.pin == Some(pin.to_string()));
        same_pin.flat_map(|context| context.masters.clone()).collect()
    }

    /// Replaces a cluster's old pin with its new one. Returns whether any context had the old pin.
    pub fn replace_pin(&mut self, former: Digest, new: Digest) -> bool {
        let (former, mut found) = (former.to_string(), false);
        for context in self.contexts.values_mut() {
            if context.pin.as_deref().is_some_and(|pin| pin.eq_ignore_ascii_case(&former)) {
                (context.pin, found) = (Some(new.to_string()), true);
            }
        }
        found
    }

    /// Removes the token of the named or current context. Returns the name of the context, and whether it had a token.
    ///
    /// # Errors
    /// When there is no such context.
    pub fn log_out(&mut self, name: Option<&str>) -> Result<(String, bool)> {
        let none = || usage!("no current context is set\nnext: skein context ls");
        let name = name.map(str::to_owned).or_else(|| self.current.clone()).ok_or_else(none)?;
        match self.contexts.get_mut(&name) {
            Some(context) => Ok((name, context.token.take().is_some())),
            None => Err(self.unknown(&name)),
        }
    }

    fn unknown(&self, name: &str) -> Failure {
        let known: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
        let existing = if known.is_empty() {
            "; no contexts have been added yet".to_owned()
        } else {
            format!("; available contexts are {}", known.join(", "))
        };
        let meant = suggest::did_you_mean(name, known).map(|question| format!("\n{question}"));
        usage!(
            "context {name} does not exist{existing}{}\nnext: skein context add {name} HOST:PORT,...",
            meant.unwrap_or_default()
        )
    }

    pub fn names(&self) -> Vec<String> {
        self.contexts.keys().cloned().collect()
    }

    pub fn rows(&self) -> Vec<ContextRow> {
        let row = |(name, context): (&String, &ClusterContext)| ContextRow {
            name: name.clone(),
            current: self.current.as_ref() == Some(name),
            context: context.clone(),
        };
        self.contexts.iter().map(row).collect()
    }
}

/// Replaces the file.
///
/// # Errors
/// When it cannot be written.
pub fn save(path: &Path, contexts: &ContextsFile) -> Result<()> {
    let wrong = |error: &dyn std::fmt::Display| failed!("{}: {error}", path.display());
    let text = toml::to_string(contexts).map_err(|error| wrong(&error))?;
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).map_err(|error| wrong(&error))?;
    }
    // The file is replaced atomically, so that another process never reads half of it.
    let fresh = path.with_extension("toml.new");
    let is_secret = contexts.contexts.values().any(|context| context.token.is_some());
    let staged =
        StagedFile::create(fresh, if is_secret { 0o600 } else { 0o666 }).map_err(|error| wrong(&error))?;
    staged.file().write_all(text.as_bytes()).and_then(|()| staged.commit(path)).map_err(|error| wrong(&error))
}

pub struct ContextRow {
    name: String,
    current: bool,
    context: ClusterContext,
}

impl TableRow for ContextRow {
    columns!(|row, _| {
        let mark = |is_set, mark: &str| if is_set { mark.to_owned() } else { String::new() };
        [
            column("CURRENT", mark(row.current, "*")),
            column("NAME", row.name.clone()),
            column("LOGIN", mark(row.context.token.is_some(), "yes")),
            column("MASTERS", row.context.masters.join(",")),
        ]
    });

    fn name(&self) -> String {
        self.name.clone()
    }

    fn json(&self) -> Value {
        let ClusterContext { masters, pin, token } = &self.context;
        json!({
            "name": self.name, "current": self.current, "masters": masters, "pin": pin, "loggedIn": token.is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn context(master: &str, pin: Option<&str>, token: Option<&str>) -> ClusterContext {
        let text = |text: Option<&str>| text.map(str::to_owned);
        ClusterContext { masters: vec![master.to_owned()], pin: text(pin), token: text(token) }
    }

    #[test]
    fn file_with_a_token_is_readable_only_by_its_owner() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("contexts.toml");
        let mode = || std::fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        // The format that older versions wrote.
        std::fs::write(&path, "current = \"a\"\n[contexts.a]\nmasters = [\"m1:7070\"]\n").unwrap();
        std::fs::write(path.with_extension("toml.new"), "left behind").unwrap();
        let mut contexts = load(&path).unwrap();
        assert_eq!(contexts.log_in(None, context("m1:7070", Some("07"), Some("skt_x"))), "a");
        save(&path, &contexts).unwrap();
        assert_eq!(mode(), 0o600);
        assert!(load(&path).unwrap() == contexts);
        assert!(!contexts.rows().iter().any(|row| row.json().to_string().contains("skt_")));
        assert_eq!(contexts.log_out(None).unwrap(), ("a".to_owned(), true));
        assert_eq!(contexts.log_out(Some("a")).unwrap(), ("a".to_owned(), false));
        assert!(contexts.get(None).unwrap().is_some_and(|known| known.pin.as_deref() == Some("07")));
    }

    #[test]
    fn key_rotation_updates_all_contexts_of_the_cluster() {
        let [first, second, other] = [1, 2, 3].map(|byte| Digest([byte; 32]));
        let mut contexts = ContextsFile::default();
        for (name, pin) in [("a", first), ("b", other), ("c", first)] {
            contexts.log_in(Some(name), context("m1:7070", Some(&pin.to_string()), Some("skt_x")));
        }
        assert!(contexts.replace_pin(first, second));
        let pins: Vec<_> = contexts.contexts.values().map(|context| context.pin.clone().unwrap()).collect();
        assert_eq!(pins, [second, other, second].map(|pin| pin.to_string()));
        assert!(!contexts.replace_pin(first, second));
    }

    #[test]
    fn a_login_finds_the_context_of_its_cluster() {
        let mut contexts = ContextsFile::default();
        for (name, master, pin, expected) in [
            (None, "m1:7070", "01", "m1"),
            (None, "10.0.0.9:7070", "01", "m1"),
            (None, "m1:7080", "02", "m1:7080"),
            // The cluster at this address was recreated.
            (None, "m1:7080", "05", "m1:7080"),
            (Some("prod"), "p1:7070", "03", "prod"),
            (None, "p2:7070", "03", "prod"),
            (None, "[::1]:7070", "04", "[::1]"),
        ] {
            let found = contexts.log_in(name, context(master, Some(pin), None));
            assert_eq!((found.as_str(), contexts.current.as_deref()), (expected, Some(expected)));
        }
    }

    #[test]
    fn a_context_learns_the_new_masters_of_its_own_cluster() {
        let (own, other) = (Digest([1; 32]), Digest([2; 32]));
        let mut contexts = ContextsFile::default();
        contexts.log_in(None, context("m1", Some(&own.to_string()), None));
        let masters = ["m1:7070", "m2:7070", ""].map(str::to_owned);
        let (used, copy) = (&masters[..1], ["drill:7070".to_owned()]);
        assert!(!contexts.learn_masters(other, used, &masters));
        assert!(!contexts.learn_masters(own, &copy, &copy), "a restored copy is another cluster");
        assert!(contexts.learn_masters(own, used, &masters));
        assert!(!contexts.learn_masters(own, used, &masters));
        assert_eq!(contexts.get(None).unwrap().unwrap().masters, ["m1", "m2:7070"]);
    }
}
