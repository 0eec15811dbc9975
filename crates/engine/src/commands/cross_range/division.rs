//! Divides transactions whose commands need no other range's data among their shards, and joins the results.
//!
//! Such a command has all its keys in one range, or is the same command for each key, as `MSET`, `DEL` and `MGET` are. What
//! runs in one range is a *piece*, and the pieces for one shard are a *part*.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use keyval_messages::changes::put_number;
use keyval_messages::client::{CommandArgs, Reply};
use keyval_messages::request::{RangeOperation, RangeRequest};
use keyval_types::{Database, RangeId, ShardId};
use smallvec::SmallVec;

use super::batch::{Share, put_result, read_result, read_value};
use super::encoding::{Input, put_section, put_string};
use super::evidence::JoinedKeys;
use super::failure::{MAX_BYTES, MAX_KEYS};
use super::job::Finished;
use super::reach::is_staged_when_large;
use crate::commands::groups::Locator;
use crate::commands::tally::Lookups;
use crate::commands::{Args, Call, Flags, Join, Route, arg_list, transaction};

/// What an argument counts besides its bytes, so that a division stays below the limit on a transaction's changes.
const OVERHEAD_BYTES: usize = 64;

/// Consecutive transactions, divided among their shards.
#[derive(Debug)]
pub struct Division {
    requests: SmallVec<[Request; 1]>,
    commands: SmallVec<[Command; 1]>,
    /// Sorted by shard, then by range, and then in the order of the commands.
    pieces: Vec<Piece>,
    /// The pieces of each part.
    parts: SmallVec<[Range<usize>; 8]>,
    /// The result of each piece, in the order of the commands.
    results: Vec<Reply>,
    /// Whether the results are read from a snapshot, which has a command for each piece.
    is_snapshot: bool,
    /// Whether `results` are known beforehand, and the heads must get the same.
    is_checked: bool,
}

#[derive(Debug)]
struct Request {
    words: CommandArgs,
    writes: bool,
    is_exec: bool,
}

#[derive(Debug)]
struct Command {
    request: usize,
    /// Its name and arguments among those of its request.
    words: Range<usize>,
    database: Database,
    /// Present if the command has a piece for each key.
    join: Option<Join>,
    /// The number of arguments of each piece, without the name.
    width: usize,
    /// The indexes of its results.
    results: Range<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Piece {
    shard: ShardId,
    range: RangeId,
    result: u32,
    command: u32,
}

impl Division {
    /// Divides requests for the coordinator. Of a `DEL`, a snapshot finds out how many keys exist.
    ///
    /// None if a request needs steps, or has a key that is moving or whose range has no shard.
    pub fn new<'r, 'l>(
        requests: impl Iterator<Item = &'r RangeRequest>,
        is_snapshot: bool,
        locator_of: impl Fn(Database) -> Locator<'l>,
        shard_of: impl Fn(RangeId) -> Option<ShardId>,
    ) -> Option<Self> {
        let mut division = Self {
            requests: SmallVec::new(),
            commands: SmallVec::new(),
            pieces: Vec::new(),
            parts: SmallVec::new(),
            results: Vec::new(),
            is_snapshot,
            is_checked: false,
        };
        let mut bytes = 0;
        for request in requests {
            bytes += request.words.iter().map(|word| word.len() + OVERHEAD_BYTES).sum::<usize>();
            if request.operation != RangeOperation::Command || bytes > MAX_BYTES {
                return None;
            }
            division.add_request(request, &locator_of, &shard_of)?;
        }
        division.pieces.sort_unstable();
        for pieces in division.pieces.chunk_by(|one, next| one.shard == next.shard) {
            let start = division.parts.last().map_or(0, |part| part.end);
            division.parts.push(start..start + pieces.len());
        }
        division.results = vec![Reply::Null; division.pieces.len()];
        (1..=MAX_KEYS).contains(&division.pieces.len()).then_some(division)
    }

