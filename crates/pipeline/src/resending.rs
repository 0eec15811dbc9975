//! Numbers the writes that bypass the router, and turns one with an unknown outcome into a request under the same number (guard G28 in
//! docs/internals/protocol.md). The router then sends it to the next head, which answers from its reply log or runs it.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use keyval_control::dictionary::Dictionary;
use keyval_engine::commands::scripting::{ScriptKind, with_revision};
use keyval_engine::commands::{ArgList, Args, Call, arg_list};
use keyval_faults::planted::{self, Bug};
use keyval_machines::exactly_once::{self, Attempt, WriteId};
use keyval_messages::client::CommandArgsVec;
use keyval_messages::request::RangeRequest;
use keyval_resp::{self as resp, Protocol, borrow_arguments};
use keyval_types::{Instant, RangeId, Version};

use crate::worker::WorkerState;

/// The dictionary by which commands were routed. A worker shares one among its pipelines, because the dictionary's own reference count
/// would bounce between the cores.
#[derive(Debug)]
pub(crate) struct Routing {
    pub dictionary: Arc<Dictionary>,
    /// Whether writes are numbered. The clients of a single node fail together with their heads.
    pub is_numbered: bool,
}

/// A request that repeats a raw command.
#[derive(Debug)]
pub(crate) struct Resend {
    pub request: RangeRequest,
    /// The shard within which the command had its order, if that has several ranges.
    pub shard: Option<RangeId>,
}

impl Routing {
    pub fn new(dictionary: &Arc<Dictionary>) -> Self {
        let is_numbered = exactly_once::needs_numbers(dictionary);
        Self { dictionary: dictionary.clone(), is_numbered }
    }

    /// The request that repeats a RESP-encoded command, whose first send had this id.
    ///
    /// It goes to the same range, whose shard has the reply whatever has split or merged since. `shard`
    /// is present if the first send could use the other ranges of that shard.
    pub fn resend(
        &self,
        id: WriteId,
        (range, write): (RangeId, bool),
        shard: Option<RangeId>,
        command: &[u8],
    ) -> Resend {
        let id = WriteId { attempt: Attempt::InDoubt(self.dictionary.chain(range).generation), ..id };
        let (mut arguments, _) = parse(command);
        // The next head may not know the script yet, and then has to wait for it.
        let kind = Call::new(Args(&arg_list(&arguments))).and_then(|call| ScriptKind::of(call.command));
        if matches!(kind, Some(ScriptKind::Sha | ScriptKind::Function)) {
            arguments[1] = with_revision(&arguments[1], self.dictionary.scripts.revision);
        }
        let id = Some(id).filter(|_| !planted::is(Bug::Resent));
        let locator = self.dictionary.locator(self.dictionary.database_of(range));
        // The only command that is no data command is the `EXEC` of a direct transaction.
        let spans_shard =
            shard.is_some() && Call::new(Args(&arg_list(&arguments))).is_none_or(|call| call.may_leave_range(locator));
        Resend {
            request: RangeRequest { id, spans_shard, ..RangeRequest::command(range, arguments.into(), write) },
            shard,
        }
    }
}

/// The arguments and the length of the complete command at the front of `input`.
pub(crate) fn parse(input: &[u8]) -> (CommandArgsVec, usize) {
    let mut arguments = ArgList::new();
    let length =
        borrow_arguments(input, usize::MAX, &mut arguments).expect("the command was complete when it was sent");
    (arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect(), length)
}

/// Keeps the replicas from forgetting a pipeline's writes while it may still resend them (guard G29).
#[derive(Debug, Default)]
pub(crate) struct Hold(Option<u64>);

impl Hold {
    /// Issues `count` consecutive ids for commands that the dictionary of this version has routed, and returns the first.
    #[inline]
    pub fn issue(&mut self, count: usize, version: Version, worker: &mut WorkerState) -> WriteId {
        if self.0.is_none() && !planted::is(Bug::LowWaterEarly) {
            self.0 = Some(worker.numbers.hold());
        }
        let (low_water, number) = (worker.numbers.low_water(), worker.numbers.take(count as u64));
        WriteId { sender: worker.sender, number, low_water, version, attempt: Attempt::First }
    }

    #[inline]
    pub fn release(&mut self, worker: &mut WorkerState) {
        self.0.take().into_iter().for_each(|hold| worker.numbers.release(hold));
    }
}

/// The direct writes of one read that wait for replication.
#[derive(Debug, Default)]
pub(crate) struct DirectWrites {
    /// How many have no outcome yet.
    pub waiting: usize,
    pub since: Instant,
    /// The positions of those whose outcome is unknown.
    pub lost: Vec<u32>,
    /// Present if the writes are numbered: how they were routed, and the id of the first.
    numbering: Option<(Arc<Routing>, WriteId)>,
    kept: Vec<Kept>,
    commands: BytesMut,
}

#[derive(Clone, Copy, Debug)]
struct Kept {
    place: u32,
    range: RangeId,
    shard: Option<RangeId>,
    number: u64,
    /// The command's offset in `DirectWrites::commands`.
    start: usize,
}

impl DirectWrites {
    /// Remembers the id of a write, and returns the buffer to which the caller must append its command.
    #[inline]
    pub fn keep(
        &mut self,
        place: u32,
        (range, shard): (RangeId, Option<RangeId>),
        id: &WriteId,
        routing: &Arc<Routing>,
    ) -> &mut BytesMut {
        self.numbering.get_or_insert_with(|| (routing.clone(), *id));
        self.kept.push(Kept { place, range, shard, number: id.number, start: self.commands.len() });
        &mut self.commands
    }

    /// Forgets all writes. Returns the capacity that stays, in bytes.
    pub fn clear(&mut self) -> usize {
        self.numbering = None;
        self.lost.clear();
        self.kept.clear();
        self.commands.clear();
        self.commands.capacity()
    }

    /// The request that repeats the write at a position of the batch. None if it has no number.
    pub fn resend(&self, place: u32) -> Option<Resend> {
        let (routing, first) = self.numbering.as_ref()?;
        let Kept { range, shard, number, start, .. } = *self.kept.iter().find(|kept| kept.place == place)?;
        Some(routing.resend(WriteId { number, ..*first }, (range, true), shard, &self.commands[start..]))
    }
}

/// Appends a command in RESP.
pub(crate) fn encode(arguments: Args<'_>, output: &mut BytesMut) {
    resp::encode_array(arguments.len(), output);
    arguments.0.iter().for_each(|argument| resp::encode_bytes(Some(argument), Protocol::Resp2, output));
}
