//! Runs a client's command, transaction or script at a replica. It is the second step of `execute`.
//!
//! A command that is confined to its home has been checked against the locks and the key groups
//! beforehand. One that spans the shard is checked key by key while it runs (`gate`).

use bytes::Bytes;
use keyval_engine::commands::cross_range::{JoinedKeys, is_oversized, watched_ranges};
use keyval_engine::commands::scripting::Retry;
use keyval_engine::commands::transaction::{WatchRequest, exec_routing_key};
use keyval_engine::commands::{Call, Flags, KeyPlaces, RangeChanges, ReplyWriter, Route, Txn};
use keyval_engine::keyspace::Hint;
use keyval_messages::chain::ChangeRef;
use keyval_messages::client::Reply;
use keyval_messages::response::{Rejection, Response};
use keyval_types::{Database, Epoch, FeatureLevel, RangeId};

use super::clones::clone_limits;
use super::disk_faults::{self, damaged_range};
use super::execute::{Blocked, Handled, Invocation, Operation, done, reject, require, respond, take_reply};
use super::gate::{Barrier, Findings, Gate};
use super::memory::{refuse_growth, waits_for_memory};
use super::{Executor, GroupView, Watches};
use crate::chain::context::{Context, StoreContext};
use keyval_replication::Replication;

/// What has come of a handler, besides its reply and its changes.
#[derive(Default)]
struct Aftermath {
    /// Present if a script must run again.
    retry: Option<Retry>,
    /// Present if a script that is confined to its home has needed more.
    rejection: Option<Rejection>,
    /// Present if the command has spanned the shard.
    findings: Option<Findings>,
}

