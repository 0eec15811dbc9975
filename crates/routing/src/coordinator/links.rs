//! What the parts of a coordinator share: its view of the mesh, and its requests to the router with what each is for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use keyval_engine::commands::blocking::WaiterId;
use keyval_engine::commands::cross_range::batch::{Action, Resolve, Verdict, items};
use keyval_engine::commands::cross_range::{Division, ParticipantReply, ParticipantRequest};
use keyval_engine::commands::groups::Locator;
use keyval_messages::client::Reply;
use keyval_messages::cross_range::AttemptId;
use keyval_messages::request::{BatchKind, RangeOperation, RangeRequest};
use keyval_types::{Address, NodeId, Now, RangeId, ShardId, Timing};
use keyval_wire::codec;
use smallvec::SmallVec;

use super::Config;
use super::batches::{Batches, CommitBatch, SentBatches};
use super::cleanup::{Cleanup, Task};
use super::commit::CommitStep;
use super::fetches::Fetches;
use super::odds::Odds;
use super::pipeline::Origin;
use super::program::Stacks;
use super::steps::Round;
use super::sweep::TaskId;
use crate::router::{Effect, Input};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::Evidence;
use keyval_engine::commands::tally::Lookups;

/// The bit that is set in the tickets of the coordinator's own requests, to tell their replies from those for clients.
const OWN_TICKET: u64 = 1 << 63;

/// The bit that is set in the session ids of the coordinator's own requests. The worker's number follows in the next bits.
pub const OWN_SESSION: u64 = 1 << 61;
const WORKER_SHIFT: u32 = 48;

/// Why the coordinator submitted a batch of requests to the router, which decides what handles the replies.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Attempt {
        transaction: u64,
        id: AttemptId,
        phase: Round,
    },
    /// The requests of the coordinator's registration for a key that clients are blocked on.
    Join(WaiterId),
    Await(WaiterId),
    /// A try of a blocked client's command, which the head of one shard runs.
    Try {
        waiter: WaiterId,
        origin: Origin,
        session: u64,
    },
    /// The query for stream IDs that has this number.
    Positions(u64),
    /// A sweep's request for the keys that must leave a range.
    Listing(TaskId),
    /// A sweep's request to move keys within one shard.
    LocalPull(TaskId),
    /// The read of a moving key that has this number.
    SourceRead(u64),
    Ignored,
}

/// The part of the coordinator that receives a head's verdict on one item of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Recipient {
    /// The commit of this attempt.
    Commit {
        transaction: u64,
        id: AttemptId,
        step: CommitStep,
    },
    /// The optimistic run of this attempt.
    Fetch {
        transaction: u64,
        id: AttemptId,
    },
    Cleanup(Task),
    /// A part of the reads without locks that have this number.
    Snapshot {
        number: u64,
        part: usize,
    },
    Nobody,
}

/// A head's verdict, or the router's error.
pub(super) type Answer = Result<Verdict, Reply>;

#[derive(Debug)]
struct Submission {
    purpose: Purpose,
    ranges: SmallVec<[RangeId; 8]>,
    unanswered: usize,
}

#[derive(Debug)]
pub(super) struct Links {
    pub config: Config,
    /// The time of the current step.
    pub now: Now,
    pub dictionary: Option<Arc<Dictionary>>,
    pub stacks: Stacks,
    /// The effects to return from the current step.
    pub effects: Vec<Effect>,
    /// Whether a new transaction was queued while handling the current input, and has yet to be started.
    pub has_queued_transaction: bool,
    /// The committed transactions that no longer wait for their intents to become durable, and whose lines may go on.
    pub confirmed: Vec<u64>,
    /// The keys of database 0 that clients have used together across ranges.
    pub evidence: Evidence,
    /// The hits and misses of the snapshots since they were last taken.
    pub lookups: Lookups,
    pub fetches: Fetches,
    pub odds: Odds,
    /// A reused buffer, with no meaning between calls.
    pub scratch: Vec<u8>,
    /// A logical clock: the latest transaction start time (`priority`) that this coordinator has issued or learnt from a head.
    clock: u64,
    last_number: u64,
    unsubmitted: Vec<Input>,
    submissions: BTreeMap<u64, Submission>,
    cleanup: Cleanup,
    pub batches: Batches,
    pub sent_batches: SentBatches,
}

impl Links {
    pub fn new(config: Config) -> Self {
        Self {
            config,
            now: Now::default(),
            dictionary: None,
            stacks: Stacks::default(),
            effects: Vec::new(),
            has_queued_transaction: false,
            confirmed: Vec::new(),
            evidence: Evidence::default(),
            lookups: Lookups::default(),
            fetches: Fetches::default(),
            odds: Odds::default(),
            scratch: Vec::new(),
            clock: 0,
            last_number: 0,
            unsubmitted: Vec::new(),
            submissions: BTreeMap::new(),
            cleanup: Cleanup::default(),
            batches: Batches::default(),
            sent_batches: SentBatches::default(),
        }
    }

