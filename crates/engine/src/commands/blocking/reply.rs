//! The replies of a head to the steps of a blocking command.
//!
//! ```text
//! Attempt    the command's reply, BLOCKED, or PRESUMED
//! Join       BLOCKED, with a `Supply` if the command has one key
//! Await      WOKEN, or IDLE after its time; BLOCKED from a coordinator
//! Leave      OK
//! ```

use bytes::Bytes;
use keyval_messages::client::Reply;

/// The reply to a step. No blocking command replies with a simple string, so those mark the other cases.
#[derive(Clone, Debug, PartialEq)]
pub enum BlockingReply {
    /// The reply of the command, or an error.
    Result(Reply),
    /// The waiter is in line. For `XREAD`, holds the IDs that its further attempts must use.
    Blocked(Vec<Bytes>),
    /// The waiter is in line, but a key may hold an element that nobody else will take. So a timeout must wait for `Blocked`.
    Presumed,
    /// The waiter is to make another attempt.
    Woken,
    /// The waiter keeps its place if it sends another `Await`.
    Idle,
}

/// What the key of a `Join` holds. It is an integer at the end of `BLOCKED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supply {
    /// Nothing to take.
    Empty,
    /// A value of another type. That fails a new command, and does not end one that waits.
    WrongType,
    /// Elements, of which this many are the waiter's if they are dealt out to its line in turn.
    Share(u32),
}

impl Supply {
    /// The reply to a `Join`.
    pub fn reply(self, ids: Vec<Bytes>) -> Reply {
        let mut reply = Reply::from(BlockingReply::Blocked(ids));
        if let Reply::Array(items) = &mut reply {
            items.push(Reply::Integer(match self {
                Self::WrongType => -2,
                Self::Empty => -1,
                Self::Share(share) => share.into(),
            }));
        }
        reply
    }

    /// None if the reply to a `Join` does not tell.
    pub fn of(reply: &Reply) -> Option<Self> {
        let Reply::Array(items) = reply else { return None };
        match items.last()? {
            Reply::Integer(-2) => Some(Self::WrongType),
            Reply::Integer(-1) => Some(Self::Empty),
            Reply::Integer(share) => u32::try_from(*share).ok().map(Self::Share),
            _ => None,
        }
    }
}

impl From<BlockingReply> for Reply {
    fn from(reply: BlockingReply) -> Self {
        let marker = |name: &'static str| Self::Simple(name.into());
        match reply {
            BlockingReply::Result(reply) => reply,
            BlockingReply::Blocked(ids) => {
                Self::Array(std::iter::once(marker("BLOCKED")).chain(ids.into_iter().map(Self::Bulk)).collect())
            }
            BlockingReply::Presumed => marker("PRESUMED"),
            BlockingReply::Woken => marker("WOKEN"),
            BlockingReply::Idle => marker("IDLE"),
        }
    }
}

impl From<Reply> for BlockingReply {
    fn from(reply: Reply) -> Self {
        let bulk = |reply| if let Reply::Bulk(bytes) = reply { Some(bytes) } else { None };
        match reply {
            Reply::Array(items) if matches!(items.first(), Some(Reply::Simple(_))) => {
                Self::Blocked(items.into_iter().filter_map(bulk).collect())
            }
            Reply::Simple(name) if name == "PRESUMED" => Self::Presumed,
            Reply::Simple(name) if name == "WOKEN" => Self::Woken,
            Reply::Simple(name) if name == "IDLE" => Self::Idle,
            reply => Self::Result(reply),
        }
    }
}
