//! The released inputs and effects of the store, which hold requests and outcomes in the forms of feature level 9.

use std::sync::Arc;

use keyval_control::heartbeat::{Adoption, Leases};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::{ChainFrame, ReplicaDigest};
use keyval_messages::client::{Outcome, Request};
use keyval_messages::cross_range::Overdue;
use keyval_messages::heartbeat::FullNodes;
use keyval_messages::pubsub::Announcement;
use keyval_types::{Epoch, Incarnation, NodeId, Now, RangeId, Stamp};
use keyval_wire::legacy::requests::{decode_requests, encode_outcome};
use smallvec::SmallVec;

use crate::large_transfers::LargeTransfers;
use crate::store::{self, Lookup, ScriptJob, Store};

keyval_control::released_machine!(Store, Input, Effect);

impl Store {
    #[doc(hidden)]
    #[deprecated(note = "use `shard_commit_points`")]
    pub fn commit_points(&self) -> impl Iterator<Item = (RangeId, u64, u64)> {
        self.shard_commit_points().map(|(shard, last, clean)| (shard.first_range(), last, clean))
    }

    #[doc(hidden)]
    pub fn receive_frame(
        &mut self,
        now: Now,
        from: (NodeId, Incarnation),
        frame: ChainFrame,
        effects: &mut Vec<Effect>,
    ) {
        let mut current = Vec::new();
        self.take_frame(now, from, frame, &mut current);
        effects.extend(current.into_iter().map(Effect::from));
    }
}

pub type Outcomes = SmallVec<[Outcome; 1]>;

#[derive(Clone, Debug)]
pub enum Input {
    Timer,
    Adopt(Arc<Adoption>),
    Leases(Arc<Leases>),
    Batch { ticket: u64, from: NodeId, requests: Vec<Request> },
    Peer { from: NodeId, incarnation: Incarnation, frame: ChainFrame },
    LinkUp(NodeId),
    LinkDown(NodeId),
    Park { range: RangeId, epoch: Epoch },
    Full(Arc<FullNodes>),
    Vouch { id: u64, ranges: Vec<(RangeId, Epoch)> },
    Archived(u64),
    KeepNow,
    KeepAnew(RangeId),
    Recollect { id: u64, ranges: Vec<(RangeId, Epoch)> },
    Recalled { range: RangeId, copy: Option<Box<(ArchivedCopy, Keyspace)>> },
    Salvaged { range: RangeId, epoch: Epoch, copy: Option<Box<(ArchivedCopy, Keyspace)>> },
    Count { asker: NodeId, id: u64, range: RangeId, epoch: Epoch, from: u64 },
    LargeTransfers(Arc<LargeTransfers>),
    PinnedBytes { worker: usize, bytes: usize },
    ScriptFinished(Box<ScriptJob>),
    FlushArchive,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    Outcomes { ticket: u64, from: u32, outcomes: Outcomes },
    Send { to: NodeId, frame: ChainFrame },
    CaughtUp { range: RangeId, epoch: Epoch, joiner: NodeId, incarnation: Incarnation, bytes: u64 },
    Filled(u16),
    Parked { range: RangeId, epoch: Epoch },
    Vouched { id: u64, ranges: Vec<RangeId> },
    Recollected { id: u64, copies: Vec<(RangeId, Option<Stamp>)> },
    Archive { number: u64, records: Vec<Record>, is_awaited: bool },
    Recall(Vec<RangeId>),
    Salvage(Vec<Lookup>),
    Counted { asker: NodeId, id: u64, counted: ReplicaDigest },
    PinnedBytes(usize),
    Announce(RangeId, Vec<Announcement>),
    Overdue(Overdue),
}

impl From<Input> for store::Input {
    fn from(value: Input) -> Self {
        match value {
            Input::Timer | Input::PinnedBytes { .. } => Self::Timer,
            Input::Adopt(first) => Self::Adopt(first),
            Input::Leases(first) => Self::Leases(first),
            Input::Batch { ticket, from, requests } => {
                Self::Batch { ticket, from, requests: decode_requests(requests) }
            }
            Input::Peer { from, incarnation, frame } => Self::Peer { from, incarnation, frame },
            Input::LinkUp(first) => Self::LinkUp(first),
            Input::LinkDown(first) => Self::LinkDown(first),
            Input::Park { range, epoch } => Self::Park { range, epoch },
            Input::Full(first) => Self::Full(first),
            Input::Vouch { id, ranges } => Self::Vouch { id, ranges },
            Input::Archived(first) => Self::Archived(first),
            Input::KeepNow => Self::KeepNow,
            Input::KeepAnew(first) => Self::KeepAnew(first),
            Input::Recollect { id, ranges } => Self::Recollect { id, ranges },
            Input::Recalled { range, copy } => Self::Recalled { range, copy },
            Input::Salvaged { range, epoch, copy } => Self::Salvaged { range, epoch, copy },
            Input::Count { asker, id, range, epoch, from } => Self::Count { asker, id, range, epoch, from },
            Input::LargeTransfers(first) => Self::LargeTransfers(first),
            Input::ScriptFinished(first) => Self::ScriptFinished(first),
            Input::FlushArchive => Self::FlushArchive,
        }
    }
}

impl From<store::Effect> for Effect {
    fn from(value: store::Effect) -> Self {
        match value {
            store::Effect::Outcomes { ticket, from, outcomes } => {
                Self::Outcomes { ticket, from, outcomes: outcomes.into_iter().map(encode_outcome).collect() }
            }
            store::Effect::Send { to, frame } => Self::Send { to, frame },
            store::Effect::CaughtUp { range, epoch, joiner, incarnation, bytes } => {
                Self::CaughtUp { range, epoch, joiner, incarnation, bytes }
            }
            store::Effect::Filled(first) => Self::Filled(first),
            store::Effect::Parked { range, epoch } => Self::Parked { range, epoch },
            store::Effect::Sealed { .. } => unreachable!("no released input asks for a seal"),
            // The released effects have no place for watched keys. Losing them only aborts their transactions.
            store::Effect::SendWatches { handover, .. } => Self::Announce(handover.shard.first_range(), Vec::new()),
            // They have none for a rewind either. A store that gets no answer starts a full copy.
            store::Effect::SendRewind { frame, .. } => Self::Announce(frame.shard.first_range(), Vec::new()),
            store::Effect::Vouched { id, ranges } => Self::Vouched { id, ranges },
            store::Effect::Recollected { id, copies } => Self::Recollected { id, copies },
            store::Effect::Archive { number, records, is_awaited } => Self::Archive { number, records, is_awaited },
            store::Effect::Recall(first) => Self::Recall(first),
            store::Effect::CancelRecall(_) | store::Effect::SuspendTimeouts => Self::Recall(Vec::new()),
            store::Effect::Salvage(first) => Self::Salvage(first),
            store::Effect::Counted { asker, id, counted } => Self::Counted { asker, id, counted },
            store::Effect::Announce(first, second) => Self::Announce(first, second),
            store::Effect::Overdue(first) => Self::Overdue(first),
        }
    }
}
