//! Executes data commands on this worker's store, straight from the input buffer into the output buffer.

use keyval_engine::commands::{Args, Call, Join, ReplyWriter, Route};
use keyval_engine::resp;
use keyval_machines::direct::{Client, DirectCall, Execution, Lookahead, TransactionLookahead};
use keyval_machines::store::{KeyLocation, PREFETCH_GROUP, Store};
use keyval_types::Instant;

use super::Session;
use super::large_value::CHUNK_BYTES;
use super::pipeline::Turn;
use super::statistics::{Run, Summary};
use crate::actors::runtime::read_batching;

/// A longer command is not copied just to prefetch its key together with those of other clients.
const MAX_ANNOUNCED_BYTES: usize = 2 << 10;

impl Session {
    /// If `input` is one short command and the worker has several active clients, queues its key to be prefetched into the CPU cache
    /// together with theirs. Returns whether it did, in which case the command runs after the other clients have been read.
    pub(super) fn announce(&self, input: &[u8]) -> bool {
        if input.len() > MAX_ANNOUNCED_BYTES
            || !read_batching::has_several_clients()
            || !self.connection.is_authenticated()
        {
            return false;
        }
        let Some(glance) = resp::borrow_command(input).filter(|glance| glance.length == input.len()) else {
            return false;
        };
        matches!(glance.arguments(), [_, key, rest @ ..] if self.worker.queue_prefetch(self.connection.database(), key, !rest.is_empty()))
    }

    /// Executes commands from the front of `input` up to the first that the store cannot run. Returns their length in bytes.
    pub(super) fn execute_direct(&mut self, input: &[u8], turn: &mut Turn) -> usize {
        self.prepare_output();
        let worker = self.worker.clone();
        let (mut store, mut lookahead, mut consumed) = (worker.store(), Lookahead::default(), 0);
        // The start time of the next commands, for statistics. `None` if other commands have run since the clock was last read.
        let mut since = (turn.commands == 0).then_some(turn.now.instant);
        while consumed < input.len() {
            if lookahead.fill(&input[consumed..], &store, self.connection.database(), turn.lookahead) == 0 {
                match lookahead.rejected() {
                    Some((call, length)) if self.execute_per_key(call, length, &mut store, turn) => consumed += length,
                    None if TransactionLookahead::is_next(&input[consumed..]) => {
                        match self.execute_transactions(&input[consumed..], &mut store, turn) {
                            0 => break,
                            length => consumed += length,
                        }
                    }
                    _ => break,
                }
                since = None;
                continue;
            }
            if !self.announced {
                lookahead.prefetch(&store);
            }
            let since = since.get_or_insert_with(|| self.node.environment.instant());
            if !self.execute_group(&lookahead, &mut store, turn, (since, &mut consumed)) {
                turn.lookahead = 1;
                break;
            }
            turn.lookahead = PREFETCH_GROUP.min(2 * turn.lookahead);
        }
        worker.collect_tally(&mut store);
        consumed
    }

    /// Executes the commands that `lookahead` has parsed, and advances the start time `since` and the byte count `consumed`.
    /// Returns false if one of them did not run.
    #[inline(always)]
    fn execute_group(
        &mut self,
        lookahead: &Lookahead<'_>,
        store: &mut Store,
        turn: &mut Turn,
        (since, consumed): (&mut Instant, &mut usize),
    ) -> bool {
        let (mut run, mut is_complete) = (Run::new(*since), true);
        for (call, length) in lookahead.calls() {
            is_complete = self.execute_call(&call, length, store, turn, &mut run);
            if !is_complete {
                break;
            }
            *consumed += length;
        }
        *since = self.end_run(&mut run);
        is_complete
    }

    /// Ends the processing of one socket read: registers for the replies to its writes that await replication, and lets the store
    /// send those writes on.
    pub(super) fn finish_direct(&self, turn: &Turn) {
        if turn.waiting_writes > 0 {
            self.worker.waiting.register_session(turn.ticket, &self.reply_inbox, turn.waiting_writes);
        }
        if self.worker.store().is_unsettled() {
            self.worker.settle();
        }
    }

