//! Turns the raw commands that have no reply into requests, which a head may hold.
//!
//! A head keeps the order of a session's requests only within one range, whereas the raw commands
//! relied on the order of their whole shard. So consecutive commands are all addressed to the range
//! of the first, with leave to use the other ranges. The range of a request also tells its head the
//! database and whose memory limit applies. A command for which those differ therefore begins a new
//! batch of requests, which starts when the one before it is answered.
//!
//! A head answers a read of clean keys at once, also behind a write that is not replicated yet. If that
//! write is lost, the reply is *provisional*: the write may run again, and so after the read. The router
//! then first *recalls* the writes in doubt, which runs none. The replies behind the first that has not
//! survived are dropped, and those commands run again too.
//!
//! If the shard has split meanwhile, each part has the whole reply log (guard S9 in
//! docs/internals/protocol.md). A command that has not run, and whose keys are elsewhere, is diverted.

use bytes::Bytes;
use keyval_engine::commands::scripting::{ScriptKind, with_revision};
use keyval_engine::commands::{Args, Call, errors};
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use keyval_types::{Instant, RangeId};

use super::{RawCommand, RawCommands, RawEffect};
use crate::router::state::CommandId;
use crate::router::{Effect, Router};
use keyval_replication::exactly_once::{Attempt, WriteId};

/// The ticket of the requests that repeat raw commands. No `Effect::Answer` has it.
const RETRY_TICKET: u64 = 0;

/// The list that a batch of requests was made from, and that gets their replies.
#[derive(Debug)]
pub(in crate::router) struct Retried {
    pub list: Box<RawCommands>,
    /// The index in the list of each request's command.
    indexes: Vec<usize>,
}

impl Retried {
    pub fn answer(&mut self, request: u32, response: Response) {
        let command = &mut self.list.commands[self.indexes[request as usize]];
        assert!(command.reply.is_none(), "a raw command is answered once");
        command.is_retried = true;
        if !(self.list.is_recalling && response.is_for_waiting()) {
            command.answer(response);
        }
    }
}

impl Router {
    /// Submits the next requests of each list that is due, or returns the list if it is answered.
    /// Turns the raw commands that are due for a retry into requests. Returns whether there were any.
    pub(in crate::router) fn retry_raw(&mut self, now: Instant, effects: &mut Vec<Effect>) -> bool {
        if self.raw.to_retry.is_empty() {
            return false;
        }
        for mut list in std::mem::take(&mut self.raw.to_retry) {
            let (indexes, requests) = list.next_requests(now < list.since + self.config.park);
            if requests.is_empty() {
                list.hold.take().into_iter().for_each(|hold| self.numbers.release(hold));
                effects.push(Effect::Raw(RawEffect::Answered(list)));
                continue;
            }
            let ids = (RETRY_TICKET, list.session);
            let options = (list.client.is_on_client_port, false);
            self.on_submit(now, ids, requests, options, Some(Retried { list, indexes }), effects);
        }
        true
    }

    /// Whether a retried command follows one that its connection has sent to another shard, and that
    /// has no reply yet. This searches all lists, so it is asked only for scripts that have escaped.
    pub(in crate::router) fn follows_other_shard(&self, command: CommandId) -> bool {
        let Some(Retried { list, indexes }) = &self.batches[&command.batch].retried else { return false };
        let place = list.commands[indexes[command.index as usize]].place;
        let mut others = self.raw_lists().filter(|other| other.session == list.session && other.shard != list.shard);
        others.any(|other| other.commands.iter().any(|earlier| earlier.reply.is_none() && earlier.place < place))
    }
}

impl RawCommands {
    /// Fails all unanswered commands, whose outcome is unknown. The writes get `error`.
    pub(super) fn give_up(&mut self, error: &Reply) {
        for command in self.unanswered() {
            command.answer(if command.writes { error.clone() } else { errors::try_again() });
        }
    }

    /// Refuses the commands behind one that has failed. Each might wait as long again, and would run
    /// out of order.
    fn refuse_unanswered(&mut self) {
        for command in self.unanswered() {
            if command.writes && command.number.is_some() {
                command.answer(errors::uncertain());
            } else {
                command.answer(Rejection::BehindFailure);
            }
        }
    }

