//! A client that takes a backup by the protocol of `keyval ctl backup` (`backup::copying` in keyval-tools).
//!
//! It copies every range with `MESH FOLLOW`, pauses client writes, and asks all heads twice for their stamps. If all report the same
//! pause both times, the stamps are a *cut*. It then resumes writes, and fetches each range's changes up to the cut. `MESH STAMPS` also
//! reveals the ranges that were created meanwhile.
//!
//! It polls less often than the tool and gives up sooner, which keeps a run cheap.

use std::time::Duration;

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::Reply;
use keyval_messages::follow::{FollowPosition, FollowReply, HeadPosition, follow_command};
use keyval_types::{RangeId, Stamp};
use keyval_wire::codec;

use crate::client::backup_log::BackupLog;
use crate::clock::Time;
use crate::world::RequestOutcome;

/// The pause of client writes expires after this many milliseconds.
pub(crate) const PAUSE_MS: u64 = 1000;

/// How long all heads may take to confirm the pause.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(800);

/// The time between two checks whether the node has learned of the pause.
const PAUSE_POLL: Duration = Duration::from_millis(2);

/// The time before the heads are asked again, if they have not all reported the pause.
const STAMPS_POLL: Duration = Duration::from_millis(40);

const RETRY_PAUSE: Duration = Duration::from_millis(300);

const PAGES_PER_REQUEST: usize = 8;

/// The backup gives up after this many failed cuts, after this time, or after this many requests to heads.
const MAX_CUT_ATTEMPTS: u32 = 4;
const MAX_DURATION: Duration = Duration::from_secs(20);
const MAX_REQUESTS: usize = 3000;

/// What the client does next.
#[derive(Debug)]
pub(crate) enum Action {
    /// Sends a pipeline.
    Send(Vec<Vec<Bytes>>),
    /// Sends `MESH PAUSE`.
    Pause,
    /// Sends `MESH RESUME BRIEF`.
    Resume,
    Wait(Duration),
    /// The copies are exact as of a cut.
    Finish,
    GiveUp,
}

#[derive(Debug)]
enum Stage {
    /// Fetches the keys of the ranges that lack some.
    Copying,
    /// Fetches the new writes of all ranges.
    Polling,
    /// Asks for the stamps before the pause, to find new ranges and ranges without a head.
    Probing,
    Pausing,
    /// Waits until the node knows of the pause. Its dictionary then has every range that can hold a key.
    Learning,
    /// Asks for the stamps. Holds the pause that all heads have reported the last time.
    Confirming(Option<(u64, u64)>),
    /// Holds the cut, if there is one.
    Resuming(Option<Vec<Stamp>>),
    /// Fetches the writes up to this cut.
    Completing(Vec<Stamp>),
}

#[derive(Debug, Default)]
struct RangeCopy {
    keyspace: Keyspace,
    position: Option<FollowPosition>,
}

impl RangeCopy {
    /// The last write of a copy that has all keys.
    fn stamp(&self) -> Option<Stamp> {
        self.position.as_ref().filter(|position| position.after.is_none()).map(|position| position.applied)
    }

    fn apply(&mut self, reply: FollowReply) {
        if reply.anew {
            self.keyspace = Keyspace::new();
        }
        reply.changes.iter().for_each(|change| self.keyspace.apply(change));
        self.position = Some(reply.place);
    }
}

/// One backup. [`Backup::receive`] must get the outcomes of each request before the next call of [`Backup::next_action`].
#[derive(Debug)]
pub(crate) struct Backup {
    /// By range.
    copies: Vec<RangeCopy>,
    stage: Stage,
    /// The range of each `MESH FOLLOW` in flight.
    followed: Vec<usize>,
    started: Time,
    /// When the last `MESH PAUSE` was sent.
    paused: Time,
    failed_cuts: u32,
    requests: usize,
}

