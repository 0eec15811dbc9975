//! Sorts the pipelined commands at the front of the input into bundles, one for each worker or node that can run them. The
//! bundles that are sent together form a *round*.
//!
//! All commands for one range are in one bundle, so they are applied in the order in which the client sent them.
//!
//! An `MGET` that need not be atomic (see `multi_key`) is split by key. Only reads may follow it, so that it and all after it can be
//! retried if a part fails.

use std::cell::RefMut;

use bytes::BytesMut;
use keyval_engine::commands::scripting::ScriptKind;
use keyval_engine::commands::{ArgList, Args, Call, KeyMap};
use keyval_engine::resp::borrow_arguments;
use keyval_engine::resp::{self, Protocol};
use keyval_machines::dictionary::Dictionary;
use keyval_machines::direct::MAX_ARGUMENTS;
use keyval_types::RangeId;
use smallvec::SmallVec;

use super::large_value::CHUNK_BYTES;
use super::statistics::Sent;
use super::{MAX_BATCH_COMMANDS, Session};
use crate::actors::store::routes::{Destination, Routes};

/// Connection commands that neither depend on nor affect the commands around them, so bundling can continue past them.
const INDEPENDENT_COMMANDS: [&[u8]; 2] = [b"ping", b"echo"];

/// The size of a short command, for estimating how many commands an input holds.
const SHORT_COMMAND_BYTES: usize = 24;

/// Where a reply, or a part of one, comes from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    /// The next reply from the destination (worker or node) with this index in `Round::shares`.
    Bundle { index: u16, range: RangeId, writes: bool, sent: Sent },
    /// The array header of a read that is split by key, such as `MGET`, with its number of keys. One `Element` per key follows.
    Array(u16, Sent),
    /// The value of one key of a split read: the next reply from the destination with this index in `Round::shares`.
    Element(u16),
    /// A `PING` or `ECHO` at this byte offset of the input, which the session answers itself.
    Session(u32),
}

/// Pipelined commands that a session sends out together, sorted by the worker or node that will run them.
#[derive(Default)]
pub(super) struct Round {
    /// Where each reply comes from, in the client's order.
    pub order: Vec<Source>,
    pub shares: SmallVec<[Share; 4]>,
    pub commands: usize,
    /// How many bytes of the input the commands take.
    pub consumed: usize,
    pub has_per_key_read: bool,
    /// For each range seen so far that this node has a replica of: whether its commands go to that replica rather than to the head.
    replica_choices: Vec<(RangeId, bool)>,
}

/// The raw commands that go to one worker or node.
pub(super) struct Share {
    pub destination: Destination,
    /// The destination's index in the worker's routing table (`Routes`).
    route: u16,
    pub count: usize,
    pub writes: bool,
    pub commands: BytesMut,
}

/// Builds a `Round` from the session's input, looking up the worker or node for each command.
struct Assembly<'a> {
    round: Round,
    input: &'a [u8],
    map: KeyMap,
    dictionary: &'a Dictionary,
    routes: RefMut<'a, Routes>,
}

impl Assembly<'_> {
    /// Adds a command for a destination. Returns the buffer to append it to.
    #[inline]
    fn add(&mut self, route: u16, writes: bool, source: impl FnOnce(u16) -> Source) -> &mut BytesMut {
        let index = self.round.shares.iter().position(|share| share.route == route);
        let index = index.unwrap_or_else(|| self.add_share(route));
        self.round.order.push(source(index as u16));
        let share = &mut self.round.shares[index];
        share.count += 1;
        share.writes |= writes;
        &mut share.commands
    }

    fn add_share(&mut self, route: u16) -> usize {
        let Round { order, shares, consumed, .. } = &mut self.round;
        let rest = self.input.len() - *consumed;
        if order.is_empty() {
            order.reserve_exact(MAX_BATCH_COMMANDS.min(rest.div_ceil(SHORT_COMMAND_BYTES)));
        }
        let (destination, commands) =
            (self.routes.destination(route), BytesMut::with_capacity(rest.min(CHUNK_BYTES / 4)));
        shares.push(Share { destination, route, count: 0, writes: false, commands });
        shares.len() - 1
    }

    /// Whether a command goes to this node's replica of a range rather than to the head. The first command for the range decides for
    /// all, which keeps them in order. `None` for a write after a read that went to the replica, because it could overtake that read.
    fn uses_replica(&mut self, range: RangeId, may_use: bool) -> Option<bool> {
        let choices = &mut self.round.replica_choices;
        let Some(&(_, is_used)) = choices.iter().find(|(chosen, _)| *chosen == range) else {
            choices.push((range, may_use));
            return Some(may_use);
        };
        (may_use || !is_used).then_some(is_used)
    }
}

