//! A command on all keys of database 0. A head refuses it if it was planned by another version of the key groups than its own,
//! or for a run of ranges that its shard no longer has.
//!
//! The command is then planned again and repeated as a whole, which its client does not notice.
//!
//! - It seals its batch, so no later command runs before a repetition. Any mesh may get its first group meanwhile.
//! - It is repeated only when all earlier commands are answered, because those were planned by the old table.
//! - Once a mesh has had groups, it also starts only then. A relocated command runs later than its place in its range.
//!   The same holds for a run, whose request is in the queue of its first range alone.

use std::time::Duration;

use keyval_dispatch::{Plan, Planning, Spec, errors};
use keyval_engine::commands::Precedence;
use keyval_engine::commands::signal::is_uncertain;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::response::{Rejection, Response};
use keyval_resp::Protocol;
use keyval_types::Instant;

use super::requests::RequestIndex;
use super::{Batch, Continuation, Slot, State, access_of};

/// The pause in which the dictionary can reach this node or the head. It doubles with each repetition.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(64);

#[derive(Debug)]
pub(super) struct WholeCommand {
    pub place: u32,
    /// The earliest stage of its requests.
    pub first_stage: u16,
    spec: &'static Spec,
    arguments: CommandArgsVec,
    seed: u64,
    phase: Phase,
    /// The version of the table that has planned the last attempt, and since when attempts under that version are repeated.
    version: u64,
    repeated_since: Option<Instant>,
    pause: Duration,
    /// Some range may have applied the write.
    has_applied: bool,
    /// Whether the attempt writes in several requests.
    writes_in_parts: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// A head has refused the attempt, and other replies are missing.
    Refused,
    /// The refused attempt is over.
    Stale,
    /// The driver has been told to plan the command again.
    Paused,
}

/// Whether a head has refused a request because of the key groups.
pub(super) fn needs_new_plan(response: &Response) -> bool {
    matches!(response.rejection(), Some(Rejection::Stale | Rejection::Relocated))
}