    fn add_request<'l>(
        &mut self,
        request: &RangeRequest,
        locator_of: impl Fn(Database) -> Locator<'l>,
        shard_of: impl Fn(RangeId) -> Option<ShardId>,
    ) -> Option<()> {
        let arguments = arg_list(&request.words);
        let mut database = request.to.coordinated_database()?;
        let exec = transaction::split_exec(Args(&arguments));
        self.requests.push(Request { words: request.words.clone(), writes: request.write, is_exec: exec.is_some() });
        let Some((watched, queued)) = exec else {
            return self.add_command(Args(&arguments), 0, (database, locator_of(database)), &shard_of);
        };
        // Whether a watched key has changed is another range's data.
        if watched.iter().next().is_some() {
            return None;
        }
        let mut start = arguments.len() - queued.len();
        for command in transaction::queued_commands(Args(&arguments))? {
            match transaction::selected_database(command) {
                Some(selected) => database = selected,
                None => self.add_command(command, start + 1, (database, locator_of(database)), &shard_of)?,
            }
            start += 1 + command.len();
        }
        Some(())
    }

    fn add_command(
        &mut self,
        arguments: Args<'_>,
        start: usize,
        (database, locator): (Database, Locator<'_>),
        shard_of: impl Fn(RangeId) -> Option<ShardId>,
    ) -> Option<()> {
        let call = Call::new(arguments).filter(|call| stays_with_its_keys(*call, database))?;
        let join = if let Route::Split(join) = call.command.work.route { Some(join) } else { None };
        let width = if join.is_some() { call.command.keys.step as usize } else { arguments.len() - 1 };
        if !(arguments.len() - 1).is_multiple_of(width) {
            return None;
        }
        let first = self.pieces.len();
        self.pieces.reserve((arguments.len() - 1) / width);
        for key in call.keys() {
            let place = locator.place_of(key);
            let range = place.source.is_none().then_some(place.range)?;
            match self.pieces.get(first).filter(|_| join.is_none()) {
                Some(only) if only.range != range => return None,
                Some(_) => {}
                None => {
                    let result = self.pieces.len() as u32;
                    self.pieces.push(Piece {
                        shard: shard_of(range)?,
                        range,
                        result,
                        command: self.commands.len() as u32,
                    });
                }
            }
        }
        let request = self.requests.len() - 1;
        let words = start..start + arguments.len();
        self.commands.push(Command { request, words, database, join, width, results: first..self.pieces.len() });
        Some(())
    }

    /// Has the heads check that the commands get these replies. Each command must be one piece.
    pub(super) fn expecting(self, replies: Vec<Reply>) -> Self {
        assert_eq!((replies.len(), self.pieces.len()), (self.commands.len(), self.commands.len()));
        Self { results: replies, is_checked: true, ..self }
    }

    /// The number of parts.
    pub fn parts(&self) -> usize {
        self.parts.len()
    }

    /// The shard of a part.
    pub fn shard(&self, part: usize) -> ShardId {
        self.pieces[self.parts[part].start].shard
    }

    /// The ranges of a part, in ascending order.
    pub fn ranges(&self, part: usize) -> impl Iterator<Item = RangeId> {
        self.pieces[self.parts[part].clone()]
            .chunk_by(|one, next| one.range == next.range)
            .map(|pieces| pieces[0].range)
    }

    /// Whether a piece is sent in one command with the piece before it. Their results are then added up already.
    fn is_merged(&self, one: &Piece, next: &Piece) -> bool {
        (one.range, one.command) == (next.range, next.command)
            && !self.is_snapshot
            && self.commands[one.command as usize].join != Some(Join::Values)
    }

    /// Appends the shares of a part to an item.
    pub fn put_shares(&self, part: usize, item: &mut BytesMut) {
        for pieces in self.pieces[self.parts[part].clone()].chunk_by(|one, next| one.range == next.range) {
            Share::put_commands(pieces[0].range, self.is_checked, item, |item| {
                pieces
                    .chunk_by(|one, next| self.is_merged(one, next))
                    .for_each(|merged| self.put_command(merged, item));
            });
        }
    }

    fn put_command(&self, pieces: &[Piece], item: &mut BytesMut) {
        let command = &self.commands[pieces[0].command as usize];
        let request = &self.requests[command.request];
        let words = &request.words[command.words.clone()];
        put_number(item, (1 + pieces.len() * command.width) as u64);
        put_string(item, if self.is_snapshot && request.writes { b"EXISTS" } else { &words[0][..] });
        for piece in pieces {
            let start = 1 + (piece.result as usize - command.results.start) * command.width;
            words[start..start + command.width].iter().for_each(|word| put_string(item, word));
        }
        if self.is_checked {
            put_section(item, |item| put_result(&self.results[pieces[0].result as usize], item));
        }
    }

    /// Takes the results or values that a head has sent for a part. None if they are malformed.
    pub fn take_results(&mut self, part: usize, encoded: &Bytes) -> Option<()> {
        let mut input = Input(encoded);
        let part = self.parts[part].clone();
        for index in part.clone() {
            let piece = self.pieces[index];
            if index > part.start && self.is_merged(&self.pieces[index - 1], &piece) {
                continue;
            }
            let is_value = self.is_snapshot && self.commands[piece.command as usize].join.is_some();
            self.results[piece.result as usize] =
                if is_value { read_value(&mut input, encoded)? } else { read_result(&mut input)? };
        }
        input.is_empty().then_some(())
    }

    /// Whether a snapshot has counted any key so far.
    pub fn has_found_key(&self) -> bool {
        self.results.contains(&Reply::Integer(1))
    }

    /// Whether every command has a piece for each key.
    pub fn is_by_key(&self) -> bool {
        self.commands.iter().all(|command| command.join.is_some())
    }

    /// Adds the keys that a snapshot [by key](Self::is_by_key) has found, and those that it has missed.
    pub fn count_lookups(&self, lookups: &mut Lookups) {
        self.results.iter().for_each(|result| lookups.add(!matches!(result, Reply::Null | Reply::Integer(0))));
    }

    /// Whether the replies are the same whatever the heads have returned.
    pub fn needs_no_results(&self) -> bool {
        self.commands.iter().all(|command| command.join == Some(Join::Ok))
    }

    /// The reply to each request.
    pub fn take_replies(&mut self) -> impl Iterator<Item = Reply> {
        let mut results = self.results.drain(..);
        let mut commands = self.commands.iter().peekable();
        self.requests.iter().enumerate().map(move |(index, request)| {
            let own = std::iter::from_fn(|| commands.next_if(|command| command.request == index));
            let mut replies = own.map(|command| match command.join {
                Some(kind) => join(kind, results.by_ref().take(command.results.len())),
                None => results.next().expect("a command has a piece"),
            });
            if request.is_exec {
                Reply::Array(replies.collect())
            } else {
                replies.next().expect("a request has a command")
            }
        })
    }

    /// The result of each transaction. `zero` is the locator of database 0.
    pub fn finish(mut self, zero: Locator<'_>) -> Vec<Finished> {
        let finished = |reply| Finished { reply, is_refused: false, ranges: 0, joined: None, unmoved: Vec::new() };
        let mut finished: Vec<Finished> = self.take_replies().map(finished).collect();
        let request_of = |piece: &Piece| self.commands[piece.command as usize].request;
        for pieces in self.pieces.chunk_by(|one, next| (one.range, request_of(one)) == (next.range, request_of(next))) {
            finished[request_of(&pieces[0])].ranges += 1;
        }
        for commands in self.commands.chunk_by(|one, next| one.request == next.request) {
            let arguments = arg_list(&self.requests[commands[0].request].words);
            let of_zero = commands.iter().filter(|command| command.database == Database::ZERO);
            let keys =
                of_zero.filter_map(|command| Call::new(Args(&arguments[command.words.clone()]))).flat_map(Call::keys);
            finished[commands[0].request].joined = JoinedKeys::of_request(Args(&arguments), keys, zero);
        }
        finished
    }
}

/// Whether a command uses only the keys that it names, and is never too large for one step.
pub(super) fn stays_with_its_keys(call: Call<'_>, database: Database) -> bool {
    let command = call.command;
    command.is_keyed()
        && call.first_key().is_some()
        && !command.work.is_compound
        && !command.flags.has(Flags::PUBSUB)
        && !command.reads_unnamed_keys()
        && !call.leaves_database(database)
        && !(is_staged_when_large(command) && call.keys().nth(1).is_some())
}

/// The reply to a command, from the results of its pieces. In a list, a result that is a list itself
/// stands for its elements.
pub(in crate::commands) fn join(kind: Join, results: impl Iterator<Item = Reply>) -> Reply {
    let count = |result| if let Reply::Integer(count) = result { count } else { 0 };
    match kind {
        Join::Sum => Reply::Integer(results.map(count).sum()),
        Join::Values | Join::Each => {
            let mut list = Vec::with_capacity(results.size_hint().0);
            results.for_each(|result| match result {
                Reply::Array(elements) => list.extend(elements),
                element => list.push(element),
            });
            Reply::Array(list)
        }
        Join::Ok => {
            results.for_each(drop);
            Reply::ok()
        }
    }
}
