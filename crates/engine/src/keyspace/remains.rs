//! What is left of a keyspace that was given up: memory to be freed, a little at a time. No key is looked at for that.

use super::Keyspace;
use super::branch::Branch;
use super::collection::LargeTable;

/// The pages of a keyspace that nobody asks any more.
#[derive(Clone, Debug)]
pub struct Remains {
    branches: Vec<Branch>,
    large: LargeTable,
    left: Amount,
}

/// So many keys, and so many bytes of memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Keys, or elements of large collections.
    pub keys: usize,
    /// Bytes.
    pub bytes: usize,
}

impl Amount {
    /// Whether there is some of both.
    pub fn is_any(self) -> bool {
        self.keys > 0 && self.bytes > 0
    }

    fn less(self, other: Self) -> Self {
        Self { keys: self.keys.saturating_sub(other.keys), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl From<Keyspace> for Remains {
    fn from(keyspace: Keyspace) -> Self {
        let elements = keyspace.large.amount();
        let left =
            Amount { keys: keyspace.len() + elements.keys, bytes: keyspace.memory + keyspace.lists + elements.bytes };
        Self { branches: keyspace.branches.into_vec(), large: keyspace.large, left }
    }
}

impl Remains {
    /// What is not freed yet.
    pub fn left(&self) -> Amount {
        self.left
    }

    /// Frees keys until they are as many as that, or took as much, or none is left. Gives what is not used of it.
    pub fn free(&mut self, mut most: Amount) -> Amount {
        while let Some(branch) = self.branches.last_mut().filter(|_| most.is_any()) {
            let page = branch.pages.last_mut().expect("a branch has pages");
            let mut freed = Amount { keys: page.count(), bytes: page.memory() };
            if freed.keys == 1 || freed.keys <= most.keys && freed.bytes <= most.bytes {
                branch.pages.pop();
            } else {
                // Its values may be large.
                page.remove(freed.keys - 1);
                freed = Amount { keys: 1, bytes: freed.bytes - page.memory() };
            }
            freed.bytes += self.branches.pop_if(|branch| branch.pages.is_empty()).map_or(0, |branch| branch.memory());
            (self.left, most) = (self.left.less(freed), most.less(freed));
        }
        while most.is_any()
            && let Some(freed) = self.large.free_some()
        {
            (self.left, most) = (self.left.less(freed), most.less(freed));
        }
        most
    }
}
