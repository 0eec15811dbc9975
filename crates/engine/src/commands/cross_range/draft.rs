//! The uncommitted changes of one transaction in one range.
//!
//! Between two requests the range's keyspace must hold only committed data, because it is copied, archived and compared. So each request
//! replays the draft, runs its steps, and rolls everything back. Once the replays have cost as much as a copy of the locked keys would, the
//! draft takes that copy and runs on it, which keeps the total work linear.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef, DataRef};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{LockSet, LockToken, Step, StepResult};
use keyval_messages::pubsub::Publication;
use keyval_types::Now;

use super::placeholders::{self, Base, size_of_changes, stage};
use super::{MAX_BYTES, too_large};
use crate::commands::tally::{Observation, ScriptCalls};
use crate::commands::{Args, Audience, Call, ChangeLog, Options, Txn, arg_list};
use crate::keyspace::Keyspace;
use crate::keyspace::collection::CollectionId;

/// Replaying this many changes is cheaper than any copy.
const MIN_REPLAYED: usize = 256;

/// The changes and messages of a transaction in one range.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// In portable form.
    pub changes: Vec<Change>,
    /// Published when the transaction commits.
    pub messages: Vec<Publication>,
    bytes: usize,
    /// The locked keys, unless the whole range is locked.
    keys: BTreeSet<Bytes>,
    locks_all: bool,
    /// The records of those keys in the range's keyspace.
    key_records: usize,
    /// The changes replayed since the draft last had a copy.
    replayed: usize,
    copy: Option<Box<PrivateCopy>>,
}

/// The locked keys with the draft's changes applied.
#[derive(Clone, Debug)]
struct PrivateCopy {
    keyspace: Keyspace,
    base: Base,
}

/// What the steps of one request run with.
#[derive(Clone, Copy)]
pub struct Environment<'a> {
    /// The time of the attempt's first request to the range. As in Valkey, no key expires during a transaction.
    pub now: Now,
    /// Those of the range.
    pub options: Options,
    /// See [`Txn::count_reads`].
    pub counts_reads: bool,
    /// See [`Txn::set_audience`].
    pub audience: Option<&'a dyn Audience>,
    /// The error for a step that needs memory, if the range has none to spare.
    pub out_of_memory: Option<&'a Reply>,
    /// Whether the head's table shows a key as unchanged since a `WATCH`.
    pub is_unchanged: &'a dyn Fn(&[u8], LockToken) -> bool,
}

/// The keys that steps access.
pub fn locks_of(steps: &[Step]) -> LockSet {
    let mut keys = BTreeSet::new();
    for step in steps {
        match step {
            Step::Command { arguments, .. } | Step::Probe(arguments) => {
                let args = arg_list(arguments);
                let Some(command) = Txn::lookup(Args(&args)).filter(|command| command.takes(args.len())) else {
                    continue;
                };
                if !command.is_keyed() {
                    return LockSet::All;
                }
                keys.extend(command.key_places(arguments).map(|index| arguments[index].clone()));
            }
            Step::Unchanged(key, _) | Step::Export { key, .. } => _ = keys.insert(key.clone()),
            Step::ExportAll => return LockSet::All,
            Step::Write { changes, .. } if changes.contains(&Change::Clear) => return LockSet::All,
            Step::Write { changes, .. } => {
                let of_keys = changes.iter().map(ChangeRef::from).filter(|change| !change.is_element());
                keys.extend(of_keys.filter_map(ChangeRef::key).map(Bytes::copy_from_slice));
            }
        }
    }
    LockSet::Keys(keys)
}

impl Draft {
    /// Whether a commit would have any effect.
    pub fn writes(&self) -> bool {
        !self.changes.is_empty() || !self.messages.is_empty()
    }

    /// The keys that the draft depends on.
    pub fn locks(&self) -> LockSet {
        if self.locks_all { LockSet::All } else { LockSet::Keys(self.keys.clone()) }
    }

    /// Whether the draft depends on a key.
    pub fn has_locked(&self, key: &[u8]) -> bool {
        self.locks_all || self.keys.contains(key)
    }

