//! Starts data commands from their raw bytes. One for a shard of this worker runs at once, straight
//! from the input buffer into the output buffer, and so does a whole transaction. Any other is queued
//! for the router.
//!
//! A blocking command runs directly only if it finds something, and is queued only while the
//! connection's pops do. It is numbered like any write. A command on all keys
//! is never queued, because only a request can be planned again.

use std::sync::Arc;

use bytes::BytesMut;
use keyval_dictionary::Dictionary;
use keyval_engine::commands::scripting::ScriptKind;
use keyval_engine::commands::{Args, Call, Precedence, ReplyWriter};
use keyval_messages::client::Reply;
use keyval_resp::{self as resp, Protocol};
use keyval_store::direct::{
    Client, ClientOptions, DirectCall, DirectTransaction, Execution, Lookahead, ParsedCommand, TransactionLookahead,
};
use keyval_store::exactly_once::{WriteId, needs_numbers};
use keyval_store::store::{PREFETCH_GROUP, Store};
use keyval_types::{FeatureLevel, RangeId};

use crate::batch::{Batch, CHUNK_BYTES};
use crate::direct_writes::DirectWrites;
use crate::host::{Host, Summary};
use crate::order::{Access, Ordering};
use crate::pipeline::{Context, Turn};

/// A pipeline while it starts commands. Its store has a dictionary, or no command would be parsed.
pub(crate) struct Start<'a, 'b, H> {
    pub batch: &'a mut Batch,
    pub writes: &'a mut DirectWrites,
    pub turn: &'a mut Turn,
    pub context: &'a mut Context<'b, H>,
}

impl<H: Host> Start<'_, '_, H> {
    /// Starts commands from the front of `input`, up to the first that the driver must parse. Returns
    /// their length in bytes.
    pub fn all(&mut self, input: &[u8]) -> usize {
        let mut lookahead = Lookahead::default();
        let mut consumed = 0;
        while consumed < input.len() {
            let rest = &input[consumed..];
            let is_complete = if lookahead.fill(rest, self.context.store, self.context.client, self.turn.lookahead) {
                lookahead.prefetch(self.context.store);
                self.group(lookahead.commands(), &mut consumed)
            } else if TransactionLookahead::is_next(rest) {
                self.transactions(rest, &mut consumed)
            } else {
                break;
            };
            if !is_complete {
                self.turn.lookahead = 1;
                break;
            }
            self.turn.lookahead = PREFETCH_GROUP.min(2 * self.turn.lookahead);
        }
        consumed
    }

