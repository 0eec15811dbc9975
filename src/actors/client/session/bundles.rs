//! Sorts the commands for other workers' ranges into one [`Bundle`] per worker, and puts their replies back in order.
//!
//! The session starts nothing else until every bundle is back. What a worker declined is then dispatched before any later input. All
//! commands for one range are in one bundle, so they are applied in the order in which the client sent them.
//!
//! A read that runs per key, such as `MGET`, is answered from the bundles completely or not at all. Only reads may follow it in a round,
//! so that everything from it on can be dispatched again if any command was declined.

use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext, Context, Handler};
use bytes::{Buf, BytesMut};
use keyval_engine::commands::{ArgList, Args, Call, KeyMap};
use keyval_engine::resp::borrow_arguments;
use keyval_machines::direct::{MAX_ARGUMENTS, locate};

use super::large_value::PIECE;
use super::pipeline::Turn;
use super::statistics::{RoundTimes, Sent, Summary};
use super::{MAX_BATCH_COMMANDS, Session};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::store::bundle::{Answer, Bundle, Cost, Sender};
use crate::commands::errors;
use crate::machines::store::GROUP;
use crate::messages::chain::COPIED;
use crate::resp::{self, Protocol};
use crate::types::Instant;

/// How long a worker may take to return a bundle, beyond the longest time that a store lets a write wait.
const GRACE: Duration = Duration::from_secs(1);

/// Connection commands that neither depend on nor affect the commands around them, so they need not end a round.
const INDEPENDENT_COMMANDS: [&[u8]; 2] = [b"ping", b"echo"];

/// The start of the reply to a command that runs per key, for one key.
const ONE_ELEMENT: &[u8] = b"*1\r\n";

/// One round of bundles, sent together.
pub(super) struct Bundles {
    since: Instant,
    /// Where each reply comes from, in the client's order.
    order: Vec<Source>,
    /// The commands for [`Source::Session`].
    independent: BytesMut,
    /// All commands of the round, in case one has to be logged.
    input: BytesMut,
    /// The input from the first per-key read on.
    reads: BytesMut,
    /// Each bundle at its index, once it is back.
    returned: Vec<Option<Bundle>>,
    outstanding: usize,
}

/// Where a reply, or a part of one, comes from.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// The next reply of the bundle at this index.
    Bundle { index: u16, writes: bool, sent: Sent },
    /// The header of a per-key read with this many elements.
    Array(u16, Sent),
    /// One of those elements: the next reply of the bundle at this index.
    Element(u16),
    /// The session runs the next of the independent commands.
    Session,
}

/// A round that is being assembled.
#[derive(Default)]
struct Round {
    order: Vec<Source>,
    shares: Vec<Share>,
    independent: BytesMut,
    /// The expected size of a share in bytes.
    share_bytes: usize,
    commands: usize,
    /// The length of those commands in the input.
    consumed: usize,
    /// Where the first per-key read begins in the input.
    reads: Option<usize>,
}

/// One worker's commands.
struct Share {
    worker: usize,
    count: usize,
    commands: BytesMut,
}

impl Round {
    /// Adds a command for `worker`. Returns the buffer to append it to.
    fn add(&mut self, worker: usize, source: impl FnOnce(u16) -> Source) -> &mut BytesMut {
        let index = self.shares.iter().position(|share| share.worker == worker).unwrap_or_else(|| {
            self.order.reserve_exact(MAX_BATCH_COMMANDS - self.order.len());
            self.shares.push(Share { worker, count: 0, commands: BytesMut::with_capacity(self.share_bytes) });
            self.shares.len() - 1
        });
        self.order.push(source(index as u16));
        self.shares[index].count += 1;
        &mut self.shares[index].commands
    }
}

