//! The resolver settings that Docker gives the containers of this machine.
//!
//! Each of `dns`, `dns-search` and `dns-opts` in `daemon.json` takes precedence over its counterpart in `resolv.conf`.
//! Docker's API does not report them.

use serde::Deserialize;
use tokio::fs;

const DOCKER_CONFIG: &str = "/etc/docker/daemon.json";
pub(crate) const RESOLV_CONF: &str = "/etc/resolv.conf";

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct ResolverSettings {
    #[serde(rename = "dns")]
    pub(crate) servers: Vec<String>,
    #[serde(rename = "dns-search")]
    pub(crate) search: Vec<String>,
    #[serde(rename = "dns-opts")]
    pub(crate) options: Vec<String>,
}

impl ResolverSettings {
    pub(crate) async fn of_docker() -> Self {
        serde_json::from_slice(&fs::read(DOCKER_CONFIG).await.unwrap_or_default()).unwrap_or_default()
    }

    pub(crate) async fn of_machine() -> Self {
        Self::parse(&fs::read_to_string(RESOLV_CONF).await.unwrap_or_default())
    }

    /// Parses the format of resolv.conf(5).
    pub(crate) fn parse(text: &str) -> Self {
        let mut this = Self::default();
        for line in text.lines() {
            let words = line.split_whitespace().take_while(|word| !word.starts_with(['#', ';']));
            let mut words = words.map(str::to_owned);
            match words.next().as_deref() {
                Some("nameserver") => this.servers.extend(words.next()),
                Some("search" | "domain") => this.search = words.collect(),
                Some("options") => this.options.extend(words),
                _ => {}
            }
        }
        this
    }

    /// Takes the empty lists from `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        let or = |own: Vec<String>, other| if own.is_empty() { other } else { own };
        Self {
            servers: or(self.servers, other.servers),
            search: or(self.search, other.search),
            options: or(self.options, other.options),
        }
    }

    /// Formats a resolv.conf. Values that are not a single word are omitted, as is the search domain `.`, which means
    /// "none" to Docker.
    pub(crate) fn to_text(&self) -> String {
        let is_word = |word: &&str| {
            !matches!(*word, "" | ".") && word.chars().all(|c| c.is_ascii_graphic() && !"#;".contains(c))
        };
        let servers = self.servers.chunks(1).map(|server| ("nameserver", server));
        let lines = servers.chain([("search", &self.search[..]), ("options", &self.options[..])]);
        let lines = lines.filter_map(|(key, words)| {
            let words: Vec<_> = words.iter().map(String::as_str).filter(is_word).collect();
            (!words.is_empty()).then(|| format!("{key} {}\n", words.join(" ")))
        });
        lines.collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn each_setting_of_docker_replaces_that_of_the_machine() {
        let docker: ResolverSettings =
            serde_json::from_str(r#"{"dns": ["192.0.2.9"], "debug": true}"#).unwrap();
        let machine = ResolverSettings::parse("nameserver ::1\ndomain old\nsearch a b # c\noptions rotate");
        assert_eq!(docker.or(machine).to_text(), "nameserver 192.0.2.9\nsearch a b\noptions rotate\n");
    }

    proptest! {
        #[test]
        fn values_cannot_add_lines(search in vec("([a.#; \n]|nameserver x){0,4}", 0..4)) {
            let text = ResolverSettings { servers: Vec::new(), options: search.clone(), search }.to_text();
            let parsed = ResolverSettings::parse(&text);
            prop_assert!(parsed.servers.is_empty());
            prop_assert_eq!(parsed.to_text(), text);
        }
    }
}
