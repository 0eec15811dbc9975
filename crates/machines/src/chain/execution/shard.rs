//! Runs a command, a transaction or a script on all ranges of its shard, as one write.
//!
//! The command belongs to its *home*, the range to which it was addressed. The home admits it, holds
//! it while it waits, and keeps its reply and its messages. Every other step is that of `execute`.
//!
//! - A range is checked when the command first uses one of its keys, and again if the command has
//!   changed it. A command that meets an obstacle is rolled back in all ranges.
//! - The write has one entry for each range that it changes, and each passes that range's commit hook.
//! - The reply log is consulted before any key, so a resent command that a split has cut in two is
//!   answered from the log (guard G28 in docs/internals/protocol.md).
//! - The command takes no locks and has no place in a line for them. If locks keep it waiting, it
//!   goes to a coordinator, whose transactions cannot starve (guard T2).

use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::cross_range::{JoinedKeys, is_oversized_by, watched_ranges};
use keyval_engine::commands::groups::GroupTable;
use keyval_engine::commands::scripting::Retry;
use keyval_engine::commands::transaction::{WatchRequest, exec_routing_key};
use keyval_engine::commands::{
    Call, CallRules, ChangeLog, KeyMap, Keyspaces, RangeChanges, ReplyWriter, Shard, Txn, check_write_size,
};
use keyval_engine::keyspace::{Keyspace, Ledger};
use keyval_messages::chain::{ChangeRef, Write};
use keyval_messages::client::Reply;
use keyval_messages::response::Rejection;
use keyval_messages::writes::{Ending, Target, WriteRef};
use keyval_types::{Database, Epoch, RangeId};
use smallvec::SmallVec;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::execute::{Handled, Invocation, Operation, Status, done, respond};
use crate::chain::execution::memory::{refuse_growth, waits_for_memory};
use crate::chain::execution::queue::{PendingRequest, Session};
use crate::chain::execution::{Cleared, Execution, GroupView, Watches};
use crate::chain::ranges::Siblings;
use crate::chain::replication::Replication;

/// How long a command waits for the locks of cross-range transactions before it becomes one itself.
/// Most end within a few milliseconds. Without this wait, one transaction on a hot key would turn
/// the next command into another, and so on for ever.
pub(in crate::chain) const LOCK_PATIENCE: Duration = Duration::from_millis(50);

/// A larger buffer for the entries of a write is freed instead of reused.
const MAX_REUSED_BYTES: usize = 64 << 10;

/// Only the first keys of a command are evidence for key groups.
const MAX_SAMPLED_KEYS: usize = 64;

/// What a command on a shard has found out while it ran, and its way to the other ranges.
pub(super) struct Span<'a, 's> {
    pub siblings: &'a mut Siblings<'s>,
    /// Whether a script or an `EXEC` has used a key whose last write is not clean.
    pub saw_dirty_key: bool,
    /// The other ranges that a script or an `EXEC` has used, possibly repeated.
    pub used: SmallVec<[RangeId; 16]>,
}

impl<'a, 's> Span<'a, 's> {
    pub fn new(siblings: &'a mut Siblings<'s>) -> Self {
        Self { siblings, saw_dirty_key: false, used: SmallVec::new() }
    }
}

/// Why a command cannot use a key now. If there are several reasons, the last of these decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    /// The range is lent to a script, has no memory yet, or holds commands that a direct one must not overtake.
    Busy,
    /// A cross-range transaction has the key (guard T5).
    Locked,
    /// The key may still be at its source (guard K2).
    Moving,
    /// Only a coordinator can run the command, mostly because the key is in another shard.
    Foreign,
}

/// The home of a command and the other ranges of its shard.
pub(super) struct AllRanges<'a, 's> {
    pub home: &'a mut Execution,
    pub siblings: &'a mut Siblings<'s>,
}

impl AllRanges<'_, '_> {
    #[inline]
    pub fn get(&self, range: RangeId) -> Option<&Execution> {
        if range == self.home.range { Some(self.home) } else { self.siblings.get(range) }
    }

    #[inline]
    pub fn opened(&mut self, range: RangeId) -> &mut Execution {
        if range == self.home.range { self.home } else { self.siblings.get_mut(range).expect("the range was opened") }
    }
}

impl Keyspaces for AllRanges<'_, '_> {
    #[inline]
    fn keyspace(&self, range: RangeId) -> &Keyspace {
        &self.get(range).expect("the range was opened").keyspace
    }

