//! The record in which a range keeps the locks and changes of a prepared transaction.
//!
//! ```text
//! intent  = 1, parent range, string(participants), (0 section(string(key) ...) | 1), section(message ...), change ...
//! message = (0 | 1 if sharded), string(channel), string(payload)
//! ```
//!
//! The changes are portable, in the encoding of `keyval_messages::changes`. Releases before 0.4.0 stored an [`Intent`] in
//! CBOR, which never begins with 1. Each locked key also has a record in [`Ledger::Locks`], by which commands find it.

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
use smallvec::SmallVec;

use super::encoding::{Input, Participants, RangeList, put_section, put_string};
use super::placeholders::stage_in;
use super::staging::release_staged;
use crate::commands::{ChangeLog, Keyspaces};
use crate::keyspace::{Keyspace, Ledger};

const FORMAT: u8 = 1;

/// The name of an attempt's records in the ledger. It equals [`AttemptId::to_name`], which allocates.
pub fn record_name(id: AttemptId) -> [u8; 32] {
    let numbers = [id.node.0, id.incarnation.0, id.worker, id.serial].map(u64::to_be_bytes);
    numbers.as_flattened().try_into().expect("four numbers of eight bytes")
}

/// The name of the record in [`Ledger::Locks`] that locks a key, or with None the whole range.
pub fn lock_name(key: Option<&[u8]>) -> SmallVec<[u8; 128]> {
    let mut name = SmallVec::new();
    if let Some(key) = key {
        name.push(b'k');
        name.extend_from_slice(key);
    }
    name
}

/// Whether [`Ledger::Locks`] has the record for a key, or with None that for the whole range.
pub fn has_lock(keyspace: &Keyspace, key: Option<&[u8]>) -> bool {
    keyspace.ledger_get(Ledger::Locks, &lock_name(key)).is_some()
}

/// What ties an intent to the rest of its transaction.
#[derive(Clone, Copy, Debug)]
pub struct IntentHeader<'a> {
    /// The range to ask about the transaction: for an anchor the primary range, and for any other range its anchor.
    pub parent: RangeId,
    /// The encoded [`Participants`]. Empty unless the range is an anchor.
    pub participants: &'a [u8],
}

impl IntentHeader<'_> {
    /// Appends an intent up to its changes. Without `keys`, it locks the whole range.
    pub(super) fn put<'k>(
        self,
        keys: Option<impl Iterator<Item = &'k [u8]>>,
        messages: &[Publication],
        record: &mut Vec<u8>,
    ) {
        record.put_u8(FORMAT);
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

/// The borrowed form of a `Decision`.
#[derive(Serialize)]
struct DecisionRef<'a> {
    others: RangeList<'a>,
}

/// A parsed intent.
#[derive(Clone, Copy, Debug)]
pub struct StoredIntent<'a> {
    /// Its place in its transaction.
    pub header: IntentHeader<'a>,
    record: &'a [u8],
    /// None if the whole range is locked.
    keys: Option<Input<'a>>,
    messages: Input<'a>,
    changes: &'a [u8],
}

impl<'a> StoredIntent<'a> {
    /// Whether a record has the format of the releases before 0.4.0.
    fn is_legacy(record: &[u8]) -> bool {
        record.first() != Some(&FORMAT)
    }

    /// The [parent](IntentHeader::parent) in a record of any format, without decoding the rest.
    pub fn parent_of(record: &[u8]) -> Option<RangeId> {
        if Self::is_legacy(record) { codec::decode_first_field(record).ok() } else { Input(&record[1..]).range() }
    }

    /// A record of any format in the form that [`StoredIntent::parse`] takes. A damaged record stays as it is.
    pub fn upgrade(record: &[u8]) -> Cow<'_, [u8]> {
        let legacy = Self::is_legacy(record).then(|| codec::decode::<Intent>(record).ok());
        let Some(Intent { primary, locks, changes, messages }) = legacy.flatten() else { return record.into() };
        let keys = if let LockSet::Keys(keys) = &locks { Some(keys.iter().map(|key| &key[..])) } else { None };
        let mut record = Vec::new();
        IntentHeader { parent: primary, participants: &[] }.put(keys, &messages, &mut record);
        changes.iter().for_each(|change| put_change(&mut record, change.into()));
        record.into()
    }

    /// None if the record is damaged.
    pub fn parse(record: &'a [u8]) -> Option<Self> {
        let mut input = Input(record.strip_prefix(&[FORMAT])?);
        let header = IntentHeader { parent: input.range()?, participants: input.string()? };
        let keys = if input.byte()? == 0 { Some(Input(input.section()?)) } else { None };
        let messages = Input(input.section()?);
        let mut changes = Reader::new(input.0);
        while !changes.is_at_end() {
            changes.change_ref()?;
        }
        Some(Self { header, record, keys, messages, changes: input.0 })
    }

    /// The ranges of the transaction, if this range is an anchor.
    pub fn participants(self) -> Option<Participants<'a>> {
        Participants::parse(self.header.participants)
    }

    /// Each locked key, or a single None for the whole range.
    fn locked(self) -> impl Iterator<Item = Option<&'a [u8]>> {
        let mut keys = self.keys.unwrap_or_default();
        std::iter::from_fn(move || keys.string()).map(Some).chain(self.keys.is_none().then_some(None))
    }

    /// The locked keys.
    pub fn locks(self) -> LockSet {
        let keys = self.locked().map(|key| key.map(Bytes::copy_from_slice)).collect::<Option<_>>();
        keys.map_or(LockSet::All, LockSet::Keys)
    }

    /// Stages the intent and its locks, in the range that `log` has entered.
    pub fn store(self, id: AttemptId, log: &mut ChangeLog) {
        self.locked().for_each(|key| log.put_ledger(Ledger::Locks, &lock_name(key), b""));
        log.put_ledger(Ledger::Intents, &record_name(id), self.record);
    }

    /// Stages the intent's changes and messages. `log` must have entered its range, and have no other changes to the keys there.
    pub fn apply(self, keyspaces: &mut impl Keyspaces, log: &mut ChangeLog) {
        stage_in(WriteRef::Packed(self.changes).changes(), keyspaces, log);
        let mut messages = self.messages;
        while let (Some(is_sharded), Some(channel), Some(message)) =
            (messages.byte(), messages.string(), messages.string())
        {
            let channel = Bytes::copy_from_slice(channel);
            log.outbox.publish(Publication {
                is_sharded: is_sharded != 0,
                channel,
                message: Bytes::copy_from_slice(message),
            });
        }
    }

    /// Stages the end of the intent, like [`StoredIntent::apply`]. An anchor of a transaction that has committed keeps a decision in
    /// its place (guard T20 in docs/internals/protocol.md).
    pub fn resolve(self, id: AttemptId, has_committed: bool, keyspaces: &mut impl Keyspaces, log: &mut ChangeLog) {
        let name = record_name(id);
        release_staged(WriteRef::Packed(self.changes).changes(), keyspaces.keyspace(log.range), log);
        if has_committed {
            self.apply(keyspaces, log);
        }
        self.locked().for_each(|key| log.delete_ledger(Ledger::Locks, &lock_name(key)));
        log.delete_ledger(Ledger::Intents, &name);
        if let Some(participants) = self.participants().filter(|_| has_committed && !planted::is(Bug::AnchorUnmarked)) {
            let mut decision = std::mem::take(&mut log.scratch);
            decision.clear();
            codec::encode_into(&DecisionRef { others: participants.ranges }, &mut decision);
            log.put_ledger(Ledger::Decisions, &name, &decision);
            log.scratch = decision;
        }
    }
}
