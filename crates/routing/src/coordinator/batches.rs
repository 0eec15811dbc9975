//! Gathers what all transactions of a coordinator have for one shard, so that they share a request.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use keyval_engine::commands::cross_range::batch::{Action, Resolve, put_item};
use keyval_messages::cross_range::AttemptId;
use keyval_messages::request::{BatchKind, RangeOperation, RangeRequest};
use keyval_types::{Instant, RangeId, ShardId};

use super::cleanup::Task;
use super::commit::CommitStep;
use super::links::Recipient;

/// A new batch reserves this many bytes, and room for this many items.
const INITIAL_BYTES: usize = 4 << 10;
const INITIAL_ITEMS: usize = 32;

/// A batch of this size takes no further items.
const MAX_BYTES: usize = 256 << 10;

/// How long the deletion of a decision waits for another write to its shard.
const FORGET_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct CommitBatch {
    kind: BatchKind,
    /// The range to which the request is addressed.
    home: RangeId,
    payload: BytesMut,
    /// The recipient of each item's verdict, in the order of the items.
    recipients: Vec<Recipient>,
}

impl CommitBatch {
    pub fn new(kind: BatchKind, home: RangeId) -> Self {
        Self {
            kind,
            home,
            payload: BytesMut::with_capacity(INITIAL_BYTES),
            recipients: Vec::with_capacity(INITIAL_ITEMS),
        }
    }

    pub fn add(&mut self, recipient: Recipient, fill: impl FnOnce(&mut BytesMut)) {
        put_item(&mut self.payload, fill);
        self.recipients.push(recipient);
    }

    fn forget(&mut self, decisions: impl Iterator<Item = (RangeId, AttemptId)>) {
        decisions.for_each(|(range, id)| {
            self.add(Recipient::Nobody, |item| Resolve::put(Action::Forget, id, &[range], item))
        });
    }

    pub fn into_request(self) -> (RangeRequest, Vec<Recipient>) {
        let operation = RangeOperation::Batch(self.kind, self.payload.freeze());
        // No head runs a write twice. The other kinds are safe to run again.
        (RangeRequest::without_command(self.home, operation, self.kind == BatchKind::Prepare), self.recipients)
    }
}

/// The batches that have yet to be sent.
#[derive(Debug, Default)]
pub(super) struct Batches {
    /// By kind and shard. Transactions end before the next ones prepare, so that those find the keys free.
    open: BTreeMap<(BatchKind, ShardId), CommitBatch>,
    /// Whether a batch has reached its size.
    is_full: bool,
    /// The decisions that are no longer needed, by shard.
    forgettable: BTreeMap<ShardId, Vec<(RangeId, AttemptId)>>,
    forget_at: Option<Instant>,
}

impl Batches {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether the batches must be sent before another item is added.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.forget_at
    }

    /// Adds an item for a shard. A new batch is addressed to `range`.
    pub fn add(
        &mut self,
        (kind, shard): (BatchKind, ShardId),
        range: RangeId,
        recipient: Recipient,
        fill: impl FnOnce(&mut BytesMut),
    ) {
        let batch = self.open.entry((kind, shard)).or_insert_with(|| CommitBatch::new(kind, range));
        // A probe for durability writes nothing, so a deletion beside it would cost a write and a sync.
        let is_write = kind == BatchKind::Resolve && !matches!(recipient, Recipient::Cleanup(Task::Confirm { .. }));
        if is_write && let Some(decisions) = self.forgettable.get_mut(&shard) {
            batch.forget(decisions.drain(..));
        }
        batch.add(recipient, fill);
        self.is_full |= batch.payload.len() >= MAX_BYTES;
    }

    /// Queues the deletion of a decision record. It is sent with the next write to its shard.
    pub fn forget(&mut self, id: AttemptId, (shard, range): (ShardId, RangeId), now: Instant) {
        if self.forgettable.values().all(Vec::is_empty) {
            self.forget_at = Some(now + FORGET_DELAY);
        }
        self.forgettable.entry(shard).or_default().push((range, id));
    }

    /// Puts the queued deletions into batches of their own if they have waited too long for another write.
    pub fn on_timer(&mut self, now: Instant) {
        if self.forget_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        for (shard, decisions) in std::mem::take(&mut self.forgettable) {
            let Some(&(home, _)) = decisions.first() else { continue };
            let batch = self.open.entry((BatchKind::Resolve, shard));
            batch.or_insert_with(|| CommitBatch::new(BatchKind::Resolve, home)).forget(decisions.into_iter());
        }
    }

    /// The next batch to send.
    pub fn pop(&mut self) -> Option<CommitBatch> {
        self.is_full = false;
        self.open.pop_first().map(|(_, batch)| batch)
    }
}

/// The batches that have been submitted to the router, and have no answer yet.
#[derive(Debug, Default)]
pub(super) struct SentBatches {
    /// The recipients of each batch, by its ticket.
    recipients: BTreeMap<u64, Vec<Recipient>>,
}

impl SentBatches {
    pub fn is_empty(&self) -> bool {
        self.recipients.is_empty()
    }

    pub fn insert(&mut self, ticket: u64, recipients: Vec<Recipient>) {
        self.recipients.insert(ticket, recipients);
    }

    /// The recipients of the batch that was submitted with this ticket, if it was one.
    pub fn take_recipients(&mut self, ticket: u64) -> Option<Vec<Recipient>> {
        self.recipients.remove(&ticket)
    }

    /// Returns the recipients that must learn that the reply to a batch of prepares was lost. The
    /// batch stays, and the router's later answer to its ticket goes to their [`CommitStep::Recall`].
    pub fn begin_recall(&mut self, ticket: u64) -> Vec<Recipient> {
        let recipients = self.recipients.get_mut(&ticket).expect("a batch in doubt has no answer yet");
        let mut in_doubt = Vec::with_capacity(recipients.len());
        for recipient in recipients {
            let Recipient::Commit { transaction, id, step: CommitStep::Prepare(part) } = *recipient else {
                unreachable!("a batch of prepares comes into doubt once");
            };
            in_doubt.push(Recipient::Commit { transaction, id, step: CommitStep::LostPrepare(part) });
            *recipient = Recipient::Commit { transaction, id, step: CommitStep::Recall(part) };
        }
        in_doubt
    }
}
