//! A blocking command that has popped directly, and waits for replication. It is the last of its batch.
//!
//! If its head is replaced meanwhile, or cannot confirm the pop in time, the router sends it again
//! like any write, but for up to 30 s. Should the pop be lost, the next head may have nothing to
//! take. The client must not see that null, so the command starts over.

use bytes::Bytes;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::response::Response;
use keyval_store::router::raw::{RawCommands, RawReply};

#[derive(Debug, Default)]
pub(crate) enum Pop {
    #[default]
    None,
    /// The command at this position has popped.
    Waiting(u32),
    /// It was sent again, with these arguments.
    Resent(u32, Box<CommandArgsVec>),
    /// It has found nothing then.
    Unserved(Box<CommandArgsVec>),
}

impl Pop {
    #[inline]
    pub fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(super) fn note_resent(&mut self, writes: &RawCommands) {
        if let Self::Waiting(place) = *self
            && let Some(command) = writes.commands.iter().find(|command| command.place == place)
        {
            let arguments = writes.arguments(command).into_iter().map(Bytes::copy_from_slice).collect();
            *self = Self::Resent(place, Box::new(arguments));
        }
    }

    /// Takes note of a raw command's reply. Returns whether that must be dropped.
    #[inline]
    pub(super) fn finds_nothing(&mut self, place: u32, reply: &RawReply) -> bool {
        let Self::Resent(own, arguments) = self else { return false };
        let is_null = match reply {
            RawReply::Value(response) => matches!(response, Response::Reply(Reply::Null | Reply::NullArray)),
            RawReply::Encoded(bytes) => matches!(&bytes[..], b"_\r\n" | b"$-1\r\n" | b"*-1\r\n"),
        };
        let is_unserved = *own == place && is_null;
        if is_unserved {
            *self = Self::Unserved(std::mem::take(arguments));
        }
        is_unserved
    }

    /// The arguments of the command, if it must start over.
    #[inline]
    pub fn take_unserved(&mut self) -> Option<Box<CommandArgsVec>> {
        let Self::Unserved(arguments) = self else { return None };
        let arguments = std::mem::take(arguments);
        *self = Self::None;
        Some(arguments)
    }

    #[inline]
    pub(super) fn end_batch(&mut self) {
        if matches!(self, Self::Waiting(_) | Self::Resent(..)) {
            *self = Self::None;
        }
    }
}
