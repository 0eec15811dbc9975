//! Executes data commands and whole transactions on this worker's store, straight from the input buffer into the output buffer.

use bytes::BytesMut;
use keyval_engine::commands::Precedence;
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::{Args, Call, Join, ReplyWriter, Route};
use keyval_machines::direct::{self, DirectCall, DirectTransaction, Execution, Lookahead, TransactionLookahead};
use keyval_machines::exactly_once::WriteId;
use keyval_machines::store::{KeyLocation, PREFETCH_GROUP, Store};
use keyval_messages::client::Reply;
use keyval_resp as resp;
use keyval_types::RangeId;

use crate::batch::{Batch, CHUNK_BYTES};
use crate::host::{Client, Host, Summary};
use crate::order::{Access, Extent};
use crate::pipeline::{Context, Turn};
use crate::resending::{self, DirectWrites, Hold};

/// One run of direct commands.
pub(crate) struct Direct<'a, 'b, H> {
    pub batch: &'a mut Batch,
    pub writes: &'a mut Option<Box<DirectWrites>>,
    pub hold: &'a mut Hold,
    pub turn: &'a mut Turn,
    pub context: &'a mut Context<'b, H>,
}

/// Whether a command whose keys span slots can run once per key, with the replies concatenated. `MGET` is such a command.
pub(crate) fn runs_per_key(call: Call<'_>, client: Client, host: &impl Host) -> bool {
    let is_joined_read = call.command.work.route == Route::Split(Join::Values) && !call.command.writes();
    is_joined_read && client.forwards && host.allows(call)
}

/// Whether a client may use these keys together. A group's range takes keys of any slots, which the cluster port must refuse.
#[inline(always)]
pub(crate) fn obeys_slots<'a, K>(client: Client, store: &Store, keys: impl FnOnce() -> K) -> bool
where
    K: Iterator<Item = &'a [u8]>,
{
    let grouped = || store.locator(client.database).filter(|locator| locator.groups().is_some());
    client.forwards || grouped().is_none_or(|locator| locator.map().shared_range(keys()).is_ok())
}

/// What the order of a command depends on.
#[inline(always)]
pub(crate) fn access_of(call: Call<'_>, range: RangeId, locator: Locator<'_>) -> Access {
    let (command, writes) = (call.command, call.command.writes());
    let precedence = if writes || command.work.is_compound { command.work.precedence } else { Precedence::Value };
    Access::raw(precedence, range, writes, locator)
}

/// Whether the commands for other ranges or shards wait for a script (guard K7 in docs/internals/protocol.md).
pub(crate) fn holds_others_back(range: RangeId, locator: Locator<'_>) -> bool {
    locator.is_dedicated(range) || locator.is_packed()
}

impl<H: Host> Direct<'_, '_, H> {
    /// Executes commands from the front of `input` up to the first that cannot run here now. Returns their length in bytes.
    pub fn execute(&mut self, input: &[u8]) -> usize {
        let Client { database, forwards, .. } = self.context.client;
        let mut lookahead = Lookahead::new(forwards);
        let mut consumed = 0;
        self.context.store.dictionary().into_iter().for_each(|dictionary| self.context.worker.routes.adopt(dictionary));
        while consumed < input.len() {
            let rest = &input[consumed..];
            if lookahead.fill(rest, self.context.store, database, self.turn.lookahead) == 0 {
                match lookahead.rejected() {
                    Some((call, length)) if self.execute_per_key(call, length) => consumed += length,
                    None if TransactionLookahead::is_next(rest) => match self.execute_transactions(rest) {
                        0 => break,
                        length => consumed += length,
                    },
                    _ => break,
                }
                continue;
            }
            if !self.turn.is_prefetched {
                lookahead.prefetch(self.context.store);
            }
            if !self.execute_group(&lookahead, input, &mut consumed) {
                self.turn.lookahead = 1;
                break;
            }
            self.turn.lookahead = PREFETCH_GROUP.min(2 * self.turn.lookahead);
        }
        consumed
    }

    /// Executes the commands that `lookahead` has parsed, and advances `consumed`. Returns false if one of them did not run.
    #[inline(always)]
    fn execute_group(&mut self, lookahead: &Lookahead<'_>, input: &[u8], consumed: &mut usize) -> bool {
        let (mut group, mut is_complete) = (self.context.host.begin_group(), true);
        for (call, length) in lookahead.calls() {
            is_complete = self.execute_call(call, &input[*consumed..*consumed + length], &mut group);
            if !is_complete {
                break;
            }
            *consumed += length;
        }
        self.context.host.end_group(&mut group);
        is_complete
    }

