//! Serves the requests of backups and mirrors that change what the log keeps or accepts.

use keyval_messages::shard_log::{Cursor, LogWrites, ShardPosition};
use keyval_types::{Instant, Sequence};

use super::Replication;
use crate::context::Context;

impl Replication {
    /// The writes after these cursors. The reply must wait until they are clean.
    pub fn read_log(&mut self, cursors: &[Cursor], ctx: &impl Context) -> LogWrites {
        self.followers.keep_writes(ctx.instant());
        self.log.read(cursors, &ctx.env().mesh)
    }

    /// The end of the log, for a reply that must wait until that is clean. With `holds`, the head
    /// makes no write until the next mark, for a short time at most.
    pub fn mark_log(&mut self, holds: bool, ctx: &impl Context) -> ShardPosition {
        self.followers.mark_cut(holds, ctx.instant());
        self.log.end(&ctx.env().mesh)
    }

    /// Keeps all writes after `read` for a mirror, as far as there is room.
    pub fn keep_for_mirror(&mut self, read: Sequence, ctx: &mut impl Context) {
        self.log.age_mut().note_mirror(ctx.instant());
        self.followers.keep_unmirrored(self.id(), &self.log, read, ctx);
    }

    /// Records that a backup or a mirror is still copying or catching up.
    pub fn note_follower_behind(&mut self, now: Instant) {
        self.log.age_mut().note_follower_behind(now);
    }
}
