//! Numbers commands, and sends them again when their outcome is unknown, so that a failover is only a pause (guards G28 to G30 in
//! docs/internals/protocol.md).
//!
//! - A command keeps its number through all its sends, and its batch holds the low-water mark until its last reply.
//! - A raw command in doubt comes with the id of its first send. A direct write keeps the sender and the mark of its session.
//! - A command is *in doubt* once one of its sends has had an unknown outcome. Such a write gets its reply or `UNCERTAIN`.
//! - A prepare in doubt is sent again only to *recall* its reply, and no head runs it then (guard T23). Its coordinator learns of
//!   the doubt at once, so that it can cancel the commit and free the keys without waiting for that head.

use std::collections::BTreeSet;

use keyval_engine::commands::errors;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::ownership::MemberState;
use keyval_messages::request::{BatchKind, BlockingStep, RangeOperation, RangeRequest};
use keyval_messages::response::Response;
use keyval_types::{Generation, Incarnation, Instant, NodeId, RangeId};

use super::refusals::{self, ParkReason};
use super::state::{CommandId, Entry};
use super::{Effect, Router};
use keyval_dictionary::Dictionary;
use keyval_replication::exactly_once::{self, Attempt, WriteId};

/// Whether no reply should be expected from `head` any more: it is dead, or it is suspected and all of `ranges` have other heads.
/// Without the second case, a client would wait for a frozen node long after the failover.
pub(super) fn is_head_lost(
    dictionary: &Dictionary,
    head: (NodeId, Incarnation),
    mut ranges: impl Iterator<Item = RangeId>,
) -> bool {
    let is_suspect = || dictionary.member(head.0).is_some_and(|member| member.standing == MemberState::Suspect);
    let has_moved = |range: RangeId| {
        let current = dictionary.chains.get(usize::from(range.0)).and_then(|chain| chain.head());
        current.is_some_and(|it| (it.node, it.incarnation) != head && !dictionary.is_dead(it.node, it.incarnation))
    };
    dictionary.is_dead(head.0, head.1) || is_suspect() && ranges.all(has_moved)
}

/// A batch of prepares whose reply was lost. The router answers its ticket later, with the recalled
/// reply or an error.
#[derive(Debug)]
pub(crate) struct LostPrepare {
    pub ticket: u64,
    /// The `UNCERTAIN` error that describes the loss.
    pub loss: Reply,
}

/// What the router knows about the number of a command.
#[derive(Debug, Default)]
pub(super) struct Numbering {
    /// Whether the command gets a number in a mesh that uses them.
    is_wanted: bool,
    /// The id of the last send.
    id: Option<WriteId>,
    /// The generation of the range at the first numbered send.
    generation: Option<Generation>,
    /// While the command is in doubt: the `UNCERTAIN` error that describes its last loss.
    loss: Option<Reply>,
}

impl Numbering {
    /// Takes over the id of a request, if there is one.
    pub fn take_from(request: &mut RangeRequest) -> Self {
        let id = request.id.take();
        let generation = id.and_then(|id| match id.attempt {
            Attempt::InDoubt(generation) => Some(generation),
            Attempt::First | Attempt::Repeat | Attempt::Recall => None,
        });
        let is_in_doubt = generation.is_some() || id.is_some_and(|id| id.attempt == Attempt::Recall);
        Self { is_wanted: false, id, generation, loss: is_in_doubt.then(|| refusals::unanswered("the head")) }
    }

    pub fn has_id(&self) -> bool {
        self.id.is_some()
    }

    pub fn is_in_doubt(&self) -> bool {
        self.loss.is_some()
    }

    /// Records that no send of the command was applied.
    pub fn end_doubt(&mut self) {
        self.loss = None;
    }
}

/// Marks the commands of a batch that need numbers: the writes, and the reads that a write to their range follows, because such a read
/// could see that write if it ran again.
pub(super) fn choose_numbered(commands: &mut [Entry]) {
    let mut written = BTreeSet::new();
    for Entry { request, numbering, .. } in commands.iter_mut().rev() {
        let Some(request) = request.as_ref().filter(|request| !is_internal(request)) else { continue };
        if request.write {
            written.insert(request.range());
        }
        numbering.is_wanted = request.write || written.contains(&request.range()) && !planted::is(Bug::ReadNotNumbered);
    }
}

