//! The invariants of a simulation run. Each is a [`Checker`] that observes [`Fact`]s as they occur.
//!
//! A checker sees more than any node can, namely all nodes at the same instant, and never changes the mesh. Each has a test that
//! feeds it a history that violates its invariant. `exactly_once` and `ordering` instead judge the history of one round of
//! pipelines when it ends.

mod acknowledged;
mod announcements;
mod answers;
mod archives;
mod bounded;
mod collections;
mod complete;
mod counters;
mod durable_promises;
mod equal_copies;
pub(crate) mod exactly_once;
mod fresh_generation;
mod indexes;
mod losses;
mod monotonic;
mod objects;
mod one_commander;
pub(crate) mod one_order;
pub(crate) mod ordering;
mod pops;
mod readers;
mod registers;
mod same_dictionary;
mod same_history;
mod same_log;
mod search;
mod serializable;
mod shares;
mod window;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub use acknowledged::Acknowledged;
pub use announcements::{AnnouncedEntry, Announcements};
pub use answers::{AuthorizedReplies, OneActiveHead};
pub use archives::Archives;
pub use bounded::Bounded;
pub use collections::{CollectionCall, Collections, KEY_A, KEY_B};
pub use complete::ValidChains;
pub use counters::{CounterConflict, Counters, Increment, judge as judge_counter};
pub use durable_promises::DurablePromises;
pub use equal_copies::{EqualReplicas, find_divergence};
pub use fresh_generation::FreshGeneration;
pub use indexes::Indexes;
pub use losses::Losses;
pub use monotonic::Monotonic;
pub use objects::{Call, CallOutcome, ObjectCommand, Objects};
pub use one_commander::OneCommander;
pub use pops::{Pops, QueueEvent};
pub use readers::Readers;
pub use registers::{Contradiction, Kind, Operation, Registers, judge as judge_register};
pub use same_dictionary::SameDictionary;
pub use same_history::SameHistory;
pub use same_log::SameLog;
pub use serializable::{ListAccess, ListOutcome, ListTransaction, Serializable};
pub(crate) use shares::find_avoidable_imbalance;
pub use shares::{Balanced, find_imbalance};
pub use window::ArchiveWindow;

use super::clock::Time;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::history::History;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::election::{ElectionMessage, Recovered};
use keyval_messages::ownership::Chain;
use keyval_store::store::Progress;
use keyval_types::{Incarnation, NodeId, RangeId, Term, Version};

