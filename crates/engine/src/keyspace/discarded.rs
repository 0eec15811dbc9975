//! Frees a discarded keyspace in small steps, so that dropping a large range does not stall its worker.

use super::Keyspace;
use super::branch::Branch;
use super::collection::LargeTable;

/// The memory of a discarded keyspace that is not freed yet.
#[derive(Clone, Debug)]
pub struct DiscardedKeyspace {
    branches: Vec<Branch>,
    large: LargeTable,
    remaining: Amount,
}

/// A number of keys and of bytes. It measures data, or limits how much of it one step may process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// The number of keys, counting each element of a large collection as one.
    pub keys: usize,
    /// Bytes of memory.
    pub bytes: usize,
}

impl Amount {
    /// Whether both the keys and the bytes are above zero.
    pub fn is_positive(self) -> bool {
        self.keys > 0 && self.bytes > 0
    }

    fn saturating_sub(self, other: Self) -> Self {
        Self { keys: self.keys.saturating_sub(other.keys), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl From<Keyspace> for DiscardedKeyspace {
    fn from(keyspace: Keyspace) -> Self {
        let elements = keyspace.large.amount();
        let remaining = Amount {
            keys: keyspace.len() + elements.keys,
            bytes: keyspace.memory + keyspace.list_memory + elements.bytes,
        };
        Self { branches: keyspace.branches.into_vec(), large: keyspace.large, remaining }
    }
}

impl DiscardedKeyspace {
    /// The amount that is not freed yet.
    pub fn remaining(&self) -> Amount {
        self.remaining
    }

    /// Frees keys until either part of the budget is spent or nothing is left. Returns the unspent budget.
    pub fn free(&mut self, mut budget: Amount) -> Amount {
        while let Some(branch) = self.branches.last_mut().filter(|_| budget.is_positive()) {
            let page = branch.pages.last_mut().expect("a branch has pages");
            let mut freed = Amount { keys: page.count(), bytes: page.memory() };
            if freed.keys == 1 || freed.keys <= budget.keys && freed.bytes <= budget.bytes {
                branch.pages.pop();
            } else {
                // The whole page exceeds the budget, perhaps by large values, so free one key.
                page.remove(freed.keys - 1);
                freed = Amount { keys: 1, bytes: freed.bytes - page.memory() };
            }
            freed.bytes += self.branches.pop_if(|branch| branch.pages.is_empty()).map_or(0, |branch| branch.memory());
            (self.remaining, budget) = (self.remaining.saturating_sub(freed), budget.saturating_sub(freed));
        }
        while budget.is_positive()
            && let Some(freed) = self.large.free_some()
        {
            self.remaining = self.remaining.saturating_sub(freed);
            // A leaf is one allocation, however many elements it has.
            budget = budget.saturating_sub(Amount { keys: 1, ..freed });
        }
        budget
    }
}
