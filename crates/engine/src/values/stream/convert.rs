//! Converts between a stream's flat items and the nested snapshot, which has the shape of its records and of its RDB encoding.

use super::items::{self, Consumer, Entry, Group, Pending, Released, State, StreamItem};
use super::{ConsumerSnapshot, EntrySnapshot, GroupSnapshot, Idempotency, PendingSnapshot, StreamSnapshot};
use crate::values::Value;
use crate::values::scalars::Blob;

impl From<StreamSnapshot> for Value {
    fn from(stream: StreamSnapshot) -> Self {
        Self::Stream(to_items(stream))
    }
}

pub(super) fn to_items(stream: StreamSnapshot) -> Vec<StreamItem> {
    let StreamSnapshot { entries, last_id, max_deleted_id, entries_added, groups, idempotency, produced } = stream;
    let entries = entries.into_iter().map(|entry| {
        let fields = entry.fields.into_iter().flat_map(|(name, value)| [Blob(name.into()), Blob(value.into())]);
        StreamItem::Entry(Entry { id: entry.id, fields: fields.collect() })
    });
    let state = State { last_id, entries_added, max_deleted_id };
    let idempotency = (idempotency != Idempotency::UNUSED).then_some(StreamItem::Idempotency(idempotency));
    let items = entries.chain([StreamItem::State(state)]).chain(groups.into_iter().flat_map(group_items));
    items.chain(idempotency).chain(produced.into_iter().map(StreamItem::Produced)).collect()
}

fn group_items(snapshot: GroupSnapshot) -> impl Iterator<Item = StreamItem> {
    let GroupSnapshot { name, last_id, entries_read, consumers, released } = snapshot;
    let group = Group { name: Blob(name.into()), last_delivered_id: last_id, entries_read };
    let released = released.into_iter().map(|one| Released { id: one.id, deliveries: one.deliveries });
    let owned = consumers.into_iter().flat_map(consumer_items);
    [StreamItem::Group(group)].into_iter().chain(owned).chain(released.map(StreamItem::Released))
}

fn consumer_items(snapshot: ConsumerSnapshot) -> impl Iterator<Item = StreamItem> {
    let ConsumerSnapshot { name, seen_ms, active_ms, pending } = snapshot;
    let pending = pending.into_iter().map(|PendingSnapshot { id, delivered_ms, deliveries }| {
        StreamItem::Pending(Pending { id, delivered_ms, deliveries })
    });
    [StreamItem::Consumer(Consumer { name: Blob(name.into()), seen_ms, active_ms })].into_iter().chain(pending)
}

/// The snapshot of a whole stream's items.
pub fn to_snapshot(content: &[StreamItem]) -> StreamSnapshot {
    let entries = items::entries(content).map(|entry| EntrySnapshot {
        id: entry.id,
        fields: entry.pairs().map(|(name, value)| (name.to_vec(), value.to_vec())).collect(),
    });
    StreamSnapshot { entries: entries.collect(), ..without_entries(content) }
}

/// The state, the groups and the producers among a whole stream's items.
pub(super) fn without_entries(content: &[StreamItem]) -> StreamSnapshot {
    let State { last_id, entries_added, max_deleted_id } = items::state(content);
    let mut groups: Vec<GroupSnapshot> = Vec::new();
    let (mut idempotency, mut produced) = (Idempotency::UNUSED, Vec::new());
    for item in content {
        match *item {
            StreamItem::Entry(_) | StreamItem::State(_) => {}
            StreamItem::Group(Group { ref name, last_delivered_id: last_id, entries_read }) => {
                groups.push(GroupSnapshot { name: name.to_vec(), last_id, entries_read, ..GroupSnapshot::default() });
            }
            StreamItem::Consumer(Consumer { ref name, seen_ms, active_ms }) => {
                let Some(group) = groups.last_mut() else { continue };
                group.consumers.push(ConsumerSnapshot { name: name.to_vec(), seen_ms, active_ms, pending: Vec::new() });
            }
            StreamItem::Pending(Pending { id, delivered_ms, deliveries }) => {
                let Some(consumer) = groups.last_mut().and_then(|group| group.consumers.last_mut()) else { continue };
                consumer.pending.push(PendingSnapshot { id, delivered_ms, deliveries });
            }
            StreamItem::Released(Released { id, deliveries }) => {
                let Some(group) = groups.last_mut() else { continue };
                group.released.push(PendingSnapshot { id, delivered_ms: 0, deliveries });
            }
            StreamItem::Idempotency(given) => idempotency = given,
            StreamItem::Produced(ref one) => produced.push(one.clone()),
        }
    }
    // An export has no counters, and only a stream that has counted an IID looks for expired ones.
    idempotency.added = idempotency.added.max(produced.len() as u64);
    StreamSnapshot { entries: Vec::new(), last_id, max_deleted_id, entries_added, groups, idempotency, produced }
}