/// Whether a request recovers from a lost reply in its own way: by a commit record, or by running again.
fn is_internal(request: &RangeRequest) -> bool {
    !matches!(request.operation, RangeOperation::Command | RangeOperation::Blocking(_, BlockingStep::Attempt(_)))
}

fn is_prepare(request: &RangeRequest) -> bool {
    matches!(request.operation, RangeOperation::Batch(BatchKind::Prepare, _))
}

impl Router {
    /// Whether a command carries an id when it is sent to its head now.
    pub(super) fn needs_id(&self, command: CommandId) -> bool {
        let numbering = &self.entry(command).numbering;
        if numbering.has_id() {
            return true;
        }
        let is_wanted = numbering.is_wanted || is_prepare(self.request(command));
        is_wanted && self.dictionary().is_some_and(exactly_once::needs_numbers)
    }

    /// Whether a write in flight may be sent to a new head before the old one replies. A new head would not run a prepare, so
    /// taking one back would only abort its transactions.
    pub(super) fn can_take_back(&self, command: CommandId) -> bool {
        let numbering = &self.entry(command).numbering;
        numbering.has_id() && (numbering.is_in_doubt() || !is_prepare(self.request(command)))
    }

    /// The id for the next send of a command to the head of `range`.
    pub(super) fn next_id(&mut self, command: CommandId, range: RangeId) -> WriteId {
        let dictionary = self.dictionary().expect("the range has a head");
        let (version, generation) = (dictionary.version, dictionary.chain(range).generation);
        let batch = self.batches.get_mut(&command.batch).expect("the command is not answered");
        let numbering = &mut batch.commands[command.index as usize].numbering;
        let (generation, is_in_doubt) = (*numbering.generation.get_or_insert(generation), numbering.is_in_doubt());
        let mut id = match numbering.id.filter(|_| !(is_in_doubt && planted::is(Bug::Resent))) {
            Some(id) if id.attempt == Attempt::Recall => WriteId { version, ..id },
            Some(id) if is_in_doubt => WriteId { version, attempt: Attempt::InDoubt(generation), ..id },
            Some(id) => WriteId { version, attempt: Attempt::Repeat, ..id },
            None => {
                batch.hold = batch.hold.or_else(|| Some(self.numbers.hold()));
                let number = self.numbers.take(1);
                WriteId { sender: self.sender, number, low_water: 0, version, attempt: Attempt::First }
            }
        };
        if id.sender == self.sender {
            id.low_water = self.numbers.low_water();
        }
        if planted::is(Bug::LowWaterEarly) {
            id.low_water = id.low_water.min(id.number);
        }
        assert!(id.low_water <= id.number, "the replicas may forget {id:?}, which is still being sent");
        *numbering.id.insert(id)
    }

    /// Holds a numbered command whose outcome is unknown, to send it again.
    pub(super) fn park_in_doubt(&mut self, now: Instant, command: CommandId, loss: Reply, effects: &mut Vec<Effect>) {
        let is_prepare = is_prepare(self.request(command));
        let batch = self.batches.get_mut(&command.batch).expect("the command is not answered");
        let is_first_loss = batch.commands[command.index as usize].numbering.loss.replace(loss.clone()).is_none();
        if is_first_loss && is_prepare {
            self.lost_prepares.push(LostPrepare { ticket: batch.ticket, loss });
        }
        self.park(now, command, ParkReason::Lost, effects);
    }

    /// The `UNCERTAIN` error of a write that may already have been applied, and so must not be refused as not applied. None for any
    /// other command.
    pub(super) fn uncertain_reply(&self, command: CommandId) -> Option<&Reply> {
        self.entry(command).numbering.loss.as_ref().filter(|_| self.request(command).write)
    }

    /// Passes on a head's reply. If the head could not settle a command in doubt, a write ends as uncertain and a read as refused.
    pub(super) fn on_reply(&mut self, command: CommandId, reply: Response, effects: &mut Vec<Effect>) {
        self.refuse_overtaken(command, effects);
        if reply.is_for_waiting() && self.entry(command).numbering.is_in_doubt() {
            self.refuse(command, errors::try_again(), effects);
        } else {
            self.answer(command, reply, effects);
        }
    }
}
