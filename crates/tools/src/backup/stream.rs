//! A stream as a flat sequence of items, so that it can be split into batches like any other collection.
//!
//! The entries come first, then the state, then each group. A group is followed by its consumers, and a consumer by its pending
//! entries. The types are also the export format: CBOR numbers their fields, so add new fields only at the end.

use std::collections::HashSet;
use std::fmt;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::scalars::Blob;
use super::value::Element;

/// The id of an entry. In a file it is text, like `1700000000000-0`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub u64, pub u64);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StreamItem {
    Entry(Entry),
    State(State),
    Group(Group),
    Consumer(Consumer),
    Pending(Pending),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields id and fields")]
pub struct Entry {
    pub id: Id,
    /// Names and values, alternating.
    pub fields: Vec<Blob>,
}

/// What XSETID sets.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields last_id, entries_added and max_deleted_id")]
pub struct State {
    pub last_id: Id,
    pub entries_added: u64,
    pub max_deleted_id: Id,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields name and last_delivered_id")]
pub struct Group {
    pub name: Blob,
    pub last_delivered_id: Id,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entries_read: Option<u64>,
}

/// A consumer of a group. Its idle times are left out, because no command can restore them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the field name")]
pub struct Consumer {
    pub name: Blob,
}

/// An entry that was delivered and not acknowledged. The entry itself may have been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields id, delivered_ms and deliveries")]
pub struct Pending {
    pub id: Id,
    pub delivered_ms: u64,
    pub deliveries: u64,
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let id = text.split_once('-').and_then(|(ms, sequence)| Some(Self(ms.parse().ok()?, sequence.parse().ok()?)));
        id.ok_or_else(|| D::Error::custom(format!("`{text:.50}` is not a stream id like 1700000000000-0")))
    }
}

impl Element for StreamItem {
    fn blobs(&self) -> impl Iterator<Item = &Blob> {
        match self {
            Self::Entry(entry) => entry.fields.iter(),
            Self::Group(Group { name, .. }) | Self::Consumer(Consumer { name }) => std::slice::from_ref(name).iter(),
            Self::State(_) | Self::Pending(_) => [].iter(),
        }
    }
}

/// The entries among the items.
pub fn entries(items: &[StreamItem]) -> impl Iterator<Item = &Entry> {
    items.iter().map_while(|item| if let StreamItem::Entry(entry) = item { Some(entry) } else { None })
}

/// The stream's XSETID state. If an import file leaves it out, it is derived from the entries as if none was ever deleted.
pub fn state(items: &[StreamItem]) -> State {
    let (count, last_id) = entries(items).fold((0, Id::default()), |(count, _), entry| (count + 1, entry.id));
    match items.get(count) {
        Some(StreamItem::State(state)) => *state,
        _ => State { last_id, entries_added: count as u64, max_deleted_id: Id::default() },
    }
}

/// Checks the items of one stream in an import file, one after the other.
#[derive(Default)]
pub struct StreamChecker {
    entries: u64,
    last_entry: Id,
    has_state: bool,
    groups: HashSet<Bytes>,
    /// The consumer names seen so far in the current group.
    consumers: HashSet<Bytes>,
    pending: HashSet<Id>,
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
            StreamItem::Consumer(Consumer { name }) => {
                require(!self.groups.is_empty(), || format!("the consumer {name} must follow its group"))?;
                require(self.consumers.insert(name.0.clone()), || format!("the consumer {name} appears twice"))
            }
            StreamItem::Pending(pending) => self.check_pending(pending),
        }
    }

    fn is_in_entries(&self) -> bool {
        !self.has_state && self.groups.is_empty()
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

    fn check_pending(&mut self, Pending { id, delivered_ms, deliveries }: &Pending) -> Result<(), String> {
        require(!self.consumers.is_empty(), || format!("the pending entry {id} must follow its consumer"))?;
        require(*id > Id::default(), || "a pending entry cannot have the id 0-0".into())?;
        require(self.pending.insert(*id), || format!("the pending entry {id} appears twice in its group"))?;
        check_number("delivered_ms", *delivered_ms).and(check_number("deliveries", *deliveries))
    }
}

fn require(condition: bool, why: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(why()) }
}

/// Refuses a number above `i64::MAX`, because the stream commands take signed integers.
fn check_number(name: &str, number: u64) -> Result<(), String> {
    require(i64::try_from(number).is_ok(), || format!("{name} {number} is too large"))
}
