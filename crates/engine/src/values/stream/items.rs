//! A stream as a flat sequence of items, so that it can be split into batches like any other collection.
//!
//! The entries come first, then the state, then each group. A group is followed by its consumers, and a consumer by its pending
//! entries. The group's released entries follow its consumers, and the state of idempotent producers comes last.
//!
//! The types are also the export format: CBOR numbers their fields, so add new fields only at the end.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Idempotency, StreamId};
use crate::values::Item;
use crate::values::scalars::Blob;

/// One item of a stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StreamItem {
    /// An entry.
    Entry(Entry),
    /// The counters, which follow the entries.
    State(State),
    /// A consumer group.
    Group(Group),
    /// A consumer of the preceding group.
    Consumer(Consumer),
    /// A pending entry of the preceding consumer.
    Pending(Pending),
    /// A pending entry of the preceding group that has no consumer.
    Released(Released),
    /// The settings for idempotent producers, which precede their IIDs.
    Idempotency(Idempotency),
    /// An IID of a producer.
    Produced(Produced),
}

/// An entry of a stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields id and fields")]
pub struct Entry {
    /// Its ID.
    pub id: StreamId,
    /// Names and values, alternating.
    pub fields: Vec<Blob>,
}

/// What XSETID sets.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields last_id, entries_added and max_deleted_id")]
pub struct State {
    /// Every new entry gets a greater ID than this.
    pub last_id: StreamId,
    /// The number of entries ever added.
    pub entries_added: u64,
    /// The greatest ID that was deleted other than by trimming.
    pub max_deleted_id: StreamId,
}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields name and last_delivered_id")]
pub struct Group {
    /// Its name.
    pub name: Blob,
    /// The last entry that was delivered to it.
    pub last_delivered_id: StreamId,
    /// How many of the entries ever added it has read, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entries_read: Option<u64>,
}

/// A consumer of a group. Exports and digests leave out its times, because no command but `RESTORE` can set them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the field name")]
pub struct Consumer {
    /// Its name.
    pub name: Blob,
    /// When it last tried to read or claim, in Unix milliseconds.
    #[serde(skip)]
    pub seen_ms: u64,
    /// When it last got a pending entry.
    #[serde(skip)]
    pub active_ms: Option<u64>,
}

/// An entry that was delivered and not acknowledged. The entry itself may have been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields id, delivered_ms and deliveries")]
pub struct Pending {
    /// The ID of the entry.
    pub id: StreamId,
    /// When it was last delivered, in Unix milliseconds.
    pub delivered_ms: u64,
    /// How often it was delivered.
    pub deliveries: u64,
}

/// A pending entry that `XNACK` has released. They are listed in the order in which they are claimed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields id and deliveries")]
pub struct Released {
    /// The ID of the entry.
    pub id: StreamId,
    /// How often it was delivered.
    pub deliveries: u64,
}

/// An entry that a producer added under an idempotent ID. The entry itself may have been deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields producer, iid and id")]
pub struct Produced {
    /// The producer's ID.
    pub producer: Blob,
    /// The idempotent ID.
    pub iid: Blob,
    /// The ID of the entry.
    pub id: StreamId,
}

impl Produced {
    pub(super) fn is_valid(&self) -> bool {
        !self.producer.is_empty() && !self.iid.is_empty() && self.id > StreamId::MIN
    }
}

impl StreamItem {
    pub(super) fn into_entry(self) -> Option<Entry> {
        if let Self::Entry(entry) = self { Some(entry) } else { None }
    }
}

impl Entry {
    /// The name and value of each field.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields.as_chunks::<2>().0.iter().map(|[name, value]| (&name[..], &value[..]))
    }
}

/// In a file an ID is text, like `1700000000000-0`.
impl Serialize for StreamId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for StreamId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let id = text
            .split_once('-')
            .and_then(|(ms, sequence)| Some(Self { ms: ms.parse().ok()?, seq: sequence.parse().ok()? }));
        id.ok_or_else(|| D::Error::custom(format!("`{text:.50}` is not a stream id like 1700000000000-0")))
    }
}

impl Item for StreamItem {
    fn blobs(&self) -> impl Iterator<Item = &Blob> {
        let (first, last): (&[Blob], Option<&Blob>) = match self {
            Self::Entry(entry) => (entry.fields.as_slice(), None),
            Self::Group(Group { name, .. }) | Self::Consumer(Consumer { name, .. }) => (&[][..], Some(name)),
            Self::Produced(Produced { producer, iid, .. }) => (std::slice::from_ref(producer), Some(iid)),
            Self::State(_) | Self::Pending(_) | Self::Released(_) | Self::Idempotency(_) => (&[][..], None),
        };
        first.iter().chain(last)
    }
}

/// The entries among the items.
pub(super) fn entries(items: &[StreamItem]) -> impl Iterator<Item = &Entry> {
    items.iter().map_while(|item| if let StreamItem::Entry(entry) = item { Some(entry) } else { None })
}

