//! Lets a joiner take its full copy from a sound replica when its predecessor is slow (guard H7 in
//! docs/internals/protocol.md). The slow replica stays in the chain meanwhile, so no copy is lost.
//!
//! The joiner decides by its own measurement of the links. It sends its `Hello` to an earlier
//! replica, the *source*, and declines whatever its predecessor streams. The source sends an
//! ordinary full copy. Once that copy's last write is clean, the predecessor has it too, and the
//! source says so with an empty `Forward`. The joiner then turns to its predecessor like a replica
//! that has been away for a moment, and catches up from the backlog.
//!
//! # Invariants
//!
//! - The source waits for no acknowledgement of the joiner. Only the predecessor closes the catch-up
//!   gate, so a bypass decides nothing about commits.
//! - A bypass begins only while the joiner has no complete copy, or before its first `Hello` of the
//!   epoch. So the predecessor never counts a copy that the source could replace (guard G7).
//! - A joiner bypasses its predecessor at most once in an epoch, so every copy ends.

use keyval_messages::rewind::RewindMessage;
use keyval_types::{Instant, NodeId};

use super::{Predecessor, Upstream};
use crate::context::Context;
use crate::membership::Membership;

/// A joiner's progress in a bypass, for one epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Bypass {
    #[default]
    None,
    /// The joiner's `Predecessor` is the source. It has declined the real predecessor's transfers up to this number.
    Receiving { declined: u32 },
    /// The joiner has returned to its predecessor.
    Finished,
}

impl Upstream {
    #[inline]
    pub fn is_bypassing(&self) -> bool {
        matches!(self.bypass, Bypass::Receiving { .. })
    }

    /// Begins a bypass if the predecessor has turned out to be slow during the copy. Returns whether it has.
    pub fn begin_bypass(&mut self, membership: &Membership, ctx: &mut impl Context) -> bool {
        let Some(source) = membership.sound_source(ctx.env()).filter(|_| self.bypass == Bypass::None) else {
            return false;
        };
        let Some(slow) = self.predecessor.take() else { return false };
        let declined = slow.transfer.number();
        membership.send_rewind(slow.peer.0, RewindMessage::Declined(declined), ctx);
        self.bypass = Bypass::Receiving { declined };
        self.predecessor = Some(Predecessor::new(source, None));
        true
    }

    /// Ends a transfer that this joiner ignores. Its sender would otherwise hold writes back for it.
    pub fn decline(&mut self, membership: &Membership, sender: NodeId, streaming: u32, ctx: &mut impl Context) {
        match &mut self.bypass {
            Bypass::Receiving { declined } => *declined = streaming.max(*declined),
            Bypass::Finished => {}
            Bypass::None => return,
        }
        membership.send_rewind(sender, RewindMessage::Declined(streaming), ctx);
    }

    /// Handles an empty `Forward` of the source. If that names this copy's last write, the joiner
    /// returns to its predecessor, and the result is true.
    pub fn finish_bypass(&mut self, membership: &Membership, names_last_write: bool, now: Instant) -> bool {
        let (Bypass::Receiving { declined }, Some(source)) = (self.bypass, &mut self.predecessor) else { return false };
        if source.transfer.is_incomplete() {
            source.transfer.note_probe(now);
            return false;
        }
        let Some(previous) = membership.previous().filter(|_| names_last_write) else { return false };
        let mut predecessor = Predecessor::new(previous, None);
        predecessor.transfer.skip_through(declined);
        self.predecessor = Some(predecessor);
        self.bypass = Bypass::Finished;
        true
    }
}
