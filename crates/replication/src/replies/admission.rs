//! Decides whether a head runs a numbered command. It does so when the command is about to run, because a duplicate may run while the
//! command waits.

use keyval_messages::client::Reply;
use keyval_messages::response::Response;

use keyval_types::RangeId;

use super::{ReplyLog, SharedReplies, restore};
use crate::exactly_once::overtaken;
use crate::exactly_once::{Attempt, WriteId};
use crate::membership::Membership;

/// What a head does with a numbered command.
#[derive(Debug)]
pub enum Verdict {
    /// The command has not run before.
    Run,
    /// The command has run, may have run, or has been given up. This is its reply.
    Answer(Response),
}

impl ReplyLog {
    #[inline]
    pub fn verdict(
        &mut self,
        id: &WriteId,
        range: RangeId,
        writes: bool,
        membership: &Membership,
        shared: &mut SharedReplies,
    ) -> Verdict {
        match shared.senders.note_id(id) {
            // A sender that still waits for its first attempt has made no other.
            None if id.attempt == Attempt::First => Verdict::Answer(sender_is_dead().into()),
            None => Verdict::Answer(given_up().into()),
            Some(sender) if id.number < sender.low_water => Verdict::Answer(given_up().into()),
            // Only a resend can have run ahead of the first attempt.
            Some(sender) if id.number >= sender.resent_below => Verdict::Run,
            Some(sender) => self.look_up(id, id.number < sender.in_doubt_below, writes, range, membership),
        }
    }

    /// `may_be_overtaken` is whether this store may have seen the command in doubt.
    #[cold]
    fn look_up(
        &mut self,
        id: &WriteId,
        may_be_overtaken: bool,
        writes: bool,
        range: RangeId,
        membership: &Membership,
    ) -> Verdict {
        let lost = || Response::Reply(if writes { reply_lost() } else { overtaken() });
        if let Some(stored) = self.find(&id.sender, id.number) {
            return Verdict::Answer(restore(stored).unwrap_or_else(lost));
        }
        let may_be_evicted = self.is_at_or_below_floor(&id.sender, id.number);
        let may_have_run = match id.attempt {
            Attempt::First => may_be_evicted,
            // A later write may have survived that the read would now see.
            Attempt::Repeat => may_be_evicted && (may_be_overtaken || !writes),
            Attempt::Recall => true,
            Attempt::InDoubt(generation) => may_be_evicted || !membership.has_reply_log_since(range, generation),
        };
        if may_have_run { Verdict::Answer(lost()) } else { Verdict::Run }
    }
}

fn reply_lost() -> Reply {
    Reply::error(
        "UNCERTAIN the reply was lost and the range did not keep it; the command may or may not have been applied",
    )
}

fn sender_is_dead() -> Reply {
    Reply::error("TRYAGAIN this node was declared dead and is about to restart; the command was not applied")
}

fn given_up() -> Reply {
    Reply::error(
        "UNCERTAIN the command arrived after its node had given up on it or was declared dead; it may or may not have been applied",
    )
}
