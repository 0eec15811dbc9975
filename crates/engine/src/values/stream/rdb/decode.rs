//! Decodes every version of a stream.

use std::collections::BTreeMap;

use super::{DELETED, EntrySummary, SAME_FIELDS, UNKNOWN, item_count};
use crate::rdb::listpack::Reader;
use crate::rdb::{Budget, DecodeError, Decoder, Parts, Source, ensure, tag, unsigned};
use crate::values::stream::items::Produced;
use crate::values::stream::{
    ConsumerSnapshot, EntrySnapshot, GroupSnapshot, Idempotency, LONG_NAME, PendingSnapshot, StreamId, StreamSnapshot,
};

/// The pending entries of a group that no consumer has claimed yet.
type Unowned = BTreeMap<StreamId, PendingSnapshot>;

impl<S: Source> Decoder<S> {
    pub(in crate::values::stream) fn stream(&mut self, parts: &mut Parts) -> Result<StreamSnapshot, DecodeError> {
        let mut stream = StreamSnapshot { entries: self.entries(parts)?, ..StreamSnapshot::default() };
        let summary = parts.state::<EntrySummary>();
        for entry in &stream.entries {
            ensure(entry.id > summary.last)?;
            summary.add(entry.id);
        }
        let summary = *summary;
        if !parts.has_more() {
            self.state_and_groups(parts, summary, &mut stream)?;
        }
        Ok(stream)
    }

    fn state_and_groups(
        &mut self,
        parts: &Parts,
        entries: EntrySummary,
        stream: &mut StreamSnapshot,
    ) -> Result<(), DecodeError> {
        let len = counter(self.number()?)?;
        (stream.last_id, stream.entries_added) = (self.id()?, len);
        if parts.tag >= tag::STREAM_2 {
            let _first_id = self.id()?;
            stream.max_deleted_id = self.id()?;
            stream.entries_added = counter(self.number()?)?;
        }
        stream.groups = self.repeat(|this| this.group(parts, entries, stream.last_id))?;
        if parts.tag >= tag::REDIS_STREAM_4 {
            self.producers(stream)?;
        }
        // Some files from the time of Redis 5 count deleted entries in the length, and Valkey loads them.
        let may_overcount = parts.tag == tag::STREAM && !parts.is_whole();
        ensure(len == entries.count || may_overcount && len > entries.count)?;
        ensure(len <= stream.entries_added && entries.last <= stream.last_id)?;
        if stream.groups.iter().any(GroupSnapshot::has_long_name) {
            return Err(DecodeError::Unsupported(LONG_NAME));
        }
        ensure(stream.is_valid())
    }

    fn id(&mut self) -> Result<StreamId, DecodeError> {
        Ok(StreamId { ms: self.number()?, seq: self.number()? })
    }

    fn raw_id(&mut self) -> Result<StreamId, DecodeError> {
        self.source.array().map(StreamId::from_bytes)
    }

    fn entries(&mut self, parts: &mut Parts) -> Result<Vec<EntrySnapshot>, DecodeError> {
        let mut entries = Vec::new();
        while self.has_item(parts)? {
            let base = self.container()?[..].try_into().map_err(|_| DecodeError::Corrupt)?;
            let listpack = self.container()?;
            let mut node =
                Node { base: StreamId::from_bytes(base), items: Reader::new(&listpack)?, budget: &mut self.budget };
            node.read(&mut entries)?;
        }
        Ok(entries)
    }

    fn group(
        &mut self,
        parts: &Parts,
        entries: EntrySummary,
        stream_last_id: StreamId,
    ) -> Result<GroupSnapshot, DecodeError> {
        let (tag, name, last_id) = (parts.tag, self.element()?.into(), self.id()?);
        let entries_read = match tag {
            tag::STREAM => entries.assumed_read(stream_last_id, last_id),
            _ => Some(self.number()?).filter(|&read| read != UNKNOWN).map(counter).transpose()?,
        };
        let mut unowned = Unowned::new();
        for _ in 0..self.number()? {
            // Pending entries cannot be split into parts. They do not expand much, so the size of a file is limit enough.
            if parts.is_whole() {
                self.budget.charge(size_of::<PendingSnapshot>())?;
            }
            let pending = self.pending()?;
            ensure(unowned.insert(pending.id, pending).is_none())?;
        }
        let consumers = self.repeat(|this| this.consumer(tag, &mut unowned))?;
        let mut released = if tag >= tag::REDIS_STREAM_5 { self.claim(&mut unowned)? } else { Vec::new() };
        released.iter_mut().for_each(|pending| pending.delivered_ms = 0);
        ensure(unowned.is_empty())?;
        Ok(GroupSnapshot { name, last_id, entries_read, consumers, released })
    }

