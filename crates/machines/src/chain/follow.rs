//! Serves `MESH FOLLOW`, with which a backup client (the *follower*) copies a range while other clients keep writing.
//!
//! As for a joiner, the keys are sent a chunk at a time in keyspace order, each chunk preceded by the writes since the previous one. After
//! each reply, the follower's copy is exact at one stamp for all keys up to some key. The head keeps no state for the follower except its
//! backlog. The follower sends its own position, so a new head can continue. If the backlog does not reach back that far, the copy restarts.
//! That is likelier after a change of head, because only a head that is being followed keeps a longer backlog.
//!
//! These replies are reads: they need the head's leases, and wait until every write that they reflect is clean (`write`).

use std::time::Duration;

use bytes::Bytes;

use crate::chain::{Context, RangeReplica};
use keyval_engine::commands::errors;
use keyval_engine::keyspace::RecordKey;
use keyval_messages::chain::ChangeRef;
use keyval_messages::client::Reply;
use keyval_messages::follow::{FollowPosition, FollowReply, HeadPosition};
use keyval_messages::pool::Pool;
use keyval_resp::integer;
use keyval_types::{Epoch, Sequence, Stamp};
use keyval_wire::codec;

/// How long after a backup's last `MESH FOLLOW` the head keeps recent writes for it, even if the range has no other replica.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(60);

impl RangeReplica {
    /// The reply to `MESH STAMPS`.
    pub(super) fn stamps_reply(&self, ctx: &Context) -> Reply {
        let paused = ctx.shared.mesh.paused().map(|pause| (pause.since_ms, pause.by.0));
        Reply::bulk(codec::encode(&HeadPosition { applied: self.applied, paused }))
    }

    /// The reply to `MESH FOLLOW slot options...`.
    pub(super) fn follow_reply(&mut self, words: &[Bytes], ctx: &Context) -> Reply {
        parse_options(&words[3..]).map_or_else(
            |refusal| refusal,
            |(place, last)| {
                self.remember_for_follower(ctx);
                Reply::bulk(codec::encode(&self.followed(place, last, ctx.shared.limits.chunk_bytes)))
            },
        )
    }

    fn followed(&self, place: Option<FollowPosition>, last: Sequence, limit: usize) -> FollowReply {
        let Some(place) = place.filter(|place| self.backlog.knows(place.applied)) else {
            let place = FollowPosition { applied: self.applied, after: None, in_elements: false };
            return self.with_keys(FollowReply { anew: true, changes: Vec::new(), place, behind: 0 }, limit);
        };
        let run = self.backlog.batch_after(place.applied, limit, &mut Pool::new(0));
        let (mut applied, mut changes) = (place.applied, Vec::new());
        for (stamp, write) in run.writes.iter_after(place.applied).take_while(|(stamp, _)| stamp.sequence <= last) {
            applied = stamp;
            changes.extend(write.changes().map(ChangeRef::to_change));
        }
        let behind = self.applied.sequence.0 - applied.sequence.0;
        let sends_keys = place.after.is_some() && behind == 0;
        let reply = FollowReply { anew: false, changes, place: FollowPosition { applied, ..place }, behind };
        // Keys are read as of the last write, so all earlier writes must be sent first.
        if sends_keys { self.with_keys(reply, limit) } else { reply }
    }

    /// Adds the next chunk of keys or collection elements to a reply, and advances its position.
    fn with_keys(&self, mut reply: FollowReply, limit: usize) -> FollowReply {
        let after = reply.place.after.take().map(|key| RecordKey { key, is_element: reply.place.in_elements });
        let records = self.keyspace.records(after.as_ref(), limit);
        let last = records.last_key().filter(|_| !records.is_last);
        reply.place.in_elements = last.as_ref().is_some_and(|last| last.is_element);
        reply.place.after = last.map(|last| last.key);
        reply.changes.extend(records.changes);
        reply
    }

    /// Whether no other node has, had or is loading a copy, and no backup is reading the range.
    pub(super) fn is_sole(&self) -> bool {
        self.chain.holders.len() == 1 && self.chain.former.is_empty() && self.followed_until.is_none()
    }

    /// Keeps recent writes for a backup client for `FOLLOWER_TIMEOUT`, even if there is no other replica.
    pub(super) fn remember_for_follower(&mut self, ctx: &Context) {
        self.followed_until = Some(ctx.instant() + FOLLOWER_TIMEOUT);
        self.sole = false;
    }

    /// Stops keeping recent writes for a backup client that has timed out.
    pub(super) fn forget_follower(&mut self, ctx: &Context) {
        if self.followed_until.is_some_and(|until| ctx.instant() >= until) {
            (self.followed_until, self.mirrored) = (None, None);
            self.sole = self.is_sole();
        }
    }
}

/// Parses the arguments of `MESH FOLLOW` after the slot: the backup's position if its copy has started, and the last write it wants.
fn parse_options(words: &[Bytes]) -> Result<(Option<FollowPosition>, Sequence), Reply> {
    let number = |word: &[u8]| integer(word).and_then(|number| u64::try_from(number).ok());
    let number = |word: &[u8]| number(word).ok_or_else(errors::not_an_integer);
    let every = Sequence(u64::MAX);
    let [epoch, sequence, rest @ ..] = words else {
        return if words.is_empty() { Ok((None, every)) } else { Err(errors::syntax()) };
    };
    let applied = Stamp { epoch: Epoch(number(epoch)?), sequence: Sequence(number(sequence)?) };
    let in_elements = rest.first().is_some_and(|option| option.eq_ignore_ascii_case(b"afterelement"));
    let (after, last) = match rest {
        [] => (None, every),
        [word, key] if in_elements || word.eq_ignore_ascii_case(b"after") => (Some(key.clone()), every),
        [word, last] if word.eq_ignore_ascii_case(b"until") => (None, Sequence(number(last)?)),
        _ => return Err(errors::syntax()),
    };
    Ok((Some(FollowPosition { applied, after, in_elements }), last))
}
