//! Sends the waiting steps of an attempt to the heads, and enters the results in the logs of their ranges.
//!
//! Many steps go in *waves*, so that no head is busy with them for long. The ranges of a wave share what is left of the limits on
//! changes and results. So the memory of an attempt is bounded over all ranges, although their heads work in parallel.

use std::collections::{BTreeMap, VecDeque};

use keyval_messages::client::Reply;
use keyval_meter as meter;
use keyval_types::RangeId;

use super::log::{Digest, RangeLog};
use crate::commands::cross_range::failure::{Failure, MAX_BYTES, malformed};
use crate::commands::cross_range::protocol::{Plan, RangeStep, StepResult};
use crate::commands::cross_range::ranges::{Ranges, Results, Work};

/// A wave takes no further range once it has this many steps, or this many bytes of them.
const WAVE_STEPS: usize = 4_096;
const WAVE_BYTES: usize = 512 << 10;

/// A range takes no further step in a wave once it has this many bytes of them.
const RANGE_BYTES: usize = 4 << 20;

/// A head holds the changes of a transaction as a draft, as an intent, and in its backlog as both an intent and a write.
pub(super) const COPIES_OF_CHANGES: usize = 4;

/// The limits of an attempt, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct ByteLimits {
    /// For its changes in all ranges.
    pub written: usize,
    /// For the results of one round.
    pub read: usize,
}

/// Why a step that a transaction certainly needs has not run.
#[derive(Debug)]
pub(super) enum Obstacle {
    Refused(Reply),
    TooLarge,
}

/// The steps for one range that have not run yet.
#[derive(Debug, Default)]
struct Queue {
    steps: VecDeque<(Digest, RangeStep)>,
    /// How many of them, at the front, are no guesses.
    certain: usize,
}

pub(super) struct Heads {
    pub logs: BTreeMap<RangeId, RangeLog>,
    /// The bytes of all results so far.
    pub received: usize,
    pub limits: ByteLimits,
    queues: BTreeMap<RangeId, Queue>,
    /// The bytes of the changes in all ranges.
    written: usize,
}

impl Heads {
    pub fn new(limits: ByteLimits) -> Self {
        Self { logs: BTreeMap::new(), received: 0, limits, queues: BTreeMap::new(), written: 0 }
    }

    /// Adds a step to the next [`Heads::send`]. Certain steps precede all guesses.
    pub fn queue(&mut self, range: RangeId, step: (Digest, RangeStep), is_certain: bool) {
        let queue = self.queues.entry(range).or_default();
        queue.steps.push_back(step);
        queue.certain += usize::from(is_certain);
    }

    /// Has the next [`Heads::send`] visit a range, so that its head undoes the steps that are not kept.
    pub fn queue_rewind(&mut self, range: RangeId) {
        self.queues.entry(range).or_default();
    }

    /// Runs all certain steps unless one meets an obstacle, and the guesses as far as the heads have room for them.
    pub fn send(&mut self, ranges: &dyn Ranges) -> Result<Option<Obstacle>, Failure> {
        let (read_until, mut width) = (self.received.saturating_add(self.limits.read), usize::MAX);
        while !self.queues.is_empty() {
            // The limits of a script can be raised beyond what a coordinator may receive at once.
            let reply_room = read_until.saturating_sub(self.received).min(MAX_BYTES);
            // The coordinator frees the requests, outside this meter.
            let (work, work_bytes) = meter::measure(|| self.next_wave(width, reply_room));
            meter::adopt(-work_bytes);
            let queued = self.queued();
            let sent: Vec<(RangeId, usize)> = work.iter().map(|work| (work.range, work.steps.len())).collect();
            let mut replies = ranges.run(work)?.into_iter();
            let written = self.written;
            let mut obstacle = None;
            for &(range, count) in &sent {
                obstacle = obstacle.or(self.enter(range, count, replies.next().ok_or_else(malformed)?)?);
            }
            // The heads' memory counts here, so that concurrent transactions share a limit.
            meter::reserve(COPIES_OF_CHANGES * self.written)?;
            // No step had room in its share of the limits, and no undone guess has made room. So fewer ranges share them next time.
            if obstacle.is_none() && self.queued() == queued && self.written >= written {
                width = sent.len() / 2;
                obstacle = (width == 0).then_some(Obstacle::TooLarge);
            }
            if obstacle.is_some() {
                self.queues.clear();
                return Ok(obstacle);
            }
        }
        Ok(None)
    }

    /// A measure of the queued work, which falls with any progress.
    fn queued(&self) -> usize {
        self.queues.values().map(|queue| 1 + queue.steps.len()).sum()
    }

    fn next_wave(&self, width: usize, reply_room: usize) -> Vec<Work> {
        let (mut work, mut steps, mut bytes) = (Vec::new(), 0, 0);
        for (&range, queue) in self.queues.iter().take(width) {
            if steps >= WAVE_STEPS || bytes >= WAVE_BYTES {
                break;
            }
            let (mut taken, mut own_bytes) = (Vec::new(), 0);
            for (_, step) in queue.steps.iter().take(WAVE_STEPS) {
                if own_bytes >= RANGE_BYTES {
                    break;
                }
                own_bytes += step.bytes();
                taken.push(step.clone());
            }
            (steps, bytes) = (steps + taken.len(), bytes + own_bytes);
            work.push(Work { range, steps: taken, plan: None });
        }
        let (write_room, reply_room) =
            (self.limits.written.saturating_sub(self.written) / work.len(), reply_room / work.len());
        for Work { range, steps, plan } in &mut work {
            let (keep, certain) = (self.logs[range].kept(), self.queues[range].certain.min(steps.len()));
            *plan = Some(Plan { keep, certain, write_room, reply_room });
        }
        work
    }

    /// Takes a head's results for the first `sent` steps of a range's queue.
    fn enter(&mut self, range: RangeId, sent: usize, reply: Results) -> Result<Option<Obstacle>, Failure> {
        let Results { mut results, draft_bytes, allocated } = reply;
        meter::adopt(allocated);
        let (queue, log) = self.queues.get_mut(&range).zip(self.logs.get_mut(&range)).expect("it was sent steps");
        if results.len() > sent {
            return Err(malformed());
        }
        let refusal = results.pop_if(|result| matches!(result, StepResult::Refused(_)));
        let count = results.len();
        self.received += results.iter().map(|result| size_of::<Digest>() + result.bytes()).sum::<usize>();
        self.written = self.written + draft_bytes - std::mem::replace(&mut log.draft_bytes, draft_bytes);
        log.extend(queue.steps.drain(..count).map(|(digest, _)| digest).zip(results));
        queue.certain = queue.certain.saturating_sub(count);
        let is_needed = queue.certain > 0;
        if queue.steps.is_empty() || count < sent && !is_needed {
            self.queues.remove(&range);
        }
        Ok(match refusal {
            Some(StepResult::Refused(error)) if is_needed => Some(Obstacle::Refused(error)),
            _ => None,
        })
    }
}