    fn pending(&mut self) -> Result<PendingSnapshot, DecodeError> {
        let (id, delivered_ms) = (self.raw_id()?, unsigned(self.time_ms()?)?);
        Ok(PendingSnapshot { id, delivered_ms, deliveries: counter(self.number()?)? })
    }

    fn consumer(&mut self, tag: u8, unowned: &mut Unowned) -> Result<ConsumerSnapshot, DecodeError> {
        let (name, seen_ms) = (self.element()?.into(), unsigned(self.time_ms()?)?);
        let active_ms = if tag >= tag::STREAM_3 { self.optional_time_ms()? } else { Some(seen_ms) };
        Ok(ConsumerSnapshot { name, seen_ms, active_ms, pending: self.claim(unowned)? })
    }

    /// Reads a list of IDs and takes their pending entries.
    fn claim(&mut self, unowned: &mut Unowned) -> Result<Vec<PendingSnapshot>, DecodeError> {
        self.repeat(|this| unowned.remove(&this.raw_id()?).ok_or(DecodeError::Corrupt))
    }

    /// Reads two settings, the recent IIDs of each idempotent producer, and two counters.
    fn producers(&mut self, stream: &mut StreamSnapshot) -> Result<(), DecodeError> {
        let (duration_seconds, max_size) = (self.number()?, self.number()?);
        for _ in 0..self.number()? {
            let producer = self.blob()?;
            for _ in 0..self.number()? {
                // The producer's ID is stored with each of its IIDs.
                self.budget.charge(producer.len())?;
                stream.produced.push(Produced { producer: producer.clone(), iid: self.blob()?, id: self.id()? });
            }
        }
        let (added, duplicates) = (counter(self.number()?)?, counter(self.number()?)?);
        stream.idempotency = Idempotency { duration_seconds, max_size, added, duplicates };
        Ok(())
    }
}

/// Counters are replied as signed integers.
fn counter(number: u64) -> Result<u64, DecodeError> {
    unsigned(number as i64)
}

struct Node<'a> {
    base: StreamId,
    items: Reader<'a>,
    budget: &'a mut Budget,
}

impl Node<'_> {
    /// Appends the live entries.
    fn read(&mut self, entries: &mut Vec<EntrySnapshot>) -> Result<(), DecodeError> {
        let (mut live, mut deleted) = (self.items.count()?, self.items.count()?);
        let names = (0..self.items.count()?).map(|_| self.string()).collect::<Result<Vec<_>, _>>()?;
        ensure(self.items.integer()? == 0)?;
        while !self.items.is_done() {
            let flags = self.items.integer()?;
            let entry = self.entry((flags & SAME_FIELDS != 0).then_some(&names[..]))?;
            let remaining = if flags & DELETED == 0 { &mut live } else { &mut deleted };
            *remaining = remaining.checked_sub(1).ok_or(DecodeError::Corrupt)?;
            entries.extend((flags & DELETED == 0).then_some(entry));
        }
        ensure(live == 0 && deleted == 0)
    }

    /// Reads what follows the flags of an entry.
    fn entry(&mut self, shared_names: Option<&[Vec<u8>]>) -> Result<EntrySnapshot, DecodeError> {
        let ms = self.base.ms.wrapping_add_signed(self.items.integer()?);
        let seq = self.base.seq.wrapping_add_signed(self.items.integer()?);
        let fields: Vec<_> = match shared_names {
            Some(names) => names.iter().map(|name| self.shared_field(name)).collect::<Result<_, _>>()?,
            None => (0..self.items.count()?).map(|_| Ok((self.string()?, self.string()?))).collect::<Result<_, _>>()?,
        };
        ensure(!fields.is_empty() && self.items.count()? == item_count(fields.len(), shared_names.is_some()))?;
        Ok(EntrySnapshot { id: StreamId { ms, seq }, fields })
    }

    fn shared_field(&mut self, name: &[u8]) -> Result<(Vec<u8>, Vec<u8>), DecodeError> {
        self.budget.charge(name.len())?;
        Ok((name.to_vec(), self.string()?))
    }

    fn string(&mut self) -> Result<Vec<u8>, DecodeError> {
        self.budget.own(self.items.item()?).map(Vec::from)
    }
}