impl Executor {
    /// Runs a command, and leaves its changes in the store's change log.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Handled, Blocked> {
        let home = invocation.range;
        if let Some(finished) = ctx.shared.take_finished_script() {
            return Ok(respond(reply, finished));
        }
        if let Some(objection) = self.ranges[home].objection(invocation, ctx) {
            return reject(objection, replication, invocation, reply);
        }
        if let Some(refusal) = disk_faults::refusal(replication, invocation, ctx) {
            reply.replace(refusal);
            return Ok(Handled::Clean);
        }
        // A command that may look at any key, such as `DBSIZE`, first has a batch of expired keys deleted (guard G9).
        if invocation.keyed().is_none() {
            let digest = invocation.request.map_or(0, |pending| pending.request.run_digest);
            if !self.ranges.has_run(home, invocation.following, digest) {
                return reject(Rejection::Stale, replication, invocation, reply);
            }
            self.expire_before(replication, invocation, ctx);
        }
        let (call, hint) = match invocation.operation {
            Operation::Data(call, hint) => (call, hint),
            Operation::Other(pending) => return Ok(done(reply, self.other_reply(replication, pending, ctx))),
            Operation::Participant => unreachable!("a coordinator's request has its own handler"),
        };
        if let Some(refusal) = refusal(replication, home, call, ctx) {
            return Ok(done(reply, refusal));
        }
        if self.copies_too_much(replication, call, invocation, ctx.shared) {
            let rejection = if invocation.spans_shard { Rejection::Escaped } else { Rejection::Oversized };
            return reject(rejection, replication, invocation, reply);
        }
        if call.command.flags.has(Flags::BLOCKING) && invocation.is_direct() {
            return self.run_direct_pop(replication, (call, hint), invocation, reply, ctx);
        }
        match self.run_handler(replication, (call, hint), invocation, reply, ctx) {
            Aftermath { retry: None, rejection: None, findings: None } => Ok(Handled::Done),
            aftermath => self.conclude(aftermath, replication, invocation, reply, ctx),
        }
    }

    /// Deletes a batch of expired keys in each range that a command without keys counts.
    #[inline(never)]
    fn expire_before(&mut self, replication: &mut Replication, invocation: &Invocation<'_>, ctx: &mut Context) {
        let is_scan =
            matches!(invocation.operation, Operation::Data(call, _) if call.command.work.route == Route::Scan);
        let following = if is_scan { 0 } else { invocation.following };
        let mut due = Vec::new();
        for data in self.ranges.run(invocation.range, following).unwrap_or_default() {
            if data.keyspace.has_expiries() && data.has_expired_keys(ctx) {
                due.push(data.id);
            }
        }
        due.into_iter().for_each(|range| self.expire(replication, range, ctx));
    }

    /// Runs a blocking command like any other, if it gets a result that no waiter is entitled to.
    /// Otherwise its session must drive it.
    #[inline(never)]
    fn run_direct_pop(
        &mut self,
        replication: &Replication,
        (call, hint): (Call<'_>, Option<Hint>),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Handled, Blocked> {
        let may_block = call.may_block();
        if may_block {
            let is_promised = |key: &[u8]| {
                let data = self.ranges.get(range_of(key, invocation, ctx.shared));
                data.is_some_and(|data| self.waiters.is_promised((data.id, key), &data.keyspace, ctx.now.wall_ms))
            };
            require(self.waiters.is_empty() || !call.keys().any(is_promised))?;
            reply.restart_as_value();
        }
        let aftermath = self.run_handler(replication, (call, hint), invocation, reply, ctx);
        let handled = self.conclude(aftermath, replication, invocation, reply, ctx)?;
        if may_block {
            let response = take_reply(reply);
            require(!matches!(response, Response::Reply(Reply::Null | Reply::NullArray)))?;
            reply.respond(response);
        }
        Ok(handled)
    }

    /// Whether a coordinator must stream what a command copies, so that the head serves others meanwhile.
    #[inline(always)]
    fn copies_too_much(
        &self,
        replication: &Replication,
        call: Call<'_>,
        invocation: &Invocation<'_>,
        shared: &StoreContext,
    ) -> bool {
        let keyspace_of = |key: &[u8]| self.ranges.get(range_of(key, invocation, shared)).map(|range| &range.keyspace);
        let is_cloned = || {
            let key = call.args[1];
            let source = keyspace_of(key).and_then(|keyspace| keyspace.clone_source(key, keyspace));
            call.command.name == "copy" && source.is_some_and(|it| it.is_within(clone_limits(replication, shared), 0))
        };
        is_oversized(call, keyspace_of, shared.env.limits.keys_a_step) && !is_cloned()
    }

    #[inline(always)]
    fn run_handler(
        &mut self,
        replication: &Replication,
        (call, hint): (Call<'_>, Option<Hint>),
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Aftermath {
        let home = invocation.range;
        let is_compound = call.command.work.is_compound;
        let out_of_memory = if is_compound { refuse_growth(replication, home, ctx) } else { None };
        // A direct transaction has no scripts.
        let may_run_script = is_compound && !(invocation.is_direct() && exec_routing_key(call).is_some());
        let scripting = may_run_script.then(|| ctx.shared.scripting(invocation.is_direct()));
        // A spread would make this command a cross-range transaction, so it is counted like one.
        let is_evidence = invocation.spans_shard && ctx.shared.groups.is_packed() && JoinedKeys::may_come_from(call);
        let sample_weight = if is_evidence { ctx.shared.evidence.sample_packed() } else { None };

        let mut context = ctx.call_context(home);
        if call.command.keys != KeyPlaces::ONE || call.command.work.reaches_further {
            context.clone_limits = clone_limits(replication, ctx.shared);
        }
        let StoreContext { change_log, groups, cleared, listeners, watches, env, .. } = &mut *ctx.shared;
        let limits = &env.limits;
        let log = change_log.as_deref_mut().expect("no commit is under way");
        context.is_no_touch = invocation.request.is_some_and(|pending| pending.request.is_no_touch);
        context.prefetched = call.first_key().or_else(|| exec_routing_key(call)).zip(hint);
        if is_compound {
            context.scripting = scripting.as_ref();
            context.audience = listeners.audience.as_deref();
            context.rules.out_of_memory = out_of_memory.as_ref();
        }
        let mut gate = None;
        let mut txn = if invocation.spans_shard {
            log.tally.set_step(is_evidence);
            let gate = gate.insert(Gate {
                ranges: &mut self.ranges,
                intents: &self.locks.intents,
                held: invocation.is_direct().then_some(&self.held),
                replication: is_compound.then_some(replication),
                damaged: Some(env.mesh.damaged_ranges()).filter(|it| !it.is_empty() && !invocation.ignores_damage()),
                groups,
                cleared,
                keys_a_step: limits.keys_a_step,
                wall_ms: context.now.wall_ms,
                last_key: Default::default(),
                findings: Findings { sampled_keys: sample_weight.map(|_| Vec::new()), ..Findings::default() },
            });
            let mut txn = Txn::on_shard(gate, (home, groups.database_of(home)), log, context);
            txn.extend_run(invocation.following);
            txn
        } else {
            if is_compound {
                context.rules.scope = groups.scope(home, cleared.of(home), context.now.wall_ms);
            }
            Txn::begin(&mut self.ranges[home].keyspace, log, context)
        };
        if is_compound && has_changed_watch(call, invocation, &mut txn, (watches, groups), replication.epoch()) {
            reply.replace(Reply::NullArray);
        } else {
            txn.execute(call, reply);
        }

        let has_escaped = txn.has_escaped();
        let mut aftermath = Aftermath::default();
        if let Some(scripting) = &scripting {
            aftermath.retry = scripting.retry();
            aftermath.rejection = scripting.rejection();
        }
        if let Some(mut findings) = gate.map(|gate| gate.findings) {
            log.tally.set_step(false);
            findings.barrier = findings.barrier.or(has_escaped.then_some(Barrier::Foreign));
            if let Some((keys, weight)) = findings.sampled_keys.take().zip(sample_weight).filter(|_| !has_escaped) {
                record_evidence(call, &keys, weight, ctx.shared);
            }
            aftermath.findings = Some(findings);
        }
        aftermath
    }

    /// Decides what becomes of a script, or of a command that has spanned the shard.
    #[inline(never)]
    fn conclude(
        &mut self,
        Aftermath { retry, rejection, findings }: Aftermath,
        replication: &Replication,
        invocation: &Invocation<'_>,
        reply: &mut ReplyWriter<'_>,
        ctx: &mut Context,
    ) -> Result<Handled, Blocked> {
        let Findings { barrier, locked, saw_dirty_key, used, .. } = findings.unwrap_or_default();
        let rejection = match (barrier, retry) {
            (Some(Barrier::Held), _) | (None, Some(Retry::Later)) => return Err(Blocked::Later),
            (Some(Barrier::Lent(range)), _) => return Err(Blocked::Lent(range)),
            (Some(Barrier::Locked), _) => {
                self.claim_keys(replication, locked, invocation, ctx)?;
                return Err(Blocked::Later);
            }
            (None, Some(Retry::OnOwnThread)) => {
                return Err(Blocked::NeedsThread(self.ranges_to_lend(replication, &used, invocation, ctx)?));
            }
            (Some(Barrier::Damaged(range)), _) => {
                ctx.shared.change_log().roll_back(&mut self.ranges);
                return Ok(done(reply, damaged_range(range)));
            }
            // The run cannot be used as it was planned.
            (Some(_), _) if invocation.following > 0 => Some(Rejection::Stale),
            (Some(Barrier::Moving), _) => Some(Rejection::Relocated),
            (Some(Barrier::Foreign | Barrier::Absent(_)), _) => Some(Rejection::Escaped),
            (None, None) => rejection,
        };
        let refusal = match rejection {
            Some(rejection) => Some(rejection.into()),
            None if invocation.spans_shard => check_memory(replication, invocation, ctx)?,
            None => None,
        };
        let Some(refusal) = refusal else {
            let is_clean = invocation.spans_shard && invocation.is_compound() && !saw_dirty_key;
            return Ok(if is_clean { Handled::Clean } else { Handled::Done });
        };
        ctx.shared.change_log().roll_back(&mut self.ranges);
        match refusal.rejection() {
            Some(rejection) => reject(rejection, replication, invocation, reply),
            None => Ok(respond(reply, refusal)),
        }
    }
}

/// The range of one of a command's keys.
#[inline]
fn range_of(key: &[u8], invocation: &Invocation<'_>, shared: &StoreContext) -> RangeId {
    match invocation.spans_shard {
        true => shared.groups.locator(shared.groups.key_map_of(invocation.range)).range_of(key),
        false => invocation.range,
    }
}

/// The error if a command is not allowed now: its feature level is too high, or memory is full.
#[inline(always)]
fn refusal(replication: &Replication, range: RangeId, call: Call<'_>, ctx: &Context) -> Option<Reply> {
    if call.command.work.level > FeatureLevel::OLDEST_LIVE
        && let Some(Err(refusal)) = ctx.shared.env.mesh.dictionary().map(|it| it.check_command(call.command))
    {
        return Some(refusal);
    }
    if call.command.flags.has(Flags::DENYOOM) { refuse_growth(replication, range, ctx) } else { None }
}

#[cold]
fn record_evidence(call: Call<'_>, keys: &[Bytes], weight: u64, shared: &mut StoreContext) {
    let locator = shared.groups.locator(shared.groups.key_map(Database::ZERO));
    if let Some(joined) = JoinedKeys::of_request(call.args, keys.iter().map(|key| &key[..]), locator) {
        shared.evidence.record_sample(&joined.keys, weight);
    }
}

/// Whether an `EXEC` must not run, because a key that it watches has changed or has just expired.
fn has_changed_watch(
    call: Call<'_>,
    invocation: &Invocation<'_>,
    txn: &mut Txn<'_>,
    (watches, groups): (&Watches, &GroupView),
    epoch: Epoch,
) -> bool {
    let Some(WatchRequest::Exec(watched)) = WatchRequest::parse(call.args) else { return false };
    let mut ranges = watched_ranges(call.args);
    let mut has_changed = false;
    for (key, token) in watched.iter() {
        let range = if invocation.spans_shard { ranges.next() } else { Some(invocation.range) };
        let Some((range, token)) = range.zip(token) else { return true };
        // This escapes if the key is in another shard, whose head has the watch.
        let exists = txn.in_database(groups.database_of(range), |txn| txn.peek(key).is_some());
        has_changed |= match invocation.spans_shard {
            true => !watches.is_unchanged_in_shard((range, key), token, epoch, exists),
            false => !watches.is_unchanged(range, key, token, epoch),
        };
    }
    has_changed || txn.has_changes()
}

/// Applies the memory limits of the other ranges that a command has written to. They differ from the
/// home's if a database or a group has a limit of its own. Returns the refusal if one is reached.
fn check_memory(
    replication: &Replication,
    invocation: &Invocation<'_>,
    ctx: &mut Context,
) -> Result<Option<Response>, Blocked> {
    if !ctx.shared.memory.is_restricted() || !invocation.writes || !invocation.may_grow() {
        return Ok(None);
    }
    let home = invocation.range;
    let is_put = |change| matches!(change, ChangeRef::Put(..) | ChangeRef::PutCollection(..));
    let log = ctx.shared.change_log();
    log.sort_by_range();
    let grown = log.by_range().filter(|part| part.range() != home && part.changes().any(is_put));
    for range in grown.map(RangeChanges::range).collect::<Vec<_>>() {
        require(!waits_for_memory(replication, range, invocation.is_direct(), || true, ctx))?;
        match refuse_growth(replication, range, ctx) {
            Some(refusal) if !invocation.is_compound() => return Ok(Some(refusal.into())),
            // A full home has refused the nested commands that need memory. Otherwise a coordinator tells them apart.
            Some(_) if refuse_growth(replication, home, ctx).is_none() => return Ok(Some(Rejection::Escaped.into())),
            _ => {}
        }
    }
    Ok(None)
}
