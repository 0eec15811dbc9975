//! A range told to somebody outside of its chain, who copies it while clients go on: for backups.
//!
//! It is told like a joiner is: the keys a chunk at a time, in the order of the keyspace, and before each chunk what was
//! written since the one before. So each answer leaves the asker with a copy that is right at one stamp for all keys up to one of
//! them. Nothing is kept here for the asker but recent writes, which any head has: it says itself how far it has come, and
//! whoever heads the range by then goes on. If recent writes do not reach back that far, its copy begins anew: a head that was asked
//! keeps more of them than the next one has.
//!
//! These answers are reads: they are given under the leases of the head, and when all that they tell of is clean (`write`).

use std::time::Duration;

use bytes::Bytes;

use crate::chain::{Context, RangeReplica};
use keyval_engine::commands::errors;
use keyval_engine::keyspace::RecordKey;
use keyval_engine::resp::integer;
use keyval_messages::chain::ChangeRef;
use keyval_messages::client::Reply;
use keyval_messages::follow::{Followed, Headed, Place};
use keyval_messages::pool::Pool;
use keyval_types::{Epoch, Sequence, Stamp};
use keyval_wire::codec;

/// How long after an answer a head without other members goes on remembering writes, which it does for nobody else.
const PATIENCE: Duration = Duration::from_secs(60);

impl RangeReplica {
    /// The reply to `MESH STAMPS` or `MESH FOLLOW`. None for any other command.
    pub(super) fn tell_follower(&mut self, words: &[Bytes], ctx: &Context) -> Option<Reply> {
        let is = |index: usize, name: &[u8]| words.get(index).is_some_and(|word| word.eq_ignore_ascii_case(name));
        if is(0, b"mesh") && is(1, b"stamps") {
            let paused = ctx.around.paused.map(|pause| (pause.since_ms, pause.by.0));
            return Some(Reply::bulk(codec::encode(&Headed { applied: self.applied, paused })));
        }
        let options = words.get(3..).filter(|_| is(0, b"mesh") && is(1, b"follow"))?;
        Some(read(options).map_or_else(
            |refusal| refusal,
            |(place, last)| {
                self.remember_for_follower(ctx);
                Reply::bulk(codec::encode(&self.followed(place, last, ctx.around.limits.chunk_bytes)))
            },
        ))
    }

    fn followed(&self, place: Option<Place>, last: Sequence, limit: usize) -> Followed {
        let Some(place) = place.filter(|place| self.backlog.knows(place.applied)) else {
            let place = Place { applied: self.applied, after: None, in_elements: false };
            return self.with_keys(Followed { anew: true, changes: Vec::new(), place, behind: 0 }, limit);
        };
        let run = self.backlog.batch_after(place.applied, limit, &mut Pool::new(0));
        let (mut applied, mut changes) = (place.applied, Vec::new());
        for (stamp, write) in run.writes.behind(place.applied).take_while(|(stamp, _)| stamp.sequence <= last) {
            applied = stamp;
            changes.extend(write.changes().map(ChangeRef::to_change));
        }
        let behind = self.applied.sequence.0 - applied.sequence.0;
        let goes_on = place.after.is_some() && behind == 0;
        let told = Followed { anew: false, changes, place: Place { applied, ..place }, behind };
        // Keys are as of the last write: all before it has to be told first.
        if goes_on { self.with_keys(told, limit) } else { told }
    }

    /// Adds the next records.
    fn with_keys(&self, mut told: Followed, limit: usize) -> Followed {
        let after = told.place.after.take().map(|key| RecordKey { key, is_element: told.place.in_elements });
        let records = self.keyspace.records(after.as_ref(), limit);
        let last = records.last_key().filter(|_| !records.is_last);
        told.place.in_elements = last.as_ref().is_some_and(|last| last.is_element);
        told.place.after = last.map(|last| last.key);
        told.changes.extend(records.changes);
        told
    }

    /// Whether nobody else has or had a copy, or makes one.
    pub(super) fn is_sole(&self) -> bool {
        self.chain.holders.len() == 1 && self.chain.former.is_empty() && self.followed_until.is_none()
    }

    /// From here on writes are kept for a while, also where there is no other member who could ask for them.
    fn remember_for_follower(&mut self, ctx: &Context) {
        self.followed_until = Some(ctx.instant() + PATIENCE);
        self.sole = false;
    }

    /// Nobody has asked for long.
    pub(super) fn forget_follower(&mut self, ctx: &Context) {
        if self.followed_until.is_some_and(|until| ctx.instant() >= until) {
            self.followed_until = None;
            self.sole = self.is_sole();
        }
    }
}

/// What follows the slot in the words of `MESH FOLLOW`: how far the asker has come, if its copy has begun, and the last write
/// that it wants.
fn read(words: &[Bytes]) -> Result<(Option<Place>, Sequence), Reply> {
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
    Ok((Some(Place { applied, after, in_elements }), last))
}
