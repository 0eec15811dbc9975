//! Iteration over keys in hash order: scans, digests, copies, and samples for eviction.

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::{CURSOR_BITS, CURSOR_SHIFT, Collection, Entry, Keyspace, Location, order, prefetch};
use keyval_messages::chain::{DataRef, IntervalDigest, Value};

/// The result of one `SCAN` step: some entries, and the cursor at which to continue.
#[derive(Clone, Debug, PartialEq)]
pub struct ScanStep<'a> {
    /// The entries of this step, including expired ones.
    pub entries: Vec<Entry<'a>>,
    /// The cursor of the next step. None at the end.
    pub next: Option<u64>,
}

/// Consecutive keys, as [`Keyspace::chunk`] returns them.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyChunk {
    /// The keys and their values.
    pub entries: Vec<(Bytes, Value)>,
    /// Whether no key follows.
    pub last: bool,
}

/// A key that could be evicted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample<'a> {
    /// The key with its value and expiry.
    pub entry: Entry<'a>,
    /// Seconds since the key was last used.
    pub idle: u32,
    /// A logarithmic counter of recent uses, as in `OBJECT FREQ`.
    pub frequency: u8,
    /// The memory of the key and its value.
    pub bytes: usize,
}

impl Keyspace {
    /// A digest of all keys, values and expiries. It depends only on the contents, not on the order of the writes.
    pub fn digest(&self) -> u64 {
        self.contents(0, None).digest
    }

    /// The count and digest of the keys from cursor `from` up to, and excluding, cursor `to` or the end.
    pub fn contents(&self, from: u64, to: Option<u64>) -> IntervalDigest {
        let mut contents = IntervalDigest::default();
        for (_, entry) in
            self.hashed_entries_from(from).take_while(|(hash, _)| to.is_none_or(|to| order::cursor(*hash) < to))
        {
            contents.add(IntervalDigest { keys: 1, digest: entry.with_plain(|plain| self.digest_of(plain)) });
        }
        contents
    }

    /// Like [`Keyspace::contents`], but stops after about `keys` keys or `bytes` bytes. Also returns the next cursor, which is
    /// None at the end. Keys with the same cursor stay together, so the limits may be exceeded.
    pub fn bounded_contents(&self, from: u64, keys: usize, bytes: usize) -> (IntervalDigest, Option<u64>) {
        let (mut contents, mut size, mut last) = (IntervalDigest::default(), 0, None);
        for (hash, entry) in self.hashed_entries_from(from) {
            let here = order::cursor(hash);
            let full = contents.keys >= keys.max(1) as u64 || size >= bytes.max(1);
            if full && last != Some(here) {
                return (contents, Some(here));
            }
            contents.add(IntervalDigest { keys: 1, digest: entry.with_plain(|plain| self.digest_of(plain)) });
            size += entry.key().len() + entry.data_len();
            last = Some(here);
        }
        (contents, None)
    }

    /// The XXH3 digest of an entry's expiry, key and value. It must not change for strings, because existing backups depend on it.
    fn digest_of(&self, entry: Entry<'_>) -> u64 {
        let seed = XxHash3_64::oneshot_with_seed(entry.expires_ms.unwrap_or(u64::MAX), entry.key());
        match self.collection(entry) {
            Some(collection) => XxHash3_64::oneshot_with_seed(!seed, &collection.digest().to_le_bytes()),
            None => XxHash3_64::oneshot_with_seed(seed, entry.data()),
        }
    }

