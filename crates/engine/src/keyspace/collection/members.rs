//! The members of a large sorted set, in two trees: by score, and by the hash of the member.
//!
//! The tree by score holds every member. The tree by hash holds every score, but most of its records are *abbreviated*: they have no
//! key, and their member is the one with that hash among those with that score. A record is abbreviated only while
//!
//! - no other member has its hash, so that the tree keeps the order of hash and member, on which cursors depend, and
//! - at most [`MAX_TIES`] members have its score, so that the member is quickly found.

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::DataRef;

use super::Element;
use super::tree::{ElementPrefetch, NewRecord, Position, Record, Tree, prefix};
use crate::keyspace::order::{self, Hash};

/// A member up to this length is stored in both trees, which takes little memory and saves a lookup.
const MAX_REPEATED_BYTES: usize = 10;
const MAX_TIES: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct Members {
    pub by_hash: Tree,
    pub by_score: Tree,
    /// The number of abbreviated records.
    abbreviated: usize,
    hash: Hash,
    /// The hash of the empty member. A record with this hash is never abbreviated, because the two would look alike.
    empty_hash: u64,
}

/// What the tree by hash has for a member.
#[derive(Clone, Copy, Default)]
struct Lookup<'a> {
    element: Option<Element<'a>>,
    is_abbreviated: bool,
    /// Whether another member has the same hash.
    collides: bool,
}

impl Default for Members {
    fn default() -> Self {
        Self::with_hash(order::hash)
    }
}

impl Members {
    pub fn with_hash(hash: Hash) -> Self {
        Self { by_hash: Tree::default(), by_score: Tree::default(), abbreviated: 0, hash, empty_hash: hash(&[]) }
    }