    #[inline]
    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace {
        &mut self.opened(range).keyspace
    }
}

/// Gives a running command the keys that it may use.
struct Gate<'a, 's> {
    ranges: AllRanges<'a, 's>,
    replication: &'a Replication,
    groups: &'a GroupView,
    cleared: &'a Cleared,
    keys_a_step: usize,
    wall_ms: u64,
    is_direct: bool,
    /// For a script or an `EXEC`, whose keys are not known beforehand: where to report them.
    findings: Option<(&'a mut bool, &'a mut SmallVec<[RangeId; 16]>)>,
    obstacle: Option<Obstacle>,
    /// The key that was opened last. A handler asks for one key several times in a row.
    last_key: SmallVec<[u8; 128]>,
    last_place: Option<(Database, RangeId)>,
    /// The keys of database 0 that were opened, if the command is a sample for key groups.
    sampled_keys: Option<Vec<Bytes>>,
}

impl std::fmt::Debug for Gate<'_, '_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gate").field("obstacle", &self.obstacle).finish_non_exhaustive()
    }
}

impl Gate<'_, '_> {
    fn available(&self, range: RangeId) -> Result<&Execution, Obstacle> {
        let execution = self.ranges.get(range).ok_or(Obstacle::Foreign)?;
        let is_busy = execution.is_lent() || self.is_direct && execution.queue.held() > 0;
        if is_busy { Err(Obstacle::Busy) } else { Ok(execution) }
    }

    /// The range of a key, by this node's table of groups (guard K1).
    fn check_key(&self, database: Database, key: &[u8]) -> Result<RangeId, Obstacle> {
        let place = self.groups.locator(self.groups.key_map(database)).place_of(key);
        let execution = self.available(place.range)?;
        if execution.has_intent_on(key) {
            return Err(Obstacle::Locked);
        }
        let fence = || self.groups.fence(place.range, self.cleared.of(place.range), self.wall_ms);
        if place.source.is_some() && fence().is_some_and(|fence| !fence.admits_key(key, &execution.keyspace)) {
            return Err(Obstacle::Moving);
        }
        Ok(place.range)
    }

    fn check_range(&self, range: RangeId) -> Result<RangeId, Obstacle> {
        if self.groups.is_moving() && self.groups.holds_zero(range) {
            return Err(Obstacle::Moving);
        }
        if self.available(range)?.keyspace.has_ledger(Ledger::Intents) { Err(Obstacle::Locked) } else { Ok(range) }
    }

    /// Records the result of a check. Without a key, the command uses the whole range.
    fn note(&mut self, checked: Result<RangeId, Obstacle>, key: Option<&[u8]>) -> Option<RangeId> {
        let range = checked.inspect_err(|obstacle| self.obstacle = self.obstacle.max(Some(*obstacle))).ok()?;
        if let Some((saw_dirty_key, used)) = &mut self.findings {
            **saw_dirty_key =
                **saw_dirty_key || !self.replication.is_clean() && key.is_none_or(|key| self.replication.is_dirty(key));
            if range != self.ranges.home.range && used.last() != Some(&range) {
                used.push(range);
            }
        }
        Some(range)
    }
}

impl Keyspaces for Gate<'_, '_> {
    #[inline]
    fn keyspace(&self, range: RangeId) -> &Keyspace {
        self.ranges.keyspace(range)
    }

    #[inline]
    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace {
        self.ranges.keyspace_mut(range)
    }
}

impl Shard for Gate<'_, '_> {
    fn open_key(&mut self, database: Database, key: &[u8]) -> Option<RangeId> {
        if let Some((_, range)) = self.last_place.filter(|(last, _)| *last == database && self.last_key[..] == *key) {
            return Some(range);
        }
        let range = self.note(self.check_key(database, key), Some(key))?;
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        self.last_place = Some((database, range));
        if let Some(keys) = &mut self.sampled_keys
            && database == Database::ZERO
            && keys.len() < MAX_SAMPLED_KEYS
        {
            keys.push(Bytes::copy_from_slice(key));
        }
        Some(range)
    }

    fn open_range(&mut self, range: RangeId) -> bool {
        self.note(self.check_range(range), None).is_some()
    }

    fn key_map(&self, database: Database) -> KeyMap {
        self.groups.key_map(database)
    }

    fn groups(&self) -> &GroupTable {
        self.groups.table()
    }

    fn mesh_ranges(&self) -> usize {
        self.groups.mesh_ranges()
    }

