//! Limits how many keys reads across shards, such as `MGET`, may ask for at a time.
//!
//! A coordinator holds the values of a read until all its parts have arrived, and learns their size
//! only then. So it estimates the size of a value from the last reads, and lets further reads wait
//! while the running ones are expected to fill the window.
//!
//! While a head is unreachable, each window of reads would wait for it in turn. So once a read has
//! given up on a head, the reads that need it too, and have waited for long, get the same error.

use std::collections::VecDeque;

use keyval_engine::commands::{Args, Call, arg_list};
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Response;
use keyval_types::Instant;

use super::pipeline::Group;

const WINDOW_BYTES: usize = 4 << 20;

/// The estimate for a value before any has been read.
const FIRST_VALUE_BYTES: usize = 4 << 10;
/// The estimate stays above this, because large values may follow small ones at any time.
const LEAST_VALUE_BYTES: usize = 512;

#[derive(Debug)]
pub(super) struct ReadWindow {
    /// The number of keys of the running reads.
    keys: usize,
    value_bytes: usize,
    /// Each with the time of its arrival.
    waiting: VecDeque<(Instant, Group)>,
    /// Whether the waiting reads are being started. One that ends at once must not start the next.
    pub is_starting: bool,
}

impl Default for ReadWindow {
    fn default() -> Self {
        Self { keys: 0, value_bytes: FIRST_VALUE_BYTES, waiting: VecDeque::new(), is_starting: false }
    }
}

/// The part of the window that one group of reads takes, and what its replies have shown so far.
#[derive(Debug)]
pub(super) struct Reservation {
    keys: usize,
    reply_bytes: usize,
}

impl Reservation {
    pub fn on_reply(&mut self, response: &Response) {
        if let Response::Reply(reply) = response {
            self.reply_bytes += reply.bulk_bytes();
        }
    }
}

fn key_count(request: &RangeRequest) -> usize {
    Call::new(Args(&arg_list(&request.words))).map_or(0, |call| call.keys().count())
}

impl ReadWindow {
    fn is_full(&self) -> bool {
        self.keys.saturating_mul(self.value_bytes) >= WINDOW_BYTES
    }

    /// Returns the reads if they may start now, and otherwise queues them.
    pub fn admit(&mut self, now: Instant, reads: Group) -> Option<Group> {
        if self.waiting.is_empty() && !self.is_full() {
            return Some(reads);
        }
        self.waiting.push_back((now, reads));
        None
    }

    pub fn reserve(&mut self, reads: &Group) -> Reservation {
        let keys = reads.iter().map(|(_, request)| key_count(request)).sum();
        self.keys += keys;
        Reservation { keys, reply_bytes: 0 }
    }

    /// The estimate follows larger values at once, and smaller ones gradually.
    pub fn release(&mut self, reservation: Reservation) {
        self.keys -= reservation.keys;
        let observed = reservation.reply_bytes / reservation.keys.max(1);
        let decayed = self.value_bytes - self.value_bytes / 8;
        self.value_bytes = observed.max(decayed).max(LEAST_VALUE_BYTES);
    }

    /// The first of the queued reads, if they may start now.
    pub fn next_admitted(&mut self) -> Option<Group> {
        if self.is_full() {
            return None;
        }
        self.waiting.pop_front().map(|(_, reads)| reads)
    }

    /// Removes the queued reads that `is_overdue` selects by their arrival and their keys.
    pub fn take_overdue(&mut self, is_overdue: impl Fn(Instant, &Group) -> bool) -> Vec<Group> {
        let (overdue, others) = self.waiting.drain(..).partition(|(arrived, reads)| is_overdue(*arrived, reads));
        self.waiting = others;
        VecDeque::into_iter(overdue).map(|(_, reads)| reads).collect()
    }
}