    /// The sorted set of these members, which have no expiries. `hashes` has the hash and the index
    /// of each, in strictly ascending order of the hashes.
    pub fn from_distinct(members: &[Element<'_>], hashes: &[(u64, usize)]) -> Self {
        let mut set = Self::default();
        let mut scores: Vec<(u64, usize)> = members.iter().copied().map(score).zip(0..).collect();
        scores.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| members[a.1].subkey.cmp(members[b.1].subkey)));
        let mut has_few_ties = vec![true; members.len()];
        for ties in scores.chunk_by(|one, next| one.0 == next.0).filter(|ties| ties.len() > MAX_TIES) {
            ties.iter().for_each(|(_, index)| has_few_ties[*index] = false);
        }
        set.by_score = Tree::from_sorted(scores.into_iter().map(|(order, index)| {
            let position = Position { order, key: members[index].subkey };
            NewRecord { position, value: DataRef::Among(&[]), expires_ms: None }
        }));
        set.by_hash = Tree::from_sorted(hashes.iter().map(|&(order, index)| {
            let Element { subkey: key, value, expires_ms } = members[index];
            let is_abbreviated = has_few_ties[index] && qualifies(members[index]) && order != set.empty_hash;
            set.abbreviated += usize::from(is_abbreviated);
            NewRecord { position: stored(Position { order, key }, is_abbreviated), value, expires_ms }
        }));
        set
    }

    #[inline]
    pub fn get(&self, member: &[u8]) -> Option<Element<'_>> {
        let position = self.position(member);
        match self.may_be_abbreviated(member) {
            true => self.look_up(position).element,
            false => self.by_hash.get(position).filter(|record| !self.is_abbreviated(*record)).map(Element::from),
        }
    }

    /// The encoded score of a member, by lookups that keep no copies of compressed records.
    pub fn transient_score(&self, member: &[u8]) -> Option<u64> {
        let position = self.position(member);
        let score_at = |position, is_abbreviated| {
            let read =
                |record: Record<'_>| (self.is_abbreviated(record) == is_abbreviated).then(|| score(record.into()));
            self.by_hash.with_record(position, read).flatten()
        };
        score_at(position, false).or_else(|| {
            let order = score_at(stored(position, true), true)?;
            self.by_score.with_record(Position { order, key: member }, |_| order)
        })
    }

    #[inline]
    pub fn prefetch<'a>(&'a self, member: &'a [u8]) -> ElementPrefetch<'a> {
        let walk = self.by_hash.prefetch(self.position(member));
        if self.may_be_abbreviated(member) { walk.then_by_value(&self.by_score) } else { walk }
    }

    /// The element of a record in the tree by hash.
    pub fn element<'a>(&'a self, record: Record<'a>) -> Element<'a> {
        if !self.is_abbreviated(record) {
            return record.into();
        }
        let member = member_of(&self.by_score, self.hash, record.position().order, score(record.into()));
        Element { subkey: member, ..record.into() }
    }

    /// The number of members up to and including this one, which need not exist, in the order of hash and member.
    pub fn count_up_to(&self, member: &[u8]) -> usize {
        let last = self.position(member);
        let mut same_hash = self.by_hash.with_order(last.order);
        let follows = same_hash.next().is_some_and(|it| self.is_abbreviated(it) && self.element(it).subkey > member);
        self.by_hash.partition_point(|position| position <= last) - usize::from(follows)
    }

    /// Inserts or replaces a member. If one is replaced, `replaced` is first called with the old element.
    pub fn put(&mut self, element: Element<'_>, replaced: impl FnOnce(Element<'_>)) {
        let (member, position) = (element.subkey, self.position(element.subkey));
        let Lookup { element: old, is_abbreviated: was_abbreviated, collides } = self.look_up(position);
        let old_score = old.inspect(|old| replaced(*old)).map(score);
        if collides {
            self.spell_out_hash(position.order);
        }
        let by_score = |order| Position { order, key: member };
        let updates_index = old_score.is_none() || !planted::is(Bug::StaleIndex);
        if let Some(old_score) = old_score.filter(|_| updates_index) {
            ElementPrefetch::run(&mut [old_score, score(element)].map(|it| self.by_score.prefetch(by_score(it))));
            self.by_score.remove(by_score(old_score), |_| {});
        }
        let qualifies = qualifies(element) && !collides && position.order != self.empty_hash;
        // Ties matter only to abbreviated records, so a set of short members never counts them.
        let has_few_ties = (qualifies || self.abbreviated > 0) && self.admit_tie(score(element));
        let is_abbreviated = qualifies && has_few_ties;
        if updates_index {
            let record = NewRecord { position: by_score(score(element)), value: DataRef::Among(&[]), expires_ms: None };
            self.by_score.put(record, |_| {});
        }
        if old_score.is_some() && was_abbreviated != is_abbreviated {
            self.by_hash.remove(stored(position, was_abbreviated), |_| {});
        }
        let (value, expires_ms) = (element.value, element.expires_ms);
        self.by_hash.put(NewRecord { position: stored(position, is_abbreviated), value, expires_ms }, |_| {});
        self.abbreviated = self.abbreviated + usize::from(is_abbreviated) - usize::from(was_abbreviated);
    }

    /// Removes a member if it exists, and first calls `removed` with it.
    pub fn remove(&mut self, member: &[u8], removed: impl FnOnce(Element<'_>)) {
        let position = self.position(member);
        let Lookup { element: Some(old), is_abbreviated, .. } = self.look_up(position) else { return };
        removed(old);
        self.by_score.remove(Position { order: score(old), key: member }, |_| {});
        self.by_hash.remove(stored(position, is_abbreviated), |_| {});
        self.abbreviated -= usize::from(is_abbreviated);
    }

    #[inline]
    fn look_up(&self, position: Position<'_>) -> Lookup<'_> {
        let mut same_hash = self.by_hash.with_order(position.order);
        let Some(first) = same_hash.next() else { return Lookup::default() };
        if self.is_abbreviated(first) {
            let indexed = self.by_score.get(Position { order: score(first.into()), key: position.key });
            let element = indexed.map(|indexed| Element { subkey: indexed.key, ..first.into() });
            return Lookup { element, is_abbreviated: element.is_some(), collides: element.is_none() };
        }
        let collides = first.key != position.key || same_hash.next().is_some();
        let record = if collides { self.by_hash.get(position) } else { Some(first) };
        Lookup { element: record.map(Element::from), is_abbreviated: false, collides }
    }

    /// Prepares for one more member with this score. Returns whether its record may be abbreviated.
    fn admit_tie(&mut self, score: u64) -> bool {
        let ties = self.by_score.with_order(score).take(MAX_TIES + 1).count();
        if ties == MAX_TIES {
            for tie in self.by_score.with_order(score) {
                let position = Position { order: (self.hash)(tie.key), key: tie.key };
                if position.order != self.empty_hash {
                    self.abbreviated -= usize::from(spell_out(&mut self.by_hash, position, score));
                }
            }
        }
        ties < MAX_TIES
    }

    /// Gives the record with this hash its key, if it is abbreviated.
    #[cold]
    fn spell_out_hash(&mut self, hash: u64) {
        let record = self.by_hash.get(Position { order: hash, key: &[] }).filter(|it| self.is_abbreviated(*it));
        if let Some(score) = record.map(|record| score(record.into())) {
            let position = Position { order: hash, key: member_of(&self.by_score, self.hash, hash, score) };
            self.abbreviated -= usize::from(spell_out(&mut self.by_hash, position, score));
        }
    }

    #[inline]
    fn may_be_abbreviated(&self, member: &[u8]) -> bool {
        self.abbreviated > 0 && member.len() > MAX_REPEATED_BYTES
    }

    #[inline]
    fn is_abbreviated(&self, record: Record<'_>) -> bool {
        record.key.is_empty() && record.position().order != self.empty_hash
    }

    #[inline]
    fn position<'a>(&self, member: &'a [u8]) -> Position<'a> {
        Position { order: (self.hash)(member), key: member }
    }
}

#[inline]
fn score(element: Element<'_>) -> u64 {
    prefix(element.value.slice())
}

/// Whether a member is long enough to be abbreviated, and has nothing but a score.
#[inline]
fn qualifies(element: Element<'_>) -> bool {
    element.subkey.len() > MAX_REPEATED_BYTES && element.value.slice().len() == 8 && element.expires_ms.is_none()
}

/// Where the tree by hash has the record of a member.
#[inline]
fn stored(position: Position<'_>, is_abbreviated: bool) -> Position<'_> {
    if is_abbreviated { Position { key: &[], ..position } } else { position }
}

/// The member of an abbreviated record. Only [`Bug::StaleIndex`] leaves none to find.
fn member_of(by_score: &Tree, hasher: Hash, hash: u64, score: u64) -> &[u8] {
    by_score.with_order(score).map(|tie| tie.key).find(|member| hasher(member) == hash).unwrap_or_default()
}

/// Replaces the abbreviated record of a member by a whole one. Returns whether there was one.
fn spell_out(by_hash: &mut Tree, position: Position<'_>, score: u64) -> bool {
    let mut was_abbreviated = false;
    by_hash.remove(stored(position, true), |_| was_abbreviated = true);
    if was_abbreviated {
        by_hash.put(NewRecord { position, value: DataRef::Among(&score.to_be_bytes()), expires_ms: None }, |_| {});
    }
    was_abbreviated
}
