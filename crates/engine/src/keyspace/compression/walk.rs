//! The walk that gives each value the form that it should have: first the keys, then the leaves of
//! the large collections.

use std::sync::Arc;

use keyval_messages::chain::DataRef;

use super::values::stored_form;
use super::{Codebook, Encoder, MAX_VALUE_BYTES, MIN_VALUE_BYTES, Sizes, is_worthwhile};
use crate::keyspace::access::Access;
use crate::keyspace::collection::{CollectionId, LeafCursor};
use crate::keyspace::record::Form;
use crate::keyspace::{Entry, Keyspace, Location};

/// Work is counted in bytes of compression. Looking at a key, or at a page or a leaf, takes about as
/// long as compressing this many.
const KEY_COST: usize = 8;
const NODE_COST: usize = 64;

/// A key counts as in use for this many seconds. Many values are deleted or rewritten within them.
const FRESH_SECONDS: u32 = 2;

/// A key is hot if it was used this lately, and its LFU counter stands for some dozens of uses. A
/// compressed key needs one count more, so that it does not change its form back and forth.
const HOT_SECONDS: u32 = 10;
const HOT_FREQUENCY: u8 = 8;

/// What the two plain ends of a hot queue count toward the bytes of hot keys.
const QUEUE_END_BYTES: usize = 128 << 10;

/// After this many values in a row that do not compress, each further one has more values skipped.
const TOLERATED_FAILURES: usize = 8;
const MAX_SKIPPED: usize = 63;

/// What a walk compresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Goal {
    /// Nothing. Compressed values become plain.
    #[default]
    Nothing,
    /// The keys that are not in use.
    Idle,
    /// All but the hot keys, because memory is short.
    AllButHot,
    /// Every value, even if it grows. For tests.
    Everything,
}

/// What becomes of a value, or of the leaves of a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::keyspace) enum Treatment {
    #[default]
    Keep,
    Compress,
    /// The first and the last leaf stay as they are, because a queue in use is written there.
    CompressMiddle,
    Expand,
}

/// How far the walk over one keyspace has come. Writes in between can make it skip or repeat a few
/// values.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    location: Location,
    are_keys_done: bool,
    /// The collection that was begun last.
    collection: Option<CollectionId>,
    treatment: Treatment,
    /// None if that collection is done.
    leaf: Option<LeafCursor>,
}

/// The orders for a walk, and its work so far.
#[derive(Clone, Debug, Default)]
pub struct Compressor {
    /// What to compress.
    pub goal: Goal,
    /// The time, as [`Keyspace::tick`] takes it.
    pub seconds: u32,
    /// Whether the encoder is new, so that it may do better where earlier ones have tried.
    pub retries: bool,
    /// Whether to look only at the plain values of the pages that are not settled.
    pub skips_settled: bool,
    /// How many more bytes of hot keys may stay plain.
    pub hot_bytes: usize,
    /// By how many more bytes values may grow when they become plain.
    pub room: usize,
    /// The bytes that were left plain only because their keys are in use.
    pub deferred_bytes: usize,
    /// The work so far, in bytes of compression.
    pub spent: usize,
    /// A step ends when `spent` reaches this. It goes beyond by at most one value or leaf.
    pub budget: usize,
    failures: usize,
    skips: usize,
}

impl Compressor {
    /// Takes a whole keyspace to a goal at once.
    pub fn run(goal: Goal, encoder: &Encoder, keyspace: &mut Keyspace) {
        let mut compressor =
            Self { goal, seconds: keyspace.clock, room: usize::MAX, budget: usize::MAX, ..Self::default() };
        compressor.step(encoder, keyspace, &mut Cursor::default());
    }

    /// Walks on within the budget. Returns whether the end is reached. No transaction may be open on the
    /// keyspace.
    pub fn step(&mut self, encoder: &Encoder, keyspace: &mut Keyspace, cursor: &mut Cursor) -> bool {
        super::release_copies(keyspace);
        if !cursor.are_keys_done {
            let codebook = keyspace.compressed.get_or_insert_default().index_of(encoder.codebook());
            while self.spent < self.budget && !cursor.are_keys_done {
                self.visit_page(encoder, codebook, keyspace, cursor);
            }
            keyspace.compressed.iter_mut().for_each(|values| values.drop_unused_codebooks());
            keyspace.compressed.take_if(|values| values.sizes() == Sizes::default());
        }
        while self.spent < self.budget {
            self.spent += NODE_COST;
            if let Some((id, leaf)) = cursor.collection.zip(cursor.leaf) {
                cursor.leaf = keyspace.large.rewrite_leaf(id, leaf, cursor.treatment, self, encoder);
            } else if !self.begin_collection(keyspace, cursor) {
                return true;
            }
        }
        false
    }

