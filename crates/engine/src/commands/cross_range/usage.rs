//! Carries a key's idle time and access frequency to the range that the key moves to.
//!
//! Both are local to a replica, so no replicated change has them. They travel as a *note* among the portable changes of a draft or an
//! intent: the put of an element with an empty key, which no real element has. Applying a note adds nothing to the change log.

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef, Value};
use keyval_messages::client::Reply;

use super::failure::{Failure, malformed};
use super::protocol::StepResult;
use crate::commands::Txn;
use crate::keyspace::Keyspace;

/// The idle seconds of a key, and in the lowest byte its access frequency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Usage(u64);

/// What a range has of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Absent,
    /// A record that has expired. It is gone only if the attempt commits.
    Expired,
    Live {
        bytes: usize,
        usage: Usage,
    },
}

impl Presence {
    pub fn of(txn: &mut Txn<'_>, key: &[u8]) -> Self {
        let sample = txn.keyspace().usage(key).map(|it| (it.bytes, u64::from(it.idle) << 8 | u64::from(it.frequency)));
        match sample {
            None => Self::Absent,
            Some(_) if txn.peek(key).is_none() => Self::Expired,
            Some((bytes, usage)) => Self::Live { bytes, usage: Usage(usage) },
        }
    }

    pub fn into_reply(self) -> Reply {
        match self {
            Self::Absent => Reply::Null,
            Self::Expired => Reply::Integer(0),
            Self::Live { bytes, usage } => {
                Reply::Array(vec![Reply::Integer(bytes as i64), Reply::Integer(usage.0 as i64)])
            }
        }
    }

    pub fn from_result(result: Option<StepResult>) -> Result<Self, Failure> {
        match result {
            Some(StepResult::Reply(Reply::Null)) => Ok(Self::Absent),
            Some(StepResult::Reply(Reply::Integer(0))) => Ok(Self::Expired),
            Some(StepResult::Reply(Reply::Array(items))) => match items[..] {
                [Reply::Integer(bytes), Reply::Integer(usage)] => {
                    Ok(Self::Live { bytes: bytes as usize, usage: Usage(usage as u64) })
                }
                _ => Err(malformed()),
            },
            _ => Err(malformed()),
        }
    }
}

/// The note that gives a key this usage. It must follow the key's put.
pub(super) fn note(key: Bytes, usage: Usage) -> Change {
    Change::PutElement(Bytes::new(), Value { data: key, expires_ms: Some(usage.0) })
}

pub(super) fn is_note(change: ChangeRef<'_>) -> bool {
    matches!(change, ChangeRef::PutElement([], ..))
}

/// Applies a note.
pub(super) fn restore(note: ChangeRef<'_>, keyspace: &mut Keyspace) {
    if let ChangeRef::PutElement(_, key, usage) = note {
        let usage = usage.unwrap_or_default();
        keyspace.set_usage(key.slice(), usage >> 8, Some(usage as u8));
    }
}
