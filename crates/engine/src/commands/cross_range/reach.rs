//! Tells whether a request needs a coordinator.
//!
//! A command whose keys show that is addressed to the [coordinator](Address::Coordinator). A script
//! first runs at the head of its declared keys. If it reaches further there, it *escapes*: the head rolls it back and answers
//! [`Rejection::Escaped`], and the client's node runs it again as a cross-range transaction.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use keyval_messages::client::{CommandArgs, CommandArgsVec};
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use keyval_types::{Address, Database, RangeId, Slot};
use smallvec::SmallVec;
use twox_hash::XxHash3_64;

use crate::commands::generic::{CopyOptions, database_number};
use crate::commands::groups::Locator;
use crate::commands::scripting::ScriptKind;
use crate::commands::signal::error_text;
use crate::commands::transaction::{self, WatchToken};
use crate::commands::{Args, Call, CommandError, DataCommand, Flags, Txn, arg_list, sort};

/// The valid databases among the arguments of `MOVE` or `COPY`.
pub(super) fn named(call: Call<'_>) -> impl Iterator<Item = Database> {
    let database = match call.command.name {
        "move" => destination(call.args).ok(),
        "copy" => CopyOptions::parse(call.args).ok().and_then(|options| options.database),
        _ => None,
    };
    database.into_iter()
}

pub(super) fn destination(args: Args<'_>) -> Result<Database, CommandError> {
    database_number(args.integer(2)?)
}

impl Call<'_> {
    /// Whether the command may concern another database, whichever is selected, or keys of other slots that it does not name.
    #[inline(never)]
    pub(in crate::commands) fn may_reach_further(self) -> bool {
        self.has_foreign_patterns() || named(self).next().is_some()
    }

    /// Whether the command concerns another database than the selected one.
    pub fn leaves_database(self, selected: Database) -> bool {
        self.command.work.reaches_further
            && (self.command.name == "swapdb" || named(self).any(|database| database != selected))
    }

    /// Whether the command may read keys that it does not name, in other ranges than that of its first key.
    pub fn leaves_slot(self, map: Locator<'_>) -> bool {
        if map.is_pinned() || !self.command.reads_unnamed_keys() {
            return false;
        }
        // A grouped key is not with the other keys of its slot. Any pattern is foreign to one of two different slots.
        let has_patterns = || [b"a", b"b"].iter().any(|key| sort::has_foreign_patterns(self, Slot::of_key(&key[..])));
        let is_grouped = map.groups().is_some_and(|groups| groups.find(self.args[1]).is_some());
        if is_grouped { has_patterns() } else { self.has_foreign_patterns() }
    }

    /// For a script that declares no keys: the range of the first group whose keys one of its arguments resembles. That is a guess,
    /// and the script escapes if it is wrong.
    pub fn group_of_arguments(self, map: Locator<'_>) -> Option<RangeId> {
        let table = map.groups().filter(|_| ScriptKind::of(self.command).is_some() && self.first_key().is_none())?;
        self.args.0.iter().skip(3).find(|argument| table.find(argument).is_some()).map(|key| map.range_of(key))
    }

    fn has_foreign_patterns(self) -> bool {
        self.command.reads_unnamed_keys() && sort::has_foreign_patterns(self, Slot::of_key(self.args[1]))
    }
}

/// Whether a command stores what it reads from other keys, so that a coordinator must divide its work if the values are large.
pub(super) fn is_staged_when_large(command: &DataCommand) -> bool {
    matches!(
        command.name,
        "copy"
            | "sort"
            | "sunionstore"
            | "sinterstore"
            | "sdiffstore"
            | "zunionstore"
            | "zinterstore"
            | "zdiffstore"
            | "zrangestore"
            | "geosearchstore"
    )
}

/// The arguments of an `EXEC` request for the coordinator. In place of a routing key, it has the range of each watched key.
pub fn exec_request(watched: Vec<(RangeId, Bytes, WatchToken)>, commands: Vec<CommandArgsVec>) -> CommandArgs {
    let ranges: Vec<u8> = watched.iter().flat_map(|(range, ..)| range.0.to_be_bytes()).collect();
    transaction::exec_request(
        ranges.into(),
        watched.into_iter().map(|(_, key, token)| (key, token)).collect(),
        commands,
    )
}

/// The range of each watched key of such a request.
pub fn watched_ranges(args: Args<'_>) -> impl Iterator<Item = RangeId> {
    args.0[1].as_chunks().0.iter().map(|range| RangeId(u16::from_be_bytes(*range)))
}

