//! Runs scripts once, on copies of their declared keys, and leaves it to the commit to check them.
//!
//! The copies are fetched without locks, so they need not be current or even of one instant. The
//! run records each command that a script calls, with the reply that the copies gave. The prepares
//! carry both: a head runs the commands on the real keys, and declines if a reply differs (guard
//! T21 in docs/internals/protocol.md). A script sees nothing of the keys but those replies, so
//! once all heads have prepared, it has run as it would have on the real keys.
//!
//! Expiry, notifications, statistics and memory limits thus stay with the heads. A script that
//! calls anything else than commands on small declared keys, or changes nothing, runs in steps instead.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::{Reader, put_change};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_types::{Address, Database, RangeId, ShardId};

use super::division::{Division, join, stays_with_its_keys};
use super::encoding::put_string;
use super::evidence::JoinedKeys;
use super::executor::run_script;
use super::failure::is_error;
use super::job::{Finished, Job};
use crate::commands::groups::Locator;
use crate::commands::scripting::ScriptKind;
use crate::commands::txn::Remote;
use crate::commands::{ArgList, Args, Call, CallContext, ChangeLog, Route, Txn, arg_list};
use crate::keyspace::Keyspace;

/// The most keys that the scripts of one run may declare.
const MAX_KEYS: usize = 1_024;

/// A larger value is not fetched, because running the commands at its head is cheaper.
const MAX_VALUE_BYTES: usize = 4 << 10;

/// The limit on the commands, replies and changes of one run.
const MAX_BYTES: usize = 1 << 20;

/// What a recorded command counts for besides its arguments and its reply.
const OVERHEAD_BYTES: usize = 128;

/// The keys that some scripts of one database declare, with the values that have been fetched.
#[derive(Debug)]
pub struct Copies {
    database: Database,
    ranges: BTreeMap<Bytes, RangeId>,
    keyspace: Keyspace,
}

impl Copies {
    /// None unless all requests are scripts that may write, and declare keys of one database.
    pub fn new(requests: &[RangeRequest], locator: Locator<'_>) -> Option<Self> {
        let to = requests[0].to;
        let mut ranges = BTreeMap::new();
        for request in requests {
            let command = Call::new(Args(&arg_list(&request.words)))?.command;
            if ScriptKind::of(command).is_none() || !request.write || request.to != to {
                return None;
            }
            for key in command.key_places(&request.words).take(MAX_KEYS + 1).map(|index| &request.words[index]) {
                ranges.insert(key.clone(), locator.range_of(key));
            }
        }
        let copies = Self { database: to.coordinated_database()?, ranges, keyspace: Keyspace::new() };
        ((1..=MAX_KEYS).contains(&copies.ranges.len()) && !locator.is_moving()).then_some(copies)
    }

    /// The range of each key.
    pub fn ranges(&self) -> impl Iterator<Item = RangeId> {
        self.ranges.values().copied()
    }

    /// Appends the item that fetches the keys of some ranges.
    pub fn put_fetch(&self, is_selected: impl Fn(RangeId) -> bool, item: &mut BytesMut) {
        for (key, range) in self.ranges.iter().filter(|(_, range)| is_selected(**range)) {
            item.put_u16(range.0);
            put_string(item, key);
        }
    }

    /// Appends a head's copy of a key, if the key exists. None if it is too large to be fetched.
    pub fn put_copy(keyspace: &Keyspace, key: &[u8], records: &mut BytesMut) -> Option<()> {
        let Some(entry) = keyspace.peek(key) else { return Some(()) };
        let is_small = entry.collection_id().is_none() && entry.data_len() <= MAX_VALUE_BYTES;
        is_small.then(|| put_change(records, entry.as_change()))
    }

    /// Adds the values that a head has sent. None if they are malformed.
    pub fn add(&mut self, records: &[u8]) -> Option<()> {
        let mut records = Reader::new(records);
        while !records.is_at_end() {
            match records.change_ref()? {
                put @ (ChangeRef::Put(..) | ChangeRef::PutCollection(..)) => self.keyspace.apply(put),
                _ => return None,
            }
        }
        Some(())
    }