/// The stream's XSETID state. If an import file leaves it out, it is derived from the entries as if none was ever deleted.
pub(super) fn state(items: &[StreamItem]) -> State {
    let (count, last_id) = entries(items).fold((0, StreamId::MIN), |(count, _), entry| (count + 1, entry.id));
    match items.get(count) {
        Some(StreamItem::State(state)) => *state,
        _ => State { last_id, entries_added: count as u64, max_deleted_id: StreamId::MIN },
    }
}

/// Checks the items of one stream in an import file, one after the other.
#[derive(Default)]
pub(super) struct StreamChecker {
    entries: u64,
    last_entry: StreamId,
    has_state: bool,
    groups: BTreeSet<Bytes>,
    /// The consumer names seen so far in the current group.
    consumers: BTreeSet<Bytes>,
    pending: BTreeSet<StreamId>,
    /// Set by the settings, or else by the first IID.
    idempotency: Option<Idempotency>,
    iids: BTreeMap<Bytes, BTreeSet<Bytes>>,
}

impl StreamChecker {
    pub fn check(&mut self, item: &StreamItem) -> Result<(), String> {
        match item {
            StreamItem::Entry(entry) => self.check_entry(entry),
            StreamItem::State(state) => self.check_state(state),
            StreamItem::Group(Group { name, entries_read, .. }) => {
                (self.consumers, self.pending) = Default::default();
                check_number("entries_read", entries_read.unwrap_or(0))?;
                require(self.groups.insert(name.0.clone()), || format!("the group {name} appears twice"))
            }
            StreamItem::Consumer(Consumer { name, .. }) => {
                require(!self.groups.is_empty(), || format!("the consumer {name} must follow its group"))?;
                require(self.consumers.insert(name.0.clone()), || format!("the consumer {name} appears twice"))
            }
            StreamItem::Pending(Pending { id, delivered_ms, deliveries }) => {
                require(!self.consumers.is_empty(), || format!("the pending entry {id} must follow its consumer"))?;
                self.check_pending(*id, *deliveries).and(check_number("delivered_ms", *delivered_ms))
            }
            StreamItem::Released(Released { id, deliveries }) => {
                require(!self.groups.is_empty(), || format!("the released entry {id} must follow its group"))?;
                self.check_pending(*id, *deliveries)
            }
            StreamItem::Idempotency(idempotency) => self.check_idempotency(*idempotency),
            StreamItem::Produced(produced) => self.check_produced(produced),
        }
    }

    fn is_in_entries(&self) -> bool {
        !self.has_state && self.groups.is_empty() && self.idempotency.is_none()
    }

    fn check_entry(&mut self, Entry { id, fields }: &Entry) -> Result<(), String> {
        require(self.is_in_entries(), || format!("the entry {id} must precede the state and the groups"))?;
        require(*id > self.last_entry, || format!("the entry id {id} must be greater than {}", self.last_entry))?;
        (self.entries, self.last_entry) = (self.entries + 1, *id);
        let has_pairs = !fields.is_empty() && fields.len() % 2 == 0;
        require(has_pairs, || format!("the fields of the entry {id} must be one or more pairs of a name and a value"))
    }

    fn check_state(&mut self, State { last_id, entries_added, max_deleted_id }: &State) -> Result<(), String> {
        require(self.is_in_entries(), || "the state must appear once, before the groups".into())?;
        self.has_state = true;
        let highest = self.last_entry.max(*max_deleted_id);
        require(*last_id >= highest, || format!("last_id {last_id} must be at least {highest}"))?;
        require(*entries_added >= self.entries, || format!("entries_added must be at least {}", self.entries))?;
        check_number("entries_added", *entries_added)
    }

    fn check_pending(&mut self, id: StreamId, deliveries: u64) -> Result<(), String> {
        require(id > StreamId::MIN, || "a pending entry cannot have the id 0-0".into())?;
        require(self.pending.insert(id), || format!("the pending entry {id} appears twice in its group"))?;
        check_number("deliveries", deliveries)
    }

    fn check_idempotency(&mut self, idempotency: Idempotency) -> Result<(), String> {
        let is_first = self.idempotency.replace(idempotency).is_none();
        require(is_first, || "the idempotency settings must appear once, before the produced entries".into())?;
        let (seconds, size) = (Idempotency::MAX_DURATION_SECONDS, Idempotency::MAX_SIZE);
        require(idempotency.is_valid(), || format!("duration_seconds must be 1 to {seconds}, and max_size 1 to {size}"))
    }

    fn check_produced(&mut self, produced: &Produced) -> Result<(), String> {
        let (Produced { producer, iid, .. }, max_size) = (produced, self.idempotency.get_or_insert_default().max_size);
        require(produced.is_valid(), || "a produced entry needs a producer, an iid and an id above 0-0".into())?;
        let iids = self.iids.entry(producer.0.clone()).or_default();
        require(iids.insert(iid.0.clone()), || format!("the iid {iid} of the producer {producer} appears twice"))?;
        require(iids.len() as u64 <= max_size, || format!("the producer {producer} has more than {max_size} iids"))
    }
}

fn require(condition: bool, why: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(why()) }
}

/// Refuses a number above `i64::MAX`, because the stream commands take signed integers.
fn check_number(name: &str, number: u64) -> Result<(), String> {
    require(i64::try_from(number).is_ok(), || format!("{name} {number} is too large"))
}
