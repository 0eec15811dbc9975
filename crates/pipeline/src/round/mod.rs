//! The bundles of one read, which form a *round*: one bundle for each stage and each worker or node.
//!
//! A stage is sent when all earlier commands are acknowledged. If one of those was declined, lost or has failed, the round ends, and
//! the remaining stages go through the router behind it. The pipeline starts nothing else until its round is unpacked.

mod assembly;
mod replies;

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use keyval_engine::commands::DataCommand;
use keyval_machines::forwarding::is_tail_of_pair;
use keyval_messages::batch::{Numbering, Positions};
use keyval_messages::chain::MAX_COPIED_BYTES;
use keyval_types::{Instant, RangeId};

pub(crate) use assembly::assemble;
pub use replies::{Replies, Unpacked};

use crate::bundle::{Bundle, Contents, OwnTail, Settings};
use crate::host::Client;
use crate::resending::{Hold, Routing};
use crate::routes::Destination;
use crate::shards::shard_with_others;
use crate::worker::WorkerState;

/// A bundled command, as the statistics need it.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    /// Its entry in the command table.
    pub command: &'static DataCommand,
    /// The number of its arguments, counting the name.
    pub arguments: u16,
    /// Its byte offset in the input that was bundled.
    pub start: u32,
    /// Its length in bytes.
    pub length: u32,
}

/// Where a reply, or a part of one, comes from.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// The command at `position` of the share with this index.
    Bundle { index: u8, position: u8, range: RangeId, sent: Sent },
    /// The array header of a read that is split by key, such as `MGET`, with its number of keys. One `Element` per key follows.
    Array(u16, Sent),
    /// The value of one key of a split read: the next reply of the share with this index.
    Element(u8),
    /// A `PING` or `ECHO` at this byte offset of the input, which the driver answers itself.
    Driver(u32),
}

/// The commands of one stage for one worker or node.
#[derive(Debug)]
struct Share {
    stage: u16,
    destination: Destination,
    /// The destination's index in the worker's routing table.
    route: u16,
    contents: Contents,
    numbered_reads: Positions,
    /// Present once numbered commands have been sent.
    numbering: Option<Numbering>,
    state: ShareState,
}

#[derive(Debug)]
enum ShareState {
    Unsent(BytesMut),
    Sent,
    Returned(Bundle),
}

/// How far the commands are that a stage waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Waiting,
    Acknowledged,
    /// One has failed, or goes through the router.
    Troubled,
}

#[derive(Debug)]
pub(crate) struct Round {
    routing: Arc<Routing>,
    client: Client,
    /// The raw bytes of all commands, in case one has to go through the router or be logged.
    input: BytesMut,
    /// Where each reply comes from, in the client's order.
    order: Vec<Source>,
    shares: Vec<Share>,
    has_per_key_read: bool,
    /// The expected size of a reply.
    reply_bytes: usize,
    started_at: Instant,
    /// The stage that is being sent or awaited, and since when.
    stage: u16,
    sent_at: Instant,
    unsent: usize,
    outstanding: usize,
    is_abandoned: bool,
}

impl Round {
    /// The shard within which the commands for a range were kept in order, if that has other ranges too.
    fn shard_of(&self, range: RangeId) -> Option<RangeId> {
        shard_with_others(&self.routing.dictionary, range).filter(|_| self.client.forwards)
    }

    pub fn input_bytes(&self) -> usize {
        self.input.len()
    }

    pub fn sent_at(&self) -> Instant {
        self.sent_at
    }