impl Backup {
    /// Starts a backup of a mesh with at least this many ranges.
    pub fn new(ranges: usize, now: Time) -> Self {
        Self {
            copies: (0..ranges).map(|_| RangeCopy::default()).collect(),
            stage: Stage::Copying,
            followed: Vec::new(),
            started: now,
            paused: now,
            failed_cuts: 0,
            requests: 0,
        }
    }

    pub fn keyspaces(&self) -> impl Iterator<Item = (RangeId, &Keyspace)> {
        self.copies.iter().enumerate().map(|(range, copy)| (RangeId(range as u16), &copy.keyspace))
    }

    /// Goes on from a backup that has finished.
    pub fn to_log(&self) -> BackupLog {
        BackupLog::new(
            self.copies.iter().map(|copy| (copy.keyspace.clone(), copy.stamp().expect("the copy is complete"))),
        )
    }

    /// Whether the next action is to pause client writes.
    pub fn is_about_to_pause(&self) -> bool {
        matches!(self.stage, Stage::Pausing)
    }

    /// `node_knows_pause` tells whether `MESH STATUS` on the client's node would report paused writes.
    pub fn next_action(&mut self, now: Time, node_knows_pause: bool) -> Action {
        let is_exhausted =
            self.failed_cuts >= MAX_CUT_ATTEMPTS || self.requests > MAX_REQUESTS || now > self.started + MAX_DURATION;
        match &self.stage {
            Stage::Resuming(_) => Action::Resume,
            Stage::Learning | Stage::Confirming(_) if now >= self.paused + CONFIRM_TIMEOUT => {
                self.stage = Stage::Resuming(None);
                Action::Resume
            }
            Stage::Learning if !node_knows_pause => Action::Wait(PAUSE_POLL),
            Stage::Learning => {
                self.stage = Stage::Confirming(None);
                self.ask_heads()
            }
            Stage::Confirming(_) => self.ask_heads(),
            _ if is_exhausted => Action::GiveUp,
            Stage::Copying => self.copy(),
            Stage::Polling => self.follow((0..self.copies.len()).collect(), None),
            Stage::Probing => self.ask_heads(),
            Stage::Pausing => {
                self.paused = now;
                Action::Pause
            }
            Stage::Completing(cut) => {
                let cut = cut.clone();
                self.complete(&cut)
            }
        }
    }

    /// Handles the outcomes of a request, one for each command. Returns how long the client then waits.
    pub fn receive(&mut self, outcomes: &[RequestOutcome]) -> Duration {
        match &mut self.stage {
            Stage::Copying | Stage::Polling | Stage::Completing(_) => return self.on_changes(outcomes),
            Stage::Probing => match self.read_heads(&outcomes[0]) {
                None => return self.retry(),
                Some(_) if self.has_all_keys() => self.stage = Stage::Pausing,
                Some(_) => self.stage = Stage::Copying,
            },
            Stage::Pausing if matches!(outcomes[0], RequestOutcome::Ordered(Ok(_))) => self.stage = Stage::Learning,
            // The pause may have taken effect despite the error.
            Stage::Pausing => self.stage = Stage::Resuming(None),
            Stage::Confirming(before) => {
                let before = *before;
                return self.confirm(before, &outcomes[0]);
            }
            // If the order is lost, the cut stays valid and the pause expires by itself.
            Stage::Resuming(cut) => match cut.take() {
                Some(cut) => self.stage = Stage::Completing(cut),
                None => return self.retry(),
            },
            Stage::Learning => unreachable!("no request is in flight"),
        }
        Duration::ZERO
    }

    fn has_all_keys(&self) -> bool {
        self.copies.iter().all(|copy| copy.stamp().is_some())
    }

    fn copy(&mut self) -> Action {
        let left = (0..self.copies.len()).filter(|range| self.copies[*range].stamp().is_none());
        let ranges = left.take(PAGES_PER_REQUEST).collect();
        self.follow(ranges, None)
    }

