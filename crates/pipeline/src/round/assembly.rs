//! Sorts the commands at the front of the input into a round.
//!
//! The commands of one stage for one range or shard are in one bundle, so they are applied in the order in which the client sent them.
//!
//! An `MGET` that need not be atomic is split by key. Only reads may follow it, so that it and all after it can be retried if a part
//! fails.

use bytes::BytesMut;
use keyval_control::dictionary::Dictionary;
use keyval_engine::commands::Precedence;
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::scripting::ScriptKind;
use keyval_engine::commands::{ArgList, Args, Call};
use keyval_faults::planted::{self, Bug};
use keyval_machines::direct::MAX_ARGUMENTS;
use keyval_machines::store::{PREFETCH_GROUP, Store};
use keyval_messages::batch::Positions;
use keyval_messages::forwarding::MAX_BATCH_COMMANDS;
use keyval_resp::borrow_arguments;
use keyval_types::RangeId;

use super::{Round, Sent, Share, ShareState, Source};
use crate::batch::{Batch, CHUNK_BYTES};
use crate::bundle::Contents;
use crate::direct::{access_of, holds_others_back, obeys_slots, runs_per_key};
use crate::host::{Client, Host};
use crate::order::{Access, Ordering, Stages};
use crate::pipeline::{Context, Turn};
use crate::resending::encode;
use crate::routes::Destination;
use crate::worker::WorkerState;

/// Connection commands that neither depend on nor affect the commands around them, so bundling can continue past them.
const INDEPENDENT_COMMANDS: [&[u8]; 2] = [b"ping", b"echo"];

/// The size of a short command, for estimating how many commands an input holds.
const SHORT_COMMAND_BYTES: usize = 24;

/// The room with which the bundle of a later stage begins. There may be as many of those as commands.
const LATE_BUNDLE_BYTES: usize = 1 << 10;

/// A round while its commands are added.
struct Assembly<'a, H> {
    input: &'a [u8],
    batch: &'a Batch,
    client: Client,
    host: &'a H,
    worker: &'a mut WorkerState,
    dictionary: &'a Dictionary,
    store: &'a Store,
    locator: Locator<'a>,
    stages: Stages,
    order: Vec<Source>,
    shares: Vec<Share>,
    /// An unused round, from which `order` and `shares` have their buffers. Taken when the first command is added.
    spare: Option<Box<Round>>,
    commands: usize,
    /// How many bytes of the input the commands take.
    consumed: usize,
    last_command: &'static str,
    has_reads: bool,
    has_per_key_read: bool,
    /// For each range seen so far that this node has a replica of: whether its commands go to that replica rather than to the head.
    replica_choices: Vec<(RangeId, bool)>,
    /// The round has ended at a write, because a read of the same range goes to this node's replica.
    is_cut_by_replica_read: bool,
}

/// Bundles as many commands as possible from the front of `input`, of which the first cannot run on this worker now. None if that is
/// not worth it.
pub(crate) fn assemble<H: Host>(
    input: &[u8],
    batch: &Batch,
    turn: &mut Turn,
    context: &mut Context<'_, H>,
) -> Option<Box<Round>> {
    assemble_for(context.client, input, batch, turn, context)
}

/// Like [`assemble`], with `client` in place of the context's.
fn assemble_for<H: Host>(
    client: Client,
    input: &[u8],
    batch: &Batch,
    turn: &mut Turn,
    context: &mut Context<'_, H>,
) -> Option<Box<Round>> {
    let Context { store, worker, host, .. } = &mut *context;
    let store: &Store = store;
    let dictionary = store.dictionary()?;
    let locator = client.locator(store)?;
    let is_alone = worker.has_all_shards(dictionary) && (dictionary.roster.len() == 1 || !client.forwards);
    if is_alone && (batch.stages().is_empty() || batch.stages().ordering() == Ordering::Slot) {
        return None;
    }
    worker.routes.adopt(dictionary);
    let mut assembly = Assembly {
        input,
        batch,
        client,
        host: &**host,
        worker,
        dictionary,
        store,
        locator,
        stages: batch.stages().clone(),
        order: Vec::new(),
        shares: Vec::new(),
        spare: None,
        commands: 0,
        consumed: 0,
        last_command: "",
        has_reads: false,
        has_per_key_read: false,
        replica_choices: Vec::new(),
        is_cut_by_replica_read: false,
    };
    while let Some(length) = assembly.add_next() {
        (assembly.commands, assembly.consumed) = (assembly.commands + 1, assembly.consumed + length);
    }
    // Sending all reads to the heads costs less than another round, or than routing the rest of the input.
    if assembly.is_cut_by_replica_read && client.forwards {
        return assemble_for(Client { replica_reads: false, ..client }, input, batch, turn, context);
    }
    if !assembly.is_worthwhile() {
        turn.unbundled_until = turn.commands + assembly.commands;
        return None;
    }
    (turn.commands, turn.last_command) = (turn.commands + assembly.commands, assembly.last_command);
    Some(assembly.finish(turn))
}

