//! Lets nodes that create a repository concurrently agree on its master key, without locks or conditional writes.
//!
//! A node proposes a master key by writing a key file, and then lists the key files. If they all contain that key, it
//! is chosen, and the node's file stays forever. Otherwise the node deletes its own file and starts over.
//!
//! Invariant: two nodes never choose different keys, because the one that lists last sees the other's file. This
//! depends only on listings that include completed writes, not on timing. A node proposes a key that it finds, so it
//! completes the work of one that was killed.

/// The number of proposals before a conflict counts as permanent.
const ATTEMPTS: u32 = 6;

/// The key files of a repository.
pub(crate) trait KeyFiles {
    type Key: PartialEq;
    type File;
    type Error;

    /// Returns the key in each file, in the same order on all nodes.
    fn read_all(&self) -> Result<Vec<Self::Key>, Self::Error>;
    fn write(&self, key: &Self::Key) -> Result<Self::File, Self::Error>;
    fn remove(&self, file: Self::File) -> Result<(), Self::Error>;
    fn back_off(&self, attempt: u32);
}

/// Returns the chosen key, or `None` if files with different keys remain.
pub(crate) fn agree<F: KeyFiles>(files: &F, mut key: F::Key) -> Result<Option<F::Key>, F::Error> {
    for attempt in 0..ATTEMPTS {
        key = files.read_all()?.into_iter().next().unwrap_or(key);
        let own = files.write(&key)?;
        let proposals = files.read_all()?;
        if proposals.iter().all(|other| *other == key) {
            return Ok(Some(key));
        }
        // Nodes that saw the same conflict propose the same key next.
        key = proposals.into_iter().next().unwrap_or(key);
        files.remove(own)?;
        files.back_off(attempt);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, collections::BTreeMap};

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    type Bucket = RefCell<BTreeMap<usize, usize>>;

    /// Runs `agree` one request at a time: it replays the earlier responses, performs one request, and then fails.
    struct SteppedNode<'a> {
        id: usize,
        bucket: &'a Bucket,
        responses: RefCell<Vec<Vec<usize>>>,
        replay: RefCell<std::vec::IntoIter<Vec<usize>>>,
    }

    fn nodes(bucket: &Bucket) -> [SteppedNode<'_>; 3] {
        [0, 1, 2].map(|id| SteppedNode {
            id,
            bucket,
            responses: RefCell::default(),
            replay: RefCell::default(),
        })
    }

    impl SteppedNode<'_> {
        fn step(&self) -> Option<usize> {
            self.replay.replace(self.responses.borrow().clone().into_iter());
            agree(self, self.id).ok().flatten()
        }

        fn request<T>(
            &self,
            change: impl FnOnce(&mut BTreeMap<usize, usize>) -> T,
        ) -> Result<Vec<usize>, ()> {
            self.replay.borrow_mut().next().ok_or_else(|| {
                change(&mut self.bucket.borrow_mut());
                self.responses.borrow_mut().push(self.bucket.borrow().values().copied().collect());
            })
        }
    }

    impl KeyFiles for SteppedNode<'_> {
        type Key = usize;
        type File = usize;
        type Error = ();

        fn read_all(&self) -> Result<Vec<usize>, ()> {
            self.request(|_| ())
        }

        fn write(&self, key: &usize) -> Result<usize, ()> {
            self.request(|bucket| bucket.insert(self.id, *key)).map(|_| self.id)
        }

        fn remove(&self, file: usize) -> Result<(), ()> {
            self.request(|bucket| bucket.remove(&file)).map(drop)
        }

        fn back_off(&self, _attempt: u32) {}
    }

    #[test]
    fn nodes_in_lockstep_resolve_their_conflict() {
        let bucket = Bucket::default();
        let nodes = nodes(&bucket);
        let rounds: Vec<_> = (0..10).map(|_| nodes.each_ref().map(SteppedNode::step)).collect();
        assert_eq!(rounds[9], [Some(0); 3]);
    }

    #[test]
    fn nodes_choose_one_key_in_any_order_of_requests() {
        for seed in 0..1000 {
            let (bucket, mut random) = (Bucket::default(), StdRng::seed_from_u64(seed));
            let (nodes, mut chosen) = (nodes(&bucket), None);
            // The last node is killed at some point.
            let killed_at = random.random_range(0..30);
            for step in 0..150 {
                if let Some(key) = nodes[random.random_range(0..if step < killed_at { 3 } else { 2 })].step()
                {
                    assert_eq!(*chosen.get_or_insert(key), key, "seed {seed}");
                }
            }
            assert!(bucket.borrow().values().any(|key| Some(*key) == chosen), "seed {seed}");
        }
    }
}
