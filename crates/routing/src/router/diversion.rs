//! Hands the commands that a head cannot run to the coordinator that wraps the router, which runs them as transactions.
//!
//! A head *diverts* a command if its keys are moving (guard K2 in docs/internals/protocol.md), if its script escapes, or if it copies too much.
//! The head also diverts the session's later commands for that range that have arrived.
//!
//! - A diverted command stays in its queue until its transaction has ended, and no later command of that queue is sent meanwhile.
//! - A transaction may touch any key, so it starts when the earlier commands of its batch and of its queue are answered.
//! - Consecutive diverted commands are handed over together, as a [`Run`].
//! - A head looks in its reply log first, so a diverted command is no longer in doubt.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_engine::commands::cross_range::{Confinement, may_escape, widen};
use keyval_engine::commands::transaction::exec_call;
use keyval_engine::commands::{Args, Call, arg_list, errors};
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use keyval_types::Instant;

use super::refusals::{self, ParkReason};
use super::state::{CommandId, Queue};
use super::{Effect, LostPrepare, Router};

/// What the coordinator must take from its router after each step.
#[derive(Debug)]
pub(crate) struct CoordinatorWork {
    pub lost_prepares: Vec<LostPrepare>,
    pub runs: Vec<Run>,
}

/// Diverted commands of one batch, to be run in order. Their replies go to [`Router::finish_run`], all at once.
#[derive(Debug)]
pub(crate) struct Run {
    pub id: RunId,
    pub session: u64,
    /// The commands, addressed to the coordinator.
    pub requests: Vec<RangeRequest>,
}

/// Where the commands of a [`Run`] came from.
#[derive(Debug)]
pub(crate) struct RunId {
    batch: u64,
    /// The ticket with which the batch was submitted.
    pub ticket: u64,
    /// The index of each command in that batch.
    pub places: Vec<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Diversions {
    /// Present if a coordinator wraps the router. Without one, nothing is diverted.
    confinement: Option<Arc<Confinement>>,
    /// The batches that may have waiting commands, each with an index below which all its commands are answered.
    waiting: BTreeMap<u64, u32>,
    /// The runs that the coordinator has yet to take.
    runs: Vec<Run>,
}

impl Router {
    /// The router of a coordinator, which must take its runs after each step. The replies to scripts are recorded in `confinement`.
    pub(crate) fn with_diversion(mut self, confinement: Arc<Confinement>) -> Self {
        self.diversions.confinement = Some(confinement);
        self
    }

    #[inline]
    pub(crate) fn has_runs(&self) -> bool {
        !self.diversions.runs.is_empty()
    }

    pub(crate) fn take_coordinator_work(&mut self) -> CoordinatorWork {
        CoordinatorWork {
            lost_prepares: std::mem::take(&mut self.lost_prepares),
            runs: std::mem::take(&mut self.diversions.runs),
        }
    }

    /// Answers the commands of a run, each given by its index in the run. The commands behind them go on in the next step.
    pub(crate) fn finish_run(
        &mut self,
        now: Instant,
        id: &RunId,
        replies: Vec<(u32, Response)>,
        effects: &mut Vec<Effect>,
    ) {
        let extended_until = now + self.config.park;
        for (index, reply) in replies {
            let command = CommandId { batch: id.batch, index: id.places[index as usize] };
            let queue = self.end_diversion(command);
            if reply.is_for_waiting() {
                self.refuse(command, reply, effects);
            } else {
                queue.extended_until = extended_until;
                self.answer(command, reply, effects);
            }
        }
        self.diversions.waiting.entry(id.batch).or_default();
    }

    /// Handles a head's response, which may say that the command must run elsewhere.
    pub(super) fn on_head_response(
        &mut self,
        now: Instant,
        command: CommandId,
        response: Response,
        effects: &mut Vec<Effect>,
    ) {
        self.record_confinement(command, &response);
        match response.rejection() {
            Some(Rejection::Relocated) => self.on_relocated(now, command, effects),
            Some(Rejection::Stale) => self.answer(command, response, effects),
            Some(Rejection::Oversized) if self.can_divert(command) => self.divert(command, effects),
            Some(Rejection::Escaped) if self.can_escape(command) && self.can_divert(command) => {
                self.divert(command, effects)
            }
            _ => self.on_reply(command, response, effects),
        }
    }

    fn can_divert(&self, command: CommandId) -> bool {
        self.diversions.confinement.is_some() && can_be_transaction(self.request(command))
    }

