//! The networks of a member, in a quarter of the memory of a `BTreeSet`. A node may know tens of thousands of members.

use std::{collections::BTreeSet, ops::Deref, sync::Arc};

use serde::{Deserialize, Serialize};

/// Sorted, without duplicates. Clones share their memory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NetworkNames(Arc<[String]>);

impl NetworkNames {
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.iter().any(|own| own == name)
    }

    #[must_use]
    pub fn is_disjoint(&self, other: &Self) -> bool {
        !self.iter().any(|name| other.contains(name))
    }
}

impl Deref for NetworkNames {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.0
    }
}

impl FromIterator<String> for NetworkNames {
    fn from_iter<I: IntoIterator<Item = String>>(names: I) -> Self {
        Self(BTreeSet::from_iter(names).into_iter().collect())
    }
}

impl<const N: usize> From<[String; N]> for NetworkNames {
    fn from(names: [String; N]) -> Self {
        names.into_iter().collect()
    }
}
