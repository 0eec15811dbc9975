//! The requests that a session sends to a head for a blocking command, and their replies.
//!
//! ```text
//! ATTEMPT routing-key waiter number command argument...    the command's reply, BLOCKED, or PRESUMED (feature level 9)
//! JOIN waiter command argument...                          BLOCKED, with a `Supply` if the command has one key (feature level 8)
//! AWAIT waiter milliseconds                                WOKEN, or IDLE after that time; BLOCKED from a coordinator
//! LEAVE waiter                                             OK
//! RECALL waiter number                                     the attempt's reply, NOTAPPLIED or FORGOTTEN
//! ```
//!
//! These forms are in no command table, so a client cannot send them. The routing key names the slot of a `MOVED` reply.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use keyval_messages::client::{CommandArgs, Reply};
use keyval_types::Incarnation;

use crate::commands::Args;

/// Names one blocking command among those of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId {
    /// The incarnation of the client's node.
    pub incarnation: Incarnation,
    /// The client id.
    pub client: u64,
    /// The number of the command's first attempt. The numbers of a client's attempts rise.
    pub first_attempt: u64,
}

impl WaiterId {
    /// The arguments of a [`BlockingRequest::Attempt`].
    pub fn attempt(self, routing_key: Bytes, number: u64, command: &[Bytes]) -> CommandArgs {
        let header = [Bytes::from_static(b"ATTEMPT"), routing_key, text(self), text(number)];
        header.into_iter().chain(command.iter().cloned()).collect()
    }

    /// The arguments of a [`BlockingRequest::Join`].
    pub fn join(self, command: &[Bytes]) -> CommandArgs {
        [Bytes::from_static(b"JOIN"), text(self)].into_iter().chain(command.iter().cloned()).collect()
    }

    /// The arguments of a [`BlockingRequest::Await`].
    pub fn wait(self, hold: Duration) -> CommandArgs {
        [Bytes::from_static(b"AWAIT"), text(self), text(hold.as_millis())].into_iter().collect()
    }

    /// The arguments of a [`BlockingRequest::Leave`].
    pub fn leave(self) -> CommandArgs {
        [Bytes::from_static(b"LEAVE"), text(self)].into_iter().collect()
    }

    /// The arguments of a [`BlockingRequest::Recall`].
    pub fn recall(self, number: u64) -> CommandArgs {
        [Bytes::from_static(b"RECALL"), text(self), text(number)].into_iter().collect()
    }

    fn parse(text: &[u8]) -> Option<Self> {
        let mut parts = text.split(|byte| *byte == b'-').map(number);
        Some(Self { incarnation: Incarnation(parts.next()??), client: parts.next()??, first_attempt: parts.next()?? })
    }
}

impl fmt::Display for WaiterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.incarnation, self.client, self.first_attempt)
    }
}

fn text(value: impl ToString) -> Bytes {
    value.to_string().into()
}

fn number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// What a session asks of the head for a waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockingRequest<'a> {
    /// Runs the command, or puts the waiter in line. Holds the attempt's number.
    Attempt(u64, Args<'a>),
    /// Puts the waiter in line without running the command, which a coordinator does instead.
    Join(Args<'a>),
    /// Replies when it is the waiter's turn, or after this time.
    Await(Duration),
    /// Takes the waiter out of line.
    Leave,
    /// Returns the result of the attempt with this number, and ensures that it does not run later.
    Recall(u64),
}

impl<'a> BlockingRequest<'a> {
    /// None for any other request.
    #[inline]
    pub fn parse(args: Args<'a>) -> Option<(WaiterId, Self)> {
        let (waiter, request) = match args.0 {
            [b"ATTEMPT", _, waiter, attempt, command @ ..] => (waiter, Self::Attempt(number(attempt)?, Args(command))),
            [b"JOIN", waiter, command @ ..] => (waiter, Self::Join(Args(command))),
            [b"AWAIT", waiter, ms] => (waiter, Self::Await(Duration::from_millis(number(ms)?))),
            [b"LEAVE", waiter] => (waiter, Self::Leave),
            [b"RECALL", waiter, attempt] => (waiter, Self::Recall(number(attempt)?)),
            _ => return None,
        };
        Some((WaiterId::parse(waiter)?, request))
    }
}

/// The reply to a [`BlockingRequest`]. No blocking command replies with a simple string, so those mark the other cases.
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
    /// The waiter keeps its place if it sends another `AWAIT`.
    Idle,
    /// The attempt took nothing and never will.
    NotApplied,
    /// The attempt may have taken something, and the range had no room to keep the result.
    Forgotten,
}

/// What the key of a `JOIN` holds. It is an integer at the end of `BLOCKED`, which a node of version 0.2.0 skips.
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
    /// The reply to a `JOIN`.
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

    /// None if the reply to a `JOIN` does not tell.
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
            BlockingReply::NotApplied => marker("NOTAPPLIED"),
            BlockingReply::Forgotten => marker("FORGOTTEN"),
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
            Reply::Simple(name) if name == "NOTAPPLIED" => Self::NotApplied,
            Reply::Simple(name) if name == "FORGOTTEN" => Self::Forgotten,
            reply => Self::Result(reply),
        }
    }
}