    /// About `count` keys from `cursor` on. A scan starts at 0. Keys with the same cursor stay together, so there may be more.
    pub fn scan(&self, cursor: u64, count: usize) -> ScanStep<'_> {
        let mut entries = Vec::new();
        let mut last = None;
        for (hash, entry) in self.hashed_entries_from(cursor) {
            let here = order::cursor(hash);
            if entries.len() >= count.max(1) && last != Some(here) {
                return ScanStep { entries, next: Some(here) };
            }
            entries.push(entry);
            last = Some(here);
        }
        ScanStep { entries, next: None }
    }

    /// Like [`Keyspace::records`], for plain strings only. It skips collections.
    pub fn chunk(&self, after: Option<&Bytes>, limit_bytes: usize) -> KeyChunk {
        let strings = self.keys_after(after.map(|key| &key[..])).filter(|entry| !entry.is_collection);
        let (taken, last) = take_entries(strings, limit_bytes);
        KeyChunk { entries: to_owned_entries(&taken), last }
    }

    /// The entries that follow a key, which need not exist.
    pub(super) fn keys_after(&self, key: Option<&[u8]>) -> impl Iterator<Item = Entry<'_>> + use<'_> {
        self.entries_from(key.map_or(Location::default(), |key| match self.find((self.hash)(key), key) {
            Ok(location) => Location { slot: location.slot + 1, ..location },
            Err(location) => location,
        }))
    }

    /// Up to `count` distinct keys from cursor `from` on, wrapping at the end. Keys are in hash order, so a random cursor gives
    /// a random sample.
    pub fn sample(&self, from: u64, count: usize) -> Vec<Sample<'_>> {
        let mut location = self.location_of(from).unwrap_or_default();
        let mut sample = Vec::new();
        while sample.len() < count.min(self.len()) {
            match self.next_occupied(location) {
                Some(found) => {
                    sample.push(self.sample_at(found));
                    location = Location { slot: found.slot + 1, ..found };
                }
                None => location = Location::default(),
            }
        }
        sample
    }

    /// Like [`Keyspace::sample`], among the keys with an expiry. Skips pages that have none.
    pub fn sample_expiring(&self, from: u64, count: usize) -> Vec<Sample<'_>> {
        let first = self.location_of(from).unwrap_or_default();
        let round = self.expiring_from(first).chain(self.expiring_from(Location::default()));
        round.take(count.min(self.expiring())).map(|location| self.sample_at(location)).collect()
    }

    /// The locations of the keys with an expiry, from a location on.
    fn expiring_from(&self, from: Location) -> impl Iterator<Item = Location> {
        let pages = self.branches.iter().zip(0..).skip(from.branch).flat_map(move |(all, branch)| {
            let first = if branch == from.branch { from.page } else { 0 };
            all.pages_expiring_by(u64::MAX - 1)
                .filter(move |(_, page)| *page >= first)
                .map(move |(_, page)| (branch, page))
        });
        pages.flat_map(move |(branch, page)| {
            let all = &self.branches[branch].pages[page];
            let first = if (branch, page) == (from.branch, from.page) { from.slot } else { 0 };
            (first..all.count()).filter(|slot| all.expires_ms(*slot).is_some()).map(move |slot| Location {
                branch,
                page,
                slot,
            })
        })
    }

    /// The idle time, LFU counter and memory of a key, even if it has expired.
    pub fn usage(&self, key: &[u8]) -> Option<Sample<'_>> {
        self.find((self.hash)(key), key).ok().map(|location| self.sample_at(location))
    }

    /// The memory that a key would take without compression. The stored size would tell a client how much
    /// its value resembles those of others.
    pub(crate) fn plain_bytes(&self, Sample { entry, bytes, .. }: &Sample<'_>) -> usize {
        if entry.is_compressed() {
            return super::page::capacity(super::record::MAX_OVERHEAD_BYTES + entry.key().len() + entry.data_len());
        }
        self.large_collection(*entry).map_or(*bytes, |large| bytes - large.memory() + large.plain_memory())
    }

    fn large_collection<'a>(&'a self, entry: Entry<'a>) -> Option<Collection<'a>> {
        entry.collection_id().and_then(|_| self.collection(entry))
    }

    fn sample_at(&self, location: Location) -> Sample<'_> {
        let page = self.page(location);
        let access = page.access(location.slot);
        let (idle, frequency) = (access.idle(self.clock), access.frequency(self.clock));
        let entry = self.entry(location);
        let elements = self.large_collection(entry).map_or(0, Collection::memory);
        Sample { entry, idle, frequency, bytes: page.memory_of(location.slot) + elements }
    }

    /// All keys, including those that have expired and are not deleted yet.
    pub fn keys(&self) -> impl Iterator<Item = Entry<'_>> {
        self.entries_from(Location::default())
    }

    fn entries_from(&self, location: Location) -> impl Iterator<Item = Entry<'_>> {
        let locations = std::iter::successors(self.next_occupied(location), |location| {
            self.next_occupied(Location { slot: location.slot + 1, ..*location })
        });
        locations.map(|location| {
            let pages = &self.branches[location.branch].pages[location.page..];
            // Consecutive pages are separate allocations, so the hardware prefetcher cannot predict the next.
            if let (0, [_, next, ..]) = (location.slot, pages) {
                next.prefetch_all();
            }
            pages[0].entry(location.slot, &self.compressed)
        })
    }

    fn hashed_entries_from(&self, cursor: u64) -> impl Iterator<Item = (u64, Entry<'_>)> {
        let location = self.location_of(cursor);
        location
            .into_iter()
            .flat_map(|location| self.entries_from(location))
            .map(|entry| ((self.hash)(entry.key()), entry))
    }

    /// The location of the first key at or after a cursor. None if the cursor is out of range.
    fn location_of(&self, cursor: u64) -> Option<Location> {
        let first = (cursor >> CURSOR_BITS == 0).then_some(cursor << CURSOR_SHIFT)?;
        Some(self.find(first, b"").unwrap_or_else(|location| location))
    }

    /// The first location at or after this one that holds an entry.
    fn next_occupied(&self, mut location: Location) -> Option<Location> {
        loop {
            let branch = self.branches.get(location.branch)?;
            match branch.pages.get(location.page) {
                Some(page) if location.slot < page.count() => return Some(location),
                Some(_) => location = Location { page: location.page + 1, slot: 0, ..location },
                None => location = Location { branch: location.branch + 1, ..Location::default() },
            }
        }
    }
}

