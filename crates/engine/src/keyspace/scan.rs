//! Looking at many keys: in the order of their places, from one of them on.

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::{Collection, Entry, Keyspace, PLACE_BITS, PLACE_SHIFT, Spot, approach, place};
use keyval_messages::chain::{ChangeRef, Contents, DataRef, Value};

/// A step of a scan.
#[derive(Clone, Debug, PartialEq)]
pub struct Scanned<'a> {
    /// What stands at the places that were looked at.
    pub entries: Vec<Entry<'a>>,
    /// Where to go on; none at the end.
    pub next: Option<u64>,
}

/// Some keys in a row.
#[derive(Clone, Debug, PartialEq)]
pub struct Portion {
    /// Keys, and what they hold.
    pub entries: Vec<(Bytes, Value)>,
    /// Whether none follows.
    pub last: bool,
}

/// A key that could be evicted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample<'a> {
    /// The key, what it holds, and when it ends.
    pub entry: Entry<'a>,
    /// Seconds since it was used.
    pub idle: u32,
    /// How often it was used lately, on a scale that grows ever more slowly: after Morris, see `access`.
    pub frequency: u8,
    /// What it takes of memory.
    pub bytes: usize,
}

impl Keyspace {
    /// A digest of all keys, their values and ends. Equal keyspaces have equal ones, however they came about.
    pub fn digest(&self) -> u64 {
        self.contents(0, None).digest
    }

    /// What stands from one place on up to before another, or to the end.
    pub fn contents(&self, from: u64, to: Option<u64>) -> Contents {
        let mut contents = Contents::default();
        for (_, entry) in self.from(from).take_while(|(hash, _)| to.is_none_or(|to| place::at(*hash) < to)) {
            contents.add(Contents { keys: 1, digest: self.digest_of(entry) });
        }
        contents
    }

    /// What stands from a place on, about so many keys and bytes of it, and the place where that ends; none at the end of the
    /// keyspace. Keys of one place come together, so it may be more.
    pub fn some_contents(&self, from: u64, keys: usize, bytes: usize) -> (Contents, Option<u64>) {
        let (mut contents, mut size, mut last) = (Contents::default(), 0, None);
        for (hash, entry) in self.from(from) {
            let here = place::at(hash);
            let full = contents.keys >= keys.max(1) as u64 || size >= bytes.max(1);
            if full && last != Some(here) {
                return (contents, Some(here));
            }
            contents.add(Contents { keys: 1, digest: self.digest_of(entry) });
            size += entry.key().len() + entry.data().len();
            last = Some(here);
        }
        (contents, None)
    }

    /// XXH3 (Collet) of an entry. Its expiry and its key are the seed for its value. Released backups depend on this for strings.
    fn digest_of(&self, entry: Entry<'_>) -> u64 {
        let seed = XxHash3_64::oneshot_with_seed(entry.expires_ms.unwrap_or(u64::MAX), entry.key());
        match self.collection(entry) {
            Some(collection) => XxHash3_64::oneshot_with_seed(!seed, &collection.digest().to_le_bytes()),
            None => XxHash3_64::oneshot_with_seed(seed, entry.data()),
        }
    }

