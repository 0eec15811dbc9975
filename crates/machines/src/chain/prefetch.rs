//! Prefetches into the CPU cache the parts of a range replica that a command or a replication message is about to use.

use std::collections::VecDeque;
use std::mem::offset_of;

use keyval_types::prefetch;

use crate::chain::{PendingRequest, RangeReplica};

/// The kind of access that is about to happen, which decides how much of a replica is prefetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessKind {
    Read,
    /// A write that is neither replicated nor archived.
    Write,
    /// A write that is replicated or archived.
    SharedWrite,
}

impl RangeReplica {
    /// Prefetches the fields that this kind of access needs into the CPU cache, without reading any.
    #[inline(always)]
    pub fn prefetch(&self, touch: AccessKind) {
        match touch {
            AccessKind::Read => prefetch::prefix(self, offset_of!(Self, queue) + size_of::<VecDeque<PendingRequest>>()),
            AccessKind::Write => prefetch::prefix(self, offset_of!(Self, predecessor)),
            AccessKind::SharedWrite => prefetch::value(self),
        }
    }

    /// Prefetches the backlog, the reply log and the lists of unacknowledged writes. For a replicated or archived write, call it after `prefetch`.
    #[inline]
    pub fn prefetch_lists(&self) {
        self.backlog.prefetch();
        self.replies.prefetch_end();
        self.prefetch_dirty();
    }

    /// Prefetches the dirty keys and waiting replies, which an acknowledgement updates.
    #[inline]
    pub fn prefetch_dirty(&self) {
        self.dirty.prefetch();
        if self.is_head() {
            self.queue.prefetch();
        }
    }

    /// Prefetches the end of the backlog, where the next write goes. Call it after `prefetch_lists`.
    #[inline]
    pub fn prefetch_end(&self) {
        self.backlog.prefetch_end();
    }
}