    /// Runs the scripts one after the other. Returns their commands with the replies to be checked,
    /// and the results that hold if those commit. None if the scripts must run in steps.
    pub fn run(
        self,
        requests: &[RangeRequest],
        job: &Job<'_>,
        shard_of: impl Fn(RangeId) -> Option<ShardId>,
    ) -> Option<(Division, Vec<Finished>)> {
        let scripting = (job.scripting)();
        let context = CallContext { now: job.now, options: job.layout.options(self.database), ..Default::default() };
        let recording = Recording { keyspace: self.keyspace, ..Recording::default() };
        let recorder =
            Recorder { database: self.database, ranges: &self.ranges, context, recording: RefCell::new(recording) };
        let mut finished = Vec::with_capacity(requests.len());
        for (index, request) in requests.iter().enumerate() {
            let args = arg_list(&request.words);
            scripting.time_us.set(None);
            let context = CallContext { scripting: Some(&scripting), ..context };
            let reply = run_script(Call::new(Args(&args))?, context, job.seed_of(index), &recorder);
            if scripting.retry().is_some() || scripting.was_stopped() || scripting.has_escaped() {
                return None;
            }
            let mut used = std::mem::take(&mut recorder.recording.borrow_mut().used);
            used.sort_unstable();
            let keys = used.iter().filter(|_| self.database == Database::ZERO).map(|(_, key)| *key);
            let joined = JoinedKeys::of_request(Args(&args), keys, job.layout.locator(Database::ZERO));
            let ranges = used.chunk_by(|one, next| one.0 == next.0).count() as u32;
            finished.push(Finished { reply, is_refused: false, ranges, joined, unmoved: Vec::new() });
        }
        let Recording { commands, replies, log, .. } = recorder.recording.into_inner();
        // Steps can end without a replicated write, and without holding up any read.
        if log.is_empty() {
            return None;
        }

        let division = Division::new(commands.iter(), false, |database| job.layout.locator(database), shard_of)?;
        Some((division.expecting(replies), finished))
    }
}

/// Answers the calls of scripts from the copies.
#[derive(Debug)]
struct Recorder<'a> {
    database: Database,
    ranges: &'a BTreeMap<Bytes, RangeId>,
    context: CallContext<'a>,
    recording: RefCell<Recording<'a>>,
}

#[derive(Debug, Default)]
struct Recording<'a> {
    keyspace: Keyspace,
    log: ChangeLog,
    /// The commands so far. A command that is the same for each of its keys is here once for each.
    commands: Vec<RangeRequest>,
    /// One for each command.
    replies: Vec<Reply>,
    bytes: usize,
    /// The keys that the running script has used.
    used: Vec<(RangeId, &'a [u8])>,
}

impl Recorder<'_> {
    fn record(&self, call: Call<'_>) -> Option<Reply> {
        let recording = &mut *self.recording.borrow_mut();
        for key in call.keys() {
            let (key, range) = self.ranges.get_key_value(key)?;
            recording.used.push((*range, &key[..]));
        }
        let mut txn = Txn::begin(&mut recording.keyspace, &mut recording.log, self.context);
        let start = txn.savepoint();
        let reply = txn.run(call);
        recording.bytes += OVERHEAD_BYTES + txn.changed_bytes_since(start) + reply.bulk_bytes().max(reply.footprint());
        recording.bytes += call.args.iter().map(|argument| argument.len()).sum::<usize>();
        if recording.bytes > MAX_BYTES {
            return None;
        }
        let words = call.args.iter().copied().map(Bytes::copy_from_slice).collect();
        recording.commands.push(RangeRequest::command(Address::Coordinator(self.database), words, true));
        recording.replies.push(reply.clone());
        Some(reply)
    }
}

impl Remote for Recorder<'_> {
    fn call(&self, call: Call<'_>, database: Database, _checks_memory: bool) -> Option<Reply> {
        if database != self.database || !stays_with_its_keys(call, database) {
            return None;
        }
        let Route::Split(kind) = call.command.work.route else { return self.record(call) };
        let mut replies = Vec::new();
        for piece in call.args.0[1..].chunks(call.command.keys.step as usize) {
            let args: ArgList<'_> = call.args.0[..1].iter().chain(piece).copied().collect();
            let reply = self.record(Call::new(Args(&args))?).filter(|reply| !is_error(reply))?;
            replies.push(reply);
        }
        Some(join(kind, replies.into_iter()))
    }

    /// A run cannot be suspended, so a long script goes to the steps.
    fn pause(&self) -> Option<()> {
        None
    }
}