impl Session {
    /// Hands the commands at the front of `input` to their workers, and returns their length in bytes. This worker's store has
    /// declined the first of them.
    pub(super) fn send_bundles(&mut self, input: &[u8], turn: &mut Turn, context: &mut Context<Self>) -> usize {
        let mut round = Round { share_bytes: input.len().min(PIECE) * 3 / 2 / self.node.workers, ..Round::default() };
        while let Some(length) = self.add_next(&input[round.consumed..], &mut round) {
            round.commands += 1;
            round.consumed += length;
        }
        let (Round { order, shares, independent, commands, consumed, reads, .. }, me) = (round, self.worker.number);
        // The rest of the input has to wait for the round, which is not worth it for a few commands.
        if shares.iter().all(|share| share.worker == me) || consumed < input.len() && order.len() < GROUP {
            turn.unbundled_until = turn.commands + commands;
            return 0;
        }
        let since = if turn.commands == 0 { turn.now.instant } else { self.node.environment.instant() };
        turn.commands += commands;
        self.round = self.round.wrapping_add(1);
        let (protocol, replica_reads) = (self.connection.protocol(), self.connection.accepts_replica_reads());
        let (session, database) = (Arc::new(context.address().recipient()), self.connection.database());
        let sender = Sender { session, round: self.round, protocol, replica_reads, database };
        let reply_bytes = self.last_write_bytes.div_ceil(order.len()).min(COPIED);
        let reads = BytesMut::from(&input[reads.unwrap_or(consumed)..consumed]);
        let (input, returned) = (BytesMut::from(&input[..consumed]), shares.iter().map(|_| None).collect());
        self.bundles =
            Some(Box::new(Bundles { since, order, independent, input, reads, returned, outstanding: shares.len() }));
        let mut own = None;
        for (index, Share { worker, count, commands }) in shares.into_iter().enumerate() {
            let bundle = Bundle::new(sender.clone(), index, commands, (count, count * reply_bytes));
            if worker == me { own = Some(bundle) } else { deliver(&self.worker.stores[worker], bundle) }
        }
        // Last, so that the other workers run in parallel.
        own.into_iter().for_each(|bundle| bundle.execute(&self.worker, turn.now));
        consumed
    }

    /// Adds the command at the front of `input` to the round, if this node's workers can probably run it. Returns its length.
    fn add_next(&mut self, input: &[u8], round: &mut Round) -> Option<usize> {
        let room = MAX_BATCH_COMMANDS.checked_sub(self.batch.len() + round.order.len() + 1)?;
        let mut args = ArgList::new();
        let length = borrow_arguments(input, MAX_ARGUMENTS, &mut args)?;
        let Some(call) = Call::new(Args(&args)) else {
            let is_independent = INDEPENDENT_COMMANDS.iter().any(|name| name.eq_ignore_ascii_case(args[0]));
            return (is_independent && !round.order.is_empty()).then(|| {
                round.order.push(Source::Session);
                round.independent.extend_from_slice(&input[..length]);
                length
            });
        };
        let map = self.worker.store().key_map(self.connection.database())?;
        let command = self.worker.metered(call.command, args.len());
        let sent = Sent { command, start: round.consumed as u32, length: length as u32 };
        if let Some(key) = call.routing_key_in(map) {
            if !self.login.allows(call, self.connection.database())
                || call.command.work.is_compound && !self.knows_script(call)
            {
                return None;
            }
            let writes = call.command.writes();
            let worker = self.worker_for(map, key, writes)?;
            if writes && round.reads.is_some() || worker == self.worker.number && round.order.is_empty() {
                return None;
            }
            round.add(worker, |index| Source::Bundle { index, writes, sent }).extend_from_slice(&input[..length]);
        } else {
            (self.runs_per_key(call) && args.len() - 1 <= room).then(|| self.add_per_key(map, call, sent, round))??;
        }
        self.connection.command = call.command.name;
        Some(length)
    }