    /// Whether the coordinator has no work of its own, so that the router's effects can pass through unexamined.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.submissions.is_empty()
            && self.sent_batches.is_empty()
            && self.batches.is_empty()
            && self.effects.is_empty()
            && !self.has_queued_transaction
    }

    pub fn owns(ticket: u64) -> bool {
        ticket & OWN_TICKET != 0
    }

    pub fn timing(&self) -> Timing {
        self.dictionary.as_ref().map_or_else(Timing::default, |dictionary| dictionary.settings.timing)
    }

    /// How the keys of the database of a request for the coordinator map to ranges. The coordinator must have a dictionary.
    pub fn locator(&self, to: Address) -> Locator<'_> {
        self.dictionary.as_ref().expect("a dictionary is known").locator(to.coordinated_database().unwrap_or_default())
    }

    /// The id of a range's shard, or the range itself if it is unknown.
    pub fn shard_of(&self, range: RangeId) -> ShardId {
        self.dictionary.as_ref().map_or(ShardId::starting_at(range), |known| known.shard_of(range))
    }

    /// Divides requests whose commands need no other range's data. None if they do.
    pub fn divide<'r>(&self, requests: impl Iterator<Item = &'r RangeRequest>, is_snapshot: bool) -> Option<Division> {
        let known = self.dictionary.as_deref()?;
        Division::new(requests, is_snapshot, |database| known.locator(database), |range| shard_in(known, range))
    }

    /// The version of the key groups.
    pub fn groups(&self) -> u64 {
        self.dictionary.as_ref().map_or(0, |known| known.groups().version())
    }

    /// The node of a range's head, if it is up.
    pub fn head_of(&self, range: RangeId) -> Option<NodeId> {
        let known = self.dictionary.as_deref()?;
        let head = known.chains.get(usize::from(range.0))?.head()?;
        known.member(head.node).filter(|it| it.node.incarnation == head.incarnation && it.serves()).map(|_| head.node)
    }

    pub fn park(&self) -> Duration {
        self.config.router.park
    }

    /// A new unique number, for a ticket, session, pipeline, transaction or attempt.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// A number that is unique on this node, and is no client's id.
    pub fn next_own_id(&mut self) -> u64 {
        let number = self.next_number() & ((1 << WORKER_SHIFT) - 1);
        OWN_SESSION | (self.config.worker as u64) << WORKER_SHIFT | number
    }

    /// A new name under which the coordinator itself waits at a head. `owner` is from [`Links::next_own_id`].
    pub fn own_waiter(&mut self, owner: u64) -> WaiterId {
        WaiterId { incarnation: self.config.router.incarnation, client: owner, first_attempt: self.next_number() }
    }

    pub fn next_attempt(&mut self) -> AttemptId {
        let (router, worker) = (self.config.router, self.config.worker as u64);
        AttemptId { node: router.me, incarnation: router.incarnation, worker, serial: self.next_number() }
    }

    /// The start time of a new transaction, by which the older one wins a lock conflict (guard T2 in docs/internals/protocol.md). It follows
    /// the wall clock, and exceeds every value that heads have reported, so a node whose clock is behind cannot outrank the others
    /// for ever.
    pub fn next_priority(&mut self) -> u64 {
        self.clock = self.clock.saturating_add(1).max(self.now.wall_ms.saturating_mul(1000));
        self.clock
    }

    pub fn observe_clock(&mut self, clock: u64) {
        self.clock = self.clock.max(clock);
    }

    /// Sends one message to the head of each range. All are safe to resend, so none counts as a write.
    pub fn send(&mut self, purpose: Purpose, messages: impl IntoIterator<Item = (RangeId, ParticipantRequest)>) {
        let request = |(range, message): (RangeId, ParticipantRequest)| {
            RangeRequest::without_command(range, RangeOperation::Participant(codec::encode(&message).into()), false)
        };
        self.submit(purpose, messages.into_iter().map(request).collect());
    }

    /// Adds an item to the next batch for the shard of one of its ranges. A batch waits while a long
    /// script has the range of its first item, so that should be one which the item needs anyway.
    pub fn add_item(
        &mut self,
        kind: BatchKind,
        range: RangeId,
        recipient: Recipient,
        fill: impl FnOnce(&mut BytesMut),
    ) {
        if self.batches.is_full() {
            self.submit_batches();
        }
        self.batches.add((kind, self.shard_of(range)), range, recipient, fill);
    }

    /// Asks a head to carry out `action` for an attempt, in these ranges of its shard.
    pub fn resolve(&mut self, action: Action, id: AttemptId, ranges: &[RangeId], recipient: Recipient) {
        let last = *ranges.last().expect("a part has a range");
        self.add_item(BatchKind::Resolve, last, recipient, |item| Resolve::put(action, id, ranges, item));
    }

    /// Like [`Links::resolve`], in a request that the router takes to this very range, whatever its shard is by then.
    pub fn resolve_alone(&mut self, action: Action, id: AttemptId, range: RangeId, recipient: Recipient) {
        let mut batch = CommitBatch::new(BatchKind::Resolve, range);
        batch.add(recipient, |item| Resolve::put(action, id, &[range], item));
        self.submit_batch(batch);
    }

    /// Queues the deletion of an attempt's decision record or fence.
    pub fn forget(&mut self, id: AttemptId, range: RangeId) {
        self.batches.forget(id, (self.shard_of(range), range), self.now.instant);
    }

    /// Calls `work` with the cleanup state and these links, through which the cleanup sends its requests.
    pub fn with_cleanup(&mut self, work: impl FnOnce(&mut Cleanup, &mut Self)) {
        let mut cleanup = std::mem::take(&mut self.cleanup);
        work(&mut cleanup, self);
        self.cleanup = cleanup;
    }

    pub fn submit_batches(&mut self) {
        while let Some(batch) = self.batches.pop() {
            self.submit_batch(batch);
        }
    }

    fn submit_batch(&mut self, batch: CommitBatch) {
        let (request, recipients) = batch.into_request();
        let session = self.next_own_id();
        let ticket = self.enqueue(session, vec![request]);
        self.sent_batches.insert(ticket, recipients);
    }

    /// Queues requests for the router, and returns their ticket.
    fn enqueue(&mut self, session: u64, requests: Vec<RangeRequest>) -> u64 {
        let ticket = OWN_TICKET | self.next_number();
        self.unsubmitted.push(Input::Submit {
            ticket,
            session,
            requests,
            is_from_client_port: true,
            reads_here: false,
        });
        ticket
    }

    /// Submits requests in a router session of their own, so that they queue behind no others.
    pub fn submit(&mut self, purpose: Purpose, requests: Vec<RangeRequest>) {
        let session = self.next_own_id();
        self.submit_as(session, purpose, requests);
    }

    pub fn submit_as(&mut self, session: u64, purpose: Purpose, requests: Vec<RangeRequest>) {
        if requests.is_empty() {
            return;
        }
        // A request must not overtake the end of an earlier transaction on its keys.
        self.submit_batches();
        let ranges = requests.iter().map(|request| request.range()).collect();
        let submission = Submission { purpose, ranges, unanswered: requests.len() };
        let ticket = self.enqueue(session, requests);
        self.submissions.insert(ticket, submission);
    }

    /// Has the router refuse what [`Links::submit_as`] has submitted, unless it may have been applied.
    pub fn withdraw(&mut self, session: u64) {
        self.unsubmitted.push(Input::Withdraw(session));
    }

    pub fn has_submissions(&self) -> bool {
        !self.unsubmitted.is_empty()
    }

    pub fn take_submissions(&mut self) -> impl Iterator<Item = Input> {
        self.unsubmitted.drain(..)
    }

    /// Counts request `place` of the batch `ticket` as answered. Returns why it was sent, and to which range.
    pub fn take_answer(&mut self, ticket: u64, place: u32) -> Option<(Purpose, RangeId)> {
        let submission = self.submissions.get_mut(&ticket)?;
        let found = (submission.purpose, *submission.ranges.get(place as usize)?);
        submission.unanswered -= 1;
        if submission.unanswered == 0 {
            self.submissions.remove(&ticket);
        }
        Some(found)
    }
}