/// Whether `test` holds for a range that a request for the coordinator needs, as far as its
/// arguments show. It counts as true for what only a coordinator can run. The request begins in
/// `database`, in a mesh of `mesh_ranges` ranges.
pub fn any_range<'a>(
    request: Args<'_>,
    mut database: Database,
    mesh_ranges: usize,
    locator_of: impl Fn(Database) -> Locator<'a>,
    mut test: impl FnMut(RangeId) -> bool,
) -> bool {
    let watched = transaction::split_exec(request).map_or(0, |(watched, _)| watched.iter().count());
    if watched > 0 && watched_ranges(request).any(&mut test) {
        return true;
    }
    let mut test_command = |args: Args<'_>| {
        database = transaction::selected_database(args).unwrap_or(database);
        let Some(command) = Txn::lookup(args).filter(|command| command.takes(args.len())) else { return false };
        let call = Call { command, args };
        let locator = locator_of(database);
        match command.name {
            "swapdb" => true,
            "flushall" => (0..mesh_ranges as u16).map(RangeId).any(&mut test),
            _ if !command.is_keyed() || call.leaves_slot(locator) => locator.ranges().any(&mut test),
            _ => {
                // The key that `MOVE` or `COPY` writes is its last.
                let copy = named(call).next().zip(call.keys().last());
                let copy = copy.map(|(other, key)| locator_of(other).range_of(key));
                let here = if copy.is_some() { 1 } else { usize::MAX };
                call.keys().take(here).map(|key| locator.range_of(key)).chain(copy).any(&mut test)
            }
        }
    };
    transaction::any_queued(request, &mut test_command).unwrap_or_else(|| test_command(request))
}

/// The request for a coordinator that takes the place of one that has escaped or was relocated.
pub fn widen(request: &RangeRequest, database: Database) -> RangeRequest {
    let words = match transaction::split_exec(Args(&arg_list(&request.words))).filter(|_| !request.spans_shard) {
        None => request.words.clone(),
        Some((watched, _)) => {
            let ranges = Bytes::from(request.range().0.to_be_bytes().repeat(watched.iter().count()));
            [request.words[0].clone(), ranges].into_iter().chain(request.words[2..].iter().cloned()).collect()
        }
    };
    // The id of an `EXEC` means nothing to a coordinator.
    RangeRequest {
        to: Address::Coordinator(database),
        words,
        operation: RangeOperation::Command,
        spans_shard: false,
        ..request.clone()
    }
}

/// Whether a request is a [plain](Call::is_plain) command with keys, and so may be part of a series.
pub fn is_plain(request: &RangeRequest) -> bool {
    let is_whole_command = request.operation == RangeOperation::Command && request.groups == 0;
    is_whole_command
        && Call::new(Args(&arg_list(&request.words))).is_some_and(|call| call.is_plain() && call.first_key().is_some())
}

impl Call<'_> {
    /// Whether this command on keys is neither a script nor a blocking one, and publishes nothing.
    #[inline]
    pub fn is_plain(self) -> bool {
        let command = self.command;
        command.is_keyed() && !command.work.is_compound && !command.flags.has(Flags::PUBSUB) && !self.may_block()
    }
}

/// Whether a request for one range is a script, or an `EXEC` with one.
#[inline]
pub fn may_escape(words: &[Bytes]) -> bool {
    let is_candidate = |name: &Bytes| name.len() >= 4 && matches!(name[0] | 0x20, b'e' | b'f');
    words.first().is_some_and(is_candidate) && has_script(Args(&arg_list(words)))
}

pub(super) fn has_script(args: Args<'_>) -> bool {
    let is_script = |args: Args<'_>| Call::new(args).is_some_and(|call| call.command.work.is_compound);
    is_script(args) || transaction::queued_commands(args).is_some_and(|commands| commands.into_iter().any(is_script))
}

/// The most keys of one transaction by which its conflicts are foreseen.
const MAX_FOOTPRINT_KEYS: usize = 256;

/// What the arguments of a transaction reveal about its conflicts with others.
#[derive(Debug, Default)]
pub struct Footprint {
    /// Hashes of the keys that it names. A script that names none counts as a key itself.
    pub keys: SmallVec<[u64; 16]>,
    /// Whether it checks watched keys, which only the first transaction of a group can do.
    pub has_watches: bool,
}

