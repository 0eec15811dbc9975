//! Streams: entries, groups, consumers and pending entries are elements, and the counters are the metadata.
//!
//! The commands have to come in an order of their own. `XCLAIM` makes only an existing entry pending, so a claim waits for its entry,
//! which a copy receives last. A pending entry that was deleted is added as a placeholder, and deleted again. A group's count of read
//! entries is limited by the stream's counters, so it is set after them. Released entries and idempotent IDs have their own order, so
//! they come last.

use std::collections::{BTreeMap, BTreeSet};

use keyval_engine::keyspace::updates::Patch;
use keyval_engine::values::stream::{self, Fields, Group, Idempotency, Meta, Record, StreamId};

use super::{Header, Translator};
use crate::mirror::edit::{Commands, ENTRY_IS_GONE, Expect};

#[derive(Default)]
pub struct Stream {
    /// The pending entries that are not claimed yet, by ID and group.
    claims: BTreeMap<(StreamId, Vec<u8>), Claim>,
    /// The groups whose position is not set yet.
    groups: BTreeMap<Vec<u8>, Group>,
    /// During a copy, the ID up to which the target has the entries.
    copied: Option<StreamId>,
    /// The place and the delivery count of each released entry that is not in its place yet, by ID and group.
    released: BTreeMap<(StreamId, Vec<u8>), (u64, u64)>,
    /// The entry, the producer and the IID of each idempotent ID that is not recorded yet.
    produced: BTreeSet<(StreamId, Vec<u8>, Vec<u8>)>,
    /// Whether the target's settings for idempotent IDs are not the defaults. A patch does not show that they return to those.
    is_configured: bool,
}

struct Claim {
    consumer: Vec<u8>,
    delivered_ms: u64,
    deliveries: u64,
    is_released: bool,
}

/// What one patch does, sorted by the commands that it needs.
#[derive(Default)]
struct Changes<'a> {
    /// The new entries. None for a placeholder.
    added: BTreeMap<StreamId, Option<Fields<'a>>>,
    removed: BTreeSet<StreamId>,
    /// The entries that were added and deleted again, so that the target never had them.
    passed: BTreeSet<StreamId>,
    /// The entries that directly precede a run.
    neighbours: BTreeSet<StreamId>,
    new_groups: Vec<&'a [u8]>,
    removed_groups: BTreeSet<&'a [u8]>,
    /// The group, the name, and whether the consumer exists.
    consumers: Vec<(&'a [u8], &'a [u8], bool)>,
    acknowledged: BTreeMap<&'a [u8], Vec<String>>,
}

impl Translator for Stream {
    fn translate(&mut self, patch: &Patch, header: &Header, commands: &mut Commands) {
        if patch.is_new {
            commands.push_text("XGROUP CREATE", &[], "empty 0 MKSTREAM");
            commands.push_text("XGROUP DESTROY", &[], "empty");
            self.copied = Some(StreamId::MIN);
        }
        let mut changes = self.sort(patch);
        let claims = self.take_claims(patch, &mut changes);
        changes.add_entries(commands);
        changes.change_groups(commands);
        for ((id, group), Claim { consumer, delivered_ms, deliveries, is_released }) in claims {
            if is_released {
                commands.push_text("XNACK", &[&group], &format!("FAIL IDS 1 {id} FORCE")).expect = Expect::Integer(1);
                continue;
            }
            let options = format!("0 {id} TIME {delivered_ms} RETRYCOUNT {deliveries} FORCE JUSTID");
            commands.push_text("XCLAIM", &[&group, &consumer], &options).expect = Expect::Elements;
        }
        changes.remove_entries(commands);
        if patch.until.is_none() {
            self.finish(stream::Stream::of(header.collection()).meta(), commands);
        }
    }

    fn kept_bytes(&self) -> Option<usize> {
        self.is_configured.then_some(size_of::<Self>())
    }
}

