//! Runs the rounds of `client::pipelines` against the mesh, and has each judged when it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use keyval_dispatch::view::PortKind;
use keyval_pipeline::Ordering;
use keyval_types::{Eviction, RangeId};
use rand::Rng;
use rand::seq::IteratorRandom;

use super::patience::Sending;
use super::requests::Payload;
use super::{Event, RequestOutcome, Requester, World};
use crate::client::pipelines::{
    Cleanup, Exchange, Jobs, OwnedKeys, Pipeline, Round, Route, SharedKeys, has_code, is_success,
};
use crate::clock::Time;
use crate::network::{Host, between};

/// The bounds of the pause between two background rounds.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

/// Long enough for the coordinator of a cross-range transaction to give up first.
const TIMEOUT: Duration = Duration::from_secs(12);

const MAX_DELETIONS: usize = 64;

/// The state of the workloads for exactly-once and ordering.
#[derive(Debug, Default)]
pub(super) struct Pipelines {
    /// Whether background rounds start.
    works: bool,
    rounds: BTreeMap<u64, Running>,
    /// The pipelines in flight, by the id of their first command.
    sent: BTreeMap<u64, Sent>,
    /// The keys of finished rounds that are not deleted yet.
    garbage: Vec<String>,
    /// How many rounds were judged and how many commands ended, by kind.
    pub counts: BTreeMap<&'static str, u64>,
}

#[derive(Debug)]
struct Running {
    round: Box<dyn Round>,
    home: Host,
    /// The range of each key's slot, and then any other range in which a key was when the round began.
    ranges: Vec<RangeId>,
    /// Whether a change of the key groups may move one of the keys to any other range.
    may_move: bool,
    /// What [`World::losses`] returned when the round began.
    losses: u64,
    /// The number of pipelines that are scheduled or in flight.
    open: usize,
}

#[derive(Debug)]
struct Sent {
    round: u64,
    pipeline: Pipeline,
    start: Time,
    outcomes: Vec<Option<RequestOutcome>>,
    /// None if the node does not number its writes, so that any loss gives `UNCERTAIN`.
    sending: Option<Sending>,
}

impl World {
    /// Starts a round every few seconds from now on.
    pub(crate) fn start_pipelines(&mut self) {
        self.pipelines.works = true;
        self.later(Duration::ZERO, Event::NextRound);
    }

    /// Lets the running rounds finish, and starts no more.
    pub(crate) fn stop_pipelines(&mut self) {
        self.pipelines.works = false;
    }

    pub(crate) fn has_running_rounds(&self) -> bool {
        !self.pipelines.rounds.is_empty()
    }

    /// The counts for a run's report. All names begin with `pipeline_` or `subscriber_`.
    pub(crate) fn pipeline_counts(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = self.pipelines.counts.clone();
        self.places.iter().filter_map(|place| place.node.as_ref()).for_each(|node| node.routes.add_to(&mut counts));
        counts
    }

    pub(super) fn on_next_round(&mut self) {
        if !self.pipelines.works {
            return;
        }
        let pause = between(&mut self.random, PAUSE);
        self.later(pause, Event::NextRound);
        let count = self.pipelines.garbage.len().min(MAX_DELETIONS);
        if let Some(home) = self.random_process(None).filter(|_| count > 0) {
            let (id, keys) = (self.next_id(), self.pipelines.garbage.drain(..count).collect());
            self.start_round_at(home, id, Box::new(Cleanup(keys)));
        }
        self.start_random_round();
    }

    /// Schedules one more round for a move that has just been ordered, because background rounds rarely meet one.
    pub(super) fn schedule_round_within(&mut self, span: Duration) {
        if self.pipelines.works && self.groups.has_untagged_keys {
            let delay = between(&mut self.random, (Duration::ZERO, span));
            self.later(delay, Event::ExtraRound);
        }
    }

    pub(super) fn on_extra_round(&mut self) {
        if self.pipelines.works {
            self.start_random_round();
        }
    }

    /// Starts a round of any kind at any node.
    pub(crate) fn start_random_round(&mut self) {
        let Some(home) = self.random_process(None) else { return };
        match self.random.gen_range(0..10) {
            0..4 => self.start_owned_keys(home, None),
            4..7 => self.start_jobs(home, None),
            _ => self.start_shared_keys(home, None),
        }
    }