    fn keys_a_step(&self) -> usize {
        self.keys_a_step
    }
}

impl Execution {
    /// Like [`Execution::execute`], for a data command that may use the other ranges of the shard.
    #[inline(never)]
    pub fn execute_on_shard(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> (Status, Handled) {
        let span = &mut Span::new(siblings);
        self.execute_in(replication, Some(span), invocation, reply, ctx, |execution, replication, span, reply, ctx| {
            let span = span.expect("the command runs on a shard");
            let result = execution.run_on_shard(replication, span, invocation, reply, ctx);
            let handled =
                result.unwrap_or_else(|obstacle| execution.meet(obstacle, replication, invocation, reply, ctx));
            if handled != Handled::Done {
                ctx.shared.change_log().roll_back(&mut AllRanges { home: execution, siblings: span.siblings });
            }
            handled
        })
    }

    /// Runs the command, and leaves its changes in the store's change log, sorted by range.
    fn run_on_shard(
        &mut self,
        replication: &mut Replication,
        span: &mut Span<'_, '_>,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Handled, Obstacle> {
        let Operation::Data(call, _) = invocation.operation else { unreachable!("only a data command has keys") };
        if let Some(finished) = ctx.shared.take_finished_script() {
            span.saw_dirty_key = true;
            ctx.shared.change_log().sort_by_range();
            return Ok(respond(reply, finished));
        }
        if invocation.is_cascaded() {
            return Err(Obstacle::Moving);
        }
        if call.command.work.is_compound && self.expires_now(ctx) {
            self.expire(replication, ctx);
        }
        if let Some(refusal) = self.refusal(replication, call, ctx) {
            return Ok(done(reply, refusal));
        }
        let locator = ctx.shared.groups.locator(ctx.shared.groups.key_map_of(self.range));
        let ranges = AllRanges { home: self, siblings: span.siblings };
        let keyspace_of = |key: &[u8]| ranges.get(locator.range_of(key)).map(Execution::keyspace);
        if is_oversized_by(call, keyspace_of, ctx.shared.limits.keys_a_step) {
            return Err(Obstacle::Foreign);
        }
        match self.run_handler(replication, span, invocation, reply, ctx)? {
            Some(Retry::Later) => return Ok(Handled::MustWait),
            Some(Retry::OnOwnThread) => return self.claim_for_thread(span, invocation, ctx),
            None => {}
        }
        if ctx.shared.change_log().is_empty() {
            return Ok(Handled::Done);
        }
        ctx.shared.change_log().sort_by_range();
        let mut ranges = AllRanges { home: self, siblings: span.siblings };
        check_locks(&mut ranges, ctx.shared.change_log())?;
        if let Some(refusal) = check_memory(ranges.home.range, replication, invocation, ctx)? {
            ctx.shared.change_log().roll_back(&mut ranges);
            reply.replace(refusal);
        }
        Ok(Handled::Done)
    }

    /// Returns whether a script must run again.
    fn run_handler(
        &mut self,
        replication: &Replication,
        span: &mut Span<'_, '_>,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Option<Retry>, Obstacle> {
        let Operation::Data(call, hint) = invocation.operation else { unreachable!("only a data command has keys") };
        let home = self.range;
        let is_compound = call.command.work.is_compound;
        let out_of_memory = if is_compound { refuse_growth(replication, home, ctx) } else { None };
        // A direct transaction has no scripts.
        let may_run_script = is_compound && !(invocation.is_direct() && exec_routing_key(call).is_some());
        let scripting = may_run_script.then(|| ctx.shared.scripting(invocation.is_direct()));
        let options = ctx.shared.options(home);
        let shared = &mut *ctx.shared;
        // A spread would make this command a cross-range transaction, so it is counted like one.
        let is_evidence = shared.groups.is_packed() && JoinedKeys::may_come_from(call);
        let sample_weight = if is_evidence { shared.evidence.sample_packed() } else { None };
        let mut gate = Gate {
            ranges: AllRanges { home: self, siblings: span.siblings },
            replication,
            groups: &shared.groups,
            cleared: &shared.cleared,
            keys_a_step: shared.limits.keys_a_step,
            wall_ms: ctx.now.wall_ms,
            is_direct: invocation.is_direct(),
            findings: is_compound.then_some((&mut span.saw_dirty_key, &mut span.used)),
            obstacle: None,
            last_key: SmallVec::new(),
            last_place: None,
            sampled_keys: sample_weight.map(|_| Vec::new()),
        };
        let log = shared.change_log.as_deref_mut().expect("no commit is under way");
        log.tally.set_step(is_evidence);
        let mut txn = Txn::on_shard(&mut gate, (home, shared.groups.database_of(home)), options, log, ctx.now);
        if let Some(scripting) = &scripting {
            txn.set_scripting(scripting);
        }
        if is_compound {
            txn.set_audience(shared.listeners.audience.as_deref());
            txn.set_rules(CallRules { out_of_memory: out_of_memory.as_ref(), ..CallRules::default() });
        }
        txn.count_reads(shared.memory.evicts());
        txn.set_no_touch(invocation.request.is_some_and(PendingRequest::is_no_touch));
        if let Some((hint, key)) = hint.zip(call.first_key().or_else(|| exec_routing_key(call))) {
            txn.use_hint(key, hint);
        }
        let result =
            if is_compound && has_changed_watch(call, &mut txn, &shared.watches, &shared.groups, replication.epoch()) {
                reply.replace(Reply::NullArray);
                Ok(())
            } else {
                call.run(&mut txn, reply)
            };
        let has_escaped = txn.has_escaped();
        log.tally.set_step(false);
        if has_escaped {
            return Err(gate.obstacle.unwrap_or(Obstacle::Foreign));
        }
        if let Err(error) = result.and_then(|()| check_write_size(log, reply)) {
            log.roll_back(&mut gate);
            reply.replace(error.into());
        }
        if let Some((keys, weight)) = gate.sampled_keys.take().zip(sample_weight) {
            drop(gate);
            record_evidence(call, &keys, weight, shared);
        }
        Ok(scripting.and_then(|scripting| scripting.retry()))
    }

    /// Checks that a long script can borrow the ranges that it has used so far, or all of them if it
    /// has outrun such a loan before. They are noted for [`Execution::lend`].
    #[cold]
    fn claim_for_thread(
        &mut self,
        span: &mut Span<'_, '_>,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Result<Handled, Obstacle> {
        let Some(pending) = invocation.request.filter(|_| !ctx.shared.scripts.is_reclaiming) else {
            return Ok(Handled::MustWait);
        };
        let mut others = if pending.needs_all_ranges { span.siblings.ranges().collect() } else { span.used.to_vec() };
        others.sort_unstable();
        others.dedup();
        if others.iter().chain([&self.range]).any(|range| ctx.shared.scripts.is_awaited(*range)) {
            return Ok(Handled::MustWait);
        }
        let mut ranges = AllRanges { home: self, siblings: span.siblings };
        for range in others.iter().copied().chain([ranges.home.range]) {
            let execution = ranges.opened(range);
            if execution.is_lent() {
                return Err(Obstacle::Busy);
            }
            if execution.is_any_key_locked() {
                return Err(Obstacle::Locked);
            }
        }
        ctx.shared.scripts.claimed = others;
        Ok(Handled::NeedsThread)
    }

    /// Has a command wait for an obstacle, or hands it to a coordinator. Only a head does that, and
    /// only a request passes a coordinator on its way back.
    #[cold]
    fn meet(
        &mut self,
        obstacle: Obstacle,
        replication: &Replication,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Handled {
        let patient_until = invocation.reply_to.since + LOCK_PATIENCE;
        match obstacle {
            _ if invocation.is_direct() || !replication.is_head() => Handled::MustWait,
            Obstacle::Busy => Handled::MustWait,
            Obstacle::Locked if ctx.instant() < patient_until => {
                ctx.shared.alarms.wake_by(self, Some(patient_until));
                Handled::MustWait
            }
            Obstacle::Locked | Obstacle::Foreign => respond(reply, Rejection::Escaped.into()),
            Obstacle::Moving => respond(reply, Rejection::Relocated.into()),
        }
    }

    /// Makes the changes in the log the shard's next write. Returns whether the caller must call
    /// `settle`, even if the write needs no replication.
    pub(super) fn commit_on_shard(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        (log, requester): (&ChangeLog, Option<Session>),
        ctx: &mut Context,
    ) -> bool {
        let mut needs_settle = false;
        let mut buffer = std::mem::take(&mut ctx.shared.entry_buffer);
        let mut parts = log.by_range().peekable();
        while let Some(part) = parts.next() {
            let range = part.range();
            let ending = if parts.peek().is_some() { Ending::Continued } else { Ending::Complete };
            let owned;
            let write = match part.as_write(&mut buffer) {
                Some(write) => write,
                None => {
                    owned = Write { changes: part.changes().map(ChangeRef::to_change).collect(), recipe: None };
                    WriteRef::Apart(&owned)
                }
            };
            // The home has the reply, which the tail must not send ahead of an invalidation (guard G33).
            self.invalidate(replication, write, requester, ctx);
            let mut ranges = AllRanges { home: self, siblings };
            let execution = ranges.opened(range);
            execution.commit_part(replication, (part, write), ending, ctx);
            if execution.is_unsettled_by(part.earliest_expiry(), ctx) {
                siblings.touch(range);
                needs_settle = true;
            }
        }
        if buffer.capacity() <= MAX_REUSED_BYTES {
            ctx.shared.entry_buffer = buffer;
        }
        needs_settle
    }

    #[inline]
    fn commit_part(
        &mut self,
        replication: &mut Replication,
        (part, write): (RangeChanges<'_>, WriteRef<'_>),
        ending: Ending,
        ctx: &mut Context,
    ) {
        self.apply_changes(replication, write, ctx, |keyspace, ctx| {
            part.apply(keyspace, |cleared| ctx.keep_flushed(part.range(), cleared));
        });
        replication.append(Target { range: self.range, ending }, write, ctx);
        self.charge_sweep(part.changes());
    }
}

#[cold]
fn record_evidence(call: Call<'_>, keys: &[Bytes], weight: u64, shared: &mut StoreContext) {
    let locator = shared.groups.locator(shared.groups.key_map(Database::ZERO));
    if let Some(joined) = JoinedKeys::of_request(call.args, keys.iter().map(|key| &key[..]), locator) {
        shared.evidence.record_sample(&joined.keys, weight);
    }
}

/// Whether an `EXEC` must not run, because a key that it watches has changed or has just expired.
fn has_changed_watch(call: Call<'_>, txn: &mut Txn<'_>, watches: &Watches, groups: &GroupView, epoch: Epoch) -> bool {
    let Some(WatchRequest::Exec(watched)) = WatchRequest::parse(call.args) else { return false };
    let mut ranges = watched_ranges(call.args);
    let mut has_changed = false;
    for (key, token) in watched.iter() {
        let Some((range, token)) = ranges.next().zip(token) else { return true };
        // This escapes if the key is in another shard, whose head has the watch.
        txn.in_database(groups.database_of(range), |txn| txn.peek(key).is_some());
        has_changed |= !watches.is_unchanged(range, key, token, epoch);
    }
    has_changed || txn.has_changes()
}

/// A command may read a key that is only locked, but must not change it (guards T5 and T12).
fn check_locks(ranges: &mut AllRanges<'_, '_>, log: &ChangeLog) -> Result<(), Obstacle> {
    for part in log.by_range() {
        let execution = ranges.opened(part.range());
        // A flush has no key.
        let is_locked = |change: ChangeRef<'_>| change.key().is_none_or(|key| execution.is_locked(key));
        if execution.is_any_key_locked() && part.changes().filter(|change| !change.is_element()).any(is_locked) {
            return Err(Obstacle::Locked);
        }
    }
    Ok(())
}

/// Applies the memory limits of the other ranges that a command has written to. They differ from the
/// home's if a database or a group has a limit of its own. Returns the error if one is reached.
fn check_memory(
    home: RangeId,
    replication: &Replication,
    invocation: &Invocation<'_>,
    ctx: &mut Context,
) -> Result<Option<Reply>, Obstacle> {
    if !ctx.shared.memory.is_restricted() || !invocation.writes || !invocation.may_grow() {
        return Ok(None);
    }
    let is_put = |change| matches!(change, ChangeRef::Put(..) | ChangeRef::PutCollection(..));
    let grown = ctx.shared.change_log().by_range().filter(|part| part.range() != home && part.changes().any(is_put));
    for range in grown.map(RangeChanges::range).collect::<Vec<_>>() {
        if waits_for_memory(replication, range, invocation.is_direct(), || true, ctx) {
            return Err(Obstacle::Busy);
        }
        match refuse_growth(replication, range, ctx) {
            Some(refusal) if !invocation.is_compound() => return Ok(Some(refusal)),
            // A full home has refused the nested commands that need memory. Otherwise a coordinator tells them apart.
            Some(_) if refuse_growth(replication, home, ctx).is_none() => return Err(Obstacle::Foreign),
            _ => {}
        }
    }
    Ok(None)
}
