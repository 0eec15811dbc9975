//! Writes the notices about moved slots to a client that has asked for them.

use std::collections::VecDeque;

use keyval_commands::topology::Notice;
use keyval_resp::Protocol;

use super::{MAX_UNREAD_BYTES, Session};

/// The most slot migration notices queued for one client. Beyond that it loses the oldest, and learns of those moves from `MOVED`.
const MAX_QUEUED_NOTICES: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Notices {
    queue: VecDeque<Notice>,
    is_migrating: bool,
}

impl Notices {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

impl Session {
    /// Writes the queued slot migration notices. They may overtake replies that are still awaited, but never split one.
    #[inline]
    pub(super) fn write_notices(&mut self) {
        if self.notices.is_empty() || self.pipeline.batch.is_in_reply() || self.output.len() >= MAX_UNREAD_BYTES {
            return;
        }
        self.prepare_output();
        let is_wanted = self.wants_notices();
        for notice in self.notices.queue.drain(..).filter(|_| is_wanted) {
            self.output.extend_from_slice(notice.frame(&mut self.notices.is_migrating).unwrap_or_default());
        }
    }

    fn wants_notices(&self) -> bool {
        self.connection.state.wants_topology && self.connection.protocol() == Protocol::Resp3
    }

    pub(super) fn on_notice(&mut self, notice: Notice) {
        if !self.wants_notices() {
            return;
        }
        if self.notices.queue.len() == MAX_QUEUED_NOTICES {
            self.notices.queue.pop_front();
        }
        self.notices.queue.push_back(notice);
        // Trigger no write while earlier output is unread: that would extend the deadline of a client that reads nothing.
        self.answered |= !self.draining;
    }
}