    /// The next requests, and the index of each one's command.
    fn next_requests(&mut self, is_in_time: bool) -> (Vec<usize>, Vec<RangeRequest>) {
        let last_answered = self.commands.iter().rposition(|command| command.reply.is_some()).unwrap_or(0);
        let is_in_doubt = |command: &RawCommand| command.reply.is_none() && command.number.is_some();
        let doubted = self.commands[..last_answered].iter().position(is_in_doubt);
        let has_recalled = std::mem::take(&mut self.is_recalling);
        match doubted.filter(|_| self.client.is_on_client_port && !planted::is(Bug::ReadBeforeResend)) {
            Some(_) if !has_recalled => {
                self.is_recalling = true;
                let recalled = self.commands[..last_answered].iter().enumerate().filter(|(_, it)| is_in_doubt(it));
                return recalled.map(|(index, command)| (index, self.request(command, None))).unzip();
            }
            Some(first) if is_in_time => self.commands[first..].iter_mut().for_each(|command| command.reply = None),
            Some(_) => self.give_up(&errors::uncertain()),
            None => {}
        }
        if self.commands.iter().any(RawCommand::has_failed) {
            self.refuse_unanswered();
        }
        self.withdraw_pops();
        self.requests_in_order()
    }

    /// The requests for the first unanswered commands whose order one queue can keep.
    fn requests_in_order(&self) -> (Vec<usize>, Vec<RangeRequest>) {
        let mut unanswered = self.commands.iter().enumerate().filter(|(_, command)| command.reply.is_none()).peekable();
        let Some(first) = unanswered.peek().map(|(_, command)| command.range) else { return Default::default() };
        // The cluster port promises no order across ranges.
        let spans_shard = self.client.is_on_client_port && self.dictionary.shard_with(self.shard).ranges().len() > 1;
        let home = spans_shard.then_some(first);
        let is_sharded = |range: RangeId| usize::from(range.0) < self.dictionary.sharded_ranges();
        let is_alike = |range: RangeId| home.is_none_or(|home| home == range || is_sharded(home) && is_sharded(range));
        let alike = unanswered.take_while(|(_, command)| is_alike(command.range));
        alike.map(|(index, command)| (index, self.request(command, home))).unzip()
    }

    /// The request that repeats a command. With a `home`, it goes there and may use the whole shard.
    fn request(&self, command: &RawCommand, home: Option<RangeId>) -> RangeRequest {
        let dictionary = &self.dictionary;
        let range = home.unwrap_or(command.range);
        let arguments = self.arguments(command);
        let mut words: CommandArgsVec = arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect();
        // The head may not know the script yet, and then has to wait for it.
        if matches!(ScriptKind::of(command.command), Some(ScriptKind::Sha | ScriptKind::Function)) {
            words[1] = with_revision(&words[1], dictionary.scripts.revision);
        }
        let spans_shard = home.is_some() && (range != command.range || self.may_leave_range(command, Args(&arguments)));
        let id = command.number.filter(|_| !planted::is(Bug::Resent)).map(|number| {
            let first = self.first_id.expect("a command in doubt was sent with an id");
            let generation = dictionary.chain(range).generation;
            WriteId {
                number,
                attempt: if self.is_recalling { Attempt::Recall } else { Attempt::InDoubt(generation) },
                ..first
            }
        });
        RangeRequest { id, spans_shard, ..RangeRequest::command(range, words.into(), command.writes) }
    }

    fn may_leave_range(&self, command: &RawCommand, args: Args<'_>) -> bool {
        let dictionary = &self.dictionary;
        // Only the `EXEC` of a direct transaction is no data command.
        let Some(call) = Call::new(args) else { return true };
        // In a spread mesh a script is queued only if it has always stayed in its range. Confining it
        // there lets the node learn when that is no longer true.
        let is_packed = dictionary.shard_with(self.shard).ranges().len() == dictionary.chains.len();
        let is_confined = call.command.work.is_compound && !is_packed && command.number.is_none();
        !is_confined && call.may_leave_range(dictionary.locator(dictionary.database_of(command.range)))
    }
}