    fn visit_page(&mut self, encoder: &Encoder, codebook: Option<u8>, keyspace: &mut Keyspace, cursor: &mut Cursor) {
        let location = &mut cursor.location;
        self.spent += NODE_COST;
        let Some(branch) = keyspace.branches.get_mut(location.branch) else {
            cursor.are_keys_done = true;
            return;
        };
        if self.skips_settled && location.slot == 0 {
            let settled = branch.pages.iter().skip(location.page).take_while(|page| page.is_settled).count();
            location.page += settled;
            self.spent += settled;
        }
        if location.page >= branch.pages.len() {
            *location = Location { branch: location.branch + 1, ..Location::default() };
            return;
        }
        branch.pages[location.page].is_settled |= location.slot == 0;
        let mut has_changed = false;
        while location.slot < keyspace.page(*location).count() {
            let visited = *location;
            location.slot += 1;
            has_changed |= self.visit_key(encoder, codebook, keyspace, visited);
            if keyspace.page(visited).is_overfull() {
                return keyspace.rebalance(visited);
            }
            if self.spent >= self.budget {
                return;
            }
        }
        let is_merged = has_changed && keyspace.compact_page(*location);
        location.page += usize::from(!is_merged);
        location.slot = 0;
    }

    /// Returns whether the value has another size now.
    fn visit_key(&mut self, encoder: &Encoder, codebook: Option<u8>, keyspace: &mut Keyspace, at: Location) -> bool {
        self.spent += KEY_COST;
        let (form, access) = keyspace.page(at).form_and_access(at.slot);
        let is_done = match form {
            Form::Plain => false,
            Form::Compressed => self.skips_settled,
            Form::Incompressible => !self.retries && self.goal != Goal::Everything,
        };
        if is_done {
            return false;
        }
        let entry = keyspace.entry(at);
        let length = entry.data_len();
        let min_bytes = if self.goal == Goal::Everything { 1 } else { MIN_VALUE_BYTES };
        let Some(values) = entry.compressed else {
            let is_eligible = (min_bytes..=MAX_VALUE_BYTES).contains(&length) && entry.collection_id().is_none();
            if !is_eligible {
                return false;
            }
            let treatment = self.treatment(access, length, 0);
            self.deferred_bytes += if treatment == Treatment::Keep { length } else { 0 };
            if treatment != Treatment::Compress {
                keyspace.branches[at.branch].pages[at.page].is_settled = false;
                return false;
            }
            if !self.tries_next() {
                return false;
            }
            let Some(stored) = self.compress_entry(encoder, codebook, entry) else {
                keyspace.branches[at.branch].pages[at.page].mark_incompressible(at.slot);
                return false;
            };
            keyspace.change_form(at, &stored, Form::Compressed);
            return true;
        };
        let old = entry.raw_value.slice();
        let growth = length.saturating_sub(old.len());
        let expands = self.treatment(access, length, growth) == Treatment::Expand && self.take_room(growth);
        let old_codebook = values.codebook_of(old);
        if !expands && !self.recompresses(encoder, old_codebook) {
            return false;
        }
        self.spent += length;
        let data = values.decompress(old);
        let plain = Entry { raw_value: DataRef::Among(&data), compressed: None, ..entry };
        let may_stay = !expands && encoder.tolerates(old_codebook);
        let stored = if expands { None } else { self.compress_entry(encoder, codebook, plain) };
        match stored {
            Some(stored) if stored.len() < old.len() || !may_stay => {
                keyspace.change_form(at, &stored, Form::Compressed);
            }
            _ if may_stay => return false,
            _ => keyspace.change_form(at, &data, Form::Plain),
        }
        true
    }

    fn compress_entry(&mut self, encoder: &Encoder, codebook: Option<u8>, plain: Entry<'_>) -> Option<Vec<u8>> {
        Some(stored_form(plain, codebook?, &self.compress(encoder, plain.data())?))
    }