    /// Starts a round that checks for one order. With `target`, its keys are in the slot of that hash tag.
    pub(crate) fn start_shared_keys(&mut self, home: Host, target: Option<u32>) {
        let id = self.next_id();
        let mut round = SharedKeys::draw(id, target, &mut self.random);
        self.untag_sometimes(&mut round, target);
        self.start_round_at(home, id, Box::new(round));
    }

    /// Starts a round that also counts and flushes the database, which must be empty and have no other writer.
    pub(crate) fn start_whole_database_round(&mut self) {
        let Some(home) = self.random_process(None) else { return };
        let id = self.next_id();
        let round = SharedKeys::draw(id, None, &mut self.random).alone();
        self.start_round_at(home, id, Box::new(round));
    }

    /// How many commands of the rounds have ended without a known outcome.
    pub(crate) fn unknown_outcomes(&self) -> u64 {
        let names = ["pipeline_commands_uncertain", "pipeline_commands_lost"];
        names.iter().filter_map(|name| self.pipelines.counts.get(name)).sum()
    }

    /// Starts a round that checks exactly-once. With `target`, its writes go from `home` to the slot of that hash tag.
    pub(crate) fn start_owned_keys(&mut self, home: Host, target: Option<u32>) {
        let id = self.next_id();
        let mut round = OwnedKeys::draw(id, target, &mut self.random);
        self.untag_sometimes(&mut round, target);
        self.start_round_at(home, id, Box::new(round));
    }

    /// Starts a round that checks the order. With `target`, its first write goes from `home` to the slot of that hash tag.
    pub(crate) fn start_jobs(&mut self, home: Host, target: Option<u32>) {
        let may_fill = self.places.iter().any(|place| place.spec.limits.memory != usize::MAX);
        let id = self.next_id();
        let mut round = Jobs::draw(id, target, may_fill, &mut self.random);
        self.untag_sometimes(&mut round, target);
        self.start_round_at(home, id, Box::new(round));
    }

    /// Lets the keys of most rounds join groups, if the run has any. A round at which a fault is aimed needs its hash tag.
    fn untag_sometimes(&mut self, round: &mut dyn Round, target: Option<u32>) {
        if self.groups.has_untagged_keys && target.is_none() && self.random.gen_ratio(2, 3) {
            round.untag(&mut self.random);
        }
    }

    fn start_round_at(&mut self, home: Host, id: u64, mut round: Box<dyn Round>) {
        let mut ranges: Vec<RangeId> = round.keys().iter().map(|key| self.key_map().range_of(key.as_bytes())).collect();
        let others: Vec<RangeId> =
            round.keys().iter().map(|key| self.range_of(key.as_bytes())).filter(|it| !ranges.contains(it)).collect();
        ranges.extend(others);
        let may_move = round.keys().iter().any(|key| self.groups.may_move(key));
        let (losses, first) = (self.losses(&ranges), round.start(&mut self.random));
        self.pipelines.rounds.insert(id, Running { round, home, ranges, may_move, losses, open: first.len() });
        self.schedule_pipelines(id, first);
    }

    fn schedule_pipelines(&mut self, round: u64, pipelines: Vec<Pipeline>) {
        for pipeline in pipelines {
            self.later(pipeline.pause, Event::Pipeline(round, Box::new(pipeline)));
        }
    }

    pub(super) fn on_pipeline_due(&mut self, round: u64, pipeline: Pipeline) {
        let running = &self.pipelines.rounds[&round];
        let (home, range) = (running.home, running.ranges[0]);
        let commands = split_all(&pipeline.commands);
        let (at, payload) = match pipeline.route {
            Route::Home(ordering) => (Some(home), Payload::Pipeline(commands, ordering)),
            Route::Elsewhere(ordering) => (self.random_process(Some(home)), Payload::Pipeline(commands, ordering)),
            Route::Head => (self.head_known_at(home, range), Payload::Commands(commands, PortKind::Cluster)),
        };
        let at = at.unwrap_or(home);
        let running = &self.pipelines.rounds[&round];
        let sending = self.sending(at, (!running.may_move).then(|| running.ranges.clone()));
        let (id, start) = (self.submit(at, payload, Requester::Nobody, TIMEOUT), self.now());
        let outcomes = vec![None; pipeline.commands.len()];
        self.pipelines.sent.insert(id, Sent { round, pipeline, start, outcomes, sending });
    }