    fn record_confinement(&self, command: CommandId, reply: &Response) {
        let range = self.request(command).range();
        let RangeRequest { words, spans_shard, .. } = self.request(command);
        // A script that stays within a shard may still have left its range.
        if !spans_shard
            && may_escape(words)
            && let (Some(confinement), Some(known)) = (&self.diversions.confinement, self.dictionary())
        {
            confinement.record(Args(&arg_list(words)), known.locator(known.database_of(range)), reply);
        }
    }

    /// On the cluster port, a command that escapes gets the head's error, as from Redis Cluster. A script may use further keys, as
    /// in Redis. So may any command in a group's range, because it may only have used an ungrouped key of its own slot.
    fn can_escape(&self, command: CommandId) -> bool {
        let request = self.request(command);
        self.batches[&command.batch].is_from_client_port
            || may_escape(&request.words)
            || self.dictionary().is_some_and(|known| known.is_group_range(request.range()))
    }

    /// A request that cannot run as a transaction is sent again if it has only followed a diverted command. Otherwise its sender must
    /// plan it again.
    fn on_relocated(&mut self, now: Instant, command: CommandId, effects: &mut Vec<Effect>) {
        if self.can_divert(command) {
            self.divert(command, effects);
        } else if self.is_behind_diverted(command) {
            self.park(now, command, ParkReason::Order, effects);
        } else if lacks_its_keys(self.request(command)) {
            // The head has relocated it only to keep it behind an earlier command, whose response may not have arrived yet.
            // Its sender would pass a rejection on to the client, so it is sent again.
            let range = self.request(command).range();
            let session = self.request(command).session;
            self.park(now, command, ParkReason::Order, effects);
            self.unblocked.push((range, session));
        } else {
            let rejection =
                if is_for_whole_range(self.request(command)) { Rejection::Stale } else { Rejection::Relocated };
            self.answer(command, rejection, effects);
        }
    }

    fn divert(&mut self, command: CommandId, effects: &mut Vec<Effect>) {
        let range = self.request(command).range();
        let session = self.request(command).session;
        // A command in doubt is in the reply log if a later one depends on it.
        let is_overtaken = self.queues.get(range, session).is_some_and(|queue| queue.last_applied > Some(command));
        if is_overtaken && !self.entry(command).numbering.is_in_doubt() {
            return self.answer_overtaken(command, effects);
        }
        let entry = self.entry_mut(command);
        entry.awaits_run = true;
        entry.numbering.end_doubt();
        self.queues.get_or_create(range, session).diverted.insert(command);
        self.diversions.waiting.entry(command.batch).or_default();
    }

    fn end_diversion(&mut self, command: CommandId) -> &mut Queue {
        let range = self.request(command).range();
        let session = self.request(command).session;
        self.unblocked.push((range, session));
        let queue = self.queues.get_or_create(range, session);
        queue.diverted.remove(&command);
        queue
    }

    /// Whether an earlier command of the same queue is diverted.
    pub(super) fn is_behind_diverted(&self, command: CommandId) -> bool {
        let range = self.request(command).range();
        let session = self.request(command).session;
        self.queues.get(range, session).is_some_and(|queue| queue.has_diverted_before(command))
    }

    /// Notes that `by` may have been applied, and refuses the diverted commands ahead of it in its queue.
    pub(super) fn refuse_overtaken_diverted(&mut self, by: CommandId, effects: &mut Vec<Effect>) {
        let range = self.request(by).range();
        let session = self.request(by).session;
        let queue = self.queues.get_or_create(range, session);
        queue.last_applied = queue.last_applied.max(Some(by));
        if !queue.has_diverted_before(by) {
            return;
        }
        for command in queue.diverted.range(..by).copied().collect::<Vec<_>>() {
            debug_assert!(self.entry(command).awaits_run, "a command has overtaken a run");
            self.end_diversion(command);
            self.answer_overtaken(command, effects);
        }
    }

    fn answer_overtaken(&mut self, command: CommandId, effects: &mut Vec<Effect>) {
        let is_script = may_escape(&self.request(command).words);
        let error =
            if is_script { refusals::script_overtaken() } else { keyval_replication::exactly_once::overtaken() };
        self.answer(command, error, effects);
    }