/// The id of a range's shard. None if the range has yet to be created.
pub(super) fn shard_in(dictionary: &Dictionary, range: RangeId) -> Option<ShardId> {
    (usize::from(range.0) < dictionary.chains.len()).then(|| dictionary.shard_of(range))
}

/// Decodes a head's reply to a transaction request. Returns the error reply if the router or the decoding failed.
pub(super) fn decode(reply: &Reply) -> Result<ParticipantReply, Reply> {
    match reply {
        Reply::Bulk(payload) => codec::decode(payload).map_err(|error| Reply::error(format!("ERR {error}"))),
        Reply::Error(_) => Err(reply.clone()),
        _ => Err(Reply::error("ERR a head sent an unexpected reply to a cross-range transaction")),
    }
}

/// The answer for each item of a batch, without end. An item whose verdict cannot be read has an unknown outcome.
pub(super) fn answers(reply: &Reply) -> impl Iterator<Item = Answer> {
    let payload = if let Reply::Bulk(payload) = reply { Some(payload) } else { None };
    let verdicts =
        payload.into_iter().flat_map(|payload| items(payload).map_while(|item| Verdict::parse(item, payload)));
    let error = move || match reply {
        Reply::Error(_) => Err(reply.clone()),
        _ => Err(Reply::error("ERR a head sent an unexpected reply to a cross-range transaction")),
    };
    verdicts.map(Ok).chain(std::iter::repeat_with(error))
}
