//! What the readers of `MESH FOLLOW` understand.
//!
//! A reader names a range as `level:L:N`, where `L` is the highest feature level whose records it
//! knows. The head sends it no later form: a [`Downgrade`] and `unpacking` rewrite or refuse those.
//!
//! The tools up to release 0.4.0 state no level, so it follows from how they name the range:
//!
//! | Name | Release | Level |
//! |---|---|---|
//! | A slot | 0.1.0 | 1 |
//! | `range:N` | 0.2.0 | 8 |
//! | `any:N` | 0.3.0 and 0.4.0 | 9 |
//!
//! The node to which the reader is connected restates such a name with its level.

mod downgrade;
mod unpacking;

use bytes::Bytes;
use keyval_messages::chain::ChangeRef;
use keyval_messages::client::Reply;
use keyval_messages::collections::{dropped_by, is_packed_with_expiries};
use keyval_messages::follow::FollowReply;
use keyval_types::{FeatureLevel, RangeId};
use keyval_wire::codec;

pub use self::downgrade::{Downgrade, Page};
pub(crate) use self::unpacking::unpack_changes;
pub use self::unpacking::unpack_update;
use super::collection::{CollectionId, DEFERRED_WRITES, Stored, bit_log};
use super::{Entry, Keyspace, Kind, Ledger};
use crate::values::stream;

const _: () = assert!(
    FeatureLevel::HIGHEST.0 == 14,
    "add the new level's records to `level_of`, and rewrite them in `Downgrade` and `updates::Reader`"
);

/// The level for which flushed keys are read. Their readers state none, and this is the level of the first.
pub const FLUSHED_LEVEL: FeatureLevel = DEFERRED_WRITES;

/// The reply that takes a page of records out of a node, in the forms that a reader of this level knows.
pub fn encode_page(page: FollowReply, level: FeatureLevel) -> Reply {
    Reply::bulk(codec::encode(&FollowReply { changes: unpack_changes(page.changes, level), ..page }))
}

/// How this build's readers name a range.
pub fn range_name(range: RangeId) -> Bytes {
    range_name_at(FeatureLevel::HIGHEST, range)
}

/// How a reader of this level names a range.
pub fn range_name_at(level: FeatureLevel, range: RangeId) -> Bytes {
    format!("level:{level}:{range}").into()
}

/// The same range as a node up to release 0.4.0 expects it.
pub fn without_level(name: &Bytes) -> Bytes {
    match split_level(name) {
        Some((_, number)) => [b"any:", number].concat().into(),
        None => name.clone(),
    }
}

/// The level of the reader that has sent this name, and the number of the range. A slot has none.
pub fn parse_name(name: &[u8]) -> (FeatureLevel, Option<&[u8]>) {
    if let Some((level, number)) = split_level(name) {
        (level, Some(number))
    } else if let Some(number) = name.strip_prefix(b"any:") {
        (FeatureLevel::KEY_GROUPS, Some(number))
    } else if let Some(number) = name.strip_prefix(b"range:") {
        (FeatureLevel::CROSS_RANGE, Some(number))
    } else {
        (FeatureLevel::BASE, None)
    }
}

/// The level for which a head replies. A name without one comes from a node of release 0.4.0,
/// whose own continuous backup needs the records as they are stored.
pub fn level_at_head(name: &[u8]) -> FeatureLevel {
    split_level(name).map_or(DEFERRED_WRITES, |(level, _)| level)
}

fn split_level(name: &[u8]) -> Option<(FeatureLevel, &[u8])> {
    let rest = name.strip_prefix(b"level:")?;
    let colon = rest.iter().position(|byte| *byte == b':')?;
    let level = str::from_utf8(&rest[..colon]).ok()?.parse().ok().map(FeatureLevel)?;
    (level >= FeatureLevel::BASE).then_some((level, &rest[colon + 1..]))
}

/// Whether a reader of this level lacks forms of records that only the keyspace can make up for.
pub fn is_older(level: FeatureLevel) -> bool {
    level < DEFERRED_WRITES
}