    /// Hands over the diverted commands whose turn has come. Returns whether it has refused any, which may let others go on.
    pub(super) fn start_runs(&mut self, effects: &mut Vec<Effect>) -> bool {
        if self.diversions.waiting.is_empty() {
            return false;
        }
        let mut has_refused = false;
        for (batch, from) in std::mem::take(&mut self.diversions.waiting) {
            let Some(entries) = self.batches.get(&batch).map(|it| &it.commands[from as usize..]) else { continue };
            let unanswered = (from..).zip(entries).filter(|(_, entry)| entry.request.is_some());
            let mut unanswered = unanswered.map(|(index, _)| CommandId { batch, index }).peekable();
            let first = unanswered.peek().map_or(from, |command| command.index);
            let ready: Vec<_> = unanswered.take_while(|command| self.is_ready(*command)).collect();
            let count = ready.len();
            let started = self.start_run(batch, ready, effects);
            has_refused |= started < count;
            if started == 0 {
                self.diversions.waiting.insert(batch, first);
            }
        }
        has_refused
    }

    /// Whether a command is diverted, and its queue has nothing in flight and nothing ahead of it but diverted commands of its batch.
    /// A script may use any key, so it also waits for the earlier raw commands of its connection.
    fn is_ready(&self, command: CommandId) -> bool {
        let range = self.request(command).range();
        let session = self.request(command).session;
        let is_first = |queue: &Queue| {
            queue.in_flight == 0
                && queue.parked.first().is_none_or(|parked| *parked > command)
                && queue.diverted.first().is_some_and(|first| first.batch == command.batch)
        };
        self.entry(command).awaits_run
            && self.queues.get(range, session).is_some_and(is_first)
            && !(may_escape(&self.request(command).words) && self.follows_other_shard(command))
    }

    /// Makes a run of those commands that may still be applied, and refuses the others. Returns the length of the run.
    fn start_run(&mut self, batch: u64, commands: Vec<CommandId>, effects: &mut Vec<Effect>) -> usize {
        let source = &self.batches[&batch];
        let (ticket, session, is_withdrawn) = (source.ticket, source.session, source.is_withdrawn);
        let is_from_client_port = source.is_from_client_port;
        let (mut places, mut requests) = (Vec::new(), Vec::new());
        for command in commands {
            if is_withdrawn || self.is_behind_failure(command) {
                self.end_diversion(command);
                let error: Response =
                    if is_withdrawn { errors::try_again().into() } else { Rejection::BehindFailure.into() };
                self.refuse(command, error, effects);
                continue;
            }
            let request = self.request(command);
            let database = self.dictionary().map(|known| known.database_of(request.range())).unwrap_or_default();
            let mut widened = widen(request, database);
            // A script that has travelled raw was not planned by its session.
            if !is_from_client_port && widened.visible_ranges.is_none() && may_escape(&widened.words) {
                widened.visible_ranges =
                    self.dictionary().map(|known| Arc::new(known.ranges_of_primary(self.config.me)));
            }
            requests.push(widened);
            places.push(command.index);
            self.entry_mut(command).awaits_run = false;
        }
        let count = requests.len();
        if count > 0 {
            self.diversions.runs.push(Run { id: RunId { batch, ticket, places }, session, requests });
        }
        count
    }
}

/// Whether a request means the same to a coordinator as to the head of its range: a command with keys, a script, or an `EXEC`.
fn can_be_transaction(request: &RangeRequest) -> bool {
    let args = arg_list(&request.words);
    let has_keys = || Call::new(Args(&args)).is_some_and(|call| call.keys().next().is_some());
    request.operation == RangeOperation::Command
        && request.groups == 0
        && (has_keys() || exec_call(Args(&args)).is_some() || may_escape(&request.words))
}

/// Whether a request is a command whose keys cannot be found, such as `LMPOP -1 key LEFT`. Any range replies with its syntax error.
fn lacks_its_keys(request: &RangeRequest) -> bool {
    let args = arg_list(&request.words);
    request.operation == RangeOperation::Command
        && request.groups == 0
        && !can_be_transaction(request)
        && Call::new(Args(&args)).is_some_and(|call| call.command.is_keyed())
}

/// Whether a request is one range's part of a command for a whole database. Version 0 of the key groups does not tell.
fn is_for_whole_range(request: &RangeRequest) -> bool {
    let is_data_command =
        request.operation == RangeOperation::Command && Call::new(Args(&arg_list(&request.words))).is_some();
    request.groups > 0 || is_data_command && !can_be_transaction(request)
}