/// Takes entries until they reach `limit_bytes`, and returns whether none is left. A value above the limit is taken alone.
pub(super) fn take_entries<'a>(entries: impl Iterator<Item = Entry<'a>>, limit_bytes: usize) -> (Vec<Entry<'a>>, bool) {
    let (mut size, mut taken) = (0, Vec::new());
    for entry in entries {
        if !taken.is_empty() && (size >= limit_bytes || entry.data_len() > limit_bytes) {
            return (taken, false);
        }
        size += entry.key().len() + entry.data_len();
        // Prefetch a long value: it is about to be sent, and is probably not in the CPU cache.
        if let DataRef::Alone(value) = entry.raw_value {
            prefetch::prefetch_value(value);
        }
        taken.push(entry);
    }
    (taken, true)
}

/// Owned copies of entries, for short-lived use: all short keys and values share one allocation.
pub(super) fn to_owned_entries(entries: &[Entry<'_>]) -> Vec<(Bytes, Value)> {
    let inline = |data| if let DataRef::Among(slice) = data { Some(slice) } else { None };
    let copied = || entries.iter().flat_map(|entry| [entry.key, entry.value()]).filter_map(inline);
    let mut text = Vec::with_capacity(copied().map(<[u8]>::len).sum());
    copied().for_each(|slice| text.extend_from_slice(slice));
    let mut text = Bytes::from(text);
    let mut to_owned = |data| match data {
        DataRef::Among(slice) => text.split_to(slice.len()),
        DataRef::Alone(bytes) => bytes.clone(),
    };
    entries
        .iter()
        .map(|entry| (to_owned(entry.key), Value { data: to_owned(entry.value()), expires_ms: entry.expires_ms }))
        .collect()
}
