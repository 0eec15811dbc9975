//! Prefetches into the CPU cache the parts of a log that a command, a replication message or the archive is about to use.

use std::mem::offset_of;

use keyval_types::prefetch;

use crate::chain::replication::Replication;

/// The kind of access that is about to happen, which decides how much of a replica is prefetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessKind {
    Read,
    /// A write that is neither replicated nor archived.
    Write,
    /// A write that is replicated or archived.
    SharedWrite,
}

impl Replication {
    /// Prefetches the fields that this kind of access needs, without reading any.
    #[inline(always)]
    pub fn prefetch(&self, access: AccessKind) {
        match access {
            AccessKind::Read => prefetch::prefix(self, offset_of!(Self, epoch)),
            AccessKind::Write => prefetch::prefix(self, offset_of!(Self, predecessor)),
            AccessKind::SharedWrite => prefetch::value(self),
        }
    }

    /// Prefetches the backlog's newest segment header, and the end of the reply log.
    #[inline]
    pub fn prefetch_logs(&self) {
        self.backlog.prefetch();
        self.replies.prefetch_end();
    }

    /// Prefetches the dirty keys, which a write and an acknowledgement update.
    #[inline]
    pub fn prefetch_dirty(&self) {
        self.dirty.prefetch();
    }

    /// Prefetches the end of the backlog, where the next write goes. Call it after `prefetch_logs`.
    #[inline]
    pub fn prefetch_end(&self) {
        self.backlog.prefetch_end();
    }

    /// Prefetches the backlog's newest segment header, ahead of a flush.
    pub fn prefetch_backlog(&self) {
        self.backlog.prefetch();
    }

    /// Prefetches the unflushed writes into the CPU cache. Call it after `prefetch_backlog`.
    pub fn prefetch_unflushed(&self) {
        self.archive.unflushed_after().into_iter().for_each(|after| self.backlog.prefetch_after(after));
    }

    /// Prefetches the fields that `on_archived` uses into the CPU cache.
    pub fn prefetch_durable(&self) {
        self.archive.prefetch_durable();
        prefetch::value(&self.applied);
        prefetch::value(&self.role);
    }
}
