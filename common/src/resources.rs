//! Amounts of CPU and memory.

pub mod amount;

use serde::{Deserialize, Serialize};

/// CPU in thousandths of a core and memory in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Resources {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
}

/// A resource by name, for explanations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ResourceKind {
    Cpu,
    Memory,
}

impl Resources {
    pub const ZERO: Self = Self { cpu_millis: 0, memory_bytes: 0 };

    #[must_use]
    pub const fn saturating_add(self, other: Self) -> Self {
        Self {
            cpu_millis: self.cpu_millis.saturating_add(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
        }
    }

    #[must_use]
    pub const fn saturating_sub(self, other: Self) -> Self {
        Self {
            cpu_millis: self.cpu_millis.saturating_sub(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
        }
    }

    #[must_use]
    pub fn from_fn(mut amount: impl FnMut(ResourceKind) -> u64) -> Self {
        Self { cpu_millis: amount(ResourceKind::Cpu), memory_bytes: amount(ResourceKind::Memory) }
    }

    #[must_use]
    pub const fn get(self, kind: ResourceKind) -> u64 {
        match kind {
            ResourceKind::Cpu => self.cpu_millis,
            ResourceKind::Memory => self.memory_bytes,
        }
    }

    /// The larger amount of each resource.
    #[must_use]
    pub fn max_each(self, other: Self) -> Self {
        Self::from_fn(|kind| self.get(kind).max(other.get(kind)))
    }

    #[must_use]
    pub fn percent(self, percent: u64) -> Self {
        Self::from_fn(|kind| self.get(kind).saturating_mul(percent) / 100)
    }

    /// The first resource of which `self` has less than `wanted`.
    #[must_use]
    pub const fn lacking(self, wanted: Self) -> Option<ResourceKind> {
        if self.memory_bytes < wanted.memory_bytes {
            Some(ResourceKind::Memory)
        } else if self.cpu_millis < wanted.cpu_millis {
            Some(ResourceKind::Cpu)
        } else {
            None
        }
    }
}

impl std::iter::Sum for Resources {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::ZERO, Self::saturating_add)
    }
}

// Memory comes first, because its shortage is worse.
named!(ResourceKind { Memory: "memory", Cpu: "cpu" });
