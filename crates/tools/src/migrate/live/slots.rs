//! Which shard's stream may be replayed for a slot.
//!
//! The streams of two shards have no common order. So once a slot is seen on a second shard it counts as *moved*, and its keys
//! are only ever copied again. Whichever stream is applied last, its command marks the key, and the copy is current.

use keyval_types::{SLOTS, Slot};

use crate::migrate::source::Source;

pub struct Slots {
    /// The index of the source shard that owns each slot, or `None` once the slot was seen on a second shard. Empty for a single
    /// server.
    owners: Vec<Option<usize>>,
}

impl Slots {
    /// Records which shard owns each slot now. The shards are numbered as in [`Source::primaries`].
    pub fn new(source: &Source) -> Self {
        let primaries = source.primaries();
        let owner = |slot| primaries.iter().position(|primary| Some(primary.as_str()) == source.owner(Slot(slot)));
        Self { owners: (0..SLOTS).filter(|_| source.is_cluster).map(owner).collect() }
    }

    /// Records that a shard has a key. Returns whether its slot has only ever been on that shard.
    pub fn observe(&mut self, shard: usize, key: &[u8]) -> bool {
        if self.owners.is_empty() {
            return true;
        }
        let owner = &mut self.owners[usize::from(Slot::of_key(key).0)];
        *owner = owner.filter(|owner| *owner == shard);
        owner.is_some()
    }

    /// The source shard that owns a key's slot. `None` if the slot has moved between shards.
    pub fn owner(&self, key: &[u8]) -> Option<usize> {
        self.owners.get(usize::from(Slot::of_key(key).0)).copied().unwrap_or(Some(0))
    }
}