/// The level from which a reader understands a change.
pub fn level_of(change: ChangeRef<'_>) -> FeatureLevel {
    match change {
        ChangeRef::Put(..) | ChangeRef::Delete(_) | ChangeRef::Expire(..) | ChangeRef::Clear => FeatureLevel::BASE,
        _ if is_packed_with_expiries(change) => FeatureLevel::PACKED_EXPIRIES,
        _ if dropped_by(change).is_some() => FeatureLevel::WHOLE_COLLECTIONS,
        ChangeRef::PutCollection(_, value, _) => level_of_collection(value.slice()),
        ChangeRef::PutElement(key, ..) | ChangeRef::DeleteElement(key) => match CollectionId::split(key) {
            Some((id, subkey)) => level_of_element(id, subkey),
            None => FeatureLevel::DATA_TYPES,
        },
    }
}

fn level_of_kind(kind: Kind) -> FeatureLevel {
    kind.descriptor().level.max(FeatureLevel::DATA_TYPES)
}

fn level_of_collection(value: &[u8]) -> FeatureLevel {
    let kind = Kind::of_value(value);
    if kind != Kind::Stream {
        return level_of_kind(kind);
    }
    // The elements of a large stream are records of their own, so only packed ones are seen here.
    let empty = Keyspace::new();
    let packed = empty.view(Stored::decode(value));
    let needs_redis_8 = stream::has_redis_8_settings(packed.meta())
        || packed.iter().any(|element| stream::is_redis_8_element(element.subkey));
    if needs_redis_8 { FeatureLevel::REDIS_8 } else { level_of_kind(kind) }
}

fn level_of_element(id: CollectionId, subkey: &[u8]) -> FeatureLevel {
    match id.kind() {
        _ if id.is_tombstones() => DEFERRED_WRITES,
        _ if id == Ledger::Fences.id() => FeatureLevel::PARALLEL_COMMIT,
        Kind::Bloom if bit_log::number(subkey).is_some() => DEFERRED_WRITES,
        Kind::Stream if stream::is_redis_8_element(subkey) => FeatureLevel::REDIS_8,
        kind => level_of_kind(kind),
    }
}

/// Whether this release knows the type of a key. It would read any other as an empty string.
pub fn has_known_type(entry: Entry<'_>) -> bool {
    !entry.is_collection || Kind::is_known(entry.raw_value.slice())
}

/// Whether a change puts or deletes a tombstone, or a record of a Bloom filter's log.
pub fn changes_deferred_record(change: ChangeRef<'_>) -> bool {
    level_of(change) == DEFERRED_WRITES && Ledger::changed_by(change).is_none()
}

impl Keyspace {
    /// Whether any collection has a tombstone, or the log of a Bloom filter. It visits them all.
    pub fn has_deferred_records(&self) -> bool {
        self.large.starting_at(None).any(|(_, large)| large.has_tombstones() || large.logged_bits().len() > 0)
    }
}

/// The range has data that the reader's release cannot represent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    /// A key of this type.
    #[error("ERR this mesh has a key of the type {}, which only a newer keyval can copy", .0.descriptor().name)]
    Kind(Kind),
    /// A part of a stream.
    #[error(
        "ERR this mesh has a stream with released entries or idempotent producers, which only a newer keyval can copy"
    )]
    StreamState,
}

impl Unsupported {
    /// Why a reader of this level cannot take a record of this type.
    fn of(kind: Kind, level: FeatureLevel) -> Self {
        if kind == Kind::Stream && level >= level_of_kind(kind) { Self::StreamState } else { Self::Kind(kind) }
    }
}

/// Checks that a reader of this level understands the value of a key that holds a collection.
///
/// # Errors
/// When it does not.
pub fn check_collection(value: &[u8], level: FeatureLevel) -> Result<(), Unsupported> {
    if level_of_collection(value) <= level { Ok(()) } else { Err(Unsupported::of(Kind::of_value(value), level)) }
}