/// An event or state that the simulator reports to the checkers.
#[derive(Debug)]
pub enum Fact<'a> {
    /// A process has started.
    Started {
        /// The node that started.
        node: NodeId,
        /// The incarnation of the new process.
        life: Incarnation,
        /// The Raft term on the node's disk.
        term: Term,
    },
    /// A process has exited.
    Ended {
        /// The node that exited.
        node: NodeId,
        /// The incarnation of the process.
        life: Incarnation,
    },
    /// Reports what the archive of a serving replica would hold if the process crashed now.
    Archived {
        /// The node that has the replica.
        node: NodeId,
        /// The archived range.
        range: RangeId,
        /// The range's newest chain.
        chain: &'a Chain,
        /// Identifies the last write in the range's durable archived copy. None if the archive has no copy.
        kept: Option<ArchivedCopy>,
        /// The archive must contain all writes that were acknowledged up to this time.
        owed: Time,
    },
    /// A node has published its committed dictionary and Raft state.
    Published {
        /// The publishing node.
        node: NodeId,
        /// The node's incarnation.
        life: Incarnation,
        /// The dictionary, term, commander and voters as the node now knows them.
        published: &'a Arc<Published>,
    },
    /// A node has published its copy of the mesh's event history, which is replicated through Raft.
    History {
        /// The publishing node.
        node: NodeId,
        /// The version of the node's dictionary at that moment.
        version: Version,
        /// The mesh events that the node has applied so far.
        history: &'a Arc<History>,
    },
    /// A store has executed a command and replies as the range's head.
    Answered {
        /// The replying node.
        node: NodeId,
        /// The node's incarnation.
        life: Incarnation,
        /// The command's range.
        range: RangeId,
        /// The range's chain as the replying worker's store knows it. Other workers of the node may already know a newer one.
        chain: &'a Chain,
        /// The chain in the newest dictionary that any node has published.
        newest: &'a Chain,
        /// The range's replica on each running node, including this one.
        copies: &'a [ReplicaView],
        /// The other nodes that could answer for the range at this instant.
        others: Vec<NodeId>,
    },
    /// A replica other than the head has served a read.
    Read {
        /// The replying node.
        node: NodeId,
        /// The node's incarnation.
        life: Incarnation,
        /// The command's range.
        range: RangeId,
        /// The range's chain as the replying worker's store knows it.
        chain: &'a Chain,
    },
    /// A newly committed chain has been published for the first time.
    Agreed {
        /// The range whose chain changed.
        range: RangeId,
        /// The dictionary that contains the chain.
        dictionary: &'a Dictionary,
        /// The range's replica on each running node.
        copies: &'a [ReplicaView],
    },
    /// A node's durable Raft log, reported at startup and after each sync.
    Kept {
        /// The node that owns the disk.
        node: NodeId,
        /// The durable Raft state.
        log: &'a Recovered,
    },
    /// A node is sending a Raft message.
    Said {
        /// The node that sends the Raft message.
        node: NodeId,
        /// The Raft message that is about to leave the node.
        message: &'a ElectionMessage,
        /// The sender's durable Raft state.
        stable: &'a Recovered,
        /// The last log index on the sender's disk before the disk stored a term later than the message's.
        reached: u64,
        /// Whether the sender believes that it is the only voter.
        alone: bool,
    },
    /// A client's `GET` or `SET` on a register (a key that gets no other commands) has finished.
    Operation(&'a Operation),
    /// A client's `INCR` has succeeded.
    Counted(&'a Increment),
    /// A client's command on an object (a string key that also gets `INCR`, `APPEND` and conditional writes) has finished.
    Called(&'a Call),
    /// A client's command on a pair of collection keys has finished.
    CollectionCall(&'a CollectionCall),
    /// A client's transaction that appends to or reads lists has started or ended.
    ListTransaction(&'a ListTransaction),
    /// A client's push or blocking pop on the job queue has finished, or the queue is empty at the end of the run.
    Queue(QueueEvent),
    /// A head sends a pub/sub message or keyspace notification that carries a value of the test counter.
    Announced(&'a AnnouncedEntry<'a>),
    /// The data of one replica, reported periodically and when the mesh is idle.
    Replica {
        /// The node that has the replica.
        node: NodeId,
        /// The range that the replica belongs to.
        range: RangeId,
        /// The replica's keys and values in memory.
        keyspace: &'a Keyspace,
        /// The range's data in the node's archive. None unless the replica serves and has the same last write as the archive.
        archived: Option<&'a Keyspace>,
    },
    /// A periodic snapshot of all running nodes.
    Sample(&'a [View]),
    /// A snapshot of all running nodes after a period without faults or writes.
    Quiet(&'a [View]),
}

/// A snapshot of one running node.
#[derive(Clone, Debug)]
pub struct View {
    /// The node that this snapshot describes.
    pub node: NodeId,
    /// The node's incarnation.
    pub life: Incarnation,
    /// The committed state that the node last published, if any.
    pub published: Option<Arc<Published>>,
    /// The ranges for which the node can answer as head now.
    pub answers: Vec<RangeId>,
    /// If replicas may serve reads: the ranges that the node can read now, as head or not, with the writes it has applied in each.
    pub reads: Vec<(RangeId, Progress)>,
    /// The name, length and limit of each of the node's queues.
    pub queues: Vec<(&'static str, usize, usize)>,
    /// The write position and data digest of each of the node's replicas. Filled only in some snapshots, because digests are costly.
    pub copies: BTreeMap<RangeId, (Progress, u64)>,
}

impl View {
    /// The state of this node's replica of a range, with empty fields if the snapshot has none.
    pub fn replica(&self, range: RangeId) -> ReplicaView {
        let found = self.copies.get(&range);
        let (node, life) = (self.node, self.life);
        ReplicaView { node, life, progress: found.map(|it| it.0), digest: found.map(|it| it.1) }
    }
}

/// The state of one range's replica on a running node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    /// The node that was inspected for a replica of the range.
    pub node: NodeId,
    /// The node's incarnation.
    pub life: Incarnation,
    /// The replica's position in the range's writes. None if the node has no replica.
    pub progress: Option<Progress>,
    /// The digest of all keys and values, if it was computed.
    pub digest: Option<u64>,
}

/// An invariant that is checked throughout a run.
pub trait Checker: fmt::Debug {
    /// The name under which violations are reported.
    fn name(&self) -> &'static str;

    /// Checks one fact.
    ///
    /// # Errors
    /// Describes the violation if the fact breaks the invariant.
    fn observe(&mut self, at: Time, fact: &Fact<'_>) -> Result<(), String>;

    /// Checks the recorded history at the end of a run.
    ///
    /// # Errors
    /// Describes the violation if the history breaks the invariant.
    fn finish(&mut self) -> Result<(), String> {
        Ok(())
    }

    /// The number of client histories on which the linearizability search gave up, because it was too expensive.
    fn unfinished(&self) -> u64 {
        0
    }
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{at} {checker}: {what}")]
pub struct Violation {
    /// The name of the checker that found it.
    pub checker: &'static str,
    /// The simulated time at which it was found.
    pub at: Time,
    /// A description of the violation.
    pub what: String,
}

/// All checkers, and the first violation that they found.
#[derive(Debug)]
pub struct Checkers {
    all: Vec<Box<dyn Checker>>,
    violation: Option<Violation>,
}

impl Default for Checkers {
    fn default() -> Self {
        Self {
            all: vec![
                Box::<OneCommander>::default(),
                Box::<Monotonic>::default(),
                Box::<SameDictionary>::default(),
                Box::<SameHistory>::default(),
                Box::<SameLog>::default(),
                Box::<DurablePromises>::default(),
                Box::<ValidChains>::default(),
                Box::<OneActiveHead>::default(),
                Box::<AuthorizedReplies>::default(),
                Box::<Acknowledged>::default(),
                Box::<Announcements>::default(),
                Box::<Readers>::default(),
                Box::<Losses>::default(),
                Box::<FreshGeneration>::default(),
                Box::<ArchiveWindow>::default(),
                Box::<EqualReplicas>::default(),
                Box::<Indexes>::default(),
                Box::<Archives>::default(),
                Box::<Counters>::default(),
                Box::<Bounded>::default(),
                Box::<Balanced>::default(),
                Box::<Registers>::default(),
                Box::<Objects>::default(),
                Box::<Collections>::default(),
                Box::<Pops>::default(),
                Box::<Serializable>::default(),
            ],
            violation: None,
        }
    }
}

impl Checkers {
    /// Passes a fact to every checker.
    pub fn observe(&mut self, at: Time, fact: &Fact<'_>) {
        for checker in &mut self.all {
            if let Err(what) = checker.observe(at, fact) {
                self.violation.get_or_insert(Violation { checker: checker.name(), at, what });
            }
        }
    }

    /// Runs every checker's end-of-run check.
    pub fn finish(&mut self, at: Time) {
        for checker in &mut self.all {
            if let Err(what) = checker.finish() {
                self.violation.get_or_insert(Violation { checker: checker.name(), at, what });
            }
        }
    }

    /// Records a violation that was found outside the checkers, such as a panic or a missed recovery deadline.
    pub fn violate(&mut self, at: Time, checker: &'static str, what: String) {
        self.violation.get_or_insert(Violation { checker, at, what });
    }

    /// The number of client histories on which the linearizability search gave up, over all checkers.
    pub fn unfinished(&self) -> u64 {
        self.all.iter().map(|checker| checker.unfinished()).sum()
    }

    /// The first violation, if there was one.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }
}