impl<H: Host> Assembly<'_, H> {
    /// False if this worker could run all commands at once, or if the rest of the input would have to wait for just a few commands.
    fn is_worthwhile(&self) -> bool {
        let is_direct =
            |share: &Share| share.destination == Destination::Worker(self.worker.number) && share.stage == 0;
        !self.shares.iter().all(is_direct) && (self.consumed == self.input.len() || self.order.len() >= PREFETCH_GROUP)
    }

    fn finish(mut self, turn: &Turn) -> Box<Round> {
        let routing = self.worker.routes.routing().clone();
        let has_forwarded_writes =
            |share: &Share| share.contents.writes && matches!(share.destination, Destination::Peer(_));
        if self.has_reads && routing.is_numbered && self.shares.iter().any(has_forwarded_writes) {
            self.number_reads();
        }
        let mut input = self.spare.as_mut().map(|spare| std::mem::take(&mut spare.input)).unwrap_or_default();
        input.extend_from_slice(&self.input[..self.consumed]);
        let round = Round {
            routing,
            client: self.client,
            input,
            reply_bytes: turn.expected_reply_bytes.div_ceil(self.order.len()),
            order: self.order,
            unsent: self.shares.len(),
            shares: self.shares,
            has_per_key_read: self.has_per_key_read,
            started_at: turn.now.instant,
            stage: 0,
            sent_at: turn.now.instant,
            outstanding: 0,
            is_abandoned: false,
        };
        let Some(mut reused) = self.spare else { return Box::new(round) };
        *reused = round;
        reused
    }

    /// Marks the forwarded reads that a write to their range or shard follows (guard G28 in docs/internals/protocol.md). A range is known only modulo
    /// 4096, which may number a read needlessly.
    fn number_reads(&mut self) {
        let mut written = [0_u64; 64];
        for source in self.order.iter().rev().filter(|_| !planted::is(Bug::ReadNotNumbered)) {
            let Source::Bundle { index, position, range, sent } = *source else { continue };
            let range = self.locator.shard_of(range).unwrap_or(range);
            let (word, bit) = (&mut written[usize::from(range.0 / 64 % 64)], 1 << (range.0 % 64));
            let share = &mut self.shares[usize::from(index)];
            if sent.command.writes() {
                *word |= bit;
            } else if *word & bit != 0 && matches!(share.destination, Destination::Peer(_)) {
                share.numbered_reads.insert(position);
            }
        }
    }

    /// Adds the next command of the input to a bundle, if a store can probably run it without the router. Returns its length in bytes.
    #[inline]
    fn add_next(&mut self) -> Option<usize> {
        let start = self.consumed;
        let room = MAX_BATCH_COMMANDS.checked_sub(self.batch.len() + self.order.len() + 1)?;
        let (input, mut args) = (&self.input[start..], ArgList::new());
        let length = borrow_arguments(input, MAX_ARGUMENTS, &mut args)?;
        let Some(call) = Call::new(Args(&args)) else {
            let is_independent = INDEPENDENT_COMMANDS.iter().any(|name| name.eq_ignore_ascii_case(args[0]));
            return (is_independent && !self.order.is_empty()).then(|| {
                self.order.push(Source::Driver(start as u32));
                length
            });
        };
        let sent =
            Sent { command: call.command, arguments: args.len() as u16, start: start as u32, length: length as u32 };
        match call.routing_key_in(self.locator) {
            Some(key) => self.add_keyed(call, key, sent)?.extend_from_slice(&input[..length]),
            None if self.may_split(call) && args.len() - 1 <= room => self.add_per_key(call, sent)?,
            None => return None,
        }
        self.last_command = call.command.name;
        Some(length)
    }

    /// Assigns a command to the worker or node that serves `key`. Returns the buffer to append its bytes to, or `None` if it cannot
    /// be bundled.
    #[inline]
    fn add_keyed(&mut self, call: Call<'_>, key: &[u8], sent: Sent) -> Option<&mut BytesMut> {
        let range = self.locator.range_of(key);
        let access = access_of(call, range, self.locator);
        let is_script = call.command.work.is_compound;
        if !self.host.allows(call)
            || !obeys_slots(self.client, self.store, || call.keys())
            || is_script && !self.host.knows_script(call, self.locator)
            || is_script && !self.host.keeps_message_order(call, range, self.dictionary)
            || access.writes && self.has_per_key_read
            || self.batch.refuses(access.precedence)
        {
            return None;
        }
        let holds_others = is_script && holds_others_back(range, self.locator);
        // Only the batch can start a command behind requests. And a split read is repeated with all that follows it, in one stage.
        let stage = if holds_others { self.stages.stage_of_barrier(access) } else { self.stages.stage_of(access) };
        if stage > 0 && (self.batch.has_requests() || self.has_per_key_read) {
            return None;
        }
        let route = self.route_for(access)?;
        // A first command for this worker is one that its store has just declined, so bundling it would not help.
        if self.order.is_empty() && stage == 0 && usize::from(route) == self.worker.number {
            return None;
        }
        // An `FCALL` for another node goes through the router: only a request carries the revision of the function that the client saw.
        let is_forwarded = usize::from(route) >= self.worker.workers;
        if is_script && is_forwarded && matches!(ScriptKind::of(call.command), Some(ScriptKind::Function)) {
            return None;
        }
        self.stages.add(access, stage);
        if holds_others {
            self.stages.hold_behind_script(access.range, stage);
        }
        self.has_reads |= !access.writes;
        Some(self.add((stage, route), access.writes, |index, position| Source::Bundle { index, position, range, sent }))
    }

    /// Whether a multi-key read may run as a command for each key, all in the first stage.
    fn may_split(&self, call: Call<'_>) -> bool {
        let is_first_stage =
            self.stages.ordering() != Ordering::Strict && !self.stages.has_several() && !self.stages.has_script();
        self.client.splits_reads
            && is_first_stage
            && !self.batch.refuses(Precedence::Value)
            && runs_per_key(call, self.client, self.host)
    }

    fn add_per_key(&mut self, call: Call<'_>, sent: Sent) -> Option<()> {
        let locator = self.locator;
        let access = |key| access_of(call, locator.range_of(key), locator);
        let routes: Vec<u16> = call.keys().map(|key| self.route_for(access(key))).collect::<Option<_>>()?;
        self.has_per_key_read = true;
        self.order.push(Source::Array(routes.len() as u16, sent));
        for (key, route) in call.keys().zip(routes) {
            encode(Args(&[call.args[0], key]), self.add((0, route), false, |index, _| Source::Element(index)));
        }
        Some(())
    }

    /// Adds a command for a stage and a destination. Returns the buffer to append it to.
    #[inline]
    fn add(
        &mut self,
        (stage, route): (u16, u16),
        writes: bool,
        source: impl FnOnce(u8, u8) -> Source,
    ) -> &mut BytesMut {
        let index = self.shares.iter().position(|share| (share.stage, share.route) == (stage, route));
        let index = index.unwrap_or_else(|| self.add_share(stage, route));
        let share = &mut self.shares[index];
        self.order.push(source(index as u8, share.contents.count as u8));
        share.contents = Contents { count: share.contents.count + 1, writes: share.contents.writes | writes };
        let ShareState::Unsent(commands) = &mut share.state else { unreachable!("a round is sent after its assembly") };
        commands
    }

    fn add_share(&mut self, stage: u16, route: u16) -> usize {
        let rest = self.input.len() - self.consumed;
        if self.order.is_empty() {
            self.spare = self.worker.spares.rounds.take();
            if let Some(spare) = &mut self.spare {
                self.order = std::mem::take(&mut spare.order);
                self.shares = std::mem::take(&mut spare.shares);
            }
            self.order.reserve_exact(MAX_BATCH_COMMANDS.min(rest.div_ceil(SHORT_COMMAND_BYTES)));
        }
        let room = rest.min(if stage == 0 { CHUNK_BYTES / 4 } else { LATE_BUNDLE_BYTES });
        self.shares.push(Share {
            stage,
            destination: self.worker.routes.destination(route),
            route,
            contents: Contents::default(),
            numbered_reads: Positions::default(),
            numbering: None,
            state: ShareState::Unsent(self.worker.spares.block(room)),
        });
        self.shares.len() - 1
    }

    /// The index in the routing table of the worker or node for a command. `None` if the command needs the router, or must follow a
    /// request for the same range.
    #[inline]
    fn route_for(&mut self, access: Access) -> Option<u16> {
        let Access { range, writes, .. } = access;
        if self.batch.may_have_request(access) {
            return None;
        }
        let route = self.worker.routes.of(range, self.dictionary);
        if route.replica.is_some() && self.client.replica_reads && self.uses_replica(range, !writes)? {
            return route.replica;
        }
        route.head.filter(|head| usize::from(*head) < self.worker.workers || self.client.forwards)
    }

    /// Whether a command goes to this node's replica of a range rather than to the head. The first command for the range decides for
    /// all, which keeps them in order. `None` for a write after a read that went to the replica, because it could overtake that read.
    fn uses_replica(&mut self, range: RangeId, may_use: bool) -> Option<bool> {
        let Some(&(_, is_used)) = self.replica_choices.iter().find(|(chosen, _)| *chosen == range) else {
            self.replica_choices.push((range, may_use));
            return Some(may_use);
        };
        self.is_cut_by_replica_read = is_used && !may_use;
        (!self.is_cut_by_replica_read).then_some(is_used)
    }
}
