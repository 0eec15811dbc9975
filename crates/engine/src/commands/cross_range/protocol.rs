//! What the coordinator of a cross-range transaction and the heads of its ranges exchange.
//!
//! A [`ParticipantRequest`] travels as the payload of `RangeOperation::Participant`, and its [`ParticipantReply`] as a bulk string.
//! Both are CBOR, in which variants and fields are numbered, so new ones go last.
//! docs/internals/protocol.md lists the safety rules.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{AttemptId, LockToken};
use keyval_messages::pubsub::Publication;
use keyval_types::RangeId;
use serde::{Deserialize, Serialize};

use super::algebra::read::Read;
use super::pages::Page;
use super::placeholders::size_of_changes;
use crate::commands::{Args, Txn, arg_list};

/// A request to the head of a range that takes part in a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ParticipantRequest {
    /// Locks the keys of the steps and runs them. Until it commits, only this transaction attempt sees their changes.
    Run {
        /// The transaction attempt that the steps belong to.
        id: AttemptId,
        /// The transaction's start time on a logical clock, unchanged when it is rerun. In a lock conflict the lower value, which is
        /// the older transaction, wins (wound-wait).
        priority: u64,
        /// The token from the head's previous reply. None in the transaction attempt's first request to this range.
        token: Option<LockToken>,
        /// The operations to run in this range, in order.
        steps: Vec<RangeStep>,
        /// Without a plan, all steps are certain, and no earlier one is undone.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        plan: Option<Plan>,
        /// The version of the key groups by which the coordinator has chosen the range (guard K3 in docs/internals/protocol.md).
        #[serde(default, skip_serializing_if = "is_default")]
        groups: u64,
    },
    /// Extends the lease after which the head may release this transaction attempt's locks, in all ranges of the shard.
    Renew(AttemptId),
    /// Ends a read-only transaction: checks that it still holds its locks, releases them, and deletes the keys that it found expired.
    Validate(AttemptId, LockToken),
}

/// Lets a head undo earlier steps of a transaction, and stop before the last step of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// How many of the steps that the attempt has run in this range stay. The head undoes the later ones first.
    pub keep: usize,
    /// How many of the request's steps the transaction certainly needs. The others are guesses, which the head may leave out.
    pub certain: usize,
    /// The head stops before a step that would take the changes of this request beyond this many bytes.
    pub write_room: usize,
    /// The head stops before a step that would take the results of this request beyond this many bytes.
    pub reply_room: usize,
}

