//! What a session does once its client has closed the connection, or one direction of it.
//!
//! - Every complete command that has arrived runs, also those that are still in the socket. Only its reply may be dropped.
//! - A blocking command ends without taking anything, unless its result is already on the way. Without a result the input
//!   ends with it, as in Valkey: the commands behind it may rely on that result.
//! - A search query ends with an error: at once if its reply cannot be sent, and otherwise after a moment.

use super::Core;
use super::Session;
use super::actor::Context;

impl Core {
    /// Whether the client is known to have closed at least one direction of the connection.
    pub(super) fn has_departed(&self) -> bool {
        self.input_closed || self.output.is_lost()
    }
}

impl Session {
    /// Drops the output after a failed write, and all later output.
    pub(super) fn lose_output(&mut self, context: &mut Context) {
        self.core.output.lose();
        self.blocking.cancel(&mut self.core, &mut self.listening, context);
        self.end_queries_if_departed();
        self.core.output.buffer.clear();
    }

    /// Handles the end of the socket's input while the session is not ready for more commands.
    pub(super) fn note_end_of_input(&mut self, context: &mut Context) {
        self.core.input_closed = true;
        self.end_queries_if_departed();
        if self.blocking.is_blocked() {
            self.blocking.cancel(&mut self.core, &mut self.listening, context);
            self.settle(context);
        }
    }
}
