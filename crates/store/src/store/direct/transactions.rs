//! Reads whole `MULTI`/`EXEC` transactions from an input buffer, for direct execution (the fast path).
//!
//! A transaction qualifies if all of it has arrived, from `MULTI` to `EXEC`, and each queued command would qualify for direct execution
//! with the same slot, shard, key group or pinned database. It becomes the call that the session's `EXEC` request would make, with borrowed arguments.

use std::ops::Range;

use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::transaction::exec_call;
use keyval_engine::commands::{Args, Call, DataCommand, Flags};
use keyval_resp as resp;
use keyval_types::Now;
use smallvec::SmallVec;

use super::{Client, ClientOptions, DirectCall, Execution, MAX_ARGUMENTS, ReplyWriter};
use crate::store::{KeyLocation, PREFETCH_GROUP, Store};

/// The most arguments of a command inside `MULTI` on the fast path, so that `decimal` needs at most two digits for their count.
const MAX_QUEUED_ARGUMENTS: usize = 99;

/// The next few transactions of an input buffer, read ahead so that their keys are prefetched together.
#[derive(Default)]
pub struct TransactionLookahead<'a> {
    /// The arguments of each transaction, in the form of [`exec_request`](keyval_engine::commands::transaction::exec_request).
    arguments: SmallVec<[&'a [u8]; 12 * PREFETCH_GROUP]>,
    queued: SmallVec<[Parsed; 2 * PREFETCH_GROUP]>,
    transactions: SmallVec<[ParsedTransaction; PREFETCH_GROUP]>,
    ways: SmallVec<[KeyLocation; PREFETCH_GROUP]>,
}

/// A command between `MULTI` and `EXEC`.
struct Parsed {
    command: &'static DataCommand,
    arguments: Range<usize>,
    /// The length of the command in the input buffer, in bytes.
    length: usize,
}

struct ParsedTransaction {
    arguments: Range<usize>,
    queued: Range<usize>,
    writes: bool,
    length: usize,
}

/// A transaction for a range that a store holds.
#[derive(Clone, Copy)]
pub struct DirectTransaction<'a> {
    /// The whole transaction, as one `EXEC` call that carries the queued commands.
    pub exec: DirectCall<'a>,
    /// The length of the transaction in the input buffer, in bytes.
    pub length: usize,
    /// Whether any queued command may change a key.
    pub writes: bool,
    queued: &'a [Parsed],
    /// The argument list that the index ranges in `queued` point into.
    arguments: &'a [&'a [u8]],
}

impl<'a> DirectTransaction<'a> {
    /// The queued commands, each with its length in the input.
    pub fn queued(self) -> impl ExactSizeIterator<Item = (Call<'a>, usize)> {
        let args = move |parsed: &Parsed| Args(&self.arguments[parsed.arguments.clone()]);
        self.queued.iter().map(move |parsed| (Call { command: parsed.command, args: args(parsed) }, parsed.length))
    }

    /// Executes the transaction like [`DirectCall::execute`], and writes the reply to its `EXEC`.
    pub fn execute(&self, store: &mut Store, now: Now, client: Client<'_>, reply: &mut ReplyWriter<'_>) -> Execution {
        self.exec.execute_as(self.writes, store, now, client, reply)
    }
}

impl<'a> TransactionLookahead<'a> {
    /// Whether the input begins with `MULTI`.
    #[inline]
    pub fn is_next(input: &[u8]) -> bool {
        after_multi(input).is_some()
    }

    /// Reads up to `limit` transactions, as long as they qualify for direct execution on `store`, and prefetches their first keys.
    pub fn fill(&mut self, mut input: &'a [u8], store: &Store, client: ClientOptions, limit: usize) {
        let Some(locator) = store.locator_for(client.database, client.is_on_client_port) else { return };
        while self.transactions.len() < limit.min(PREFETCH_GROUP)
            && let Some((transaction, way)) = self.read(input, store, locator)
        {
            input = &input[transaction.length..];
            self.transactions.push(transaction);
            self.ways.push(way);
        }
        store.prefetch(&mut self.ways);
    }

