//! Writes the notices about moved slots to a client that has asked for them.

use std::collections::VecDeque;

use keyval_dispatch::topology::Notice;
use keyval_resp::Protocol;

use super::Core;
use super::MAX_UNREAD_BYTES;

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

    /// Writes the queued slot migration notices. They may overtake replies that are still awaited, but never split one.
    #[inline]
    pub(super) fn write(&mut self, core: &mut Core) {
        if self.is_empty() || core.pipeline.batch.is_in_reply() || core.output.buffer.len() >= MAX_UNREAD_BYTES {
            return;
        }
        core.output.prepare(&core.worker);
        let is_wanted = wants_notices(core);
        for notice in self.queue.drain(..).filter(|_| is_wanted) {
            core.output.buffer.extend_from_slice(notice.frame(&mut self.is_migrating).unwrap_or_default());
        }
    }

    pub(super) fn add(&mut self, core: &mut Core, notice: Notice) {
        if !wants_notices(core) {
            return;
        }
        if self.queue.len() == MAX_QUEUED_NOTICES {
            self.queue.pop_front();
        }
        self.queue.push_back(notice);
        // Trigger no write while earlier output is unread: that would extend the deadline of a client that reads nothing.
        core.answered |= !core.output.is_draining;
    }
}

fn wants_notices(core: &Core) -> bool {
    core.connection.state.wants_topology && core.connection.protocol() == Protocol::Resp3
}
