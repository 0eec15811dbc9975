//! A digest of a key's logical content: the same however a node stores the key, and in whichever order it was built.
//!
//! Manifests record these digests, so they never change. That of a string equals the keyspace's, which `keyval ctl verify` prints.

use twox_hash::XxHash3_64;

use super::stream::{Id, StreamItem};
use super::value::{Element, Key, Value};

/// The digest of one key, with its value and expiry. The digest of a mesh is the wrapping sum of those of its keys.
pub fn of(key: &Key) -> u64 {
    let named = Digest::expiring(key.expires_ms).bytes(&key.name);
    let typed = named.bytes(key.value.type_name().as_bytes());
    match &key.value {
        Value::String(string) => named.bytes(string),
        Value::Hash(fields) => {
            typed.unordered(fields.iter().map(|field| Digest::expiring(field.expires_ms).blobs(field)))
        }
        Value::List(elements) => elements.iter().fold(typed, Digest::blobs),
        Value::Set(members) => typed.unordered(members.iter().map(|member| Digest(0).blobs(member))),
        Value::SortedSet(members) => {
            typed.unordered(members.iter().map(|one| Digest(one.score.0.to_bits()).blobs(one)))
        }
        Value::Stream(items) => items.iter().fold(typed, Digest::stream_item),
    }
    .0
}

/// A running hash: each addition is hashed with XXH3, seeded with the result so far.
#[derive(Clone, Copy)]
struct Digest(u64);

impl Digest {
    fn expiring(expires_ms: Option<u64>) -> Self {
        Self(expires_ms.unwrap_or(u64::MAX))
    }

    fn bytes(self, bytes: &[u8]) -> Self {
        Self(XxHash3_64::oneshot_with_seed(self.0, bytes))
    }

    fn blobs(self, element: &impl Element) -> Self {
        element.blobs().fold(self, |digest, blob| digest.bytes(blob))
    }

    fn number(self, number: u64) -> Self {
        self.bytes(&number.to_le_bytes())
    }

    fn id(self, id: Id) -> Self {
        self.number(id.0).number(id.1)
    }

    fn unordered(self, elements: impl Iterator<Item = Self>) -> Self {
        self.number(elements.fold(0, |sum, element| sum.wrapping_add(element.0)))
    }

    fn stream_item(self, item: &StreamItem) -> Self {
        match item {
            StreamItem::Entry(entry) => self.number(0).id(entry.id),
            StreamItem::State(state) => {
                self.number(1).id(state.last_id).number(state.entries_added).id(state.max_deleted_id)
            }
            StreamItem::Group(group) => {
                self.number(2).id(group.last_delivered_id).number(group.entries_read.unwrap_or(u64::MAX))
            }
            StreamItem::Consumer(_) => self.number(3),
            StreamItem::Pending(one) => self.number(4).id(one.id).number(one.delivered_ms).number(one.deliveries),
        }
        .blobs(item)
    }
}