    /// The transactions that `fill` has read, in the order of the input.
    pub fn transactions(&self) -> impl Iterator<Item = DirectTransaction<'_>> {
        self.transactions.iter().zip(&self.ways).map(|(parsed, way)| {
            let call = exec_call(Args(&self.arguments[parsed.arguments.clone()])).expect("an EXEC request");
            DirectTransaction {
                exec: DirectCall { call, way: *way },
                length: parsed.length,
                writes: parsed.writes,
                queued: &self.queued[parsed.queued.clone()],
                arguments: &self.arguments,
            }
        })
    }

    fn read(
        &mut self,
        input: &'a [u8],
        store: &Store,
        locator: Locator<'_>,
    ) -> Option<(ParsedTransaction, KeyLocation)> {
        let (start, first_queued) = (self.arguments.len(), self.queued.len());
        let (mut rest, mut routing_key, mut writes) = (after_multi(input)?, None, false);
        self.arguments.extend_from_slice(&[b"EXEC", b"", b"0"]);
        let rest = loop {
            if let Some(rest) = after(rest, b"*1\r\n$4\r\nEXEC\r\n") {
                break rest;
            }
            let (parsed, key) = self.read_queued(rest, locator)?;
            let first = *routing_key.get_or_insert(key);
            let is_local = locator.is_pinned() || key == first || locator.companions_of(first)(key);
            if !is_local || self.arguments.len() - start > MAX_ARGUMENTS {
                return None;
            }
            writes |= parsed.command.writes();
            rest = &rest[parsed.length..];
            self.queued.push(parsed);
        };
        self.arguments[start + 1] = routing_key?;
        let (arguments, queued) = (start..self.arguments.len(), first_queued..self.queued.len());
        let transaction = ParsedTransaction { arguments, queued, writes, length: input.len() - rest.len() };
        let mut way = store.locate_by(locator, routing_key?, writes)?;
        way.spans_shard = !locator.is_pinned() && locator.shard_of(way.range).is_some();
        Some((transaction, way))
    }

    /// Parses one command inside `MULTI`, and appends its argument count and arguments to `arguments`. Returns the command and its
    /// first key.
    fn read_queued(&mut self, input: &'a [u8], locator: Locator<'_>) -> Option<(Parsed, &'a [u8])> {
        self.arguments.push(b"");
        let first = self.arguments.len();
        let length = resp::borrow_arguments(input, MAX_QUEUED_ARGUMENTS, &mut self.arguments)?;
        let arguments = first..self.arguments.len();
        self.arguments[first - 1] = decimal(arguments.len());
        let call = Call::new(Args(&self.arguments[first..]))?;
        let command = call.command;
        if command.work.is_compound || command.flags.has(Flags::NO_MULTI) || call.routing_key_in(locator).is_none() {
            return None;
        }
        let key = self.arguments[first + call.first_key_place()?];
        Some((Parsed { command, arguments, length }, key))
    }
}

#[inline]
fn after_multi(input: &[u8]) -> Option<&[u8]> {
    after(input, b"*1\r\n$5\r\nMULTI\r\n")
}

/// The rest of the input, if it begins with the RESP-encoded `command`, ignoring ASCII case.
#[inline]
fn after<'a>(input: &'a [u8], command: &[u8]) -> Option<&'a [u8]> {
    let (front, rest) = input.split_at_checked(command.len())?;
    front.eq_ignore_ascii_case(command).then_some(rest)
}

/// The digits of a number up to [`MAX_QUEUED_ARGUMENTS`].
fn decimal(number: usize) -> &'static [u8] {
    static DIGITS: [[u8; 2]; MAX_QUEUED_ARGUMENTS + 1] = {
        let (mut digits, mut number) = ([[0; 2]; MAX_QUEUED_ARGUMENTS + 1], 0);
        while number < digits.len() {
            digits[number] = [b'0' + number as u8 / 10, b'0' + number as u8 % 10];
            number += 1;
        }
        digits
    };
    &DIGITS[number][usize::from(number < 10)..]
}
