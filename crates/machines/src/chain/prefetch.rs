//! Prefetches the parts of a range replica that a command or a frame is about to use.

use std::collections::VecDeque;
use std::mem::offset_of;

use keyval_types::near;

use crate::chain::{PendingRequest, RangeReplica};

/// What a range is about to be used for.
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

    /// The second stage for a shared write: the lists that record it.
    #[inline]
    pub fn approach_lists(&self) {
        self.backlog.approach();
        self.approach_unclean();
    }

    /// The lists from which an acknowledgement removes a write.
    #[inline]
    pub fn approach_unclean(&self) {
        self.dirty.approach();
        if self.heads() {
            self.queue.approach();
        }
    }

    /// The third stage: the end of the backlog.
    #[inline]
    pub fn approach_end(&self) {
        self.backlog.approach_end();
    }
}