    /// Runs one command, whose bytes are `raw`. Returns false, without any effect, if it cannot run here now.
    #[inline(always)]
    fn execute_call<'a>(&mut self, call: DirectCall<'a>, raw: &[u8], group: &mut H::Group<'a>) -> bool {
        let Some(locator) = self.context.client.locator(self.context.store) else { return false };
        let access = access_of(call.call, call.range(), locator);
        let holds_others = call.call.command.work.is_compound && holds_others_back(call.range(), locator);
        // A direct script is resent ahead of all requests, and would overtake the earlier ones if it then escaped.
        if !self.may_start(access)
            || call.call.command.work.is_compound && !self.keeps_message_order(call.call, call.range())
            || holds_others && self.batch.has_requests()
            || !self.context.host.allows(call.call)
            || !obeys_slots(self.context.client, self.context.store, || call.call.keys())
        {
            return false;
        }
        let (id, place) = (self.issue_id(access), self.batch.next_place());
        let Context { store, client, output, host, .. } = self.context;
        let (command, start) = ((host.before(call.call, group), call, raw.len()), output.len());
        let mut reply = match self.batch.is_done() {
            true => ReplyWriter::encoding(output, client.protocol, CHUNK_BYTES),
            false => ReplyWriter::building(),
        };
        let (replica_reads, ticket) = (client.replica_reads, self.turn.ticket);
        let caller = direct::Client { replica_reads, ticket, place, id: id.as_ref() };
        match call.execute(store, self.turn.now, caller, &mut reply) {
            Execution::Replied => match reply.take_value() {
                None => host.replied(command, Summary::encoded(output.len() - start), group),
                Some(reply) => {
                    host.replied(command, Summary::of(&reply), group);
                    self.batch.reply(reply, *client, output, |text| host.on_error(text));
                }
            },
            Execution::Waiting => {
                host.waits(command, place, group);
                self.await_write(access, call.range(), id.as_ref(), |kept| kept.extend_from_slice(raw));
                if holds_others {
                    self.batch.hold_behind_script(access.range);
                }
            }
            Execution::Declined => return false,
        }
        (self.turn.last_command, self.turn.commands) = (call.call.command.name, self.turn.commands + 1);
        true
    }

    #[inline(always)]
    fn may_start(&self, access: Access) -> bool {
        self.batch.has_room(self.context.output) && self.batch.may_start(access)
    }

    fn keeps_message_order(&self, script: Call<'_>, range: RangeId) -> bool {
        self.context.host.keeps_message_order(script, range, &self.context.worker.routes.routing().dictionary)
    }

    #[inline(always)]
    fn issue_id(&mut self, access: Access) -> Option<WriteId> {
        let worker = &mut *self.context.worker;
        (access.writes && worker.routes.routing().is_numbered)
            .then(|| self.hold.issue(1, worker.routes.version(), worker))
    }

    /// Adds the reply of a write that waits for replication to the batch. `keep` appends its command, in case it must be sent again.
    #[inline(always)]
    fn await_write(&mut self, access: Access, range: RangeId, id: Option<&WriteId>, keep: impl FnOnce(&mut BytesMut)) {
        let Context { store, worker, client, .. } = self.context;
        // Without other replicas, a write is usually committed already, and no later command has to wait for it.
        let place = self.batch.add_direct_write(client.protocol, access, store.is_clean(range));
        let writes = self.writes.get_or_insert_with(|| {
            let mut writes = worker.spares.direct_writes.take().unwrap_or_default();
            writes.since = self.turn.now.instant;
            writes
        });
        writes.waiting += 1;
        self.turn.waiting_writes += 1;
        if let Some(id) = id {
            let shard = (access.extent == Extent::Shard).then_some(access.range);
            keep(writes.keep(place, (range, shard), id, worker.routes.routing()));
        }
    }

    /// Runs a command once per key, if this store can read all of them now. Returns false, without any output, if not.
    /// All keys are read at one instant and none has an intent, so the command is atomic (guard T5 in docs/internals/protocol.md).
    fn execute_per_key(&mut self, call: Call<'_>, length: usize) -> bool {
        let Context { store, client, output, host, .. } = self.context;
        let is_next = self.batch.is_done() && self.batch.has_room(output) && !self.batch.refuses(Precedence::Value);
        if !is_next || !runs_per_key(call, *client, *host) || store.locator(client.database).is_none() {
            return false;
        }
        let caller =
            direct::Client { replica_reads: client.replica_reads, ticket: self.turn.ticket, place: 0, id: None };
        let (mut group, start, tally) = (host.begin_group(), output.len(), store.tally().mark());
        let (command, mut last) = (host.before(call, &mut group), KeyLocation::default());
        resp::encode_array(call.args.len() - 1, output);
        for keys in call.args[1..].chunks(PREFETCH_GROUP) {
            let mut ways = [KeyLocation::default(); PREFETCH_GROUP];
            let locator = store.locator(client.database);
            for (way, key) in ways.iter_mut().zip(keys) {
                *way = locator.and_then(|locator| store.locate_by(locator, key, false)).unwrap_or_default();
            }
            store.prefetch(&mut ways[..keys.len()]);
            for (key, way) in keys.iter().zip(ways) {
                let (args, mut reply) = ([call.args[0], key], ReplyWriter::encoding_elements(output, client.protocol));
                let part = DirectCall { call: Call { args: Args(&args), ..call }, way };
                let has_replied = part.execute(store, self.turn.now, caller, &mut reply) == Execution::Replied;
                if !has_replied || reply.take_value().is_some() {
                    output.truncate(start);
                    store.tally().roll_back_to(tally);
                    return false;
                }
                last = way;
            }
        }
        let ran = (command, DirectCall { call, way: last }, length);
        host.replied(ran, Summary::encoded(output.len() - start), &mut group);
        host.end_group(&mut group);
        (self.turn.last_command, self.turn.commands) = (call.command.name, self.turn.commands + 1);
        true
    }

    /// Executes a few transactions that have arrived whole, from `MULTI` to `EXEC`. Returns their length in bytes.
    #[inline(never)]
    fn execute_transactions(&mut self, input: &[u8]) -> usize {
        if !self.context.host.allows_transactions() {
            return 0;
        }
        let mut lookahead = TransactionLookahead::new(self.context.client.forwards);
        let mut consumed = 0;
        lookahead.fill(input, self.context.store, self.context.client.database, self.turn.lookahead);
        for transaction in lookahead.transactions() {
            if !self.execute_transaction(transaction) {
                self.turn.lookahead = 1;
                return consumed;
            }
            consumed += transaction.length;
        }
        self.turn.lookahead = PREFETCH_GROUP.min(2 * self.turn.lookahead);
        consumed
    }

    /// Returns false, without any effect, if the transaction cannot run here now.
    fn execute_transaction(&mut self, transaction: DirectTransaction<'_>) -> bool {
        let (exec, writes) = (transaction.exec, transaction.queued().any(|(call, _)| call.command.writes()));
        let Some(locator) = self.context.client.locator(self.context.store) else { return false };
        let access = Access::raw(Precedence::Signal, exec.range(), writes, locator);
        let keys = || transaction.queued().flat_map(|(call, _)| call.keys());
        // A direct transaction has neither a script nor `PUBLISH`, so it cannot overtake a message.
        if !self.may_start(access) || !obeys_slots(self.context.client, self.context.store, keys) {
            return false;
        }
        // The position of the `EXEC` reply in the batch. If an earlier reply is still missing, the `OK` and `QUEUED` replies are
        // queued too, and take one position together.
        let (id, place) = (self.issue_id(access), self.batch.next_place() + u32::from(!self.batch.is_done()));
        let caller = direct::Client { replica_reads: false, ticket: self.turn.ticket, place, id: id.as_ref() };
        let Context { store, client, output, host, .. } = self.context;
        let (mut group, mut reply) = (host.begin_group(), ReplyWriter::building());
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
            Some(replies) => self.batch.reply(replies, *client, output, |text| host.on_error(text)),
            None => self.await_write(access, exec.range(), id.as_ref(), |kept| resending::encode(exec.call.args, kept)),
        }
        (self.turn.last_command, self.turn.commands) = ("exec", self.turn.commands + queued + 2);
        true
    }
}