impl Footprint {
    /// The footprint of a request for the coordinator. A group that only reads shares no hashes with one that writes.
    pub fn of(request: &RangeRequest, group_writes: bool) -> Self {
        let args = arg_list(&request.words);
        let queued = transaction::queued_commands(Args(&args));
        let single = queued.is_none().then_some(Args(&args));
        let keys = queued.into_iter().flatten().chain(single).filter_map(Call::new).flat_map(|call| {
            let is_keyless_script = call.command.work.is_compound && call.first_key().is_none();
            call.keys().chain(is_keyless_script.then(|| call.args.0[1]))
        });
        let seed = u64::from(request.to.id().0) << 1 | u64::from(group_writes);
        Self {
            keys: keys.take(MAX_FOOTPRINT_KEYS).map(|key| XxHash3_64::oneshot_with_seed(seed, key)).collect(),
            has_watches: transaction::split_exec(Args(&args))
                .is_some_and(|(watched, _)| watched.iter().next().is_some()),
        }
    }
}

/// Remembers which scripts have stayed within their range. Only those may be sent together with later commands of their pipeline.
///
/// Only runs on keys that are [kept together](Locator::keeps_together) count. Those on grouped keys have the second half of the entries,
/// because only their escapes may be forgotten: a wrong guess lets later commands overtake a script with a hash tag, but never one
/// for a group (guard K7 in docs/internals/protocol.md).
///
/// It is a cache of fixed size that the workers of a node share. A script that it has lost counts as unknown, which is only slower.
#[derive(Debug)]
pub struct Confinement(Box<[AtomicU64]>);

/// The number of entries in each half.
const ENTRIES: usize = 4096;

/// The bit of an entry that marks a script which has escaped. The other bits are its hash.
const HAS_ESCAPED: u64 = 1;

impl Default for Confinement {
    fn default() -> Self {
        Self(std::iter::repeat_with(AtomicU64::default).take(2 * ENTRIES).collect())
    }
}

impl Confinement {
    /// Whether this is a script that has run before and never escaped. An `EXEC` never is.
    pub fn is_confined(&self, args: Args<'_>, locator: Locator<'_>) -> bool {
        self.entry(args, locator).is_some_and(|(entry, hash)| entry.load(Ordering::Relaxed) == hash)
    }

    /// Whether this is a script that is confined, or would be after a run without an escape.
    pub fn may_be_confined(&self, args: Args<'_>, locator: Locator<'_>) -> bool {
        self.entry(args, locator).is_some_and(|(entry, hash)| entry.load(Ordering::Relaxed) != hash | HAS_ESCAPED)
    }

    /// Records the reply of a script's head.
    pub fn record(&self, args: Args<'_>, locator: Locator<'_>, response: &Response) {
        let Some((entry, hash)) = self.entry(args, locator) else { return };
        let has_succeeded = matches!(response, Response::Reply(reply) if error_text(reply).is_none());
        if response.is(Rejection::Escaped) {
            entry.store(hash | HAS_ESCAPED, Ordering::Relaxed);
        } else if has_succeeded && entry.load(Ordering::Relaxed) & !HAS_ESCAPED != hash {
            entry.store(hash, Ordering::Relaxed);
        }
    }

    /// Makes the scripts that have escaped from a group unknown again, because other key groups may keep their keys together.
    pub fn forget_escapes(&self) {
        for entry in self.0[ENTRIES..].iter().filter(|entry| entry.load(Ordering::Relaxed) & HAS_ESCAPED != 0) {
            entry.store(0, Ordering::Relaxed);
        }
    }

    fn entry(&self, args: Args<'_>, locator: Locator<'_>) -> Option<(&AtomicU64, u64)> {
        let call = Call::new(args)?;
        let name = match ScriptKind::of(call.command)? {
            ScriptKind::Source => args[1],
            // A session may have appended the revision of its scripts.
            ScriptKind::Sha | ScriptKind::Function => args[1].split(|byte| *byte == b'@').next()?,
        };
        let is_grouped = !locator.is_pinned() && {
            let key = call.first_key().filter(|key| locator.keeps_together(key))?;
            locator.is_dedicated(locator.range_of(key))
        };
        let hash = XxHash3_64::oneshot(name);
        Some((&self.0[usize::from(is_grouped) * ENTRIES + (hash >> 32) as usize % ENTRIES], hash & !HAS_ESCAPED))
    }
}