    fn add_per_key(&self, map: KeyMap, call: Call<'_>, sent: Sent, round: &mut Round) -> Option<()> {
        let workers: Vec<usize> = call.keys().map(|key| self.worker_for(map, key, false)).collect::<Option<_>>()?;
        round.reads.get_or_insert(round.consumed);
        round.order.push(Source::Array(workers.len() as u16, sent));
        for (key, worker) in call.keys().zip(workers) {
            let commands = round.add(worker, Source::Element);
            commands.extend_from_slice(b"*2\r\n");
            [call.args[0], key]
                .into_iter()
                .for_each(|argument| resp::encode_bytes(Some(argument), Protocol::Resp2, commands));
        }
        Some(())
    }

    /// The worker for a key. None if it belongs to another node, or has to follow a request of this session.
    #[inline]
    fn worker_for(&self, map: KeyMap, key: &[u8], writes: bool) -> Option<usize> {
        let (range, worker) =
            locate(&self.worker.store(), map, key, !writes && self.connection.accepts_replica_reads())?;
        (!self.batch.may_have_request(range)).then_some(worker)
    }

    /// Abandons the round if a worker has stalled, unless a large value may be the reason.
    pub(super) fn check_bundles(&mut self, context: &mut Context<Self>) {
        let timeout = self.worker.store().patience() + GRACE;
        let is_overdue =
            self.bundles.as_ref().is_some_and(|bundles| self.node.now().instant >= bundles.since + timeout);
        if is_overdue && !self.node.has_large_transfer() {
            self.unpack_bundles(context);
            self.submit(context);
        }
    }

    /// Ends the round, and takes the replies in order. Commands in a missing bundle get an error. Declined commands become requests,
    /// which the caller submits.
    pub(super) fn unpack_bundles(&mut self, context: &mut Context<Self>) {
        let Some(mut bundles) = self.bundles.take() else { return };
        let is_complete =
            bundles.returned.iter().all(|bundle| bundle.as_ref().is_some_and(|it| it.commands.is_empty()));
        let is_joinable = is_complete && !bundles.reads.is_empty() && elements_are_encoded(&bundles);
        if !is_complete || !is_joinable && !bundles.reads.is_empty() {
            self.connection.refresh(&self.node);
        }
        self.prepare_output();
        let times = self.end_round(&mut bundles);
        let mut order = std::mem::take(&mut bundles.order).into_iter();
        while let Some(source) = order.next() {
            match source {
                Source::Bundle { index, writes, sent } => {
                    let taken = match &mut bundles.returned[usize::from(index)] {
                        Some(bundle) => self.unpack_next(bundle, 0, context),
                        None => Some(self.give_up_bundled(writes)),
                    };
                    taken.into_iter().for_each(|(reply, cost)| self.record_bundled(&times, sent, reply, cost));
                }
                Source::Array(length, sent) if is_joinable => {
                    let (reply, cost) = self.unpack_array(order.by_ref().take(length.into()), &mut bundles, context);
                    self.record_bundled(&times, sent, reply, cost);
                }
                Source::Array(..) => {
                    while !bundles.reads.is_empty() {
                        self.dispatch_first(&mut bundles.reads, context);
                    }
                    break;
                }
                Source::Element(_) => unreachable!("an element is taken with its array"),
                Source::Session => self.dispatch_first(&mut bundles.independent, context),
            }
        }
        self.answered = true;
    }

    fn end_round(&self, bundles: &mut Bundles) -> RoundTimes {
        let first_write = bundles.order.iter().find_map(|source| match source {
            Source::Bundle { writes: true, sent, .. } => Some(sent.start),
            _ => None,
        });
        let span = (bundles.since, self.node.environment.instant());
        RoundTimes::new(std::mem::take(&mut bundles.input), span, &bundles.returned, first_write)
    }

    /// Counts the commands of a round whose connection has closed.
    pub(super) fn record_abandoned_round(&mut self) {
        let Some(mut bundles) = self.bundles.take() else { return };
        let times = self.end_round(&mut bundles);
        for source in bundles.order {
            if let Source::Bundle { sent, .. } | Source::Array(_, sent) = source {
                self.record_bundled(&times, sent, Summary::encoded(0), Cost::default());
            }
        }
    }

