//! The record in which a shard keeps the locks and changes of a prepared transaction.
//!
//! ```text
//! intent  = 2, (range, section(share)) ... | share
//! share   = 1, parent range, string(participants), (0 section(string(key) ...) | 1), section(message ...), change ...
//! message = (0 | 1 if sharded), string(channel), string(payload)
//! ```
//!
//! An intent has a *share* for each range that the transaction uses in the shard. It is stored in
//! the first of them, the anchor. The changes are portable, in the encoding of
//! `keyval_messages::changes`.
//!
//! A share can also be stored by itself in its own range. That is the form in which an intent goes
//! through a split of its shard, and the only one of release 0.4.0. Releases up to 0.5.0 stored a
//! record in [`Ledger::Locks`] for each key of such a share, which ends with the intent. Releases
//! before 0.4.0 stored a share as an [`Intent`] in CBOR, which begins with neither 1 nor 2.

use std::borrow::Cow;

use bytes::{BufMut, Bytes};
use keyval_faults::planted::{self, Bug};
use keyval_messages::changes::{Reader, put_change};
use keyval_messages::cross_range::{AttemptId, Intent, LockSet};
use keyval_messages::pubsub::Publication;
use keyval_messages::writes::WriteRef;
use keyval_types::RangeId;
use keyval_wire::codec;
use serde::Serialize;
use smallvec::{SmallVec, smallvec};

use super::encoding::{Input, Participants, RangeList, put_section, put_string};
use super::placeholders::stage_in;
use super::staging::release_staged;
use crate::commands::{ChangeLog, Keyspaces};
use crate::keyspace::Ledger;

const SHARE_FORMAT: u8 = 1;
pub(crate) const SHARD_FORMAT: u8 = 2;

/// The name of an attempt's records in the ledger. It equals [`AttemptId::to_name`], which allocates.
pub fn record_name(id: AttemptId) -> [u8; 32] {
    let numbers = [id.node.0, id.incarnation.0, id.worker, id.serial].map(u64::to_be_bytes);
    numbers.as_flattened().try_into().expect("four numbers of eight bytes")
}

/// The name of the record in [`Ledger::Locks`] that locks a key, or with None the whole range.
fn lock_name(key: Option<&[u8]>) -> Vec<u8> {
    key.map_or_else(Vec::new, |key| [b"k", key].concat())
}

/// What ties a share to the rest of its transaction.
#[derive(Clone, Copy, Debug)]
pub struct IntentHeader<'a> {
    /// The range to ask about the transaction: for an anchor the primary range, and for any other range its anchor.
    pub parent: RangeId,
    /// The encoded [`Participants`]. Empty unless the range is an anchor.
    pub participants: &'a [u8],
}

impl IntentHeader<'_> {
    /// Appends a share up to its changes. Without `keys`, it locks the whole range.
    pub(super) fn put<'k>(
        self,
        keys: Option<impl Iterator<Item = &'k [u8]>>,
        messages: &[Publication],
        record: &mut Vec<u8>,
    ) {
        record.put_u8(SHARE_FORMAT);
        record.put_u16(self.parent.0);
        put_string(record, self.participants);
        record.put_u8(keys.is_none().into());
        if let Some(keys) = keys {
            put_section(record, |record| keys.for_each(|key| put_string(record, key)));
        }
        put_section(record, |record| {
            for Publication { is_sharded, channel, message } in messages {
                record.put_u8((*is_sharded).into());
                put_string(record, channel);
                put_string(record, message);
            }
        });
    }
}

/// What a prepared transaction has in one range.
#[derive(Clone, Copy, Debug)]
pub struct IntentShare<'a> {
    /// The range.
    pub range: RangeId,
    /// Its place in its transaction.
    pub header: IntentHeader<'a>,
    /// The whole share, which is also a valid intent.
    pub record: &'a [u8],
    /// None if the whole range is locked.
    keys: Option<Input<'a>>,
    messages: Input<'a>,
    changes: &'a [u8],
}

impl<'a> IntentShare<'a> {
    fn parse(range: RangeId, record: &'a [u8]) -> Option<Self> {
        let mut input = Input(record.strip_prefix(&[SHARE_FORMAT])?);
        let header = IntentHeader { parent: input.range()?, participants: input.string()? };
        let keys = if input.byte()? == 0 { Some(Input(input.section()?)) } else { None };
        let messages = Input(input.section()?);
        Some(Self { range, header, record, keys, messages, changes: input.0 })
    }

    /// The ranges of the transaction, if this range is an anchor.
    pub fn participants(self) -> Option<Participants<'a>> {
        Participants::parse(self.header.participants)
    }

    /// Each locked key, or a single None for the whole range.
    pub fn locked(self) -> impl Iterator<Item = Option<&'a [u8]>> {
        let mut keys = self.keys.unwrap_or_default();
        std::iter::from_fn(move || keys.string()).map(Some).chain(self.keys.is_none().then_some(None))
    }

    /// Stages the share's changes and messages. `log` must have no other changes to its keys.
    pub fn apply(self, keyspaces: &mut impl Keyspaces, log: &mut ChangeLog) {
        log.enter_range(self.range);
        stage_in(WriteRef::Packed(self.changes).changes(), keyspaces, log);
        let mut messages = self.messages;
        while let (Some(is_sharded), Some(channel), Some(message)) =
            (messages.byte(), messages.string(), messages.string())
        {
            let channel = Bytes::copy_from_slice(channel);
            let message = Bytes::copy_from_slice(message);
            log.outbox.publish(Publication { is_sharded: is_sharded != 0, channel, message });
        }
    }
}

