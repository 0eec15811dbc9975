//! Runs `MGET`, `EXISTS` and `TOUCH` over several ranges as one atomic read, in one round trip and without locks.
//!
//! Each head replies with its part and with the *age* of the keys: how long they had been unchanged. If every age exceeds the time
//! from sending the requests to that reply, all values were current when the requests were sent (guard T16 in docs/internals/protocol.md).
//! Otherwise the read is tried again, and runs as a transaction if its keys keep changing. So does a read of keys that are moving
//! to another range.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_engine::commands::cross_range::{Failure, SplitCommand};
use keyval_engine::commands::{Args, Call, Route, arg_list};
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use keyval_types::Instant;

use super::Coordinator;
use super::links::Purpose;
use super::pipeline::Origin;
use crate::chain::split_aged_reply;

/// A key that was written just before the first try is old enough by the third, unless the round trips keep getting longer.
const MAX_TRIES: u32 = 8;

pub(super) type Snapshots = BTreeMap<u64, Snapshot>;

/// One try of the consecutive reads of a pipeline.
#[derive(Debug)]
pub(super) struct Snapshot {
    reads: Vec<(Origin, RangeRequest)>,
    /// For each read, how to join the replies to its parts, and their number.
    splits: Vec<(SplitCommand, usize)>,
    /// The replies to the parts of all reads.
    replies: Vec<Reply>,
    outstanding: usize,
    sent: Instant,
    /// The lowest age among the replies that were too young.
    youngest: Option<Duration>,
    /// Whether a head has answered that the keys are moving.
    is_relocated: bool,
    history: History,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    tries: u32,
    /// The lowest age in the last try.
    youngest: Option<Duration>,
}

/// Whether a request for a spanning range can run as a snapshot.
pub(super) fn is_snapshot(request: &RangeRequest) -> bool {
    let is_split = |call: Call<'_>| matches!(call.command.work.route, Route::Split(_));
    !request.write && Call::new(Args(&arg_list(&request.words))).is_some_and(is_split)
}

impl Coordinator {
    pub(super) fn start_snapshot(&mut self, reads: Vec<(Origin, RangeRequest)>, history: History) {
        if reads.iter().any(|(_, request)| self.has_moving_key(request)) {
            return self.begin_all(reads);
        }
        let (mut splits, mut requests) = (Vec::new(), Vec::new());
        for (_, request) in &reads {
            let map = self.links.locator(request.range);
            let (split, parts) =
                SplitCommand::new(&request.words, |key| map.range_of(key)).expect("such a read has only keys");
            splits.push((split, parts.len()));
            requests.extend(parts.into_iter().map(|(range, part)| RangeRequest {
                is_no_touch: request.is_no_touch,
                ..RangeRequest::new(range, RangeOperation::Aged { is_first: history.tries == 0 }, part.into(), false)
            }));
        }
        let (number, session, outstanding) = (self.links.next_number(), reads[0].1.session, requests.len());
        let (replies, sent) = (vec![Reply::Null; outstanding], self.links.now.instant);
        self.snapshots.insert(
            number,
            Snapshot { reads, splits, replies, outstanding, sent, youngest: None, is_relocated: false, history },
        );
        self.links.submit_as(session, Purpose::Snapshot(number), requests);
    }

    fn has_moving_key(&self, read: &RangeRequest) -> bool {
        let map = self.links.locator(read.range);
        map.is_moving() && read.words[1..].iter().any(|key| map.place_of(key).source.is_some())
    }

    pub(super) fn on_snapshot_reply(&mut self, number: u64, place: u32, reply: Response) {
        let snapshot = self.snapshots.get_mut(&number).expect("a snapshot outlives its requests");
        snapshot.is_relocated |= reply.is(Rejection::Relocated);
        let (age, reply) = split_aged_reply(reply.into_reply());
        // The head's clock may run fast, and this node's may run slow.
        let (timing, elapsed) = (self.links.timing(), self.links.now.instant.since(snapshot.sent));
        let is_young = |age: &Duration| *age <= timing.for_grantor(timing.for_grantor(elapsed));
        let young = age.filter(is_young).filter(|_| !planted::is(Bug::SnapshotUnchecked));
        snapshot.youngest = snapshot.youngest.into_iter().chain(young).min();
        snapshot.replies[place as usize] = reply;
        snapshot.outstanding -= 1;
        if snapshot.outstanding == 0 {
            let snapshot = self.snapshots.remove(&number).expect("it exists");
            self.finish_snapshot(snapshot);
        }
    }

    fn finish_snapshot(&mut self, Snapshot { reads, splits, replies, youngest, is_relocated, history, .. }: Snapshot) {
        let has_failed = replies.iter().any(|reply| matches!(reply, Reply::Error(_)));
        let tries = history.tries + 1;
        match youngest {
            _ if is_relocated => self.begin_all(reads),
            // The keys have aged since the last try, so they may not have been written again.
            Some(_) if !has_failed && tries < MAX_TRIES && youngest > history.youngest => {
                self.start_snapshot(reads, History { tries, youngest });
            }
            Some(_) => self.begin_all(reads),
            None => {
                let mut replies = replies.into_iter();
                for ((origin, _), (split, count)) in reads.into_iter().zip(splits) {
                    match split.join(replies.by_ref().take(count).collect()) {
                        Ok(reply) | Err(Failure::Refused(reply) | Failure::Retry(reply)) => {
                            self.complete(origin, reply)
                        }
                        Err(Failure::Abandoned) => unreachable!("joining replies waits for nothing"),
                    }
                }
            }
        }
    }
}