    /// Runs one command on this worker's store. Returns false, without any effect, if the command cannot run there now.
    #[inline(always)]
    fn execute_call<'a>(
        &mut self,
        call: &DirectCall<'a>,
        length: usize,
        store: &mut Store,
        turn: &mut Turn,
        run: &mut Run<'a>,
    ) -> bool {
        if !self.has_room()
            || self.batch.may_have_request(call.range())
            || !self.login.allows(call.call, self.connection.database())
        {
            return false;
        }
        let (client, protocol) = (self.direct_client(turn), self.connection.protocol());
        let (command, start) = ((self.begin_direct(call.call, run), call.call, length), self.output.len());
        let mut reply = match self.batch.is_done() {
            true => ReplyWriter::encoding(&mut self.output, protocol, CHUNK_BYTES),
            false => ReplyWriter::building(),
        };
        match call.execute(store, turn.now, client, &mut reply) {
            Execution::Replied => match reply.take_value() {
                None => self.end_direct(command, Summary::encoded(self.output.len() - start), run),
                Some(reply) => {
                    self.end_direct(command, Summary::of(&reply), run);
                    self.reply(reply);
                }
            },
            Execution::Waiting => {
                self.batch.add_pending(protocol);
                self.await_direct(command, client.place, run);
                turn.waiting_writes += 1;
            }
            Execution::Declined => return false,
        }
        self.connection.command = call.call.command.name;
        turn.commands += 1;
        true
    }

    /// Whether a command whose keys span slots can run once per key, with the replies concatenated. `MGET` is such a command.
    pub(super) fn runs_per_key(&self, call: Call<'_>) -> bool {
        let is_joined_read = call.command.work.route == Route::Split(Join::Values) && !call.command.writes();
        is_joined_read && self.connection.forwards() && self.login.allows(call, self.connection.database())
    }

    /// Runs a command once per key, if this store can read all of them now. Returns false, without any output, if not.
    /// All keys are read at one instant and none has an intent, so the command is atomic (guard T5 in docs/protocol.md).
    fn execute_per_key(&mut self, call: Call<'_>, length: usize, store: &mut Store, turn: &mut Turn) -> bool {
        if !self.runs_per_key(call) || !self.batch.is_done() || !self.has_room() {
            return false;
        }
        let Some(map) = store.key_map(self.connection.database()) else { return false };
        let (client, protocol, start) = (self.direct_client(turn), self.connection.protocol(), self.output.len());
        let mut run = Run::new(self.node.environment.instant());
        let (command, tally) = (self.begin_direct(call, &mut run), store.tally().mark());
        resp::encode_array(call.args.len() - 1, &mut self.output);
        for keys in call.args[1..].chunks(PREFETCH_GROUP) {
            let mut ways = [KeyLocation::default(); PREFETCH_GROUP];
            ways.iter_mut()
                .zip(keys)
                .for_each(|(way, key)| *way = store.locate_with(map, key, false).unwrap_or_default());
            store.prefetch(&mut ways[..keys.len()]);
            for (key, way) in keys.iter().zip(ways) {
                let (args, mut reply) =
                    ([call.args[0], key], ReplyWriter::encoding_elements(&mut self.output, protocol));
                let part = DirectCall { call: Call { args: Args(&args), ..call }, way };
                if part.execute(store, turn.now, client, &mut reply) != Execution::Replied
                    || reply.take_value().is_some()
                {
                    self.output.truncate(start);
                    store.tally().roll_back_to(tally);
                    return false;
                }
            }
        }
        self.end_direct((command, call, length), Summary::encoded(self.output.len() - start), &mut run);
        self.end_run(&mut run);
        self.connection.command = call.command.name;
        turn.commands += 1;
        true
    }

    #[inline]
    fn direct_client(&self, turn: &Turn) -> Client {
        Client {
            replica_reads: self.connection.accepts_replica_reads(),
            ticket: turn.ticket,
            place: self.batch.next_place(),
        }
    }
}