impl Session {
    /// Sorts as many commands as possible from the front of `input` by destination. `None` if there is no other worker or node to use.
    pub(super) fn assemble_round(&mut self, input: &[u8]) -> Option<Round> {
        let worker = self.worker.clone();
        let store = worker.store();
        let (dictionary, map) = (store.dictionary()?, store.key_map(self.connection.database())?);
        if self.node.workers == 1 && (dictionary.roster.len() == 1 || !self.connection.forwards()) {
            return None;
        }
        let mut routes = worker.routes.borrow_mut();
        routes.adopt(dictionary);
        let mut assembly = Assembly { round: Round::default(), input, map, dictionary, routes };
        while let Some(length) = self.add_next(&mut assembly) {
            assembly.round.commands += 1;
            assembly.round.consumed += length;
        }
        Some(assembly.round)
    }

    /// Adds the next command of the input to its destination's bundle, if a store can probably run it without the router. Returns the
    /// command's length in bytes.
    #[inline]
    fn add_next(&mut self, assembly: &mut Assembly<'_>) -> Option<usize> {
        let (start, round) = (assembly.round.consumed, &mut assembly.round);
        let room = MAX_BATCH_COMMANDS.checked_sub(self.batch.len() + round.order.len() + 1)?;
        let (input, mut args) = (&assembly.input[start..], ArgList::new());
        let length = borrow_arguments(input, MAX_ARGUMENTS, &mut args)?;
        let Some(call) = Call::new(Args(&args)) else {
            let is_independent = INDEPENDENT_COMMANDS.iter().any(|name| name.eq_ignore_ascii_case(args[0]));
            return (is_independent && !round.order.is_empty()).then(|| {
                round.order.push(Source::Session(start as u32));
                length
            });
        };
        let command = self.worker.metered(call.command, args.len());
        let sent = Sent { command, start: start as u32, length: length as u32 };
        match call.routing_key_in(assembly.map) {
            Some(key) => self.add_keyed(call, key, sent, assembly)?.extend_from_slice(&input[..length]),
            None if self.is_multi_key_atomic(Some(assembly.dictionary.feature_level())) => return None,
            None if self.runs_per_key(call) && args.len() - 1 <= room => self.add_per_key(call, sent, assembly)?,
            None => return None,
        }
        self.connection.command = call.command.name;
        Some(length)
    }

    /// Assigns a command to the worker or node that serves `key`. Returns the buffer to append its bytes to, or `None` if it cannot
    /// be bundled.
    #[inline]
    fn add_keyed<'a>(
        &self,
        call: Call<'_>,
        key: &[u8],
        sent: Sent,
        assembly: &'a mut Assembly<'_>,
    ) -> Option<&'a mut BytesMut> {
        let (range, writes) = (assembly.map.range_of(key), call.command.writes());
        if !self.login.allows(call, self.connection.database())
            || call.command.work.is_compound && !self.knows_script(call)
            || writes && assembly.round.has_per_key_read
        {
            return None;
        }
        let route = self.route_for(range, writes, assembly)?;
        // A first command for this worker is one that its store has just declined, so bundling it would not help.
        if assembly.round.order.is_empty() && usize::from(route) == self.worker.number {
            return None;
        }
        // An `FCALL` for another node goes through the router: only a request carries the revision of the function that the client saw.
        if call.command.work.is_compound
            && usize::from(route) >= self.node.workers
            && matches!(ScriptKind::of(call.command), Some(ScriptKind::Function))
        {
            return None;
        }
        Some(assembly.add(route, writes, |index| Source::Bundle { index, range, writes, sent }))
    }

    fn add_per_key(&self, call: Call<'_>, sent: Sent, assembly: &mut Assembly<'_>) -> Option<()> {
        let routes = call.keys().map(|key| self.route_for(assembly.map.range_of(key), false, assembly));
        let routes: Vec<u16> = routes.collect::<Option<_>>()?;
        assembly.round.has_per_key_read = true;
        assembly.round.order.push(Source::Array(routes.len() as u16, sent));
        for (key, route) in call.keys().zip(routes) {
            let commands = assembly.add(route, false, Source::Element);
            commands.extend_from_slice(b"*2\r\n");
            [call.args[0], key]
                .into_iter()
                .for_each(|argument| resp::encode_bytes(Some(argument), Protocol::Resp2, commands));
        }
        Some(())
    }

    /// The index in `Routes` of the worker or node for a command. `None` if the command needs the router, or must follow one of this
    /// session's router requests for the same range.
    #[inline]
    fn route_for(&self, range: RangeId, writes: bool, assembly: &mut Assembly<'_>) -> Option<u16> {
        if self.batch.may_have_request(range) {
            return None;
        }
        let route = assembly.routes.of(range, assembly.dictionary);
        if route.replica.is_some()
            && self.connection.accepts_replica_reads()
            && assembly.uses_replica(range, !writes)?
        {
            return route.replica;
        }
        route.head.filter(|head| usize::from(*head) < self.node.workers || self.connection.forwards())
    }
}