    /// Whether the draft depends on any of these keys.
    pub fn overlaps(&self, other: &LockSet) -> bool {
        match other {
            LockSet::All => self.locks_all || !self.keys.is_empty(),
            LockSet::Keys(keys) => keys.iter().any(|key| self.has_locked(key)),
        }
    }

    /// Those of the keys that the draft does not depend on yet.
    pub fn missing(&self, wanted: LockSet) -> LockSet {
        match wanted {
            _ if self.locks_all => LockSet::Keys(BTreeSet::new()),
            LockSet::All => LockSet::All,
            LockSet::Keys(keys) => LockSet::Keys(keys.into_iter().filter(|key| !self.keys.contains(key)).collect()),
        }
    }

    /// The number of locked keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Adds [missing](Self::missing) keys, which nobody else may change from now on.
    pub fn lock(&mut self, missing: LockSet, keyspace: &Keyspace) {
        let LockSet::Keys(keys) = missing else {
            (self.locks_all, self.copy) = (true, None);
            return;
        };
        for key in keys {
            let collection = keyspace.peek(&key).and_then(|entry| keyspace.collection(entry));
            let records = 1 + collection.map_or(0, |collection| collection.len());
            self.key_records += records;
            match &mut self.copy {
                Some(copy) if records <= self.changes.len().max(MIN_REPLAYED) => copy_key(&key, keyspace, copy),
                Some(_) => (self.copy, self.replayed) = (None, 0),
                None => {}
            }
            self.keys.insert(key);
        }
    }

    /// Runs steps whose keys are locked, and leaves `keyspace` and `log` as they were.
    ///
    /// # Errors
    /// The reply that ends the transaction. The draft must be dropped then.
    pub fn run(
        &mut self,
        steps: &[Step],
        (keyspace, log): (&mut Keyspace, &mut ChangeLog),
        environment: Environment<'_>,
    ) -> Result<Vec<StepResult>, Reply> {
        if self.copy.is_none() && !self.locks_all && self.replayed > self.key_records + MIN_REPLAYED {
            self.copy = Some(Box::new(self.take_copy(keyspace, log)));
        }
        let Some(mut copy) = self.copy.take() else {
            self.replayed += self.changes.len();
            let base = stage(&self.changes, keyspace, log);
            let results = self.record(steps, (keyspace, log), base, environment);
            log.roll_back(keyspace);
            return results;
        };
        let results = self.record(steps, (&mut copy.keyspace, log), copy.base, environment);
        log.commit_to(&mut copy.keyspace);
        self.copy = Some(copy);
        results
    }

    fn take_copy(&self, keyspace: &Keyspace, log: &mut ChangeLog) -> PrivateCopy {
        // The copied collections keep their ids. An orphan with a far higher one keeps new collections out of their way.
        let mut copy = Keyspace::new();
        copy.apply(ChangeRef::PutElement(&CollectionId::HIGH.element_key(b""), DataRef::Among(b""), None));
        let base = stage(&[], &mut copy, log);
        let mut copy = PrivateCopy { keyspace: copy, base };
        self.keys.iter().for_each(|key| copy_key(key, keyspace, &mut copy));
        stage(&self.changes, &mut copy.keyspace, log);
        log.commit_to(&mut copy.keyspace);
        copy
    }

    /// Runs the steps, and adds their changes and messages to the draft.
    fn record(
        &mut self,
        steps: &[Step],
        (keyspace, log): (&mut Keyspace, &mut ChangeLog),
        base: Base,
        environment: Environment<'_>,
    ) -> Result<Vec<StepResult>, Reply> {
        log.apply_early(keyspace);
        let (earlier, mut room, mut results) = (log.len(), MAX_BYTES.saturating_sub(self.bytes), Vec::new());
        let mut reply_room = MAX_BYTES;
        for step in steps {
            let start = log.savepoint(keyspace);
            let result = run_step(step, (keyspace, log), environment, &mut reply_room)?;
            room = room.checked_sub(log.bytes_since(start)).ok_or_else(too_large)?;
            results.push(result);
        }
        let (changes, messages) = (base.capture(log.changes().skip(earlier)), log.outbox.take());
        self.bytes += size_of_changes(&changes);
        self.bytes += messages.iter().map(|it| it.channel.len() + it.message.len()).sum::<usize>();
        self.changes.extend(changes);
        self.messages.extend(messages);
        Ok(results)
    }
}