    /// Sends a scenario's pipeline to a host's client port, in the default ordering. Returns the first of its consecutive ids.
    pub(crate) fn send_scenario_pipeline(&mut self, host: Host, commands: &[String], timeout: Duration) -> u64 {
        self.submit(host, Payload::Pipeline(split_all(commands), Ordering::default()), Requester::Story, timeout)
    }

    /// Records the outcome of these commands of the request `id`, if a round has sent it.
    pub(super) fn on_pipeline_outcome(&mut self, id: u64, positions: &[usize], outcome: &RequestOutcome) {
        let Some(mut sent) = self.pipelines.sent.remove(&id) else { return };
        for position in positions.iter().copied() {
            sent.outcomes[position] = Some(outcome.clone());
            self.count(outcome_name(outcome));
            self.check_patience(sent.sending.as_ref(), &sent.pipeline.commands[position].to_string(), outcome);
        }
        if sent.outcomes.iter().any(Option::is_none) {
            self.pipelines.sent.insert(id, sent);
        } else {
            self.finish_pipeline(sent);
        }
    }

    fn finish_pipeline(&mut self, Sent { round, pipeline, start, outcomes, .. }: Sent) {
        let outcomes = outcomes.into_iter().flatten().collect();
        let exchange = Exchange { client: pipeline.client, outcomes, start, end: self.now() };
        let running = self.pipelines.rounds.get_mut(&round).expect("a round outlasts its pipelines");
        let next = running.round.receive(&exchange, &mut self.random);
        running.open = running.open - 1 + next.len();
        if running.open == 0 {
            self.finish_round(round);
        }
        self.schedule_pipelines(round, next);
    }

    fn finish_round(&mut self, id: u64) {
        let Running { round, ranges, losses, .. } = self.pipelines.rounds.remove(&id).expect("the round is running");
        self.pipelines.garbage.extend(round.keys());
        let may_evict = self.places.iter().any(|place| place.spec.limits.eviction != Eviction::No);
        if may_evict || self.groups.is_in_doubt() || self.losses(&ranges) != losses {
            return self.count("pipeline_rounds_with_data_loss");
        }
        self.count(round.name());
        if let Err(what) = round.judge() {
            self.checkers.violate(self.queue.now(), round.name(), what);
        }
    }

    /// A number that rises whenever one of these ranges may have lost acknowledged writes.
    fn losses(&self, ranges: &[RangeId]) -> u64 {
        ranges.iter().map(|range| self.generation(*range).0).sum()
    }

    fn random_process(&mut self, except: Option<Host>) -> Option<Host> {
        let hosts = self.hosts().filter(|host| Some(*host) != except && self.places[host.0].node.is_some());
        hosts.choose(&mut self.random)
    }

    pub(super) fn count(&mut self, name: &'static str) {
        *self.pipelines.counts.entry(name).or_default() += 1;
    }
}

fn outcome_name(outcome: &RequestOutcome) -> &'static str {
    match outcome {
        _ if is_success(outcome) => "pipeline_commands_answered",
        _ if has_code(outcome, &["UNCERTAIN"]) => "pipeline_commands_uncertain",
        RequestOutcome::Reply(_) => "pipeline_commands_refused",
        _ => "pipeline_commands_lost",
    }
}

fn split_all(commands: &[String]) -> Vec<Vec<Bytes>> {
    commands.iter().map(|line| line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()).collect()
}

#[cfg(test)]
mod tests {
    use keyval_types::Database;

    use super::*;

    #[test]
    fn rounds_of_each_kind_succeed_in_the_sharded_and_in_a_pinned_database() {
        for database in [0, 1] {
            let mut world = World::of_three_nodes();
            world.database = Database::new(database).expect("one of the databases");
            world.advance(Duration::from_secs(20));
            for _ in 0..100 {
                world.start_random_round();
                world.advance(Duration::from_millis(20));
            }
            assert!(world.until(TIMEOUT, |world| !world.has_running_rounds()));
            assert_eq!(world.checkers.violation(), None);
            let names: Vec<_> = world.pipeline_counts().into_keys().map(|name| &name["pipeline_".len()..]).collect();
            let routes = ["batches_to_routers", "bundles_to_nodes", "bundles_to_workers", "calls_from_raw_bytes"];
            let rounds =
                ["causal_order", "commands_answered", "exactly_once", "one_order", "slot_order", "strict_order"];
            let mut expected = [&routes[..], &rounds].concat();
            expected.sort_unstable();
            assert_eq!(names, expected, "database {database}");
        }
    }
}