    /// Moves the cursor to the next large collection. Returns false if there is none.
    fn begin_collection(&mut self, keyspace: &Keyspace, cursor: &mut Cursor) -> bool {
        let Some(next) = keyspace.large.compressible_after(cursor.collection) else { return false };
        let location = next.key.and_then(|key| keyspace.find((keyspace.hash)(key), key).ok());
        // A collection without a key is being built or deleted.
        let access = location.map_or(Access::new(self.seconds), |at| keyspace.page(at).access(at.slot));
        let growth = next.sizes.saved();
        cursor.treatment = self.treatment(access, next.memory + growth, growth);
        let is_busy_queue = next.is_queue && cursor.treatment != Treatment::Expand && self.is_hot(access, 0);
        if is_busy_queue && self.hot_bytes >= QUEUE_END_BYTES {
            self.hot_bytes -= QUEUE_END_BYTES;
            cursor.treatment = Treatment::CompressMiddle;
        } else if cursor.treatment == Treatment::Keep {
            self.deferred_bytes += next.memory - next.sizes.stored;
        }
        cursor.collection = Some(next.id);
        cursor.leaf = Some(LeafCursor::default());
        true
    }

    /// Decides on a key that takes `plain_bytes` without compression, which is `growth` more than now.
    fn treatment(&mut self, access: Access, plain_bytes: usize, growth: usize) -> Treatment {
        match self.goal {
            Goal::Nothing => Treatment::Expand,
            Goal::Everything => Treatment::Compress,
            _ if plain_bytes <= self.hot_bytes && growth <= self.room && self.is_hot(access, growth) => {
                self.hot_bytes -= plain_bytes;
                Treatment::Expand
            }
            Goal::Idle if access.idle(self.seconds) < FRESH_SECONDS => Treatment::Keep,
            Goal::Idle | Goal::AllButHot => Treatment::Compress,
        }
    }

    fn is_hot(&self, access: Access, growth: usize) -> bool {
        access.idle(self.seconds) < HOT_SECONDS
            && access.frequency(self.seconds) >= HOT_FREQUENCY + u8::from(growth > 0)
    }

    pub(in crate::keyspace) fn take_room(&mut self, bytes: usize) -> bool {
        let Some(rest) = self.room.checked_sub(bytes) else { return false };
        self.room = rest;
        true
    }

    /// Whether a value that has this codebook is to be compressed again.
    pub(in crate::keyspace) fn recompresses(&self, encoder: &Encoder, codebook: &Arc<Codebook>) -> bool {
        !Arc::ptr_eq(codebook, encoder.codebook()) && (self.retries || !encoder.tolerates(codebook))
    }

    /// Whether to try the next plain value. Among values that do not compress, only a sample is tried.
    pub(in crate::keyspace) fn tries_next(&mut self) -> bool {
        let tries = self.skips == 0;
        self.skips = self.skips.saturating_sub(1);
        tries
    }

    /// A verified frame, unless it would save too little.
    pub(in crate::keyspace) fn compress(&mut self, encoder: &Encoder, plain: &[u8]) -> Option<Vec<u8>> {
        self.spent += NODE_COST + plain.len();
        let frame = encoder.compress(plain);
        if self.goal != Goal::Everything && !is_worthwhile(plain.len(), frame.len()) {
            self.failures += 1;
            self.skips = self.failures.saturating_sub(TOLERATED_FAILURES).min(MAX_SKIPPED);
            return None;
        }
        self.failures = 0;
        // A wrong frame would reach the other replicas with the next full copy.
        assert!(encoder.codebook().decompress(&frame, plain.len()) == plain, "a frame restores its value");
        Some(frame)
    }
}

impl Keyspace {
    /// Stores an entry's value in another form. The page may be overfull afterwards.
    fn change_form(&mut self, location: Location, value: &[u8], form: Form) {
        self.forget_compressed(location);
        if form == Form::Compressed {
            self.compressed.as_mut().expect("the codebook is listed").add(value);
        }
        let page = &mut self.branches[location.branch].pages[location.page];
        let before = page.memory();
        page.change_form(location.slot, value, form);
        self.memory = self.memory + page.memory() - before;
    }

    /// Frees a page's spare room, or merges it into the page before. Returns whether it was merged.
    fn compact_page(&mut self, Location { branch, page, .. }: Location) -> bool {
        let branch = &mut self.branches[branch];
        let is_merged = page > 0 && branch.pages[page - 1].can_merge(&branch.pages[page]);
        let kept = page - usize::from(is_merged);
        self.memory -= branch.pages[kept..=page].iter().map(|page| page.memory()).sum::<usize>();
        self.list_memory -= branch.memory();
        if is_merged {
            branch.merge_page(kept);
        }
        branch.pages[kept].shrink(0);
        self.memory += branch.pages[kept].memory();
        self.list_memory += branch.memory();
        is_merged
    }
}
