//! The nodes' keys, indexed so that authenticating one node does not visit the others.
//!
//! Invariant: only the map is stored. The index is rebuilt when it is loaded.

use std::{ops::Deref, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use skein_common::{NodeId, access::Digest};

use super::NodeKey;

/// Keys by their node.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct NodeKeyTable {
    by_node: OrdMap<NodeId, Arc<NodeKey>>,
    by_digest: OrdSet<(Digest, NodeId)>,
}

impl NodeKeyTable {
    /// The node whose current or next key this is.
    pub(super) fn owner(&self, key: Digest) -> Option<(&NodeId, &Arc<NodeKey>)> {
        let (_, node) =
            self.by_digest.get_next(&(key, NodeId::from_random(0))).filter(|found| found.0 == key)?;
        self.by_node.get_key_value(node)
    }

    pub(crate) fn insert(&mut self, node: NodeId, key: Arc<NodeKey>) {
        self.remove(node);
        self.by_digest.extend(key.next.into_iter().chain([key.digest]).map(|digest| (digest, node)));
        self.by_node.insert(node, key);
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        let Some(key) = self.by_node.remove(&node) else { return };
        for digest in key.next.into_iter().chain([key.digest]) {
            self.by_digest.remove(&(digest, node));
        }
    }
}

impl Deref for NodeKeyTable {
    type Target = OrdMap<NodeId, Arc<NodeKey>>;

    fn deref(&self) -> &Self::Target {
        &self.by_node
    }
}

impl Serialize for NodeKeyTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_node.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for NodeKeyTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut table = Self::default();
        for (node, key) in OrdMap::<NodeId, Arc<NodeKey>>::deserialize(deserializer)? {
            table.insert(node, key);
        }
        Ok(table)
    }
}
