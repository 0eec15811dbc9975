//! Parses and locates a few commands ahead, so that their keys are prefetched together. Whichever
//! route a command then takes, its node neither parses nor hashes it again.

use std::ops::Range;

use keyval_engine::commands::scan::Scan;
use keyval_engine::commands::{Args, Call, DataCommand};
use keyval_engine::keyspace::{CURSOR_BITS, ElementPrefetch};
use keyval_resp as resp;
use keyval_types::{Database, RangeId, ShardId};
use smallvec::SmallVec;

use super::{ClientOptions, DirectCall, MAX_ARGUMENTS};
use crate::store::{KeyLocation, PREFETCH_GROUP, Store};

/// A longer `SCAN` is a request, so that other clients are served between those of a pipeline.
const MAX_SCAN_COUNT: usize = 256;

/// Up to [`PREFETCH_GROUP`] data commands, of one connection or of several.
#[derive(Default)]
pub struct Lookahead<'a> {
    arguments: SmallVec<[&'a [u8]; 4 * PREFETCH_GROUP]>,
    commands: SmallVec<[Entry<'a>; PREFETCH_GROUP]>,
    /// The first keys of the commands that the store may be able to run.
    ways: SmallVec<[KeyLocation; PREFETCH_GROUP]>,
}

struct Entry<'a> {
    command: &'static DataCommand,
    /// Indexes into `Lookahead::arguments`.
    arguments: Range<usize>,
    bytes: &'a [u8],
    range: RangeId,
    shard: Option<ShardId>,
    /// An index into `Lookahead::ways`.
    way: Option<u8>,
}

/// A data command whose keys are in one range, or in one shard.
#[derive(Clone, Copy, Debug)]
pub struct ParsedCommand<'a> {
    /// The command with its arguments.
    pub call: Call<'a>,
    /// The command as the client sent it.
    pub bytes: &'a [u8],
    /// The range of the first key.
    pub range: RangeId,
    /// The shard of that range, if the client may use other ranges of it too.
    pub shard: Option<ShardId>,
    way: Option<&'a KeyLocation>,
}

impl<'a> ParsedCommand<'a> {
    /// The call that runs the command here. None if another worker or node must run it.
    #[inline(always)]
    pub fn direct(&self) -> Option<DirectCall<'a>> {
        self.way.map(|way| DirectCall { call: self.call, way: *way })
    }
}

impl<'a> Lookahead<'a> {
    /// Adds the command at the front of `input`, and returns its length in bytes. None if it is
    /// incomplete, is no data command, or needs more than one shard.
    #[inline]
    pub fn push(&mut self, input: &'a [u8], store: &Store, client: ClientOptions) -> Option<usize> {
        let locator = store.locator_for(client.database, client.is_on_client_port)?;
        let first = self.arguments.len();
        let length = resp::borrow_arguments(input, MAX_ARGUMENTS, &mut self.arguments)?;
        let call = Call::new(Args(&self.arguments[first..]))?;
        let Some(key) = call.attempt_key_in(locator) else {
            let location = locate_database(call, store, client)?;
            self.commands.push(Entry {
                command: call.command,
                arguments: first..self.arguments.len(),
                bytes: &input[..length],
                range: location.range,
                shard: locator.shard_of(location.range),
                way: Some(self.ways.len() as u8),
            });
            self.ways.push(location);
            return Some(length);
        };
        let range = locator.range_of(key);
        let shard = locator.shard_of(range);
        let writes = call.command.writes();

        let is_read_anywhere = || store.dictionary().is_some_and(|known| known.settings.read_any.is_some());
        let mut way = None;
        if (store.is_head(range) || client.replica_reads && !writes && is_read_anywhere())
            && let Some(mut location) = store.locate_in(range, key, writes)
        {
            location.spans_shard = shard.is_some() && call.may_leave_range(locator);
            way = Some(self.ways.len() as u8);
            self.ways.push(location);
        }
        let arguments = first..self.arguments.len();
        self.commands.push(Entry { command: call.command, arguments, bytes: &input[..length], range, shard, way });
        Some(length)
    }

    /// Replaces the commands with up to `limit` from the front of `input`. Returns whether there are any.
    #[inline]
    pub fn fill(&mut self, mut input: &'a [u8], store: &Store, client: ClientOptions, limit: usize) -> bool {
        self.arguments.clear();
        self.commands.clear();
        self.ways.clear();
        while !input.is_empty()
            && self.commands.len() < limit.min(PREFETCH_GROUP)
            && let Some(length) = self.push(input, store, client)
        {
            input = &input[length..];
        }
        !self.commands.is_empty()
    }

    /// Prefetches the first key of each command, and then the element that it names in a large collection.
    #[inline]
    pub fn prefetch(&mut self, store: &Store) {
        if self.ways.len() < 2 {
            return;
        }
        store.prefetch(&mut self.ways);
        let mut elements = SmallVec::<[ElementPrefetch<'_>; PREFETCH_GROUP]>::new();
        for command in self.commands() {
            if let Some(way) = command.way
                && let Some((key, subkey)) = command.call.likely_element()
                && let Some(replica) = store.replica(way.range)
                && let Some(element) = replica.keyspace().prefetch_element(way.hint, key, subkey)
            {
                elements.push(element);
            }
        }
        ElementPrefetch::run(&mut elements);
    }

    /// The commands, in the order in which they were added.
    #[inline]
    pub fn commands(&self) -> impl Iterator<Item = ParsedCommand<'_>> {
        let arguments = self.arguments.as_slice();
        let ways = self.ways.as_slice();
        self.commands.iter().map(move |entry| ParsedCommand {
            call: Call { command: entry.command, args: Args(&arguments[entry.arguments.clone()]) },
            bytes: entry.bytes,
            range: entry.range,
            shard: entry.shard,
            way: entry.way.map(|index| &ways[usize::from(index)]),
        })
    }
}

/// The ranges of a `DBSIZE` or a short `SCAN`, if it needs no plan: the client's database is one run
/// at this head, so the run's cursors are the client's.
#[inline(never)]
fn locate_database(call: Call<'_>, store: &Store, client: ClientOptions) -> Option<KeyLocation> {
    let locator = store.locator_for(client.database, client.is_on_client_port)?;
    let ids = locator.map().ids();
    let is_short = |scan: Scan<'_>| scan.count <= MAX_SCAN_COUNT && scan.cursor >> CURSOR_BITS < ids.len() as u64;
    let qualifies = match call.command.name {
        "dbsize" => true,
        "scan" => Scan::parse(call.args).is_ok_and(is_short),
        _ => false,
    };
    let is_one_run = client.database != Database::ZERO || locator.is_packed() && !store.shared.groups.is_active();
    let range = RangeId(ids.start);
    let following = ids.end.checked_sub(ids.start + 1)?;
    // The reply reflects all writes, and a direct read cannot wait for them.
    let may_run = qualifies && client.is_on_client_port && is_one_run && store.is_head(range) && store.is_clean(range);
    may_run.then(|| KeyLocation { range, spans_shard: following > 0, following, ..KeyLocation::default() })
}