    /// Looks at about `count` keys from `cursor` on; 0 begins. Keys of one place come together, so a step may have more.
    pub fn scan(&self, cursor: u64, count: usize) -> Scanned<'_> {
        let mut entries = Vec::new();
        let mut last = None;
        for (hash, entry) in self.from(cursor) {
            let here = place::at(hash);
            if entries.len() >= count.max(1) && last != Some(here) {
                return Scanned { entries, next: Some(here) };
            }
            entries.push(entry);
            last = Some(here);
        }
        Scanned { entries, next: None }
    }

    /// Like [`Keyspace::records`], for plain strings only. It skips collections.
    pub fn chunk(&self, after: Option<&Bytes>, limit_bytes: usize) -> Portion {
        let strings = self.keys_after(after.map(|key| &key[..])).filter(|entry| !entry.is_collection);
        let (taken, last) = take_entries(strings, limit_bytes);
        Portion { entries: together(&taken), last }
    }

    /// The entries that follow a key, which need not exist.
    pub(super) fn keys_after(&self, key: Option<&[u8]>) -> impl Iterator<Item = Entry<'_>> + use<'_> {
        self.entries_from(key.map_or(Spot::default(), |key| match self.find((self.hash)(key), key) {
            Ok(spot) => Spot { slot: spot.slot + 1, ..spot },
            Err(spot) => spot,
        }))
    }

    /// Some keys from a place on, and from the first on after the last; each at most once. Who takes a place by chance has keys
    /// by chance.
    pub fn sample(&self, from: u64, count: usize) -> Vec<Sample<'_>> {
        let mut spot = self.spot_of(from).unwrap_or_default();
        let mut sample = Vec::new();
        while sample.len() < count.min(self.len()) {
            match self.settle(spot) {
                Some(found) => {
                    sample.push(self.sampled(found));
                    spot = Spot { slot: found.slot + 1, ..found };
                }
                None => spot = Spot::default(),
            }
        }
        sample
    }

    /// The same of the keys that have an end. Pages without any are passed by.
    pub fn sample_ending(&self, from: u64, count: usize) -> Vec<Sample<'_>> {
        let first = self.spot_of(from).unwrap_or_default();
        let round = self.ending(first).chain(self.ending(Spot::default()));
        round.take(count.min(self.expiring())).map(|spot| self.sampled(spot)).collect()
    }

    /// Where keys that have an end stand, from a spot on.
    fn ending(&self, from: Spot) -> impl Iterator<Item = Spot> {
        let pages = self.branches.iter().zip(0..).skip(from.branch).flat_map(move |(all, branch)| {
            let first = if branch == from.branch { from.page } else { 0 };
            all.due_by(u64::MAX - 1).filter(move |(_, page)| *page >= first).map(move |(_, page)| (branch, page))
        });
        pages.flat_map(move |(branch, page)| {
            let all = &self.branches[branch].pages[page];
            let first = if (branch, page) == (from.branch, from.page) { from.slot } else { 0 };
            (first..all.count()).filter(|slot| all.end(*slot).is_some()).map(move |slot| Spot { branch, page, slot })
        })
    }

    /// What is known of the use of a key, whether or not its time has come, and what it takes.
    pub fn usage(&self, key: &[u8]) -> Option<Sample<'_>> {
        self.find((self.hash)(key), key).ok().map(|spot| self.sampled(spot))
    }

    fn sampled(&self, spot: Spot) -> Sample<'_> {
        let page = self.page(spot);
        let access = page.access(spot.slot);
        let (idle, frequency) = (access.idle(self.clock), access.frequency(self.clock));
        let entry = page.entry(spot.slot);
        let elements = self.collection(entry).map_or(0, Collection::memory);
        Sample { entry, idle, frequency, bytes: page.bytes_of(spot.slot) + elements }
    }

    /// One put for each key. [`Keyspace::for_each_record`] also covers the elements of large collections.
    pub fn as_changes(&self) -> impl Iterator<Item = ChangeRef<'_>> {
        let pages = self.branches.iter().flat_map(|branch| &branch.pages).inspect(|page| page.approach_all());
        let entries = pages.flat_map(|page| (0..page.count()).map(|slot| page.entry(slot)));
        entries.map(|entry| entry.as_change())
    }

    /// All keys, including those that have expired and are not deleted yet.
    pub fn keys(&self) -> impl Iterator<Item = Entry<'_>> {
        self.entries_from(Spot::default())
    }

    fn entries_from(&self, spot: Spot) -> impl Iterator<Item = Entry<'_>> {
        let spots = std::iter::successors(self.settle(spot), |spot| self.settle(Spot { slot: spot.slot + 1, ..*spot }));
        spots.map(|spot| {
            let pages = &self.branches[spot.branch].pages[spot.page..];
            // Pages that follow each other lie anywhere, so no processor foresees the next.
            if let (0, [_, next, ..]) = (spot.slot, pages) {
                next.approach_all();
            }
            pages[0].entry(spot.slot)
        })
    }

    fn from(&self, place: u64) -> impl Iterator<Item = (u64, Entry<'_>)> {
        let spot = self.spot_of(place);
        spot.into_iter().flat_map(|spot| self.entries_from(spot)).map(|entry| ((self.hash)(entry.key()), entry))
    }

    /// Where the first key stands that has this place or a later one.
    fn spot_of(&self, place: u64) -> Option<Spot> {
        let first = (place >> PLACE_BITS == 0).then_some(place << PLACE_SHIFT)?;
        Some(self.find(first, b"").unwrap_or_else(|spot| spot))
    }

    /// The spot itself, or the next behind the end of a page; none at the end of all.
    fn settle(&self, mut spot: Spot) -> Option<Spot> {
        loop {
            let branch = self.branches.get(spot.branch)?;
            match branch.pages.get(spot.page) {
                Some(page) if spot.slot < page.count() => return Some(spot),
                Some(_) => spot = Spot { page: spot.page + 1, slot: 0, ..spot },
                None => spot = Spot { branch: spot.branch + 1, ..Spot::default() },
            }
        }
    }
}

/// Takes entries until they reach `limit_bytes`, and returns whether none is left. A value above the limit is taken alone.
pub(super) fn take_entries<'a>(entries: impl Iterator<Item = Entry<'a>>, limit_bytes: usize) -> (Vec<Entry<'a>>, bool) {
    let (mut size, mut taken) = (0, Vec::new());
    for entry in entries {
        if !taken.is_empty() && (size >= limit_bytes || entry.data().len() > limit_bytes) {
            return (taken, false);
        }
        size += entry.key().len() + entry.data().len();
        // The value is about to be sent, and is probably not in the cache.
        if let DataRef::Alone(value) = entry.value {
            approach::first_bytes(value);
        }
        taken.push(entry);
    }
    (taken, true)
}

/// Entries to keep, for a moment: all that is copied shares one piece of memory.
pub(super) fn together(entries: &[Entry<'_>]) -> Vec<(Bytes, Value)> {
    let among = |data| if let DataRef::Among(slice) = data { Some(slice) } else { None };
    let copied = || entries.iter().flat_map(|entry| [entry.key, entry.value]).filter_map(among);
    let mut text = Vec::with_capacity(copied().map(<[u8]>::len).sum());
    copied().for_each(|slice| text.extend_from_slice(slice));
    let mut text = Bytes::from(text);
    let mut kept = |data| match data {
        DataRef::Among(slice) => text.split_to(slice.len()),
        DataRef::Alone(bytes) => bytes.clone(),
    };
    entries
        .iter()
        .map(|entry| (kept(entry.key), Value { data: kept(entry.value), expires_ms: entry.expires_ms }))
        .collect()
}