/// A part of a transaction that concerns one range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RangeStep {
    /// Runs a data command.
    Command {
        /// The command's name and arguments.
        arguments: Vec<Bytes>,
        /// Whether the command needs memory, so that the transaction is refused if the range is at its memory limit.
        needs_memory: bool,
        /// Whether a Lua script called the command, which matters to statistics and `MONITOR`.
        is_scripted: bool,
    },
    /// Runs a data command for its reply alone, and undoes its changes.
    Probe(Vec<Bytes>),
    /// Replies 1 if a key is unchanged since the `WATCH` that got this token, and otherwise 0.
    Unchanged(Bytes, LockToken),
    /// Returns a record with a key's expiry and an empty value, if the key exists.
    Export {
        /// The key to export.
        key: Bytes,
        /// Always false. A head of 0.6.0 requires the field.
        with_value: bool,
    },
    /// Returns the stored records of every key in the range.
    ExportAll,
    /// Applies changes that the coordinator supplies, instead of running a command.
    Write {
        /// The changes to apply. New collections have placeholder ids in them, which the head replaces with unused ids of its range.
        changes: Vec<Change>,
        /// The keyspace notifications to publish when the changes commit.
        messages: Vec<Publication>,
        /// Whether the changes need memory, so that the transaction is refused if the range is at its memory limit.
        needs_memory: bool,
    },
    /// Returns one [`Page`] of the records of a key. The head chooses its size.
    ExportPage {
        /// The key to export.
        key: Bytes,
        /// Zero, or where the previous page said that the next one begins.
        from: usize,
    },
    /// Replicates elements at once, in a collection that no key refers to yet. Refused if the range is at its memory limit.
    Stage {
        /// The key that will hold the collection, which the step locks.
        key: Bytes,
        /// Whether the elements begin a new collection. Otherwise they join the one that the attempt has staged last in this range.
        is_first: bool,
        /// At least one element. The ids in their keys give only the data type.
        elements: Vec<Change>,
        /// Whether the elements are taken even at the memory limit, because they only change their range.
        #[serde(default, skip_serializing_if = "is_default")]
        ignores_limit: bool,
    },
    /// Gives a key the collection that the attempt has staged last in this range.
    Adopt {
        /// The key's record. The head replaces the id in it.
        header: Change,
        /// The keyspace notifications to publish when the transaction commits.
        messages: Vec<Publication>,
    },
    /// Replies with a page of a collection's members.
    Read(Read),
    /// Locks the whole range, and replies with the keys whose values should move in pages.
    LargeKeys,
    /// Tells the destination of these moving keys that their sources do not have them (guard K2 in docs/internals/protocol.md). That holds whether
    /// or not the attempt commits.
    Cleared(Vec<Bytes>),
    /// Replies whether the range has a key, with its size and idle time. It does not count as a use of the key.
    Inspect(Bytes),
    /// Locks the whole range, which is that of a key group, and replies with the number of its keys in some slots.
    CountSlots {
        /// The number of sharded ranges.
        sharded: u16,
        /// The sharded ranges whose slots count.
        ranges: BTreeSet<RangeId>,
    },
    /// Replies with the number of the range's keys. It waits for intents like a plain read, and locks nothing.
    CountKeys,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl RangeStep {
    /// Whether the step may be sent before it is known to be needed. That excludes steps that lock a whole range.
    pub(super) fn is_guessable(&self) -> bool {
        match self {
            Self::Command { arguments, .. } | Self::Probe(arguments) => {
                Txn::lookup(Args(&arg_list(arguments))).is_some_and(|command| command.is_keyed())
            }
            Self::Unchanged(..) | Self::Export { .. } | Self::Read(_) | Self::Inspect(_) => true,
            Self::ExportAll | Self::ExportPage { .. } | Self::Stage { .. } | Self::Adopt { .. } => !self.is_bulk(),
            Self::LargeKeys | Self::Cleared(_) | Self::CountSlots { .. } | Self::CountKeys => false,
            Self::Write { changes, .. } => !changes.contains(&Change::Clear),
        }
    }

    /// Whether the step moves so much data that its result must not be kept for running the command again.
    pub(super) fn is_bulk(&self) -> bool {
        matches!(self, Self::ExportAll | Self::ExportPage { from: 1.., .. } | Self::Stage { .. } | Self::Adopt { .. })
    }

    /// Whether the step may change a key.
    pub fn writes(&self) -> bool {
        match self {
            Self::Command { arguments, .. } => {
                Txn::lookup(Args(&arg_list(arguments))).is_some_and(|command| command.writes())
            }
            _ => matches!(self, Self::Write { .. } | Self::Stage { .. } | Self::Adopt { .. }),
        }
    }

    /// Whether the step makes a replicated write before its transaction commits.
    pub fn is_replicated(&self) -> bool {
        matches!(self, Self::Stage { .. })
    }

    /// About how many bytes the step takes in a request.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Command { arguments, .. } | Self::Probe(arguments) => arguments.iter().map(|it| it.len() + 8).sum(),
            Self::Unchanged(key, _) | Self::Export { key, .. } | Self::ExportPage { key, .. } | Self::Inspect(key) => {
                key.len()
            }
            Self::Cleared(keys) => keys.iter().map(|key| key.len() + 8).sum(),
            Self::Read(read) => read.bytes(),
            Self::ExportAll | Self::LargeKeys | Self::CountKeys => 0,
            Self::CountSlots { ranges, .. } => 2 * ranges.len(),
            Self::Write { changes, .. } | Self::Stage { elements: changes, .. } => size_of_changes(changes),
            Self::Adopt { header, .. } => size_of_changes(std::slice::from_ref(header)),
        }
    }
}

/// The result of a [`RangeStep`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StepResult {
    /// A command's reply.
    Reply(Reply),
    /// The changes that recreate the exported keys. Their collection ids are placeholders, since a real id is valid in one range only.
    Records(Vec<Change>),
    /// The step was refused with this error, and neither it nor the following steps  had an effect.
    Refused(Reply),
    /// The result of [`RangeStep::ExportPage`].
    Page(Page),
}

impl StepResult {
    /// About how many bytes the result takes, in memory or in a reply.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Reply(reply) | Self::Refused(reply) => reply.bulk_bytes().max(reply.footprint()),
            Self::Records(records) | Self::Page(Page { records, .. }) => size_of_changes(records),
        }
    }
}

/// The reply to a [`ParticipantRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ParticipantReply {
    /// The head has locked the keys and run the steps of a `Run` request.
    Ran {
        /// The token that the coordinator must send with its next request to this range.
        token: LockToken,
        /// One result for each step that the head has run, in order.
        results: Vec<StepResult>,
        /// Whether the transaction has uncommitted changes or pub/sub messages in this range.
        writes: bool,
        /// The highest transaction start time (`priority`) that the head has seen. The coordinator advances its logical clock to it.
        clock: u64,
        /// For how many nanoseconds the request waited for locks, if it did.
        waited_ns: Option<u64>,
        /// The size of the transaction's uncommitted changes  in this range.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        draft_bytes: Option<usize>,
    },
    /// The request has been carried out.
    Done,
    /// The head does not hold the transaction attempt's locks, so that attempt cannot commit.
    Lost,
    /// Never sent. It keeps the numbers of the later variants.
    Retired,
    /// Client writes are paused in the mesh, so the head did not carry out the request.
    Paused,
    /// The transaction must fail with this error.
    Refused(Reply),
    /// The head has another version of the key groups than the `Run` request, and has run nothing.
    Stale,
}
