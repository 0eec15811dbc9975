//! Encodes a stream in the oldest encoding that loses nothing. Redis and Valkey share the first three.

use super::{EntrySummary, SAME_FIELDS, UNKNOWN, item_count};
use crate::rdb::listpack::Writer;
use crate::rdb::{Encoder, Version, tag};
use crate::values::stream::items::Produced;
use crate::values::stream::{EntrySnapshot, GroupSnapshot, Idempotency, StreamId, StreamSnapshot};

/// A server keeps the nodes that it loads, so they get the size of its own by default.
const MAX_NODE_ENTRIES: usize = 100;
const MAX_NODE_BYTES: usize = 4096;

impl Encoder {
    /// Appends a type byte and the stream. Returns the version that they need.
    pub(in crate::values::stream) fn stream(&mut self, stream: &StreamSnapshot) -> Version {
        let (tag, version) = oldest_encoding(stream);
        self.output.push(tag);
        self.repeat(&nodes(&stream.entries), |this, entries| {
            this.string(&entries[0].id.to_bytes());
            this.string(&listpack(entries));
        });
        self.number(stream.entries.len() as u64);
        self.id(stream.last_id);
        if tag >= tag::STREAM_2 {
            self.id(stream.entries.first().map_or(StreamId::MIN, |first| first.id));
            self.id(stream.max_deleted_id);
            self.number(stream.entries_added);
        }
        self.repeat(&stream.groups, |this, group| this.group(tag, group));
        if tag >= tag::REDIS_STREAM_4 {
            self.producers(stream);
        }
        version
    }

    fn producers(&mut self, stream: &StreamSnapshot) {
        let Idempotency { duration_seconds, max_size, added, duplicates } = stream.idempotency;
        let mut produced: Vec<&Produced> = stream.produced.iter().collect();
        produced.sort_by(|one, other| (&one.producer[..], one.id).cmp(&(&other.producer[..], other.id)));
        let histories: Vec<&[&Produced]> = produced.chunk_by(|one, next| one.producer == next.producer).collect();
        self.number(duration_seconds);
        self.number(max_size);
        self.repeat(&histories, |this, &history| {
            this.string(&history[0].producer);
            this.repeat(history, |this, one| {
                this.string(&one.iid);
                this.id(one.id);
            });
        });
        self.number(added);
        self.number(duplicates);
    }

    fn id(&mut self, id: StreamId) {
        self.number(id.ms);
        self.number(id.seq);
    }

    fn group(&mut self, tag: u8, group: &GroupSnapshot) {
        self.string(&group.name);
        self.id(group.last_id);
        if tag >= tag::STREAM_2 {
            self.number(group.entries_read.unwrap_or(UNKNOWN));
        }
        let mut pending: Vec<_> = group.pending().collect();
        pending.sort_unstable_by_key(|pending| pending.id);
        self.repeat(&pending, |this, pending| {
            this.output.extend(pending.id.to_bytes());
            this.time_ms(Some(pending.delivered_ms));
            this.number(pending.deliveries);
        });
        self.repeat(&group.consumers, |this, consumer| {
            this.string(&consumer.name);
            this.time_ms(Some(consumer.seen_ms));
            if tag >= tag::STREAM_3 {
                this.time_ms(consumer.active_ms);
            }
            this.repeat(&consumer.pending, |this, pending| this.output.extend(pending.id.to_bytes()));
        });
        if tag >= tag::REDIS_STREAM_5 {
            self.repeat(&group.released, |this, pending| this.output.extend(pending.id.to_bytes()));
        }
    }
}

/// An older encoding will do if what a server assumes in place of its missing parts is true.
fn oldest_encoding(stream: &StreamSnapshot) -> (u8, Version) {
    let mut consumers = stream.groups.iter().flat_map(|group| &group.consumers);
    let has_lost_entries =
        stream.entries_added != stream.entries.len() as u64 || stream.max_deleted_id != StreamId::MIN;
    let entries = EntrySummary::of(stream);
    let needs_counter =
        |group: &GroupSnapshot| group.entries_read != entries.assumed_read(stream.last_id, group.last_id);
    if stream.groups.iter().any(|group| !group.released.is_empty()) {
        (tag::REDIS_STREAM_5, Version(14))
    } else if stream.idempotency != Idempotency::UNUSED || !stream.produced.is_empty() {
        (tag::REDIS_STREAM_4, Version(13))
    } else if consumers.any(|consumer| consumer.active_ms != Some(consumer.seen_ms)) {
        (tag::STREAM_3, Version(11))
    } else if has_lost_entries || stream.groups.iter().any(needs_counter) {
        (tag::STREAM_2, Version(10))
    } else {
        (tag::STREAM, Version(9))
    }
}

/// Splits entries into nodes, none of them empty.
fn nodes(mut entries: &[EntrySnapshot]) -> Vec<&[EntrySnapshot]> {
    let mut nodes = Vec::new();
    while !entries.is_empty() {
        let mut bytes = 0;
        let fitting = entries.iter().take(MAX_NODE_ENTRIES).take_while(|entry| {
            bytes += entry.fields.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
            bytes <= MAX_NODE_BYTES
        });
        nodes.extend(entries.split_off(..fitting.count().max(1)));
    }
    nodes
}

fn listpack(entries: &[EntrySnapshot]) -> Vec<u8> {
    let (first, mut items) = (&entries[0], Writer::new());
    items.count(entries.len());
    items.count(0);
    items.count(first.fields.len());
    names(first).for_each(|name| items.string(name));
    items.integer(0);
    entries.iter().for_each(|entry| write_entry(&mut items, entry, first));
    items.finish()
}

fn write_entry(items: &mut Writer, entry: &EntrySnapshot, first: &EntrySnapshot) {
    let has_same_fields = names(entry).eq(names(first));
    items.integer(if has_same_fields { SAME_FIELDS } else { 0 });
    items.integer(entry.id.ms.wrapping_sub(first.id.ms) as i64);
    items.integer(entry.id.seq.wrapping_sub(first.id.seq) as i64);
    if !has_same_fields {
        items.count(entry.fields.len());
    }
    for (name, value) in &entry.fields {
        if !has_same_fields {
            items.string(name);
        }
        items.string(value);
    }
    items.count(item_count(entry.fields.len(), has_same_fields));
}

fn names(entry: &EntrySnapshot) -> impl Iterator<Item = &Vec<u8>> {
    entry.fields.iter().map(|(name, _)| name)
}
