//! A blocking command that pops like any other write, on this worker or from its raw bytes at
//! another head. It is the last of its batch.
//!
//! If its head is replaced meanwhile, or cannot confirm the pop in time, the router sends it again
//! like any write. If it takes nothing, its reply is a null. The client must not
//! see that, so the command starts over, and then waits its turn.

use bytes::Bytes;
use keyval_messages::client::CommandArgsVec;
use keyval_store::router::raw::RawCommands;

/// A connection whose pops keep finding nothing forwards only one in this many.
const MAX_BACKOFF: u8 = 64;

#[derive(Debug, Default)]
pub(crate) struct Pop {
    state: State,
    /// How many blocking commands are not forwarded after the next that finds nothing. It doubles
    /// each time, because a pop in vain costs a round trip.
    backoff: u8,
    /// How many of those are left.
    skipped: u8,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    None,
    /// The command at this position has popped, or was forwarded.
    Waiting(u32),
    /// It has taken nothing. These are its arguments.
    Unserved(Box<CommandArgsVec>),
}

impl Pop {
    #[inline]
    pub fn is_none(&self) -> bool {
        matches!(self.state, State::None)
    }

    /// Whether the connection's next blocking command should be forwarded as a pop.
    pub fn take_turn(&mut self) -> bool {
        let is_skipped = self.skipped > 0;
        self.skipped = self.skipped.saturating_sub(1);
        !is_skipped
    }

    pub fn begin(&mut self, place: u32) {
        self.state = State::Waiting(place);
    }

    /// Takes note of a list's replies. Returns the position of the pop if its reply must be dropped.
    #[inline]
    pub(super) fn on_answered(&mut self, list: &RawCommands) -> Option<u32> {
        let State::Waiting(place) = self.state else { return None };
        let command = list.commands.iter().find(|command| command.place == place)?;
        if !command.is_unserved_pop() {
            self.backoff = 0;
            return None;
        }
        let arguments = list.arguments(command).into_iter().map(Bytes::copy_from_slice).collect();
        self.state = State::Unserved(Box::new(arguments));
        self.backoff = (2 * self.backoff).clamp(1, MAX_BACKOFF);
        self.skipped = self.backoff;
        Some(place)
    }

    /// The arguments of the command, if it must start over.
    #[inline]
    pub fn take_unserved(&mut self) -> Option<Box<CommandArgsVec>> {
        let State::Unserved(arguments) = &mut self.state else { return None };
        let arguments = std::mem::take(arguments);
        self.state = State::None;
        Some(arguments)
    }

    #[inline]
    pub(super) fn end_batch(&mut self) {
        if matches!(self.state, State::Waiting(_)) {
            self.state = State::None;
        }
    }
}