impl Stream {
    fn sort<'a>(&mut self, patch: &'a Patch) -> Changes<'a> {
        let mut changes = Changes::default();
        changes.neighbours.extend(patch.runs.iter().filter_map(|run| entry_id(&run.previous.as_ref()?.0)));
        for element in patch.elements() {
            let value = element.value.as_ref().map(|value| &value.data[..]);
            let Some(record) = Record::decode(&element.subkey, value.unwrap_or_default()) else { continue };
            match (record, value.is_some()) {
                (Record::Entry(id, fields), true) => _ = changes.added.insert(id, Some(fields)),
                (Record::Entry(id, _), false) if element.was_deleted => _ = changes.removed.insert(id),
                (Record::Entry(id, _), false) => _ = changes.passed.insert(id),
                (Record::Group(name, group), true) => {
                    self.groups.insert(name.to_vec(), group);
                    changes.new_groups.push(name);
                }
                (Record::Group(name, _), false) => {
                    self.groups.remove(name);
                    changes.removed_groups.insert(name);
                }
                (Record::Consumer(group, name), exists) => changes.consumers.push((group, name, exists)),
                (Record::Pending(group, pending), true) => {
                    let (delivered_ms, deliveries) = (pending.delivered_ms, pending.deliveries);
                    let (name, is_released) = ((pending.id, group.to_vec()), pending.released.is_some());
                    match pending.released {
                        Some(place) => self.released.insert(name.clone(), (place, deliveries)),
                        None => self.released.remove(&name),
                    };
                    let consumer = pending.consumer.to_vec();
                    self.claims.insert(name, Claim { consumer, delivered_ms, deliveries, is_released });
                }
                (Record::Pending(group, pending), false) => {
                    let name = (pending.id, group.to_vec());
                    self.claims.remove(&name);
                    self.released.remove(&name);
                    changes.acknowledged.entry(group).or_default().push(pending.id.to_string());
                }
                (Record::Produced(producer, iid, id), true) => {
                    self.produced.insert((id, producer.to_vec(), iid.to_vec()));
                }
                // The target forgets an IID by the same rules.
                (Record::Produced(producer, iid, id), false) => {
                    self.produced.remove(&(id, producer.to_vec(), iid.to_vec()));
                }
            }
        }
        changes
    }

    /// The claims whose entries the target has after this patch. Adds the placeholders that they need.
    fn take_claims(&mut self, patch: &Patch, changes: &mut Changes<'_>) -> Vec<((StreamId, Vec<u8>), Claim)> {
        let until = patch.until.as_ref().map_or(StreamId::MAX, |last| entry_id(last).unwrap_or(StreamId::MIN));
        let mut claims = Vec::new();
        while let Some(claim) = self.claims.first_entry().filter(|claim| claim.key().0 <= until) {
            let id = claim.key().0;
            let is_missing = changes.passed.contains(&id) || self.copied.is_some_and(|copied| id > copied);
            if is_missing && changes.added.entry(id).or_insert(None).is_none() {
                changes.removed.insert(id);
            }
            claims.push(claim.remove_entry());
        }
        self.copied = self.copied.map(|_| until);
        claims
    }

    fn finish(&mut self, meta: Meta, commands: &mut Commands) {
        let Meta { last_id, max_deleted_id, entries_added, idempotency, .. } = meta;
        let counters = format!("{last_id} ENTRIESADDED {entries_added} MAXDELETEDID {max_deleted_id}");
        commands.push_text("XSETID", &[], &counters);
        for (name, Group { last_id, entries_read }) in std::mem::take(&mut self.groups) {
            let read = entries_read.map_or_else(|| "-1".to_owned(), |read| read.to_string());
            commands.push_text("XGROUP SETID", &[&name], &format!("{last_id} ENTRIESREAD {read}"));
        }
        self.order_released(commands);
        self.record_producers(idempotency, commands);
        self.copied = None;
    }

    /// Releasing an entry again moves it behind the others.
    fn order_released(&mut self, commands: &mut Commands) {
        let mut released: Vec<_> = std::mem::take(&mut self.released).into_iter().collect();
        released.sort_by_key(|(_, (place, _))| *place);
        for ((id, group), (_, deliveries)) in released {
            commands.push_text("XNACK", &[&group], &format!("FAIL IDS 1 {id} RETRYCOUNT {deliveries}"));
        }
    }

    fn record_producers(&mut self, idempotency: Idempotency, commands: &mut Commands) {
        let was_configured = std::mem::replace(&mut self.is_configured, idempotency.settings().is_some());
        if was_configured || self.is_configured {
            let Idempotency { duration_seconds, max_size, .. } = idempotency;
            commands.push_text("XCFGSET", &[], &format!("IDMP-DURATION {duration_seconds} IDMP-MAXSIZE {max_size}"));
        }
        for (id, producer, iid) in std::mem::take(&mut self.produced) {
            let command = commands.push_text("XIDMPRECORD", &[&producer, &iid], &id.to_string());
            command.expect = Expect::SuccessOr(ENTRY_IS_GONE);
        }
    }
}

impl Changes<'_> {
    fn add_entries(&self, commands: &mut Commands) {
        for (id, fields) in &self.added {
            let id = id.to_string();
            let mut arguments = vec![id.as_bytes()];
            match fields {
                Some(fields) => fields.clone().for_each(|(field, value)| arguments.extend([field, value])),
                None => arguments.extend([&b"placeholder"[..], b"1"]),
            }
            commands.push("XADD", &arguments);
        }
    }

    fn change_groups(&self, commands: &mut Commands) {
        for &group in &self.removed_groups {
            commands.push("XGROUP DESTROY", &[group]);
        }
        // A patch does not show whether a group is new or has only moved.
        for &group in &self.new_groups {
            commands.push("XGROUP CREATE", &[group, b"0"]).expect = Expect::SuccessOr("BUSYGROUP");
        }
        for (&group, ids) in self.acknowledged.iter().filter(|(group, _)| !self.removed_groups.contains(*group)) {
            commands.push_batches("XACK", &[group], ids);
        }
        for &(group, name, exists) in self.consumers.iter().filter(|(group, ..)| !self.removed_groups.contains(group)) {
            commands.push(if exists { "XGROUP CREATECONSUMER" } else { "XGROUP DELCONSUMER" }, &[group, name]);
        }
    }

    /// The entries before the first that stays are trimmed, because `XDEL` raises the greatest deleted ID, which `XSETID` cannot reset.
    fn remove_entries(&self, commands: &mut Commands) {
        let added = self.added.iter().find(|(_, fields)| fields.is_some()).map(|(id, _)| *id);
        let first = added.into_iter().chain(self.neighbours.first().copied()).min();
        let (leading, later): (Vec<StreamId>, Vec<StreamId>) =
            self.removed.iter().partition(|id| first.is_none_or(|first| **id < first));
        if let Some(last) = leading.last() {
            let rest = last.next().map_or_else(|| "MAXLEN 0".to_owned(), |id| format!("MINID {id}"));
            commands.push_text("XTRIM", &[], &rest);
        }
        commands.push_batches("XDEL", &[], &later.iter().map(StreamId::to_string).collect::<Vec<_>>());
    }
}

fn entry_id(subkey: &[u8]) -> Option<StreamId> {
    if let Record::Entry(id, _) = Record::decode(subkey, &[])? { Some(id) } else { None }
}