    /// The next bundle that may be sent. `earlier` is the progress of the commands before the round.
    pub fn next_bundle(
        &mut self,
        earlier: Progress,
        now: Instant,
        (hold, worker): (&mut Hold, &mut WorkerState),
    ) -> Option<(Destination, Bundle)> {
        if self.unsent == 0 || self.is_abandoned {
            return None;
        }
        let index = self.next_share(worker.number).or_else(|| {
            (self.progress(earlier) == Progress::Acknowledged).then_some(())?;
            let unsent = self.shares.iter().filter(|share| matches!(share.state, ShareState::Unsent(_)));
            (self.stage, self.sent_at) = (unsent.map(|share| share.stage).min()?, now);
            self.next_share(worker.number)
        })?;
        if self.unsent == self.shares.len() {
            self.started_at = now;
        }
        (self.unsent, self.outstanding) = (self.unsent - 1, self.outstanding + 1);
        let (tail_range, mut own_tail) = (self.range_with_own_tail(index, worker), None);
        let share = &mut self.shares[index];
        let ShareState::Unsent(commands) = std::mem::replace(&mut share.state, ShareState::Sent) else {
            unreachable!("only an unsent share is next");
        };
        let Contents { count, writes } = share.contents;
        if writes && self.routing.is_numbered {
            let first = hold.issue(count, self.routing.dictionary.version, worker);
            own_tail = tail_range.map(|range| OwnTail { range, number: first.number, version: first.version });
            share.numbering = Some(Numbering { first, reads: share.numbered_reads, is_from_tail: own_tail.is_some() });
        }
        let groups = if writes { self.routing.dictionary.groups().version() } else { 0 };
        let Client { protocol, replica_reads, database, forwards, .. } = self.client;
        let settings = Settings {
            protocol,
            replica_reads,
            database,
            spans_shards: forwards,
            counts_lookups: self.has_per_key_read,
        };
        let mut bundle = Bundle::new(settings, worker.spares.carve(commands));
        bundle.borrow_buffers(worker);
        bundle.answers.reserve(count);
        bundle.encoded.reserve(count * self.reply_bytes.min(MAX_COPIED_BYTES));
        (bundle.index, bundle.contents, bundle.own_tail) = (index, share.contents, own_tail);
        bundle.numbering = share.numbering;
        bundle.groups = groups;
        Some((share.destination, bundle))
    }

    /// The range of a share that is a single forwarded write, if this node is its tail. The writes of a larger share mostly have
    /// different tails, so the head's one message for all of them is needed anyway.
    #[inline]
    fn range_with_own_tail(&self, share: usize, worker: &WorkerState) -> Option<RangeId> {
        let Share { contents: Contents { count: 1, writes: true }, destination: Destination::Peer(_), .. } =
            self.shares[share]
        else {
            return None;
        };
        let range = self.order.iter().find_map(|source| match *source {
            Source::Bundle { index, range, .. } if usize::from(index) == share => Some(range),
            _ => None,
        })?;
        is_tail_of_pair(self.routing.dictionary.chain(range), &worker.sender).then_some(range)
    }

    /// An unsent share of the current stage. This worker's own comes last, so that the others run in parallel.
    fn next_share(&self, worker: usize) -> Option<usize> {
        let shares = self.shares.iter().enumerate();
        let due = shares.filter(|(_, share)| share.stage == self.stage && matches!(share.state, ShareState::Unsent(_)));
        due.min_by_key(|(_, share)| share.destination == Destination::Worker(worker)).map(|(index, _)| index)
    }

    /// The progress of all commands before the next stage.
    fn progress(&self, earlier: Progress) -> Progress {
        let is_troubled = |share: &Share| {
            share.stage == self.stage && matches!(&share.state, ShareState::Returned(bundle) if !bundle.is_complete())
        };
        match earlier {
            _ if self.outstanding > 0 => Progress::Waiting,
            _ if self.shares.iter().any(is_troubled) => Progress::Troubled,
            earlier => earlier,
        }
    }

    /// Whether no bundle is awaited, and no other will be sent.
    pub fn is_over(&self, earlier: Progress) -> bool {
        self.is_abandoned || self.outstanding == 0 && (self.unsent == 0 || self.progress(earlier) == Progress::Troubled)
    }

    pub fn take_back(&mut self, bundle: Bundle) {
        let index = bundle.index;
        self.shares[index].state = ShareState::Returned(bundle);
        self.outstanding -= 1;
    }

    pub fn abandon(&mut self) {
        self.is_abandoned = true;
    }

    /// Gives the round's buffers back to the worker.
    fn recycle(mut self: Box<Self>, worker: &mut WorkerState) {
        for share in self.shares.drain(..) {
            if let ShareState::Returned(bundle) = share.state {
                bundle.recycle(worker);
            }
        }
        self.input.clear();
        self.order.clear();
        let bytes = self.input.capacity()
            + self.order.capacity() * size_of::<Source>()
            + self.shares.capacity() * size_of::<Share>();
        worker.spares.rounds.put(self, bytes);
    }

    /// Ends the round. Lost commands are sent again if they were sent less than `park` ago.
    pub fn into_replies(self: Box<Self>, now: Instant, park: Duration) -> Replies {
        let may_resend = now < self.sent_at + park;
        Replies::new(self, may_resend)
    }
}