    fn give_up_bundled(&mut self, writes: bool) -> (Summary, Cost) {
        let reply = errors::given_up(writes);
        let summary = Summary::of(&reply);
        self.reply(reply);
        (summary, Cost::default())
    }

    /// Joins the replies to the parts of a per-key read. Every bundle must be back and complete.
    fn unpack_array(
        &mut self,
        elements: impl ExactSizeIterator<Item = Source>,
        bundles: &mut Bundles,
        context: &mut Context<Self>,
    ) -> (Summary, Cost) {
        self.reply_encoded(|output| resp::encode_array(elements.len(), output));
        let (mut bytes, mut total) = (ONE_ELEMENT.len(), Cost::default());
        for element in elements {
            let Source::Element(index) = element else { unreachable!("the elements follow their array") };
            let bundle = bundles.returned[usize::from(index)].as_mut().expect("every bundle is back");
            let (reply, cost) = self.unpack_next(bundle, ONE_ELEMENT.len(), context).expect("every bundle is complete");
            bytes += reply.bytes;
            total.lookups.hits += cost.lookups.hits;
            total.lookups.misses += cost.lookups.misses;
        }
        (Summary::encoded(bytes), total)
    }

    /// Takes the next reply of a bundle, without its first `skip` bytes. None if the command was declined, and is dispatched instead.
    #[inline]
    fn unpack_next(
        &mut self,
        bundle: &mut Bundle,
        skip: usize,
        context: &mut Context<Self>,
    ) -> Option<(Summary, Cost)> {
        let summary = match bundle.answers.pop_front() {
            Some(Answer::Encoded(length)) => {
                self.reply_encoded(|output| output.extend_from_slice(&bundle.encoded[skip..length]));
                bundle.encoded.advance(length);
                Summary::encoded(length - skip)
            }
            Some(Answer::Value(reply)) => {
                let summary = Summary::of(&reply);
                self.reply(reply);
                summary
            }
            Some(Answer::Waiting) => unreachable!("a bundle returns when nothing in it waits"),
            None => {
                self.dispatch_first(&mut bundle.commands, context);
                return None;
            }
        };
        Some((summary, bundle.costs.pop_front().unwrap_or_default()))
    }

    fn dispatch_first(&mut self, commands: &mut BytesMut, context: &mut Context<Self>) {
        let arguments = self.parser.next(commands).ok().flatten();
        // The replies of the round follow at once, so the command must not suspend the session.
        self.has_caught_up = true;
        self.dispatch(arguments.expect("the command was complete when it was bundled"), context);
        self.has_caught_up = false;
    }
}

/// Whether every element of the per-key reads was encoded, rather than failed. Every bundle must be back and complete.
fn elements_are_encoded(bundles: &Bundles) -> bool {
    let mut answers: Vec<_> = bundles.returned.iter().flatten().map(|bundle| bundle.answers.iter()).collect();
    bundles.order.iter().all(|source| match *source {
        Source::Bundle { index, .. } => answers[usize::from(index)].next().is_some(),
        Source::Element(index) => matches!(answers[usize::from(index)].next(), Some(Answer::Encoded(_))),
        Source::Array(..) | Source::Session => true,
    })
}

impl Handler<Bundle> for Session {
    type Result = ();

    fn handle(&mut self, bundle: Bundle, context: &mut Context<Self>) {
        let Some(bundles) = self.bundles.as_mut().filter(|_| bundle.sender.round == self.round) else { return };
        let index = bundle.index;
        bundles.returned[index] = Some(bundle);
        bundles.outstanding -= 1;
        if bundles.outstanding == 0 {
            self.unpack_bundles(context);
            self.submit(context);
        }
    }
}