    /// Starts commands that are timed together, and advances `consumed`. Returns whether all have started.
    #[inline(always)]
    pub fn group<'c>(&mut self, commands: impl Iterator<Item = ParsedCommand<'c>>, consumed: &mut usize) -> bool {
        let mut group = self.context.host.begin_group();
        let mut is_complete = true;
        for command in commands {
            is_complete = self.command(command, &mut group);
            if !is_complete {
                break;
            }
            *consumed += command.bytes.len();
            self.turn.last_command = command.call.command.name;
            self.turn.commands += 1;
        }
        self.context.host.end_group(&mut group);
        is_complete
    }

    /// Runs or queues one command. Returns false, without any effect, if the driver must parse it.
    #[inline(always)]
    fn command<'c>(&mut self, command: ParsedCommand<'c>, group: &mut H::Group<'c>) -> bool {
        let ParsedCommand { call, range, shard, .. } = command;
        let work = &call.command.work;
        let writes = call.command.writes();
        let precedence = if writes || work.is_compound { work.precedence } else { Precedence::Value };
        let access = Access::raw(precedence, range, shard, writes);
        let Context { store, host, .. } = &*self.context;
        if !self.may_add(access, || call.keys())
            || !host.allows(call)
            || work.is_compound && !host.keeps_message_order(call, range, dictionary_of(store))
        {
            return false;
        }
        let holds_others = work.is_compound && self.holds_others_back(range);
        // If such a script were resent and then escaped, it could overtake the unanswered commands.
        let may_overtake = holds_others && (self.batch.has_requests() || self.batch.has_queued());
        if let Some(direct) = command.direct()
            && !may_overtake
            && self.is_next(access, range)
        {
            if self.run(direct, command.bytes, (access, holds_others), group) {
                return true;
            }
            // A head declines only what has to wait there, which takes a request.
            if self.context.store.is_head(range) {
                return false;
            }
        }
        if call.may_block() {
            return writes && self.queue_pop(command, access);
        }
        call.command.is_keyed() && self.queue(command, access, holds_others)
    }

    /// Queues a blocking command for another head. Returns false if the driver must run it.
    #[inline(never)]
    fn queue_pop(&mut self, command: ParsedCommand<'_>, access: Access) -> bool {
        let place = self.batch.next_place();
        let dictionary = dictionary_of(self.context.store);
        let is_queued = needs_numbers(dictionary) && self.batch.pop.take_turn() && self.queue(command, access, false);
        if is_queued {
            self.batch.pop.begin(place);
        }
        is_queued
    }

    /// Whether the batch takes another command, and the client's port takes its keys.
    #[inline(always)]
    fn may_add<'k, K: Iterator<Item = &'k [u8]>>(&self, access: Access, keys: impl FnOnce() -> K) -> bool {
        let Context { client, output, .. } = &*self.context;
        self.batch.has_room(output)
            && !self.batch.refuses(access.precedence)
            && (client.is_on_client_port || self.is_for_own_slot(access, keys()))
    }

    #[inline(never)]
    fn is_for_own_slot<'k>(&self, access: Access, keys: impl Iterator<Item = &'k [u8]>) -> bool {
        let Context { store, client, host, .. } = &*self.context;
        // A group's range takes keys of any slots.
        let range = match store.locator(client.database).filter(|locator| locator.groups().is_some()) {
            Some(locator) => locator.map().shared_range(keys).ok(),
            None => access.to.range(),
        };
        range.is_some_and(|range| host.answers_for(range, access.writes, dictionary_of(store)))
    }

    /// Whether a command has to wait for no earlier one.
    #[inline(always)]
    fn is_next(&self, access: Access, range: RangeId) -> bool {
        let follows_queued = || self.batch.has_queued_for(dictionary_of(self.context.store).shard_of(range));
        self.batch.may_start(access) && !(self.batch.has_queued() && follows_queued())
    }

    /// Whether the commands for other ranges or shards wait for a script (guard K7 in docs/internals/protocol.md).
    fn holds_others_back(&self, range: RangeId) -> bool {
        let locator =
            self.context.store.locator_for(self.context.client.database, self.context.client.is_on_client_port);
        locator.is_some_and(|locator| locator.is_dedicated(range) || locator.is_packed())
    }

    /// Runs a command on this worker's store. Returns false, without any effect, if the store declines it.
    #[inline(always)]
    fn run<'c>(
        &mut self,
        call: DirectCall<'c>,
        bytes: &[u8],
        (access, holds_others): (Access, bool),
        group: &mut H::Group<'c>,
    ) -> bool {
        let id = self.issue_id(access);
        let place = self.batch.next_place();
        let Context { store, client, output, host, .. } = self.context;
        let observed = (host.before(call.call, group), call, bytes.len());
        let reply_start = output.len();
        let mut reply = match self.batch.is_done() {
            true => ReplyWriter::encoding(output, client.protocol, CHUNK_BYTES),
            false => ReplyWriter::building(),
        };
        let caller = Client { replica_reads: client.replica_reads, ticket: self.turn.ticket, place, id: id.as_ref() };
        match call.execute(store, self.turn.now, caller, &mut reply) {
            Execution::Replied => match reply.take_value() {
                None => host.replied(observed, Summary::encoded(output.len() - reply_start), group),
                Some(reply) => {
                    host.replied(observed, Summary::of(&reply), group);
                    self.batch.reply(reply, client.protocol, output, |text| host.on_error(text));
                    self.keep_answered(call, place, |kept| kept.extend_from_slice(bytes));
                }
            },
            Execution::Waiting => {
                host.waits(observed, place, group);
                self.await_write(call, access, id, |kept| kept.extend_from_slice(bytes));
                if holds_others {
                    self.batch.stages.hold_behind_script(access.to, 0);
                }
                if call.call.may_block() {
                    self.batch.pop.begin(place);
                }
            }
            Execution::Declined => return false,
        }
        true
    }

    #[inline(always)]
    fn issue_id(&mut self, access: Access) -> Option<WriteId> {
        let dictionary = self.context.store.dictionary().filter(|known| access.writes && needs_numbers(known))?;
        Some(self.writes.issue_id(dictionary.version, self.context.worker))
    }

    /// Adds a write that waits for replication to the batch. `encode` appends its command to a buffer,
    /// in case it must be sent again.
    #[inline(always)]
    fn await_write(
        &mut self,
        call: DirectCall<'_>,
        access: Access,
        id: Option<WriteId>,
        encode: impl FnOnce(&mut BytesMut),
    ) {
        let Context { store, worker, client, .. } = self.context;
        // Without other replicas, a write is usually committed already, and no later command has to wait for it.
        let place = self.batch.add_direct_write(client.protocol, access, store.is_clean(call.range()));
        self.writes.waiting += 1;
        let Some(id) = id else { return };
        let dictionary = dictionary_of(store);
        let shard = dictionary.shard_of(call.range());
        let list = self.writes.list_of(shard, || worker.new_list(dictionary, shard, *client, self.turn.now.instant));
        list.first_id.get_or_insert(id);
        list.push(call.call, call.range(), true, place, Some(id.number), encode);
    }

    #[inline(always)]
    fn keep_answered(&mut self, call: DirectCall<'_>, place: u32, encode: impl FnOnce(&mut BytesMut)) {
        if self.writes.waiting > 0 && self.batch.stages.ordering == Ordering::Strict && !call.call.may_block() {
            let shard = dictionary_of(self.context.store).shard_of(call.range());
            self.writes.keep_answered(shard, call, place, encode);
        }
    }

    /// Adds a command to the list for its stage and shard. Returns false if it must be a request.
    fn queue(&mut self, command: ParsedCommand<'_>, access: Access, holds_others: bool) -> bool {
        let ParsedCommand { call, range, bytes, .. } = command;
        let stages = &self.batch.stages;
        let stage = if holds_others { stages.stage_of_barrier(access) } else { stages.stage_of(access) };
        // In the first stage it would race with the direct writes for its shard, if those were resent.
        let may_race = stage == 0 && self.context.store.is_head(range);
        if may_race || !self.batch.may_queue(self.context.client) || !self.may_travel_raw(call, range) {
            return false;
        }
        let Context { store, worker, client, .. } = self.context;
        let dictionary = dictionary_of(store);
        let shard = dictionary.shard_of(range);
        let now = self.turn.now.instant;
        let is_plain = call.is_plain();
        let (place, list) =
            self.batch.add_queued((access, is_plain), (stage, shard), (*client, now), worker, |worker| {
                // A replica on this worker has had its chance.
                let is_elsewhere = dictionary.worker_for(shard, worker.config.workers) != worker.config.worker;
                let client = ClientOptions { replica_reads: client.replica_reads && is_elsewhere, ..*client };
                worker.new_list(dictionary, shard, client, now)
            });
        list.push(call, range, access.writes, place, None, |buffer| buffer.extend_from_slice(bytes));
        if holds_others {
            self.batch.stages.hold_behind_script(access.to, stage);
        }
        true
    }

    /// Whether the router can get a command answered without the checks and plans of the driver.
    fn may_travel_raw(&self, call: Call<'_>, range: RangeId) -> bool {
        let Context { store, client, host, worker, .. } = &*self.context;
        let dictionary = dictionary_of(store);
        let Some(chain) = dictionary.chains.get(usize::from(range.0)) else { return false };
        // A head of an older release would only report an unknown command.
        let is_known =
            call.command.work.level <= FeatureLevel::OLDEST_LIVE || dictionary.check_command(call.command).is_ok();
        if !is_known {
            return false;
        }
        if !call.command.work.is_compound {
            return true;
        }
        // Only a request tells another node which revision of a function its client has seen, and which slots a script may see.
        let is_function = matches!(ScriptKind::of(call.command), Some(ScriptKind::Function));
        let is_local = chain.head().is_some_and(|head| head.node == worker.config.me);
        let knows_script = |locator| host.knows_script(call, locator, dictionary);
        (is_local || client.is_on_client_port && !is_function)
            && store.locator_for(client.database, client.is_on_client_port).is_some_and(knows_script)
    }

    /// Runs a few transactions that have arrived whole, from `MULTI` to `EXEC`, and advances `consumed`.
    /// Returns whether there were any, and all have run.
    #[inline(never)]
    fn transactions(&mut self, input: &[u8], consumed: &mut usize) -> bool {
        if !self.context.host.allows_transactions() {
            return false;
        }
        let mut lookahead = TransactionLookahead::default();
        lookahead.fill(input, self.context.store, self.context.client, self.turn.lookahead);
        let before = *consumed;
        for transaction in lookahead.transactions() {
            if !self.run_transaction(transaction) {
                return false;
            }
            *consumed += transaction.length;
        }
        *consumed > before
    }

    /// Returns false, without any effect, if the transaction cannot run here now.
    fn run_transaction(&mut self, transaction: DirectTransaction<'_>) -> bool {
        let exec = transaction.exec;
        let shard = self
            .context
            .store
            .locator_for(self.context.client.database, self.context.client.is_on_client_port)
            .and_then(|locator| locator.shard_of(exec.range()));
        let access = Access::raw(Precedence::Signal, exec.range(), shard, transaction.writes);
        let keys = || transaction.queued().flat_map(|(call, _)| call.keys());
        // A direct transaction has neither a script nor `PUBLISH`, so it cannot overtake a message.
        if !self.may_add(access, keys) || !self.is_next(access, exec.range()) {
            return false;
        }
        let id = self.issue_id(access);
        // The position of the `EXEC` reply in the batch. If an earlier reply is still missing, the `OK` and `QUEUED` replies are
        // queued too, and take one position together.
        let place = self.batch.next_place() + u32::from(!self.batch.is_done());
        let caller = Client { replica_reads: false, ticket: self.turn.ticket, place, id: id.as_ref() };
        let Context { store, client, output, host, .. } = self.context;
        let mut group = host.begin_group();
        let mut reply = ReplyWriter::building();
        let replies = match (transaction.execute(store, self.turn.now, caller, &mut reply), reply.take_value()) {
            (Execution::Waiting, _) => None,
            (Execution::Replied, replies @ Some(Reply::Array(_))) => replies,
            // A transaction that was declined or failed as a whole has had no effect, so it can be run again as a request.
            _ => return false,
        };
        let queued = transaction.queued().len();
        self.batch.reply_encoded(output, |output| {
            output.extend_from_slice(b"+OK\r\n");
            (0..queued).for_each(|_| output.extend_from_slice(b"+QUEUED\r\n"));
        });
        assert_eq!(place, self.batch.next_place(), "the reply to EXEC has another place than the store was told");
        host.transaction(transaction, place, replies.as_ref(), &mut group);
        match replies {
            Some(replies) => {
                self.batch.reply(replies, client.protocol, output, |text| host.on_error(text));
                self.keep_answered(exec, place, |kept| encode(exec.call.args, kept));
            }
            None => self.await_write(exec, access, id, |kept| encode(exec.call.args, kept)),
        }
        self.turn.last_command = "exec";
        self.turn.commands += queued + 2;
        true
    }
}

#[inline(always)]
fn dictionary_of(store: &Store) -> &Arc<Dictionary> {
    store.dictionary().expect("a command is located by a dictionary")
}

/// Appends a command in RESP.
fn encode(arguments: Args<'_>, output: &mut BytesMut) {
    resp::encode_array(arguments.len(), output);
    arguments.0.iter().for_each(|argument| resp::encode_bytes(Some(argument), Protocol::Resp2, output));
}
