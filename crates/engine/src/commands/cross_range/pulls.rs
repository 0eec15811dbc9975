//! Brings the moving keys that a transaction uses to their destinations, within that transaction.
//!
//! Before the first step on such a key, the attempt locks and inspects it at its source and at its destination. So no other attempt
//! sees it at both or at neither.
//!
//! - A key that only the source has is moved in pages, without notifications. A transaction of reads instead reads it there.
//! - A key that the destination has stays as it is, and a leftover at the source is deleted.
//! - Only the sweep of a joining rule respects the destination's memory limit. A client's command that needs memory is refused by its
//!   own step, and takes its pulls with it.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_messages::cross_range::LockSet;
use keyval_types::{Database, RangeId};

use super::draft::locks_of;
use super::executor::{Command, Executor};
use super::failure::Failure;
use super::moves::{Destination, page_of};
use super::protocol::RangeStep;
use super::usage::{self, Presence, Usage};
use super::whereabouts::Finding;
use crate::commands::groups::{Locator, Place};

/// The most memory of the keys that are exported in one round, and that one `Pull` moves, unless a single key has more. The
/// other writes of both ranges wait behind a batch until it is replicated and archived.
const BATCH_BYTES: usize = 1 << 20;

/// A moving key, with what its two ranges have of it.
struct Inspected {
    key: Bytes,
    source: RangeId,
    destination: RangeId,
    at_source: Presence,
    is_at_destination: bool,
}

/// A key that only its source has.
struct Move {
    key: Bytes,
    source: RangeId,
    destination: RangeId,
    bytes: usize,
    usage: Usage,
}

