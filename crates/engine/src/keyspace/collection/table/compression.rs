//! What the table of large collections knows about their compressed leaves.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::{Mutex, PoisonError};

use super::LargeTable;
use crate::keyspace::collection::large::Large;
use crate::keyspace::collection::{CollectionId, Kind};
use crate::keyspace::compression::{Compressor, Encoder, Sizes, Treatment};

/// What a table has while any of its leaves is compressed.
#[derive(Debug, Default)]
pub(super) struct CompressedCollections {
    pub sizes: Sizes,
    /// The collections that may have plain copies of leaves. A range can have millions of others.
    read: Mutex<BTreeSet<CollectionId>>,
}

impl Clone for CompressedCollections {
    fn clone(&self) -> Self {
        Self { sizes: self.sizes, ..Self::default() }
    }
}

impl CompressedCollections {
    #[cold]
    pub fn note_read(&self, id: CollectionId, large: &Large) {
        if large.compressed_sizes().stored > 0 {
            self.read.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
        }
    }
}

/// The next leaf of a collection.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keyspace) struct LeafCursor {
    tree: usize,
    rank: usize,
}

/// What the walk needs to decide on a collection.
pub(in crate::keyspace) struct Compressible<'a> {
    pub id: CollectionId,
    pub key: Option<&'a [u8]>,
    pub memory: usize,
    pub sizes: Sizes,
    /// Whether it is mostly used at its ends.
    pub is_queue: bool,
}

/// The records of transactions are short-lived. A Bloom filter is read all over, and its memory is
/// reserved for bits that will be random.
fn is_compressible(id: CollectionId) -> bool {
    !id.is_reserved() && id.kind() != Kind::Bloom
}

impl LargeTable {
    pub fn compressed_sizes(&self) -> Sizes {
        self.compressed.as_ref().map_or(Sizes::default(), |compressed| compressed.sizes)
    }

    pub fn release_copies(&mut self) {
        let Some(compressed) = &mut self.compressed else { return };
        for id in std::mem::take(compressed.read.get_mut().unwrap_or_else(PoisonError::into_inner)) {
            if let Some(owned) = self.collections.get_mut(&id) {
                owned.large.release_copies();
            }
        }
    }

    pub fn compressible_after(&self, last: Option<CollectionId>) -> Option<Compressible<'_>> {
        let mut following = self.collections.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let (&id, owned) = following.find(|(id, _)| is_compressible(**id))?;
        Some(Compressible {
            id,
            key: owned.keys.first().map(|key| &key[..]),
            memory: owned.large.memory(),
            sizes: owned.large.compressed_sizes(),
            is_queue: matches!(id.kind(), Kind::List | Kind::Stream),
        })
    }

    /// The collections that may be compressed, from a random one on.
    pub fn compressible_near(&self, random: u64) -> impl Iterator<Item = &Large> {
        let mut serials = self.collections.keys().filter(|id| !id.is_reserved()).map(|id| id.serial());
        let lowest = serials.next().unwrap_or(0);
        let highest = serials.next_back().unwrap_or(lowest);
        let [_, serial @ ..] = (lowest + random % (highest - lowest + 1)).to_be_bytes();
        let first = *CollectionId::with_serial(serial).start();
        let round = self.collections.range(first..).chain(self.collections.range(..first));
        round.filter(|(id, _)| is_compressible(**id)).map(|(_, owned)| &owned.large)
    }

    /// Treats one leaf of a collection, and returns the next.
    pub fn rewrite_leaf(
        &mut self,
        id: CollectionId,
        LeafCursor { tree, rank }: LeafCursor,
        treatment: Treatment,
        compressor: &mut Compressor,
        encoder: &Encoder,
    ) -> Option<LeafCursor> {
        let mut next = None;
        self.compressed.get_or_insert_default();
        self.update(id, |owned| next = owned.large.rewrite_leaf(tree, rank, treatment, compressor, encoder));
        match next {
            Some(rank) => Some(LeafCursor { tree, rank }),
            None => (tree + 1 < Large::MAX_TREES).then_some(LeafCursor { tree: tree + 1, rank: 0 }),
        }
    }
}