fn copy_key(key: &[u8], from: &Keyspace, to: &mut PrivateCopy) {
    let Some(entry) = from.peek(key) else { return };
    let mut records = Vec::new();
    placeholders::copy_key(from, entry, entry.collection_id(), &mut records);
    records.iter().for_each(|record| to.keyspace.apply(record));
}

/// `room` is how many more bytes the results may take.
fn run_step(
    step: &Step,
    (keyspace, log): (&mut Keyspace, &mut ChangeLog),
    environment: Environment<'_>,
    room: &mut usize,
) -> Result<StepResult, Reply> {
    if let (Step::Command { needs_memory: true, .. } | Step::Write { needs_memory: true, .. }, Some(refusal)) =
        (step, environment.out_of_memory)
    {
        return Err(refusal.clone());
    }
    let mut txn = Txn::new(keyspace, log, environment.now);
    txn.configure(environment.options);
    txn.count_reads(environment.counts_reads);
    txn.set_audience(environment.audience);
    let reply = match step {
        Step::Command { arguments, is_scripted, .. } => run_command(&mut txn, arguments, *is_scripted)?,
        Step::Probe(arguments) => {
            let start = txn.savepoint();
            let reply = run_command(&mut txn, arguments, false)?;
            txn.roll_back_to(start);
            reply
        }
        Step::Unchanged(key, token) => {
            let start = txn.savepoint();
            txn.peek(key);
            let has_expired = txn.changed_bytes_since(start) > 0;
            Reply::Integer((!has_expired && (environment.is_unchanged)(key, *token)).into())
        }
        Step::Export { key, with_value } => return export_key(&mut txn, key, *with_value, room),
        Step::ExportAll => {
            let keyspace = txn.keyspace();
            return placeholders::export(keyspace, keyspace.keys(), room)
                .map(StepResult::Records)
                .ok_or_else(too_large);
        }
        Step::Write { changes, messages, .. } => {
            placeholders::apply(changes, messages, keyspace, log);
            Reply::ok()
        }
    };
    *room = room.checked_sub(reply.bulk_bytes().max(reply.footprint())).ok_or_else(too_large)?;
    Ok(StepResult::Reply(reply))
}

fn run_command(txn: &mut Txn<'_>, arguments: &[Bytes], is_scripted: bool) -> Result<Reply, Reply> {
    let args = arg_list(arguments);
    let call = txn.admit(Args(&args)).map_err(|refusal| refusal.into_reply(Args(&args)))?;
    if call.command.work.is_compound {
        return Err(Reply::error("ERR a step of a cross-range transaction cannot run a script"));
    }
    let reply = txn.run(call);
    if is_scripted {
        record_script_call(txn, call, &reply);
    }
    Ok(reply)
}

fn record_script_call(txn: &mut Txn<'_>, call: Call<'_>, reply: &Reply) {
    let (failed, database) = (matches!(reply, Reply::Error(_)).into(), txn.pinned_database().unwrap_or_default());
    let tally = txn.tally();
    tally.observe(Observation::ScriptCalls(ScriptCalls { command: call.command, calls: 1, failed, rejected: 0 }));
    if tally.is_monitored() {
        tally.observe(Observation::ScriptCommand(database, call.args));
    }
}

fn export_key(txn: &mut Txn<'_>, key: &Bytes, with_value: bool, room: &mut usize) -> Result<StepResult, Reply> {
    let records = match txn.peek(key).map(|entry| entry.expires_ms) {
        None => Vec::new(),
        Some(expires_ms) if !with_value => vec![ChangeRef::Put(key, DataRef::Among(b""), expires_ms).to_change()],
        Some(_) => {
            txn.touch(key);
            let keyspace = txn.keyspace();
            placeholders::export(keyspace, keyspace.peek(key).into_iter(), room).ok_or_else(too_large)?
        }
    };
    Ok(StepResult::Records(records))
}