impl Batch {
    /// Adds a command that [may become stale](keyval_dispatch::Planner::may_become_stale), and accepts no more commands until the batch is done. `seed`
    /// decides what `RANDOMKEY` finds.
    ///
    /// # Errors
    /// The error reply, if the command cannot be run.
    pub fn add_whole(
        &mut self,
        protocol: Protocol,
        (spec, arguments): (&'static Spec, CommandArgsVec),
        planning: Planning<'_>,
        seed: u64,
    ) -> Result<(), Reply> {
        let plan = planning.plan(spec, arguments.clone())?;
        let version = planning.planner.version();
        self.whole = Some(Box::new(WholeCommand {
            place: self.next_place(),
            first_stage: if version > 0 || planning.runs.are_possible() { self.stages.after_all() } else { 0 },
            spec,
            arguments,
            seed,
            phase: Phase::Running,
            version,
            repeated_since: None,
            pause: FIRST_PAUSE,
            has_applied: false,
            writes_in_parts: false,
        }));
        let write = spec.writes().then_some(Precedence::Value);
        self.slots.push_back(Slot { protocol, write, state: State::Waiting, held: 0 });
        self.is_sealed = true;
        self.attempt_whole(plan);
        Ok(())
    }

    /// How long to wait before a stale command is planned again. It is returned once for each repetition.
    #[inline]
    pub(crate) fn take_pause(&mut self) -> Option<Duration> {
        let whole = self.whole.as_mut().filter(|whole| whole.phase == Phase::Stale && self.requests.is_empty())?;
        let pause = whole.pause;
        (whole.phase, whole.pause) = (Phase::Paused, MAX_PAUSE.min(2 * pause));
        Some(pause)
    }

    /// Repeats the stale command. It fails if the heads have disagreed with one version of the table for `park`.
    pub(crate) fn replan(&mut self, planning: Planning<'_>, now: Instant, park: Duration) {
        let planner = planning.planner;
        let Some(whole) = self.whole.as_mut().filter(|whole| whole.phase == Phase::Paused) else { return };
        if whole.version != planner.version() {
            (whole.version, whole.repeated_since) = (planner.version(), None);
        }
        whole.phase = Phase::Running;
        let (place, is_in_time) = (whole.place, now < *whole.repeated_since.get_or_insert(now) + park);
        let plan =
            if is_in_time { planning.plan(whole.spec, whole.arguments.clone()) } else { Err(errors::try_again()) };
        match plan {
            Ok(plan) => self.attempt_whole(plan),
            Err(reply) => self.record_reply((place, 0), reply.into()),
        }
    }

    fn attempt_whole(&mut self, plan: Plan) {
        let whole = self.whole.as_mut().expect("the command was added");
        whole.writes_in_parts = whole.spec.writes() && !matches!(&plan, Plan::Walk(walk) if walk.is_atomic());
        let WholeCommand { place, first_stage, seed, .. } = **whole;
        let state = match plan {
            Plan::One(request) => {
                let stage = self.stages.stage_of(access_of(&request)).max(first_stage);
                self.queue(request, (place, 0), stage);
                State::Waiting
            }
            Plan::Many(requests, merge) if requests.is_empty() => State::Ready(merge.finish(Vec::new())),
            Plan::Many(requests, merge) => self.scatter(place, requests, Continuation::Merge(merge)),
            Plan::Walk(mut walk) => self.follow(place, walk.begin(seed), walk),
            Plan::Connection | Plan::Mesh => unreachable!("a command on all keys concerns ranges"),
        };
        self.slots[place as usize - self.written].state = state;
        self.review_whole();
    }

    pub(super) fn record_whole_reply(&mut self, part: RequestIndex, mut reply: Response) {
        let whole = self.whole.as_mut().expect("the reply is for that command");
        let is_refusal = match &reply {
            Response::Reply(reply) => matches!(reply, Reply::Error(_)) && !is_uncertain(reply),
            Response::Rejected(_) => true,
        };
        whole.has_applied |= whole.writes_in_parts && !is_refusal;
        if needs_new_plan(&reply) {
            // This error ends the attempt, whose result is dropped. Unlike `TRYAGAIN`, it does not count as a failed write.
            (whole.phase, reply) = (Phase::Refused, Reply::error("ERR the key groups have changed").into());
        }
        self.store_reply(part, reply);
        self.review_whole();
    }

    /// If an attempt has its result, drops that result or makes it final.
    fn review_whole(&mut self) {
        let Some(whole) = &mut self.whole else { return };
        let slot = &mut self.slots[whole.place as usize - self.written];
        let State::Ready(reply) = &mut slot.state else { return };
        if whole.phase == Phase::Refused {
            self.held -= std::mem::take(&mut slot.held);
            (whole.phase, slot.state) = (Phase::Stale, State::Waiting);
            return;
        }
        // An error on which clients retry would hide what an earlier attempt has applied.
        if let Reply::Error(text) = &*reply
            && whole.has_applied
            && !is_uncertain(reply)
        {
            *reply = errors::partly(text);
        }
        self.whole = None;
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use keyval_dispatch::{Layout, Planner, Reach, Runs, resolve};
    use keyval_engine::commands::groups::{Group, GroupOrigin, GroupTable, Pattern, Rule, RuleState, group_range};
    use keyval_messages::request::RangeRequest;
    use keyval_types::{Address, Database, RangeId};

    use super::*;
    use crate::order::Ordering;

    const PARK: Duration = Duration::from_secs(1);

    fn table(state: RuleState) -> GroupTable {
        let (rules, range) = (vec![Rule { pattern: Pattern::Prefix("q:".into()), state, since: 0 }], group_range(2, 0));
        let group = Group { name: "q".into(), range, rules, origin: GroupOrigin::Operator, reason: String::new() };
        GroupTable::default().with_groups(vec![group])
    }

    fn planning(table: Option<&GroupTable>) -> Planning<'_> {
        let planner = Planner { layout: Layout::assumed(2, false, Database::ZERO), table };
        Planning { planner, reach: Reach::Mesh, runs: Runs::NONE }
    }

    fn counts(ranges: usize) -> Vec<Response> {
        vec![Reply::Integer(1).into(); ranges]
    }

    fn add(batch: &mut Batch, line: &'static str, table: Option<&GroupTable>) {
        let arguments: CommandArgsVec = line.split(' ').map(Bytes::from).collect();
        let command = (resolve(&arguments).expect("a command"), arguments);
        batch.add_whole(Protocol::Resp2, command, planning(table), 0).expect("a plan");
    }

    /// Answers the next requests, and returns them.
    fn answer(batch: &mut Batch, replies: Vec<Response>) -> Vec<RangeRequest> {
        let requests = batch.take_requests().expect("requests");
        assert_eq!(requests.len(), replies.len());
        (0..).zip(replies).for_each(|(place, reply)| batch.answer(place, reply));
        requests
    }

    fn written(batch: &mut Batch) -> String {
        let mut output = BytesMut::new();
        batch.write(&mut output, usize::MAX, |_| {});
        String::from_utf8_lossy(&output).into_owned()
    }

    #[test]
    fn a_flush_that_meets_the_first_group_is_repeated_as_a_transaction_before_any_later_command() {
        let mut batch = Batch::new(Ordering::Strict);
        add(&mut batch, "FLUSHDB", None);
        let probes = answer(&mut batch, vec![Reply::Integer(1).into(), Rejection::Stale.into()]);
        assert!(probes.iter().all(|probe| !probe.write));
        assert!(written(&mut batch).is_empty() && batch.is_sealed() && batch.failure.is_none());
        assert_eq!((batch.take_pause(), batch.take_pause()), (Some(FIRST_PAUSE), None));
        batch.replan(planning(Some(&table(RuleState::Joining))), Instant(0), PARK);
        answer(&mut batch, counts(3));
        assert_eq!(answer(&mut batch, vec![Reply::ok().into()])[0].to, Address::Coordinator(Database::ZERO));
        assert_eq!((written(&mut batch).as_str(), batch.held(), batch.is_sealed()), ("+OK\r\n", 0, false));
    }

    #[test]
    fn a_stale_walk_drops_the_keys_that_it_has_found() {
        let page = |keys| Response::Reply(Reply::Array(vec![Reply::text("0"), Reply::Array(keys)]));
        let mut batch = Batch::new(Ordering::Causal);
        add(&mut batch, "KEYS *", None);
        answer(&mut batch, vec![page(vec![Reply::text("a")]), Rejection::Stale.into()]);
        assert!(batch.take_pause().is_some());
        batch.replan(planning(Some(&table(RuleState::Settled))), Instant(0), PARK);
        let requests = answer(&mut batch, vec![page(vec![Reply::text("a")]), page(Vec::new()), page(Vec::new())]);
        assert!(requests.iter().all(|request| request.groups == 1));
        answer(&mut batch, vec![Reply::Array(vec![Reply::text("a")]).into()]);
        assert_eq!(written(&mut batch), "*1\r\n$1\r\na\r\n");
    }

    #[test]
    fn a_flush_that_stays_stale_is_uncertain_if_a_range_has_applied_it() {
        let on_cluster_port = Planning { reach: Reach::of(&[RangeId(0), RangeId(1)]), ..planning(None) };
        for (planning, first, code) in [
            (on_cluster_port, Reply::ok().into(), "-UNCERTAIN"),
            (on_cluster_port, Rejection::Stale.into(), "-TRYAGAIN"),
            (planning(None), Reply::Integer(1).into(), "-TRYAGAIN"),
        ] {
            let mut batch = Batch::new(Ordering::Causal);
            let arguments: CommandArgsVec = [Bytes::from("FLUSHDB")].into_iter().collect();
            batch.add_whole(Protocol::Resp2, (resolve(&arguments).unwrap(), arguments), planning, 0).unwrap();
            for (reply, now) in [(first, Instant(0)), (Rejection::Stale.into(), Instant(0) + PARK)] {
                answer(&mut batch, vec![reply, Rejection::Stale.into()]);
                assert!(batch.take_pause().is_some());
                batch.replan(planning, now, PARK);
            }
            assert!(written(&mut batch).starts_with(code) && batch.is_done());
        }
    }

    #[test]
    fn with_groups_a_count_starts_after_the_earlier_commands() {
        let mut batch = Batch::new(Ordering::Slot);
        let write = RangeRequest::command(RangeId(0), vec!["SET".into()].into(), true);
        batch.add_request(
            Protocol::Resp2,
            write,
            (Database::ZERO, keyval_engine::commands::KeyMap::Sharded(16).into()),
            |_| true,
        );
        add(&mut batch, "DBSIZE", Some(&table(RuleState::Settled)));
        answer(&mut batch, vec![Reply::ok().into()]);
        answer(&mut batch, counts(3));
        answer(&mut batch, vec![Reply::Integer(3).into()]);
        assert_eq!(written(&mut batch), "+OK\r\n:3\r\n");
    }
}