/// The borrowed form of a `Decision`.
#[derive(Serialize)]
struct DecisionRef<'a> {
    others: RangeList<'a>,
}

/// A parsed intent.
#[derive(Clone, Debug)]
pub struct StoredIntent<'a> {
    record: &'a [u8],
    /// In ascending order of their ranges. The first is that of the range which stores the record.
    pub shares: SmallVec<[IntentShare<'a>; 6]>,
}

impl<'a> StoredIntent<'a> {
    /// Appends the share of a range to `record`, which begins empty. `fill` appends the share.
    pub fn put_share<T>(range: RangeId, record: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        if record.is_empty() {
            record.put_u8(SHARD_FORMAT);
        }
        record.put_u16(range.0);
        put_section(record, fill)
    }

    /// A record of any release in the form that [`StoredIntent::parse`] takes. A damaged record stays as it is.
    pub fn upgrade(record: &[u8]) -> Cow<'_, [u8]> {
        if matches!(record.first(), Some(&(SHARE_FORMAT | SHARD_FORMAT))) {
            return record.into();
        }
        let Ok(Intent { primary, locks, changes, messages }) = codec::decode(record) else { return record.into() };
        let keys = if let LockSet::Keys(keys) = &locks { Some(keys.iter().map(|key| &key[..])) } else { None };
        let mut record = Vec::new();
        IntentHeader { parent: primary, participants: &[] }.put(keys, &messages, &mut record);
        changes.iter().for_each(|change| put_change(&mut record, change.into()));
        record.into()
    }

    /// Parses a record of the range `home`, except for its changes. None if it is damaged.
    pub fn parse(home: RangeId, record: &'a [u8]) -> Option<Self> {
        let Some(shares) = record.strip_prefix(&[SHARD_FORMAT]) else {
            return Some(Self { record, shares: smallvec![IntentShare::parse(home, record)?] });
        };
        let mut input = Input(shares);
        let mut intent = Self { record, shares: SmallVec::new() };
        while !input.is_empty() {
            intent.shares.push(IntentShare::parse(input.range()?, input.section()?)?);
        }
        (intent.shares.first()?.range == home).then_some(intent)
    }

    /// Whether the changes can be read. Check that before you apply a record that was loaded.
    pub fn is_intact(&self) -> bool {
        self.shares.iter().all(|share| {
            let mut changes = Reader::new(share.changes);
            while !changes.is_at_end() {
                if changes.change_ref().is_none() {
                    return false;
                }
            }
            true
        })
    }

    /// The share of the range that stores the record.
    pub fn home(&self) -> IntentShare<'a> {
        self.shares[0]
    }

    /// Each share as an intent of its own.
    pub fn divide(&self) -> impl Iterator<Item = Self> {
        self.shares.iter().map(|share| Self { record: share.record, shares: smallvec![*share] })
    }

    /// The names of the records that an earlier release has stored for the intent in [`Ledger::Locks`].
    fn lock_records(&self) -> impl Iterator<Item = Vec<u8>> {
        let share = (self.record[0] == SHARE_FORMAT).then(|| self.home());
        share.into_iter().flat_map(IntentShare::locked).map(lock_name)
    }

    /// Stages the intent. It replaces an earlier record of the attempt in its range.
    pub fn store(&self, id: AttemptId, log: &mut ChangeLog) {
        log.enter_range(self.home().range);
        log.put_ledger(Ledger::Intents, &record_name(id), self.record);
    }

    /// Stages the end of the intent, with its changes if the transaction has committed. An anchor
    /// then keeps a decision in its place (guard T20 in docs/internals/protocol.md).
    pub fn resolve(&self, id: AttemptId, has_committed: bool, keyspaces: &mut impl Keyspaces, log: &mut ChangeLog) {
        for share in &self.shares {
            log.enter_range(share.range);
            release_staged(WriteRef::Packed(share.changes).changes(), keyspaces.keyspace(share.range), log);
            if has_committed {
                share.apply(keyspaces, log);
            }
        }
        let name = record_name(id);
        log.enter_range(self.home().range);
        if keyspaces.keyspace(self.home().range).has_ledger(Ledger::Locks) {
            self.lock_records().for_each(|name| log.delete_ledger(Ledger::Locks, &name));
        }
        log.delete_ledger(Ledger::Intents, &name);
        let keeps_decision = has_committed && !planted::is(Bug::AnchorUnmarked);
        if let Some(participants) = self.home().participants().filter(|_| keeps_decision) {
            let mut decision = std::mem::take(&mut log.scratch);
            decision.clear();
            codec::encode_into(&DecisionRef { others: participants.ranges }, &mut decision);
            log.put_ledger(Ledger::Decisions, &name, &decision);
            log.scratch = decision;
        }
    }
}
