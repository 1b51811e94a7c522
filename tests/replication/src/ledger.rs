//! The client's memory of which writes were acknowledged, and by whom.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Ledger {
    last_id: u64,
    pub acknowledged: Vec<u64>,
    /// The last term in which its primary acknowledged a write.
    served_term: Option<u64>,
    /// Writes that were sent to the standby after the primary had started to serve, and their terms.
    forbidden: BTreeMap<u64, u64>,
    pub second_writer: Option<usize>,
}

impl Ledger {
    pub fn issue(&mut self, is_to_primary: bool, term: u64) -> u64 {
        self.last_id += 1;
        if !is_to_primary && self.served_term == Some(term) {
            self.forbidden.insert(self.last_id, term);
        }
        self.last_id
    }

    pub fn acknowledge(&mut self, id: u64, node: usize, primary: usize, term: u64) {
        self.acknowledged.push(id);
        if node == primary {
            self.served_term = Some(term);
        } else if self.forbidden.get(&id) == Some(&term) {
            self.second_writer = Some(node);
        }
    }
}

/// Returns the IDs that the ledger file lacks.
pub fn lost(acknowledged: &[u64], file: &str) -> Vec<u64> {
    let stored: BTreeSet<u64> = file.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    acknowledged.iter().copied().filter(|id| !stored.contains(id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_acknowledgment_is_allowed_but_a_concurrent_writer_is_not() {
        let mut ledger = Ledger::default();
        let (before_failover, after_failover) = (ledger.issue(true, 0), ledger.issue(true, 1));
        ledger.acknowledge(after_failover, 1, 1, 1);
        ledger.acknowledge(before_failover, 0, 1, 1);
        assert_eq!(ledger.second_writer, None);
        let concurrent = ledger.issue(false, 1);
        ledger.acknowledge(concurrent, 0, 1, 1);
        assert_eq!(ledger.second_writer, Some(0));
        assert_eq!(lost(&ledger.acknowledged, "\n1  \n\0\0\n3  \n"), [2]);
    }
}
