//! The internal requests and replies of key groups. They are in no command table, so a client cannot send them.
//!
//! ```text
//! GROUPS version command ...        a command for all keys of a range, planned by this version of the table
//! GROUPS version MOVING cursor n    lists keys that must leave the range, after a look at up to n keys
//! PULL key ...                      for a coordinator: moves these keys to their destinations
//! COUNTSLOTS ranges                 for a coordinator: counts the keys of these sharded ranges' slots
//! ```

use bytes::Bytes;
use keyval_messages::client::{CommandArgs, Reply};
use keyval_types::RangeId;

use crate::commands::signal::{RELOCATED, STALE, Signal};

const VERSIONED: &[u8] = b"GROUPS";

/// The name of the request that lists the keys of which a range is the source. It waits for the intents on such keys.
pub const LIST_MOVING: &[u8] = b"MOVING";

/// The name of the transaction that moves keys and does nothing else. It replies with the number of keys that it has moved.
pub const PULL: &[u8] = b"PULL";

/// The name of the transaction that counts the keys of some slots, in groups or not.
pub const COUNT_SLOTS: &[u8] = b"COUNTSLOTS";

/// The [`COUNT_SLOTS`] request for the slots of these sharded ranges.
pub fn count_slots_request(ranges: &[RangeId]) -> CommandArgs {
    let ranges: Vec<u8> = ranges.iter().flat_map(|range| range.0.to_be_bytes()).collect();
    [Bytes::from_static(COUNT_SLOTS), Bytes::from(ranges)].into_iter().collect()
}

/// A head's reply to a command whose keys it may not serve, or that follows such a command of its session. A coordinator then runs the
/// command as a transaction.
pub fn relocated() -> Reply {
    Reply::error(RELOCATED)
}

/// Whether a reply is [`relocated`].
#[inline]
pub fn is_relocated(reply: &Reply) -> bool {
    Signal::of(reply) == Some(Signal::Relocated)
}

/// A head's reply to a request that was planned by another version of the table than its own. The sender must plan it again.
pub fn stale() -> Reply {
    Reply::error(STALE)
}

/// Whether a reply is [`stale`].
#[inline]
pub fn is_stale(reply: &Reply) -> bool {
    Signal::of(reply) == Some(Signal::Stale)
}

/// A command with the version of the table in front. Version 0 needs none, so that nodes without groups understand the request.
pub fn with_version(version: u64, command: &[Bytes]) -> CommandArgs {
    let prefix = [Bytes::from_static(VERSIONED), Bytes::copy_from_slice(&version.to_be_bytes())];
    prefix.into_iter().filter(|_| version > 0).chain(command.iter().cloned()).collect()
}

/// The version in front of a request's arguments, and the command behind it.
#[inline]
pub fn split_version(arguments: &[Bytes]) -> (u64, &[Bytes]) {
    match arguments {
        [name, version, command @ ..] if name == VERSIONED => {
            version[..].try_into().map_or((0, arguments), |version| (u64::from_be_bytes(version), command))
        }
        _ => (0, arguments),
    }
}

/// The reply to [`LIST_MOVING`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// Where the next request continues. Zero at the end of the range.
    pub cursor: u64,
    /// The keys that must leave, among those that the head has looked at.
    pub keys: Vec<Bytes>,
}

impl Listing {
    /// The request for the keys from `cursor` on. Its numbers are decimal.
    pub fn request(version: u64, cursor: u64, count: usize) -> CommandArgs {
        with_version(version, &[Bytes::from_static(LIST_MOVING), cursor.to_string().into(), count.to_string().into()])
    }

    /// The listing as a head sends it.
    pub fn into_reply(self) -> Reply {
        Reply::Array(
            std::iter::once(Reply::Integer(self.cursor as i64)).chain(self.keys.into_iter().map(Reply::Bulk)).collect(),
        )
    }

    /// The listing in a head's reply.
    ///
    /// # Errors
    /// Any other reply, such as an error.
    pub fn from_reply(reply: Reply) -> Result<Self, Reply> {
        let Reply::Array(items) = &reply else { return Err(reply) };
        let key = |item: &Reply| if let Reply::Bulk(key) = item { Some(key.clone()) } else { None };
        let listing = match items.split_first() {
            Some((Reply::Integer(cursor), keys)) => {
                keys.iter().map(key).collect::<Option<_>>().map(|keys| Self { cursor: *cursor as u64, keys })
            }
            _ => None,
        };
        listing.ok_or(reply)
    }
}
