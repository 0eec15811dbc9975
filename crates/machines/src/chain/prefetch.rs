//! Prefetches the parts of a range replica that a command or a frame is about to use.

use std::collections::VecDeque;
use std::mem::offset_of;

use keyval_types::near;

use crate::chain::{PendingRequest, RangeReplica};

/// The kind of access that is about to happen, which decides how much of a replica is prefetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Touch {
    Read,
    /// A write that is neither replicated nor archived.
    Write,
    /// A write that is replicated or archived.
    SharedWrite,
}

impl RangeReplica {
    /// Prefetches the fields that this use needs, without reading any.
    #[inline(always)]
    pub fn approach(&self, touch: Touch) {
        match touch {
            Touch::Read => near::front(self, offset_of!(Self, queue) + size_of::<VecDeque<PendingRequest>>()),
            Touch::Write => near::front(self, offset_of!(Self, predecessor)),
            Touch::SharedWrite => near::all(self),
        }
    }

    /// The second stage for a replicated or archived write: prefetches the backlog and the lists of dirty writes.
    #[inline]
    pub fn approach_lists(&self) {
        self.backlog.approach();
        self.approach_unclean();
    }

    /// Prefetches the lists from which an acknowledgement removes a write.
    #[inline]
    pub fn approach_unclean(&self) {
        self.dirty.approach();
        if self.heads() {
            self.queue.approach();
        }
    }

    /// The third stage: prefetches the end of the backlog.
    #[inline]
    pub fn approach_end(&self) {
        self.backlog.approach_end();
    }
}
