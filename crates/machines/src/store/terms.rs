//! What a store machine can be told, and what it can ask for.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::recall::Lookup;
use crate::chain::ScriptJob;
use crate::heartbeat::{Adoption, Leases};
use crate::large_transfers::LargeTransfers;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::{Archived, Record};
use keyval_messages::chain::{ChainFrame, Counted};
use keyval_messages::client::{Outcome, Request};
use keyval_messages::cross_range::Overdue;
use keyval_messages::heartbeat::Full;
use keyval_messages::pubsub::Announcement;
use keyval_types::{Epoch, Incarnation, NodeId, RangeId, Stamp};

/// What became of commands that follow each other in a batch. Writes that waited for their chain come one by one, and take no memory of their own.
pub type Outcomes = SmallVec<[Outcome; 1]>;

/// Who this store is.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// This node.
    pub me: NodeId,
    /// Its life.
    pub incarnation: Incarnation,
    /// Which worker, counted from 0.
    pub worker: usize,
    /// How many there are. This store owns the ranges that are `worker` modulo `workers`.
    pub workers: usize,
    /// How long a command is held before it is refused as not applied (`client.park`).
    pub park: Duration,
}

/// What a store machine can be told.
#[derive(Clone, Debug)]
pub enum Input {
    /// The deadline has come.
    Timer,
    /// This is agreed now (from the heartbeat machine).
    Adopt(Arc<Adoption>),
    /// These leases are held now (from the heartbeat machine).
    Leases(Arc<Leases>),
    /// Carry these out, in order, for ranges of this store (others are refused). Answered by one or more `Effect::Outcomes`.
    Batch {
        /// Names the batch; chosen by the asker.
        ticket: u64,
        /// The node by whose door they came: with a session's name it is one session of the mesh.
        from: NodeId,
        /// The commands.
        requests: Vec<Request>,
    },
    /// Another member of a chain says something.
    Peer {
        /// Who.
        from: NodeId,
        /// In which life.
        incarnation: Incarnation,
        /// What.
        frame: ChainFrame,
    },
    /// The link to a peer, its data or its bulk lane, was had again, or is new: say Hello where it is a neighbour.
    LinkUp(NodeId),
    /// The link to a peer, its data or its bulk lane, broke: what was sent and not acknowledged may be lost.
    LinkDown(NodeId),
    /// Hand this range over (G20).
    Park {
        /// Which range.
        range: RangeId,
        /// In which epoch.
        epoch: Epoch,
    },
    /// These nodes hold as much as they may, and how full each is, in thousandths (from the heartbeat machine).
    Full(Arc<Full>),
    /// Do you serve these? (G19)
    Vouch {
        /// Names the asking.
        id: u64,
        /// Range and epoch.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// All records handed over up to this number are stable.
    Archived(u64),
    /// Hand over what the archive has to know, whatever the time, and answer nothing any more that it has not: this process is about to
    /// end.
    KeepNow,
    /// What the archive had of this range is damaged: tell it all.
    KeepAnew(RangeId),
    /// Nobody who served these ranges is left: up to which write have you a copy of them?
    Recollect {
        /// Names the asking.
        id: u64,
        /// Range and epoch.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// What the archive had of a range when this life began; none if it cannot be used.
    Recalled {
        /// Which range.
        range: RangeId,
        /// As it was kept.
        copy: Option<Box<(Archived, Keyspace)>>,
    },
    /// What the archive that all nodes share has of a range that nobody serves any more; none if it has nothing newer.
    Salvaged {
        /// Which range.
        range: RangeId,
        /// The epoch in which it was asked for.
        epoch: Epoch,
        /// As one of those who held it had it.
        copy: Option<Box<(Archived, Keyspace)>>,
    },
    /// Somebody compares copies, and asks the head of a range.
    Count {
        /// Who.
        asker: NodeId,
        /// Its name for the asking.
        id: u64,
        /// Which range.
        range: RangeId,
        /// In which epoch.
        epoch: Epoch,
        /// From which place on.
        from: u64,
    },
    /// These nodes are busy with large values.
    LargeTransfers(Arc<LargeTransfers>),
    /// The [`Effect::PinnedBytes`] of another worker of this node.
    PinnedBytes {
        /// Which worker.
        worker: usize,
        /// The bytes of its pinned ranges.
        bytes: usize,
    },
    /// A job from [`Store::take_script_job`](super::Store::take_script_job) has run.
    ScriptFinished(Box<ScriptJob>),
    /// Hand the archive all changes now, without waiting for the window to end.
    FlushArchive,
}

/// What a store machine can ask for.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// What became of commands of a batch. Every command of a batch is answered once.
    Outcomes {
        /// Which batch.
        ticket: u64,
        /// Place in the batch of the first outcome here.
        from: u32,
        /// One a command, neighbours in the batch.
        outcomes: Outcomes,
    },
    /// Say this to another member of a chain; in order on a link, lost only with it.
    Send {
        /// To whom.
        to: NodeId,
        /// What.
        frame: ChainFrame,
    },
    /// A joiner has all, and this source is bound to it (G15; to ownership here, and to the commander).
    CaughtUp {
        /// Which range.
        range: RangeId,
        /// In which epoch.
        epoch: Epoch,
        /// Who.
        joiner: NodeId,
        /// In which life.
        incarnation: Incarnation,
        /// What the range takes here.
        bytes: u64,
    },
    /// This store is so full, in thousandths of what it may hold (to the heartbeat machine).
    Filled(u16),
    /// A range is parked and clean (G20; to ownership).
    Parked {
        /// Which range.
        range: RangeId,
        /// In which epoch.
        epoch: Epoch,
    },
    /// The answer to `Vouch`.
    Vouched {
        /// Which asking.
        id: u64,
        /// For these.
        ranges: Vec<RangeId>,
    },
    /// The answer to `Recollect`, for the ranges whose epoch is known here: the last write of a whole copy, if there is one.
    Recollected {
        /// Which asking.
        id: u64,
        /// For these.
        copies: Vec<(RangeId, Option<Stamp>)>,
    },
    /// Keep these in the archive, and say `Archived` when they are stable.
    Archive {
        /// Counts from 1.
        number: u64,
        /// What changed, range by range.
        records: Vec<Record>,
        /// Clients are answered only then.
        is_awaited: bool,
    },
    /// Read these from the archive, in this order, and say `Recalled` of each.
    Recall(Vec<RangeId>),
    /// Look for these in the archive that all nodes share, and say `Salvaged` of each.
    Salvage(Vec<Lookup>),
    /// What this member holds of an interval, for who compares copies (to ownership here, and to the asker).
    Counted {
        /// Who asked.
        asker: NodeId,
        /// Its name for the asking.
        id: u64,
        /// What.
        counted: Counted,
    },
    /// This store's pinned ranges take this many bytes (to the other stores of this node).
    PinnedBytes(usize),
    /// These announcements of a range may reach their listeners (to the broker).
    Announce(RangeId, Vec<Announcement>),
    /// A transaction needs to be finished (to the worker's coordinator).
    Overdue(Overdue),
}