impl Executor<'_> {
    /// Whether keys of database 0 are moving.
    pub(super) fn is_moving(&self) -> bool {
        self.layout.locator(Database::ZERO).is_moving()
    }

    /// The range in which a step finds a key that its command names.
    pub(super) fn range_of(&self, map: Locator<'_>, key: &[u8]) -> RangeId {
        match map.is_moving().then(|| self.whereabouts.borrow().get(key)).flatten() {
            Some(Finding::AtSource(source)) => source,
            _ => map.range_of(key),
        }
    }

    /// Pulls the keys that commands name, before they begin. That includes keys which they will not use, because the head runs such
    /// a command itself only once it knows of them all.
    pub(super) fn pull_named<'c>(&self, commands: impl IntoIterator<Item = Command<'c>>) -> Result<(), Failure> {
        if !self.is_moving() {
            return Ok(());
        }
        self.is_staging.set(false);
        let mut keys = BTreeSet::new();
        for command in commands.into_iter().filter(|command| command.database == Database::ZERO) {
            keys.extend(command.call.keys().filter(|key| self.must_inspect(key)).map(Bytes::copy_from_slice));
        }
        self.pull(keys)
    }

    /// Pulls the keys of a round, and readdresses the steps for those that stay at their sources.
    pub(super) fn pull_for_steps(&self, steps: &mut [(RangeId, RangeStep)]) -> Result<(), Failure> {
        let keys: Vec<BTreeSet<Bytes>> = steps.iter().map(|(range, step)| self.keys_of(*range, step)).collect();
        self.pull(keys.iter().flatten().filter(|key| self.must_inspect(key)).cloned().collect())?;
        let mut whereabouts = self.whereabouts.borrow_mut();
        for ((range, step), keys) in steps.iter_mut().zip(keys) {
            // A step with several keys was addressed by `Executor::range_of`, so they are all in one range.
            if let Some(Finding::AtSource(source)) = keys.first().and_then(|key| whereabouts.get(key)) {
                *range = source;
            }
            whereabouts.note_needed(*range);
            self.is_staging.set(self.is_staging.get() || matches!(step, RangeStep::Stage { .. }));
        }
        Ok(())
    }

    /// `PULL key ...`. The count is negative if some of the keys are left for another transaction.
    pub(super) fn pull_listed(&self, keys: &[&[u8]]) -> Result<Reply, Failure> {
        self.require_certainty()?;
        let keys = keys.iter().copied().filter(|key| self.must_inspect(key)).map(Bytes::copy_from_slice).collect();
        let moves = self.drop_leftovers(self.inspect(keys)?)?;
        let (batch, rest) = moves.split_at(batch_length(&moves));
        self.move_batch(batch, true)?;
        Ok(Reply::Integer(if rest.is_empty() { batch.len() as i64 } else { -(batch.len() as i64) }))
    }

    /// The keys of database 0 that a step reads or writes. The check of a watched key belongs to the range that watches it.
    fn keys_of(&self, range: RangeId, step: &RangeStep) -> BTreeSet<Bytes> {
        let is_use = self.layout.is_of_database_zero(range) && !matches!(step, RangeStep::Unchanged(..));
        match is_use.then(|| locks_of(std::slice::from_ref(step))) {
            Some(LockSet::Keys(keys)) => keys,
            _ => BTreeSet::new(),
        }
    }

    /// A command that is staging its result has pulled the keys that it writes, so it only reads further ones.
    fn may_move(&self) -> bool {
        self.writes && !self.is_staging.get()
    }

    fn must_inspect(&self, key: &[u8]) -> bool {
        let finding = self.whereabouts.borrow().get(key);
        match finding {
            None => self.layout.locator(Database::ZERO).place_of(key).source.is_some(),
            Some(Finding::AtSource(_)) => self.may_move(),
            Some(Finding::NotAtSource(_) | Finding::Pulled) => false,
        }
    }

    fn pull(&self, keys: BTreeSet<Bytes>) -> Result<(), Failure> {
        let inspected = self.inspect(keys)?;
        for it in &inspected {
            let finding = match it.at_source {
                Presence::Absent => Finding::NotAtSource(it.destination),
                Presence::Live { .. } if !self.may_move() && !it.is_at_destination => Finding::AtSource(it.source),
                _ => Finding::Pulled,
            };
            self.whereabouts.borrow_mut().set(it.key.clone(), finding);
        }
        if !self.may_move() {
            return Ok(());
        }
        let moves = self.drop_leftovers(inspected)?;
        let mut rest = &moves[..];
        while !rest.is_empty() {
            let (batch, later) = rest.split_at(batch_length(rest));
            self.move_batch(batch, false)?;
            rest = later;
        }
        Ok(())
    }

    /// Locks moving keys in both their ranges.
    fn inspect(&self, keys: BTreeSet<Bytes>) -> Result<Vec<Inspected>, Failure> {
        let map = self.layout.locator(Database::ZERO);
        let locate = |key: Bytes| {
            let Place { range, source } = map.place_of(&key);
            source.map(|source| (key, source, range))
        };
        let places: Vec<_> = keys.into_iter().filter_map(locate).collect();
        let steps = places.iter().flat_map(|(key, source, destination)| {
            [*source, *destination].map(|range| (range, RangeStep::Inspect(key.clone())))
        });
        let mut results = self.send(steps.collect())?.into_iter();
        let (mut whereabouts, mut inspected) = (self.whereabouts.borrow_mut(), Vec::new());
        for (key, source, destination) in places {
            let at_source = Presence::from_result(results.next())?;
            let is_at_destination = matches!(Presence::from_result(results.next())?, Presence::Live { .. });
            whereabouts.note_needed(destination);
            match at_source {
                Presence::Absent => whereabouts.note_source(source),
                _ => whereabouts.note_needed(source),
            }
            inspected.push(Inspected { key, source, destination, at_source, is_at_destination });
        }
        Ok(inspected)
    }

    /// Deletes at their sources the keys that both ranges have. Returns those that must move.
    fn drop_leftovers(&self, inspected: Vec<Inspected>) -> Result<Vec<Move>, Failure> {
        let (mut moves, mut deletions) = (Vec::new(), Vec::new());
        for Inspected { key, source, destination, at_source, is_at_destination } in inspected {
            match at_source {
                Presence::Live { .. } if is_at_destination => deletions.push((source, write(Change::Delete(key)))),
                Presence::Live { bytes, usage } => moves.push(Move { key, source, destination, bytes, usage }),
                Presence::Absent | Presence::Expired => {}
            }
        }
        self.send(deletions)?;
        Ok(moves)
    }

    /// Moves keys. Those of one page share two rounds.
    fn move_batch(&self, batch: &[Move], is_sweep: bool) -> Result<(), Failure> {
        let export = |it: &Move, from| (it.source, RangeStep::ExportPage { key: it.key.clone(), from });
        let first_pages = self.send(batch.iter().map(|it| export(it, 0)).collect())?;
        let (mut writes, mut deletions) = (Vec::new(), Vec::new());
        for (it, result) in batch.iter().zip(first_pages) {
            let needs_memory = is_sweep && usize::from(it.source.0) < self.layout.sharded;
            let mut destination = Destination::new(it.destination, it.key.clone()).ignoring_limit(!needs_memory);
            let mut page = page_of(Some(result))?;
            let is_paged = page.next.is_some();
            while let Some(from) = page.next {
                let steps = std::iter::once(export(it, from)).chain(destination.stage(page.records)).collect();
                page = page_of(self.send(steps)?.into_iter().next())?;
            }
            let last = destination.finish(page.records, Vec::new(), needs_memory);
            let (note, deletion) =
                (write(usage::note(it.key.clone(), it.usage)), write(Change::Delete(it.key.clone())));
            let bytes = last.iter().map(|(_, step)| step.bytes()).sum::<usize>() + deletion.bytes();
            self.allow_changes(self.whereabouts.borrow_mut().note_moved(it.key.clone(), bytes));
            if is_paged {
                // A key adopts the collection that was staged last, so this cannot wait for the next large key.
                self.send(last)?;
            } else {
                writes.extend(last);
            }
            writes.push((it.destination, note));
            deletions.push((it.source, deletion));
        }
        writes.append(&mut deletions);
        self.send(writes).map(drop)
    }
}

/// How many of the first keys fit in one batch. At least one, if there is any.
fn batch_length(moves: &[Move]) -> usize {
    let mut total = 0_usize;
    let fitting = moves.iter().take_while(|it| {
        total = total.saturating_add(it.bytes);
        total <= BATCH_BYTES
    });
    fitting.count().max(1).min(moves.len())
}

fn write(change: Change) -> RangeStep {
    RangeStep::Write { changes: vec![change], messages: Vec::new(), needs_memory: false }
}
