//! Orders the restores of one node.
//!
//! Invariant: a restore waits only for those that it depends on or shares data with. Where the two conflict, shared data
//! decides, because a wrong order there loses writes, whereas a late dependency only delays a start.

use std::{cmp::Reverse, collections::BTreeSet, path::Path};

use skein_common::Timestamp;

/// What the order needs to know about a replica.
#[derive(Debug)]
pub(super) struct Candidate {
    pub service: String,
    /// The services that it depends on, directly or indirectly.
    pub dependencies: BTreeSet<String>,
    /// Its volumes and host paths.
    pub sources: BTreeSet<String>,
    pub content: Content,
}

/// What a replica's backup contains. Of the replicas that share data, the greatest is restored first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Content {
    /// Its only chance is to move with another replica.
    Nothing,
    /// A dump writes no volume, so it would move a shared one without its files.
    Dump,
    /// Shared data is restored only once, so the latest backup must bring it.
    Files(Timestamp),
}

impl Candidate {
    fn contains(&self, source: &str) -> bool {
        self.sources.iter().any(|own| Path::new(source).starts_with(own))
    }

    fn shares_data_with(&self, other: &Self) -> bool {
        other.sources.iter().any(|source| self.contains(source))
            || self.sources.iter().any(|source| other.contains(source))
    }

    fn depends_on(&self, other: &Self) -> bool {
        self.dependencies.contains(&other.service)
    }

    /// Whether it restores a host path above those of `other`.
    fn encloses(&self, other: &Self) -> bool {
        let mut outer = self.sources.iter().filter(|own| !other.contains(own));
        matches!(self.content, Content::Files(_))
            && outer.any(|own| other.sources.iter().any(|source| Path::new(source).starts_with(own)))
    }

    /// The restore of a host path requires it to be vacant, so it precedes even later backups of the paths inside it.
    fn outranks(&self, other: &Self) -> bool {
        self.shares_data_with(other)
            && (self.encloses(other), self.content) > (other.encloses(self), other.content)
    }
}

/// Returns the index of each candidate in order, with the positions in the result that it waits for.
pub(super) fn order(all: &[Candidate]) -> Vec<(usize, Vec<usize>)> {
    let outranks = |a: usize, b: usize| all[a].outranks(&all[b]);
    let mut left = Vec::from_iter(0..all.len());
    // If nested paths and the ages of backups contradict each other, the outermost path comes first.
    left.sort_by_cached_key(|&own| {
        Reverse((all.iter().filter(|other| all[own].encloses(other)).count(), all[own].content))
    });
    let mut ordered: Vec<(usize, Vec<usize>)> = Vec::new();
    while !left.is_empty() {
        let is_highest = |own: usize| !left.iter().any(|&other| outranks(other, own));
        let is_free =
            |own: usize| is_highest(own) && !left.iter().any(|&other| all[own].depends_on(&all[other]));
        // In a cycle, the highest replica whose data another one awaits starts without its dependencies.
        let is_awaited = |own: usize| left.iter().any(|&other| outranks(own, other));
        let next = left
            .iter()
            .position(|&own| is_free(own))
            .or_else(|| left.iter().position(|&own| is_awaited(own) && is_highest(own)))
            .or_else(|| left.iter().position(|&own| is_awaited(own)));
        let index = left.remove(next.unwrap_or(0));
        let waits_for =
            |earlier: &Candidate| all[index].depends_on(earlier) || all[index].shares_data_with(earlier);
        let after = (0..ordered.len()).filter(|position| waits_for(&all[ordered[*position].0])).collect();
        ordered.push((index, after));
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Content = Content::Files(Timestamp::from_unix_ms(1));
    const NEW: Content = Content::Files(Timestamp::from_unix_ms(2));

    /// Each row has a service, its dependencies, its data and its backup.
    fn plan(rows: &[(&str, &str, &str, Content)]) -> Vec<String> {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<BTreeSet<_>>();
        let all = rows.iter().map(|&(service, dependencies, sources, content)| Candidate {
            service: service.to_owned(),
            dependencies: words(dependencies),
            sources: words(sources),
            content,
        });
        order(&Vec::from_iter(all))
            .into_iter()
            .map(|(index, after)| format!("{} {after:?}", rows[index].0))
            .collect()
    }

    #[test]
    fn dependencies_come_first_and_others_do_not_wait() {
        let rows = [("web", "db", "a", NEW), ("db", "", "b", Content::Dump), ("mail", "", "c", OLD)];
        assert_eq!(plan(&rows), ["mail []", "db []", "web [1]"]);
    }

    #[test]
    fn shared_data_comes_from_its_latest_backup_even_before_a_dependency() {
        let rows = [
            ("cache", "", "a", Content::Nothing),
            ("db", "", "a", Content::Dump),
            ("api", "", "a", OLD),
            ("worker", "api", "a", NEW),
        ];
        assert_eq!(plan(&rows), ["worker []", "api [0]", "db [0, 1]", "cache [0, 1, 2]"]);
    }

    #[test]
    fn a_host_path_precedes_those_inside_it() {
        let rows =
            [("logs", "", "/srv/a/logs", NEW), ("all", "", "/srv/a", OLD), ("other", "", "/srv/ab", OLD)];
        assert_eq!(plan(&rows), ["all []", "logs [0]", "other []"]);
    }

    #[test]
    fn an_outer_host_path_does_not_precede_a_later_backup_of_a_shared_volume() {
        for dependency in ["", "all"] {
            let rows = [
                ("all", "", "/srv/a v", OLD),
                ("logs", "", "/srv/a/logs", NEW),
                ("worker", dependency, "v", NEW),
            ];
            assert_eq!(plan(&rows), ["worker []", "all [0]", "logs [1]"]);
        }
    }

    #[test]
    fn a_host_path_that_both_replicas_mount_comes_from_its_latest_backup() {
        let rows = [("old", "", "/srv/a", OLD), ("new", "", "/srv/a /srv/a/logs", NEW)];
        assert_eq!(plan(&rows), ["new []", "old [0]"]);
    }
}
