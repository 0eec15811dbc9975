//! The uncommitted changes of one transaction in one range.
//!
//! Between two requests the range's keyspace must hold only committed data, because it is copied, archived and compared. So each request
//! replays the draft, runs its steps, and rolls everything back. Once the replays have cost as much as a copy of the locked keys would, the
//! draft takes that copy and runs on it, which keeps the total work linear. Only staged elements (`staging`) reach the keyspace early.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{Change, ChangeRef, DataRef};
use keyval_messages::changes::put_change;
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{LockSet, LockToken};
use keyval_messages::pubsub::Publication;
use keyval_meter as meter;
use keyval_types::RangeId;

use super::failure::MAX_BYTES;
use super::intent::IntentHeader;
use super::pages::{Page, large_keys};
use super::placeholders::{self, Base, id_of, size_of_changes, stage};
use super::protocol::{Plan, RangeStep, StepResult};
use super::staging::Staged;
use super::usage::{self, Presence};
use crate::commands::tally::{Observation, ScriptCalls};
use crate::commands::{Args, CallContext, CallRules, ChangeLog, DataCommand, Txn, arg_list};
use crate::keyspace::Keyspace;
use crate::keyspace::collection::CollectionId;

/// Replaying this many changes is cheaper than any copy.
const MIN_REPLAYED: usize = 256;

/// The guesses of one request end once their results are this large.
const MAX_GUESSED_REPLY_BYTES: usize = 1 << 20;

/// The changes and messages of a transaction in one range.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// In portable form.
    pub changes: Vec<Change>,
    /// Published when the transaction commits.
    pub messages: Vec<Publication>,
    bytes: usize,
    /// One for each step that has run and was not undone.
    marks: Vec<Mark>,
    /// The locked keys, unless the whole range is locked.
    keys: BTreeSet<Bytes>,
    locks_all: bool,
    staged: Staged,
    /// The records of the locked keys and of the staged collections in the range's keyspace.
    key_records: usize,
    /// The changes replayed since the draft last had a copy.
    replayed: usize,
    copy: Option<Box<PrivateCopy>>,
}

/// The size of a draft before a step, for undoing that step.
#[derive(Clone, Copy, Debug)]
struct Mark {
    changes: usize,
    messages: usize,
    bytes: usize,
    staged: usize,
    /// If a script has called the step: its command, and whether that has failed.
    call: Option<(&'static DataCommand, bool)>,
}

/// Why a step has no result.
#[derive(Debug)]
pub(super) enum Stop {
    /// The step's transaction fails with this error.
    Refused(Reply),
    /// The result would be larger than the request has room for.
    NoRoom,
}

/// The locked keys with the draft's changes applied.
#[derive(Clone, Debug)]
struct PrivateCopy {
    keyspace: Keyspace,
    base: Base,
}

/// What the steps of one request run with.
#[derive(Clone, Copy)]
pub struct StepContext<'a> {
    /// Its time is that of the attempt's first request to the range. As in Valkey, no key expires
    /// during a transaction.
    pub calls: CallContext<'a>,
    /// The error for a step that needs memory, if the range has none to spare.
    pub out_of_memory: Option<&'a Reply>,
    /// Whether the head's table shows a key as unchanged since a `WATCH`.
    pub is_unchanged: &'a dyn Fn(&[u8], LockToken) -> bool,
    /// The most elements in the first page of an exported value. Later pages have a few times as many.
    pub page_elements: usize,
}

/// The steps of a request that a head locks and runs. While a client monitors, those are only the certain ones, because it must see
/// exactly the commands that scripts call, in their order.
pub fn steps_to_run<'s>(steps: &'s [RangeStep], plan: Plan, log: &ChangeLog) -> &'s [RangeStep] {
    if log.tally.is_monitored() { &steps[..plan.certain.min(steps.len())] } else { steps }
}

