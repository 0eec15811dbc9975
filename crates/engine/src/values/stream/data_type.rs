//! The descriptor of streams.

use bytes::Bytes;
use keyval_types::KeyspaceEvents;

use super::items::{self, StreamChecker, StreamItem};
use super::rebuild::build_stream;
use super::{Stream, StreamId, StreamSnapshot, convert};
use crate::commands::Txn;
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Unfit, Version, tag};
use crate::values::rebuild::Commands;
use crate::values::{Column, ColumnStyle, DataType, Descriptor, Digest, Order, Pager, StoredValue, View};

/// Servers disagree on how a listpack ends a string of one of these lengths, and Redis 7.0 misreads the current form.
const AMBIGUOUS_LENGTHS: [usize; 3] = [16_378, 2_097_146, 268_435_450];

/// The data type of streams.
pub struct StreamType;

impl DataType for StreamType {
    const DESCRIPTOR: Descriptor = Descriptor {
        name: "stream",
        order: Order::Subkey,
        keeps_empty: true,
        has_named_items: false,
        has_expiring_items: false,
        is_document: false,
        events: KeyspaceEvents::STREAM,
        rdb_tags: &[tag::STREAM, tag::STREAM_2, tag::STREAM_3, tag::REDIS_STREAM_4, tag::REDIS_STREAM_5],
        rdb_modules: &[],
        length_command: "XLEN",
        extra_element_bytes: 40,
        view: View {
            nouns: ["entry", "entries"],
            columns: &[Column("ID", ColumnStyle::Index), Column("Fields", ColumnStyle::Pairs)],
            pager: Pager::Entries("XREVRANGE"),
            groups_command: Some(["XINFO", "GROUPS"]),
        },
    };

    type Content = Vec<StreamItem>;

    fn read(stored: StoredValue<'_>) -> Self::Content {
        convert::to_items(StreamSnapshot::of(stored.collection()))
    }

    fn store(content: &Self::Content, txn: &mut Txn<'_>, key: &[u8]) {
        let state = convert::without_entries(content);
        let mut stream = state.store_state(txn, key);
        items::entries(content).for_each(|entry| stream.put_entry(entry.id, entry.pairs()));
        stream.save();
    }

    fn encoding(_stored: StoredValue<'_>) -> &'static str {
        "stream"
    }

    fn stored_length(stored: StoredValue<'_>) -> usize {
        Stream::of(stored.collection()).length()
    }

    fn length(content: &Self::Content) -> usize {
        items::entries(content).count()
    }

    fn restore_cost(content: &Self::Content) -> usize {
        content.iter().filter(|item| !matches!(item, StreamItem::State(_) | StreamItem::Group(_))).count()
    }

    fn digest(content: &Self::Content, digest: Digest) -> Digest {
        content.iter().fold(digest, digest_item)
    }

    /// Every part but the last has only entries.
    fn decode(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Self::Content, DecodeError> {
        let mut content = convert::to_items(decoder.stream(parts)?);
        if parts.has_more() {
            content.truncate(Self::length(&content));
        }
        Ok(content)
    }

    fn encode(content: &Self::Content, encoder: &mut Encoder, _format: Format) -> Version {
        encoder.stream(&convert::to_snapshot(content))
    }

    fn dump(stored: StoredValue<'_>, encoder: &mut Encoder) -> Version {
        encoder.stream(&StreamSnapshot::of(stored.collection()))
    }

    /// Only Redis has released entries and idempotent producers. The portable format has one idle time for a consumer instead of two.
    fn fit(content: &mut Self::Content, format: Format) -> Result<u64, Unfit> {
        let mut approximated = if format == Format::Redis { 0 } else { downgrade(content) };
        if format != Format::Portable {
            return Ok(approximated);
        }
        if items::entries(content).flat_map(|entry| &entry.fields).any(|text| AMBIGUOUS_LENGTHS.contains(&text.len())) {
            return Err(Unfit::NotPortable("an entry has a string of a length that Redis 7.0 misreads"));
        }
        for item in content {
            if let StreamItem::Consumer(consumer) = item {
                let active_ms = consumer.active_ms.replace(consumer.seen_ms);
                approximated += u64::from(active_ms != consumer.active_ms);
            }
        }
        Ok(approximated)
    }

    fn part_checker() -> impl FnMut(&Self::Content) -> Result<(), String> + 'static {
        let mut checker = StreamChecker::default();
        move |part: &Self::Content| part.iter().try_for_each(|item| checker.check(item))
    }

    fn rebuild(content: &Self::Content, key: Bytes) -> Commands<'_> {
        let rest = &content[Self::length(content)..];
        build_stream(key, || items::entries(content), items::state(content), rest)
    }

    /// The trailer is the state, the groups with their consumers and pending entries, and the producers.
    fn split_trailer(part: &mut Self::Content) -> Option<Self::Content> {
        let entries = Self::length(part);
        Some(part.split_off(entries))
    }

    fn rebuild_parts<'a, I: Iterator<Item = Self::Content> + 'a>(
        parts: impl Fn() -> I,
        trailer: Option<&'a Self::Content>,
        key: Bytes,
    ) -> Commands<'a> {
        let rest = trailer.map(Vec::as_slice).unwrap_or_default();
        build_stream(key, || parts().flatten().filter_map(StreamItem::into_entry), items::state(rest), rest)
    }
}

/// See [`StreamSnapshot::downgrade`].
fn downgrade(content: &mut Vec<StreamItem>) -> u64 {
    let is_newer = |item: &StreamItem| {
        matches!(item, StreamItem::Released(_) | StreamItem::Idempotency(_) | StreamItem::Produced(_))
    };
    if !content.iter().any(is_newer) {
        return 0;
    }
    let (mut state, entries) = (convert::without_entries(content), items::entries(content).count());
    let affected = state.downgrade();
    content.truncate(entries);
    content.extend(convert::to_items(state));
    affected
}

fn digest_id(digest: Digest, id: StreamId) -> Digest {
    digest.number(id.ms).number(id.seq)
}

fn digest_item(digest: Digest, item: &StreamItem) -> Digest {
    match item {
        StreamItem::Entry(entry) => digest_id(digest.number(0), entry.id),
        StreamItem::State(state) => {
            digest_id(digest_id(digest.number(1), state.last_id).number(state.entries_added), state.max_deleted_id)
        }
        StreamItem::Group(group) => {
            digest_id(digest.number(2), group.last_delivered_id).number(group.entries_read.unwrap_or(u64::MAX))
        }
        StreamItem::Consumer(_) => digest.number(3),
        StreamItem::Pending(one) => digest_id(digest.number(4), one.id).number(one.delivered_ms).number(one.deliveries),
        StreamItem::Released(one) => digest_id(digest.number(5), one.id).number(one.deliveries),
        StreamItem::Idempotency(idempotency) => match idempotency.settings() {
            Some((duration_seconds, max_size)) => digest.number(6).number(duration_seconds).number(max_size),
            None => digest,
        },
        StreamItem::Produced(one) => digest_id(digest.number(7), one.id),
    }
    .blobs(item)
}
