//! Serves `MESH FOLLOW`, with which a backup client (the *follower*) copies a range while other clients keep writing.
//!
//! As for a joiner, the keys are sent a chunk at a time in keyspace order, each chunk preceded by the writes since the previous one. After
//! each reply, the follower's copy is exact at one stamp for all keys up to some key. The head keeps its backlog for the
//! follower. The follower sends its own position, so a new head can continue. If the backlog does not reach back that far, the copy restarts.
//! That is likelier after a change of head, because only a head that is being followed keeps a longer backlog.
//!
//! A follower of an older release gets its records through a [`Downgrade`], which can complete a
//! reply only from the present keyspace. But a backup asks for the writes up to its cut when they
//! have resumed. So the head prepares that completion during the pause, when it reports its stamp.
//!
//! These replies are reads: they need the head's leases, and wait until every write that they reflect is clean.

use bytes::Bytes;

use crate::chain::context::Context;
use keyval_engine::commands::errors;
use keyval_engine::keyspace::readers::{self, Downgrade, Unsupported};
use keyval_engine::keyspace::{Keyspace, RecordKey};
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_messages::collections::dropped_by;
use keyval_messages::follow::{FollowPosition, FollowReply, HeadPosition};
use keyval_replication::{OlderFollower, Replication};
use keyval_resp::integer;
use keyval_types::{Epoch, FeatureLevel, RangeId, Sequence, Stamp};
use keyval_wire::codec;

/// The approximate size of a change in a reply, on top of its key and value.
const CHANGE_BYTES: usize = 10;

/// The reply to `MESH STAMPS`.
pub(super) fn stamps_reply(
    replication: &mut Replication,
    (range, keyspace): (RangeId, &Keyspace),
    ctx: &Context,
) -> Reply {
    let paused = ctx.shared.env.mesh.paused().map(|pause| (pause.since_ms, pause.by.0));
    let applied = replication.log().last_write_to(range);
    if paused.is_some() {
        for mut follower in replication.followers().older(ctx.instant()).take_all(range) {
            let is_prepared = follower.at_cut.as_ref().is_some_and(|(stamp, _)| *stamp == applied);
            if follower.may_take_cut(ctx.instant()) && !is_prepared {
                let source = Source { replication, range, keyspace, level: follower.level };
                follower.at_cut = source.completion_after(follower.position.applied).map(|changes| (applied, changes));
            }
            replication.followers().older(ctx.instant()).add(range, follower);
        }
    }
    Reply::bulk(codec::encode(&HeadPosition { applied, paused }))
}

/// The reply to `MESH FOLLOW range options...`.
pub(super) fn follow_reply(
    replication: &mut Replication,
    (range, keyspace): (RangeId, &Keyspace),
    words: &[Bytes],
    ctx: &Context,
) -> Reply {
    let (place, last) = match parse_options(&words[3..]) {
        Ok(options) => options,
        Err(refusal) => return refusal,
    };
    let level = readers::level_at_head(&words[2]);
    replication.followers().keep_writes(ctx.instant());
    replication.note_follower_behind(ctx.instant());
    if level < FeatureLevel::WHOLE_COLLECTIONS {
        replication.followers().avoid_drops(ctx.instant());
    }
    let is_older = readers::is_older(level);
    let known = match &place {
        Some(place) if is_older => replication.followers().older(ctx.instant()).take(range, level, place),
        _ => None,
    };
    let source = Source { replication, range, keyspace, level };
    let place = place.filter(|place| source.replication.log().has_writes_after(range, place.applied));
    // A head of release 0.4.0 may have sent this follower tombstones or logs, which would go stale.
    let place = place.filter(|place| !is_older || known.is_some() || !source.had_deferred_records(place.applied));
    let at_cut = known.and_then(|follower| follower.at_cut);
    let reply = match source.reply(place, last, at_cut.as_ref(), ctx.shared.env.limits.chunk_bytes) {
        Ok(reply) => reply,
        Err(unsupported) => return Reply::error(unsupported.to_string()),
    };
    if is_older {
        let at_cut = at_cut.filter(|(stamp, _)| stamp.sequence > reply.place.applied.sequence);
        let follower = OlderFollower { level, position: reply.place.clone(), last_seen: ctx.instant(), at_cut };
        replication.followers().older(ctx.instant()).add(range, follower);
    }
    readers::encode_page(reply, level)
}

/// A range, as a follower of some feature level sees it.
struct Source<'a> {
    replication: &'a Replication,
    range: RangeId,
    keyspace: &'a Keyspace,
    level: FeatureLevel,
}