/// The keys that steps access.
pub fn locks_of(steps: &[RangeStep]) -> LockSet {
    let mut keys = BTreeSet::new();
    for step in steps {
        match step {
            RangeStep::Command { arguments, .. } | RangeStep::Probe(arguments) => {
                let args = arg_list(arguments);
                let Some(command) = Txn::lookup(Args(&args)).filter(|command| command.takes(args.len())) else {
                    continue;
                };
                if !command.is_keyed() {
                    return LockSet::All;
                }
                keys.extend(command.key_places(arguments).map(|index| arguments[index].clone()));
            }
            RangeStep::Unchanged(key, _)
            | RangeStep::Export { key, .. }
            | RangeStep::ExportPage { key, .. }
            | RangeStep::Inspect(key)
            | RangeStep::Stage { key, .. } => _ = keys.insert(key.clone()),
            RangeStep::Cleared(_) | RangeStep::CountKeys => {}
            RangeStep::Read(read) => _ = keys.insert(read.key.clone()),
            RangeStep::Adopt { header, .. } => keys.extend(ChangeRef::from(header).key().map(Bytes::copy_from_slice)),
            RangeStep::ExportAll | RangeStep::LargeKeys | RangeStep::CountSlots { .. } => return LockSet::All,
            RangeStep::Write { changes, .. } if changes.contains(&Change::Clear) => return LockSet::All,
            RangeStep::Write { changes, .. } => {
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

    /// The size of the changes and messages.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn staged(&self) -> &Staged {
        &self.staged
    }

    /// Keeps the sweep away from the staged collections while the draft is stored as an intent (guard T17 in docs/internals/protocol.md).
    pub fn protect_staged(&self, log: &mut ChangeLog) {
        self.staged.protect(&self.changes, log);
    }

    /// Counts the commands that scripts have called, once they can no longer be undone.
    pub fn count_script_calls(&self, log: &mut ChangeLog) {
        let mut counts: Vec<ScriptCalls> = Vec::new();
        for (command, has_failed) in self.marks.iter().filter_map(|mark| mark.call) {
            let index = counts.iter().position(|calls| calls.command.name == command.name).unwrap_or_else(|| {
                counts.push(ScriptCalls { command, calls: 0, failed: 0, rejected: 0 });
                counts.len() - 1
            });
            counts[index].calls += 1;
            counts[index].failed += u64::from(has_failed);
        }
        counts.into_iter().for_each(|calls| log.tally.observe(Observation::ScriptCalls(calls)));
    }

    /// Undoes all steps but the first `keep`. Their keys stay locked.
    fn rewind(&mut self, keep: usize) {
        let Some(&mark) = self.marks.get(keep).filter(|_| !planted::is(Bug::GuessKept)) else { return };
        self.marks.truncate(keep);
        if mark.changes < self.changes.len() {
            (self.copy, self.replayed) = (None, 0);
        }
        self.changes.truncate(mark.changes);
        self.messages.truncate(mark.messages);
        self.staged.truncate(mark.staged);
        self.bytes = mark.bytes;
    }

    /// Appends the share of an intent that the draft becomes.
    pub fn put_intent(&self, header: IntentHeader<'_>, record: &mut Vec<u8>) {
        let keys = (!self.locks_all).then(|| self.keys.iter().map(|key| &key[..]));
        header.put(keys, &self.messages, record);
        self.changes.iter().for_each(|change| put_change(record, change.into()));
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
            let records = 1 + collection.map_or(0, |collection| collection.stored_len());
            self.key_records += records;
            match &mut self.copy {
                Some(copy) if records <= self.changes.len().max(MIN_REPLAYED) => {
                    keyspace.copy_records(&key, &mut copy.keyspace);
                }
                Some(_) => (self.copy, self.replayed) = (None, 0),
                None => {}
            }
            self.keys.insert(key);
        }
    }

    /// Runs steps whose keys are locked, as far as the plan has room for them, and up to the first that concerns a staged collection.
    ///
    /// Leaves `keyspace` as it was. Afterwards `log` holds only newly staged elements, which the caller must commit, or else drop the draft.
    pub fn run(
        &mut self,
        (steps, plan): (&[RangeStep], Plan),
        (keyspace, log): (&mut Keyspace, &mut ChangeLog),
        context: StepContext<'_>,
    ) -> Vec<StepResult> {
        self.rewind(plan.keep);
        if let Some(RangeStep::Adopt { header, messages }) = steps.first() {
            let is_flushed = self.locks_all && self.changes.contains(&Change::Clear);
            let Some(changes) = self.staged.adopt(header, is_flushed, keyspace) else {
                return vec![StepResult::Refused(nothing_staged())];
            };
            // A private copy lacks the elements that were staged after it was taken.
            (self.copy, self.replayed) = (None, 0);
            let write = RangeStep::Write { changes, messages: messages.clone(), needs_memory: false };
            return self.run_privately((&[write], plan), (keyspace, log), context);
        }
        let private =
            steps.iter().take_while(|step| !matches!(step, RangeStep::Stage { .. } | RangeStep::Adopt { .. })).count();
        let mut results = self.run_privately((&steps[..private], plan), (keyspace, log), context);
        let is_complete = results.len() == private && !matches!(results.last(), Some(StepResult::Refused(_)));
        if let Some(step @ RangeStep::Stage { is_first, elements, ignores_limit, .. }) =
            steps.get(private).filter(|_| is_complete)
        {
            let refusal = context.out_of_memory.filter(|_| !ignores_limit);
            let result = refusal.cloned().map_or(StepResult::Reply(Reply::ok()), StepResult::Refused);
            if refusal.is_none() {
                self.add(step, &result, Vec::new(), Vec::new());
                self.staged.add(*is_first, elements, keyspace, log);
                self.key_records += elements.len();
            }
            results.push(result);
        }
        results
    }

    /// Runs steps on the locked keys with the draft's changes. Leaves `keyspace` and `log` as they were.
    fn run_privately(
        &mut self,
        (steps, plan): (&[RangeStep], Plan),
        (keyspace, log): (&mut Keyspace, &mut ChangeLog),
        context: StepContext<'_>,
    ) -> Vec<StepResult> {
        if steps.is_empty() {
            return Vec::new();
        }
        // The many pages of a large value need no replay, unless the draft has changed that value.
        if let [RangeStep::ExportPage { key, from: 1.. }] = steps
            && self.copy.is_none()
            && !self.has_changed(key, keyspace)
        {
            let base = Base::of(keyspace);
            let results = self.record((steps, plan), (keyspace, log), base, context);
            log.roll_back(keyspace);
            return results;
        }
        if self.copy.is_none() && !self.locks_all && self.replayed > self.key_records + MIN_REPLAYED {
            // Without room for a copy, the replays go on.
            self.copy = meter::run(|| self.take_copy(keyspace, log)).ok().map(Box::new);
            self.replayed = 0;
        }
        let Some(mut copy) = self.copy.take() else {
            self.replayed += self.changes.len();
            let base = stage(&self.changes, keyspace, log);
            let results = self.record((steps, plan), (keyspace, log), base, context);
            log.roll_back(keyspace);
            return results;
        };
        let results = self.record((steps, plan), (&mut copy.keyspace, log), copy.base, context);
        log.commit_to(&mut copy.keyspace);
        // The meter may have dropped changes of earlier steps from the copy.
        self.copy = Some(copy).filter(|_| !matches!(results.last(), Some(StepResult::Refused(_))));
        results
    }

    fn has_changed(&self, key: &[u8], keyspace: &Keyspace) -> bool {
        let id = keyspace.peek(key).and_then(|entry| entry.collection_id());
        self.changes.iter().map(ChangeRef::from).any(|change| match change.is_element() {
            true => id_of(change) == id,
            false => change.key().is_none_or(|changed| changed == key),
        })
    }

    fn take_copy(&self, keyspace: &Keyspace, log: &mut ChangeLog) -> PrivateCopy {
        // The copied collections keep their ids. An orphan with a far higher one keeps new collections out of their way.
        let mut copy = Keyspace::new();
        copy.apply(ChangeRef::PutElement(&CollectionId::HIGH.element_key(b""), DataRef::Among(b""), None));
        let base = stage(&[], &mut copy, log);
        let mut copy = PrivateCopy { keyspace: copy, base };
        self.keys.iter().for_each(|key| keyspace.copy_records(key, &mut copy.keyspace));
        self.staged.copy(keyspace, &mut copy.keyspace);
        if !meter::has_failed() {
            stage(&self.changes, &mut copy.keyspace, log);
        }
        log.commit_to(&mut copy.keyspace);
        copy
    }

    /// Runs the steps, and adds their changes and messages to the draft.
    fn record(
        &mut self,
        (steps, plan): (&[RangeStep], Plan),
        (keyspace, log): (&mut Keyspace, &mut ChangeLog),
        base: Base,
        context: StepContext<'_>,
    ) -> Vec<StepResult> {
        let mut results = Vec::new();
        let metered = meter::run(|| {
            meter::allow(2 * steps.iter().map(RangeStep::bytes).sum::<usize>());
            self.record_each((steps, plan), (keyspace, log), base, context, &mut results);
        });
        results.extend(metered.err().map(|error| StepResult::Refused(Reply::error(error.to_string()))));
        results
    }

    /// Stops without a result at the step that exceeds the meter.
    fn record_each(
        &mut self,
        (steps, plan): (&[RangeStep], Plan),
        (keyspace, log): (&mut Keyspace, &mut ChangeLog),
        mut base: Base,
        context: StepContext<'_>,
        results: &mut Vec<StepResult>,
    ) {
        let mut write_room = plan.write_room.min(MAX_BYTES.saturating_sub(self.bytes));
        let mut reply_room = plan.reply_room.min(MAX_BYTES);
        for (index, step) in steps.iter().enumerate() {
            if index == plan.certain {
                // Guesses that turn out wrong must leave room for the steps that are needed instead.
                (write_room, reply_room) = (write_room / 2, reply_room.min(MAX_GUESSED_REPLY_BYTES));
            }
            let start = log.savepoint(keyspace);
            let result = run_step(step, (keyspace, log), context, &mut reply_room);
            if meter::is_exceeded() {
                return log.roll_back_to(start, keyspace);
            }
            match (result, write_room.checked_sub(log.bytes_since(start))) {
                (Ok(result), Some(room)) => {
                    self.add(step, &result, base.capture(log.changes_since(start)), log.outbox.take());
                    results.push(result);
                    write_room = room;
                }
                (result, _) => {
                    log.roll_back_to(start, keyspace);
                    results.extend(if let Err(Stop::Refused(error)) = result {
                        Some(StepResult::Refused(error))
                    } else {
                        None
                    });
                    break;
                }
            }
        }
    }

    fn add(&mut self, step: &RangeStep, result: &StepResult, changes: Vec<Change>, messages: Vec<Publication>) {
        let command = match step {
            RangeStep::Command { arguments, is_scripted: true, .. } => Txn::lookup(Args(&arg_list(arguments))),
            _ => None,
        };
        let call = command.map(|command| (command, matches!(result, StepResult::Reply(Reply::Error(_)))));
        let (bytes, staged) = (self.bytes, self.staged.count());
        self.marks.push(Mark { changes: self.changes.len(), messages: self.messages.len(), bytes, staged, call });
        self.bytes += size_of_changes(&changes);
        self.bytes += messages.iter().map(|it| it.channel.len() + it.message.len()).sum::<usize>();
        self.changes.extend(changes);
        if let RangeStep::Write { changes, .. } = step {
            self.changes.extend(changes.iter().filter(|change| usage::is_note((*change).into())).cloned());
        }
        self.messages.extend(messages);
    }
}

/// `room` is how many more bytes the results may take.
pub(super) fn run_step(
    step: &RangeStep,
    (keyspace, log): (&mut Keyspace, &mut ChangeLog),
    context: StepContext<'_>,
    room: &mut usize,
) -> Result<StepResult, Stop> {
    if let (
        RangeStep::Command { needs_memory: true, .. } | RangeStep::Write { needs_memory: true, .. },
        Some(refusal),
    ) = (step, context.out_of_memory)
    {
        return Err(Stop::Refused(refusal.clone()));
    }
    let mut txn = Txn::begin(keyspace, log, context.calls);
    let reply = match step {
        RangeStep::Command { arguments, is_scripted, .. } => run_command(&mut txn, arguments, *is_scripted)?,
        RangeStep::Probe(arguments) => {
            let start = txn.savepoint();
            let reply = run_command(&mut txn, arguments, false)?;
            txn.roll_back_to(start);
            reply
        }
        RangeStep::Unchanged(key, token) => {
            let start = txn.savepoint();
            txn.peek(key);
            let has_expired = txn.changed_bytes_since(start) > 0;
            Reply::Integer((!has_expired && (context.is_unchanged)(key, *token)).into())
        }
        RangeStep::Read(read) => read.run(&mut txn),
        RangeStep::Inspect(key) => Presence::of(&mut txn, key).into_reply(),
        RangeStep::Cleared(_) => Reply::ok(),
        RangeStep::Export { key, .. } => {
            let record =
                txn.peek(key).map(|entry| ChangeRef::Put(key, DataRef::Among(b""), entry.expires_ms).to_change());
            return Ok(StepResult::Records(record.into_iter().collect()));
        }
        RangeStep::ExportPage { key, from } => {
            if *from == 0 && txn.peek(key).is_some() {
                txn.touch(key);
            }
            let page = StepResult::Page(Page::of(txn.keyspace(), key, *from, context.page_elements));
            *room = room.checked_sub(page.bytes()).ok_or(Stop::NoRoom)?;
            return Ok(page);
        }
        RangeStep::Stage { .. } | RangeStep::Adopt { .. } => return Err(Stop::Refused(nothing_staged())),
        RangeStep::LargeKeys => {
            Reply::Array(large_keys(txn.keyspace(), context.page_elements).map(Reply::Bulk).collect())
        }
        RangeStep::CountKeys => Reply::Integer(txn.keyspace().len() as i64),
        RangeStep::CountSlots { sharded, ranges } => {
            let is_counted = |key: &[u8]| ranges.contains(&RangeId::of_key(key, usize::from(*sharded)));
            Reply::Integer(txn.keyspace().count(is_counted) as i64)
        }
        RangeStep::ExportAll => {
            return placeholders::export(txn.keyspace(), room).map(StepResult::Records).ok_or(Stop::NoRoom);
        }
        RangeStep::Write { changes, messages, .. } => {
            placeholders::apply(changes, messages, keyspace, log);
            Reply::ok()
        }
    };
    *room = room.checked_sub(reply.bulk_bytes().max(reply.footprint())).ok_or(Stop::NoRoom)?;
    Ok(StepResult::Reply(reply))
}

fn nothing_staged() -> Reply {
    Reply::error("ERR a cross-range transaction refers to a value that it has not staged; nothing was applied")
}

fn run_command(txn: &mut Txn<'_>, arguments: &[Bytes], is_scripted: bool) -> Result<Reply, Stop> {
    let args = arg_list(arguments);
    let call = txn.admit(Args(&args)).map_err(|refusal| Stop::Refused(refusal.into_reply(Args(&args))))?;
    if call.command.work.is_compound {
        return Err(Stop::Refused(Reply::error("ERR a step of a cross-range transaction cannot run a script")));
    }
    txn.tally().is_step = true;
    let rules = txn.rules();
    txn.set_rules(CallRules { is_scripted, ..rules });
    let reply = txn.run(call);
    txn.set_rules(rules);
    txn.tally().is_step = false;
    if is_scripted && txn.tally().is_monitored() {
        let database = txn.pinned_database().unwrap_or_default();
        txn.tally().observe(Observation::ScriptCommand(database, call.args));
    }
    Ok(reply)
}