    fn complete(&mut self, cut: &[Stamp]) -> Action {
        let stamps = || self.copies.iter().map(RangeCopy::stamp).zip(cut.iter().copied());
        if stamps().any(|(copied, wanted)| copied.is_none_or(|copied| copied > wanted)) {
            return Action::Wait(self.retry());
        }
        let missing = stamps().enumerate().filter(|(_, (copied, wanted))| *copied != Some(*wanted));
        let ranges: Vec<usize> = missing.map(|(range, _)| range).collect();
        if ranges.is_empty() { Action::Finish } else { self.follow(ranges, Some(cut)) }
    }

    fn follow(&mut self, ranges: Vec<usize>, cut: Option<&[Stamp]>) -> Action {
        let command = |range: usize| {
            let last = cut.map(|cut| cut[range].sequence);
            follow_command(RangeId(range as u16), self.copies[range].position.as_ref(), last)
        };
        let commands = ranges.iter().copied().map(command).collect();
        self.requests += ranges.len();
        self.followed = ranges;
        Action::Send(commands)
    }

    fn on_changes(&mut self, outcomes: &[RequestOutcome]) -> Duration {
        let (mut has_reply, mut has_restarted) = (false, false);
        for (range, outcome) in std::mem::take(&mut self.followed).into_iter().zip(outcomes) {
            let RequestOutcome::Reply(Reply::Bulk(bytes)) = outcome else { continue };
            let reply: FollowReply = codec::decode(bytes).expect("a head sends valid changes");
            (has_reply, has_restarted) = (true, has_restarted || reply.anew);
            self.copies[range].apply(reply);
        }
        match self.stage {
            Stage::Completing(_) if has_restarted => return self.retry(),
            Stage::Completing(_) => {}
            _ if !self.has_all_keys() => self.stage = Stage::Copying,
            Stage::Copying => self.stage = Stage::Polling,
            _ => self.stage = Stage::Probing,
        }
        if has_reply { Duration::ZERO } else { RETRY_PAUSE }
    }

    fn ask_heads(&mut self) -> Action {
        self.requests += self.copies.len();
        Action::Send(vec![vec!["MESH".into(), "STAMPS".into()]])
    }

    /// Reads the reply to `MESH STAMPS`, and adds the ranges that it reveals. None unless it covers every known range.
    fn read_heads(&mut self, outcome: &RequestOutcome) -> Option<Vec<HeadPosition>> {
        let RequestOutcome::Reply(Reply::Array(heads)) = outcome else { return None };
        self.copies.resize_with(heads.len().max(self.copies.len()), RangeCopy::default);
        let decode = |head: &Reply| -> HeadPosition {
            let Reply::Bulk(bytes) = head else { panic!("MESH STAMPS returned {head:?}") };
            codec::decode(bytes).expect("a head sends a valid position")
        };
        (heads.len() == self.copies.len()).then(|| heads.iter().map(decode).collect())
    }

    fn confirm(&mut self, before: Option<(u64, u64)>, outcome: &RequestOutcome) -> Duration {
        let heads = self.read_heads(outcome).unwrap_or_default();
        let pause = heads.first().and_then(|head| head.paused);
        let paused = pause.filter(|_| heads.iter().all(|head| head.paused == pause));
        self.stage = match paused.is_some() && paused == before {
            true => Stage::Resuming(Some(heads.iter().map(|head| head.applied).collect())),
            false => Stage::Confirming(paused),
        };
        if paused.is_some() { Duration::ZERO } else { STAMPS_POLL }
    }

    /// Starts another attempt at a cut, with the copies so far. Returns the pause before it.
    fn retry(&mut self) -> Duration {
        self.failed_cuts += 1;
        self.stage = if self.has_all_keys() { Stage::Polling } else { Stage::Copying };
        RETRY_PAUSE * self.failed_cuts
    }
}