impl Source<'_> {
    /// The backlog must reach `place`. Without one, the copy starts.
    fn reply(
        &self,
        place: Option<FollowPosition>,
        last: Sequence,
        at_cut: Option<&(Stamp, Vec<Change>)>,
        limit: usize,
    ) -> Result<FollowReply, Unsupported> {
        let continued = match place {
            Some(place) => self.next_writes(place, last, at_cut, limit)?,
            None => None,
        };
        match continued {
            // Keys are read as of the last write, so all earlier writes must be sent first.
            Some(reply) if reply.place.after.is_some() && reply.behind == 0 => self.with_keys(reply, limit),
            Some(reply) => Ok(reply),
            None => {
                let applied = self.replication.log().last_write_to(self.range);
                let place = FollowPosition { applied, after: None, in_elements: false };
                self.with_keys(FollowReply { anew: true, changes: Vec::new(), place, behind: 0 }, limit)
            }
        }
    }

    /// None if the writes cannot be rewritten for the follower, so that its copy must restart.
    fn next_writes(
        &self,
        place: FollowPosition,
        last: Sequence,
        at_cut: Option<&(Stamp, Vec<Change>)>,
        limit: usize,
    ) -> Result<Option<FollowReply>, Unsupported> {
        let newest = self.replication.log().last_write_to(self.range);
        let mut writes = self.replication.log().writes_after(self.range, place.applied).peekable();
        let mut downgrade = Downgrade::new(self.keyspace, self.level);
        let mut applied = place.applied;
        let mut changes = Vec::new();
        let mut bytes = 0;
        // A reply that needs a completion cannot end early. The backlog bounds its size.
        while let Some((stamp, write)) =
            writes.next_if(|(stamp, _)| stamp.sequence <= last && (bytes < limit || downgrade.needs_completion()))
        {
            applied = stamp;
            for change in write.changes() {
                // An earlier head did not know of this follower. The dropped elements are gone.
                if self.level < FeatureLevel::WHOLE_COLLECTIONS && dropped_by(change).is_some() {
                    return Ok(None);
                }
                bytes += CHANGE_BYTES + change.data_bytes();
                if downgrade.admit(change)? {
                    changes.push(change.to_change());
                }
            }
        }
        let is_current = writes.peek().is_none();
        // Two heads may know the same state of a range by different stamps, if one of them has loaded it.
        if is_current && newest.sequence <= last {
            applied = newest;
        }
        if downgrade.needs_completion() {
            let completion = match at_cut {
                Some((stamp, prepared)) if *stamp == applied => Some(prepared.clone()),
                _ if is_current => downgrade.completion(),
                _ => None,
            };
            let Some(completion) = completion else { return Ok(None) };
            changes.extend(completion);
        }
        let behind = newest.sequence.0.saturating_sub(applied.sequence.0);
        Ok(Some(FollowReply { anew: false, changes, place: FollowPosition { applied, ..place }, behind }))
    }

    /// Adds the next chunk of keys or collection elements to a reply, and advances its position.
    fn with_keys(&self, mut reply: FollowReply, limit: usize) -> Result<FollowReply, Unsupported> {
        let after = reply.place.after.take().map(|key| RecordKey { key, is_element: reply.place.in_elements });
        let page = Downgrade::new(self.keyspace, self.level).page(after.as_ref(), limit)?;
        reply.place.in_elements = page.end.as_ref().is_some_and(|end| end.is_element);
        reply.place.after = page.end.map(|end| end.key);
        reply.changes.extend(page.changes);
        Ok(reply)
    }

    /// The completion of all writes after this one, if they can have one.
    fn completion_after(&self, previous: Stamp) -> Option<Vec<Change>> {
        if !self.replication.log().has_writes_after(self.range, previous) {
            return None;
        }
        let mut downgrade = Downgrade::new(self.keyspace, self.level);
        for change in self.replication.log().writes_after(self.range, previous).flat_map(|(_, write)| write.changes()) {
            downgrade.admit(change).ok()?;
        }
        downgrade.completion()
    }

    /// Whether the range has had a tombstone or a Bloom filter's log at any time since this write.
    fn had_deferred_records(&self, since: Stamp) -> bool {
        let mut changes = self.replication.log().writes_after(self.range, since).flat_map(|(_, write)| write.changes());
        self.keyspace.has_deferred_records() || changes.any(readers::changes_deferred_record)
    }
}

/// Parses the arguments of `MESH FOLLOW` after the range: the backup's position if its copy has started, and the last write it wants.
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
