//! Keeps one small nftables table in the kernel.
//!
//! Invariant: the table is replaced in one transaction, and stays when the agent exits. A failure is logged once and
//! retried, because the node also works without the table.

use std::{fmt::Display, io, time::Duration};

use skein_agent_network::{TableFingerprint, run_nft, table_fingerprint};
use tokio::task;

/// A table of the family `ip`.
#[derive(Debug)]
pub struct FirewallTable {
    name: &'static str,
    rules: Option<String>,
    /// Set if `rules` were loaded.
    loaded: Option<TableFingerprint>,
    is_failing: bool,
}

impl FirewallTable {
    /// How often to call [`Self::repair`].
    pub const REPAIR_EVERY: Duration = Duration::from_secs(1);
    /// Keeps other machines away from unpublished ports.
    pub const PORTS: Self = Self::new("skein_ports");
    /// Keeps service addresses away from other programs.
    pub const SERVICES: Self = Self::new("skein_services");

    const fn new(name: &'static str) -> Self {
        Self { name, rules: None, loaded: None, is_failing: false }
    }

    /// Replaces the content of the table, if it differs.
    pub async fn set(&mut self, rules: String) {
        if self.rules.as_ref() != Some(&rules) {
            (self.rules, self.loaded) = (Some(rules), None);
            self.repair().await;
        }
    }

    /// Loads the table if it was flushed, or if the last attempt failed.
    pub async fn repair(&mut self) {
        let (name, Some(rules)) = (self.name, &self.rules) else { return };
        if self.loaded.is_some() && table_fingerprint(name).is_ok_and(|found| found == self.loaded) {
            return;
        }
        let script = format!("table ip {name}\ndelete table ip {name}\ntable ip {name} {{\n{rules}\n}}\n");
        let loaded = task::spawn_blocking(move || run_nft(&script).and_then(|()| table_fingerprint(name)));
        let loaded = loaded.await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        if let (Err(error), false) = (&loaded, self.is_failing) {
            tracing::warn!(table = name, %error, "failed to load firewall rules, so unpublished ports are unprotected; check that nftables is installed");
        }
        self.is_failing = loaded.is_err();
        self.loaded = loaded.ok().flatten();
    }

    /// Removes the table, if it exists. Blocks.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn remove(&self) -> io::Result<()> {
        match table_fingerprint(self.name) {
            Ok(Some(_)) => run_nft(&format!("delete table ip {}\n", self.name)),
            _ => Ok(()),
        }
    }

    /// Formats the elements of a set or map. nft rejects an empty list.
    pub fn elements(items: impl IntoIterator<Item = impl Display>) -> String {
        let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
        if items.is_empty() { String::new() } else { format!("elements = {{ {} }};", items.join(", ")) }
    }
}
