//! The elements of large values that a transaction has written to a range ahead of its commit.
//!
//! A *staged* collection has a real id and is replicated and archived like any other, but no key refers to it, so no client sees it.
//! The commit only puts a header with that id, which takes O(1).
//!
//! - The sweep spares a staged collection exactly while a draft or an intent refers to it (guard T17 in docs/internals/protocol.md). After an abort
//!   or a failover it is an ordinary orphan.
//! - A staged collection is never empty, so no other collection can take its id.
//! - Staging locks the destination key, so another client's flush waits for the transaction or aborts it.

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::collections::Serial;

use super::draft::Draft;
use super::pages::put_element;
use super::placeholders::{id_of, with_id};
use crate::commands::ChangeLog;
use crate::keyspace::collection::{CollectionId, KeyedElements, Stored};
use crate::keyspace::{Amount, Keyspace, Ledger};

/// The collections that one transaction has staged in a range, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Staged(Vec<CollectionId>);

impl Staged {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Leaves all but the first `count` collections to the sweep.
    pub fn truncate(&mut self, count: usize) {
        self.0.truncate(count);
    }

    /// Adds elements to a new collection or to the latest one. `keyspace` must hold only committed data.
    pub fn add(&mut self, is_first: bool, elements: &[Change], keyspace: &mut Keyspace, log: &mut ChangeLog) {
        let elements = elements.iter().map(ChangeRef::from).filter(|it| matches!(it, ChangeRef::PutElement(..)));
        if is_first {
            self.0.extend(elements.clone().find_map(id_of).map(|id| keyspace.unused_id(id.kind())));
        }
        if let Some(&id) = self.0.last() {
            elements.for_each(|element| log.push((&with_id(element, id)).into(), keyspace));
        }
    }

    /// The portable changes that give the latest collection to the key of `header`.
    ///
    /// A flush earlier in the transaction deletes staged elements too, so with `is_flushed` the changes put them again.
    pub fn adopt(&self, header: &Change, is_flushed: bool, keyspace: &Keyspace) -> Option<Vec<Change>> {
        let staged = *self.0.last()?;
        if !is_flushed {
            return Some(vec![with_id(header.into(), staged)]);
        }
        let id = CollectionId::placeholder(0, staged.kind());
        let puts = elements(keyspace, staged).map(|element| put_element(id, element));
        Some(puts.chain([with_id(header.into(), id)]).collect())
    }

    /// Copies the collections to another keyspace, under the same ids.
    pub fn copy(&self, from: &Keyspace, to: &mut Keyspace) {
        for &id in &self.0 {
            elements(from, id).for_each(|element| to.apply(&put_element(id, element)));
        }
    }

    /// Records in the ledger which of the collections an intent with these changes refers to.
    pub fn protect(&self, changes: &[Change], log: &mut ChangeLog) {
        for id in headers(changes.iter().map(ChangeRef::from)).filter(|id| self.0.contains(id)) {
            log.put_ledger(Ledger::Locks, &ledger_name(id), b"");
        }
    }
}

fn elements(keyspace: &Keyspace, id: CollectionId) -> KeyedElements<'_> {
    keyspace.view(Stored::Header { id, meta: &[] }).iter().keyed()
}

/// The large collections that changes give to keys.
fn headers<'a>(changes: impl Iterator<Item = ChangeRef<'a>>) -> impl Iterator<Item = CollectionId> {
    changes.filter(|change| matches!(change, ChangeRef::PutCollection(..))).filter_map(id_of)
}

/// The name of a collection's record in [`Ledger::Locks`]. The names of locked keys have another prefix.
fn ledger_name(id: CollectionId) -> Vec<u8> {
    [&b"s"[..], &id.to_bytes()].concat()
}

fn has_intent(keyspace: &Keyspace, id: CollectionId) -> bool {
    keyspace.ledger_get(Ledger::Locks, &ledger_name(id)).is_some()
}

/// Ends the protection of the collections that an intent with these changes has staged.
pub(super) fn release_staged<'a>(
    changes: impl Iterator<Item = ChangeRef<'a>>,
    keyspace: &Keyspace,
    log: &mut ChangeLog,
) {
    if !keyspace.has_ledger(Ledger::Locks) {
        return;
    }
    for id in headers(changes).filter(|id| has_intent(keyspace, *id)) {
        log.delete_ledger(Ledger::Locks, &ledger_name(id));
    }
}

/// The orphans of a range that no transaction has staged.
#[derive(Debug)]
pub struct Garbage<'a> {
    keyspace: &'a Keyspace,
    in_drafts: Vec<CollectionId>,
}

impl<'a> Garbage<'a> {
    /// `drafts` are those of all attempts that hold locks in the range.
    pub fn of<'d>(keyspace: &'a Keyspace, drafts: impl Iterator<Item = &'d Draft>) -> Self {
        Self { keyspace, in_drafts: drafts.flat_map(|draft| &draft.staged().0).copied().collect() }
    }

    /// Whether there is nothing to sweep.
    pub fn is_empty(&self) -> bool {
        self.sweep(Amount::default()).is_empty()
    }

    /// Builds changes that delete elements, up to `limit` but at least one if any exists.
    pub fn sweep(&self, limit: Amount) -> Vec<Change> {
        self.keyspace.sweep_except(limit, |id| self.is_spared(id))
    }

    /// Like [`Garbage::sweep`], for the elements that tombstones hide.
    pub fn sweep_hidden(&self, limit: Amount) -> Vec<Change> {
        self.keyspace.sweep_except(limit, |_| true)
    }

    /// Builds changes that delete some of the receipts of 0.7.0.
    pub fn sweep_receipts(&self, limit: Amount) -> Vec<Change> {
        self.keyspace.sweep_receipts(limit)
    }

    /// The collections that can be dropped whole, in ascending order.
    pub fn collections(&self) -> impl Iterator<Item = Serial> {
        self.keyspace.keyless_collections().filter(|id| !self.is_spared(*id)).map(CollectionId::to_serial)
    }

    fn is_spared(&self, id: CollectionId) -> bool {
        (self.in_drafts.contains(&id) || has_intent(self.keyspace, id)) && !planted::is(Bug::StagedSwept)
    }
}
