//! The commander's state for one term, and its reconciliation loop.
//!
//! [`LeaderState::review`] takes the next step for the roster and for each range. It runs after dictionary changes and reports,
//! batching those that arrive close together, and once per heartbeat to resend queries and orders. One roster proposal and one
//! chain proposal may be in flight. Each is computed from the result of the previous one, so nothing is proposed twice, and a
//! proposal with an unknown outcome needs no special handling.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::election::Proposed;
use crate::placement::Drone;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::groups::GroupChange;
use keyval_dictionary::spread::has_drones_to_spread_over;
use keyval_messages::node::Proposal;
use keyval_messages::ownership::{Chain, Command, OwnershipMessage, SetChain};
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId, RangeId, ShardId, Term};

use super::Effect;
use super::allowed_regroups::AllowedRegroups;
use super::fitness::Examiner;
use super::forecast::Forecaster;
use super::layout::{is_at, next_merge, next_worker_change};
use super::leadership::Leadership;
use super::lease_terms::Adoptions;
use super::liveness::Liveness;
use super::node_changes::NodeChange;
use super::pacing::{HandOverRounds, Pacer};
use super::pending_steps::{Join, PendingSteps, QueryKind, promotes};
use super::plan::Plan;
use super::progress::{MoveProgress, Waits};
use super::proposals::ProposalSlot;
use super::regrouping::{Regrouper, SealState};
use super::reports::{NodeIncarnation, ReplicaReports};
use super::restarts::PlannedRestarts;
use super::room::{Fit, Room};
use super::roster::{PendingRequests, Requester};
use super::settled::SettledRanges;
use super::steps::{NextStep, StepContext, Urgency, WaitReason};

/// The most chain changes in one command. This is some tens of kilobytes of log, and does not delay the next command for long.
const MAX_BATCH: usize = 256;

/// The most shards that load at a time in the whole mesh, so that the commander's log is not filled
/// by moves alone.
const MAX_LOADING_IN_MESH: usize = 256;

/// The most heads that are parked (paused for a hand-over) at a time. Their clients are blocked meanwhile.
const MAX_PARKED: usize = 160;

/// The most heartbeat intervals for which the next batch of non-urgent chain changes is postponed while joining replicas are busy
/// loading. The limit keeps a slow joiner from holding up the others.
const MAX_POSTPONED_BEATS: u32 = 3;

/// For how many failure timeouts a spread for memory stays urgent after its last move. Until then
/// the drones free the keys and index entries that have left, and must not evict for them.
const SETTLING_TIMEOUTS: u32 = 2;

/// The state of the commander during one term.
#[derive(Debug)]
pub(super) struct LeaderState {
    /// The id of the local node, which is the commander.
    pub me: NodeId,
    /// The term in which this node is the commander.
    pub term: Term,
    /// Which nodes are reachable and healthy.
    pub liveness: Liveness,
    /// Computes the fitness of the nodes and links.
    pub examiner: Examiner,
    /// Whether another voter should command.
    leadership: Leadership,
    /// What replicas have reported about their ranges.
    pub reports: ReplicaReports,
    /// The join requests and operator requests that are not answered yet.
    pub requests: PendingRequests,
    /// The nodes that have announced a restart.
    pub restarting: PlannedRestarts,
    /// Which nodes have adopted a change of the lease terms.
    pub adoptions: Adoptions,
    /// The highest range id that a router has asked to create for a pinned (single-range) database.
    pub wanted_range: Option<RangeId>,
    /// Whether this commander splits and merges shards.
    pub regroups: bool,
    /// The running split or merge, and the seals that must be called off.
    pub regrouper: Regrouper,
    /// The workers that incarnations have reported, until the dictionary has them.
    pub reported_workers: BTreeMap<NodeId, (Incarnation, u16)>,
    /// The nodes' loads, and what follows from them.
    pub forecaster: Forecaster,
    /// The memory that the drones have for repairs, as of the current pass of the reconciliation loop.
    room: Room,
    /// The Raft proposal in flight about anything other than existing chains, such as the roster or settings.
    nodes: ProposalSlot,
    /// The proposal in flight that changes chains.
    chains: ProposalSlot,
    /// The placement plan: which drones should replicate each range.
    pub(super) target: Plan,
    /// The ranges that are known to need no action.
    pub(super) settled_ranges: SettledRanges,
    /// Limits how many ranges start moving between drones per second.
    pub(super) pacer: Pacer,
    /// Groups the head changes of a rebalance into batches, with pauses in between.
    hand_overs: HandOverRounds,
    /// When the next round, a batch of non-urgent chain changes, may start.
    next_round: Instant,
    /// When the last batch of non-urgent chain changes started.
    last_round: Instant,
    /// Since when every review (pass of the reconciliation loop) has found a range whose clients are blocked until its chain
    /// changes.
    urgent_since: Option<Instant>,
    /// When the reconciliation loop next runs if no input triggers it sooner.
    next_beat: Instant,
    /// When the reconciliation loop last ran because of an input rather than its periodic timer.
    last_review: Instant,
    /// When the reconciliation loop must run because of a recent input. None if no input is waiting for it.
    review_at: Option<Instant>,
    /// The last pass of the reconciliation loop found nothing to do for any range, and no input has arrived since.
    settled: bool,
    /// Only non-urgent moves are in progress, so after a completed step the reconciliation loop can wait until `next_round`.
    is_only_rebalancing: bool,
    /// Since when every pass has found that a spread for memory is complete.
    spread_since: Option<Instant>,
    /// What ranges waited for in the last pass of the reconciliation loop.
    waits: Waits,
    /// How many ranges of the current repair or rebalance have moved, and which are left.
    moving: MoveProgress,
}

/// The number of shards that one drone is loading.
#[derive(Default)]
struct Loading {
    all: usize,
    /// How many of the loading ranges are urgent copies, which are exempt from the rate limit on moves.
    exempt: usize,
}

impl Loading {
    fn add(&mut self, is_exempt: bool) {
        self.all += 1;
        self.exempt += usize::from(is_exempt);
    }
}

impl LeaderState {
    pub fn new(me: NodeIncarnation, term: Term, pacer: Pacer, examiner: Examiner, now: Instant) -> Self {
        Self {
            me: me.node,
            term,
            liveness: Liveness::new(me),
            examiner,
            leadership: Leadership::default(),
            reports: ReplicaReports::default(),
            requests: PendingRequests::default(),
            restarting: PlannedRestarts::default(),
            adoptions: Adoptions::default(),
            wanted_range: None,
            regroups: false,
            regrouper: Regrouper::default(),
            reported_workers: BTreeMap::new(),
            forecaster: Forecaster::default(),
            room: Room::default(),
            nodes: ProposalSlot::default(),
            chains: ProposalSlot::default(),
            target: Plan::default(),
            settled_ranges: SettledRanges::default(),
            pacer,
            hand_overs: HandOverRounds::default(),
            next_round: now,
            last_round: Instant(0),
            urgent_since: None,
            next_beat: now,
            last_review: Instant(0),
            review_at: Some(now),
            settled: false,
            is_only_rebalancing: false,
            spread_since: None,
            waits: Waits::default(),
            moving: MoveProgress::default(),
        }
    }

    /// Schedules a pass of the reconciliation loop (`review`): now, but no sooner than `delay` after the last one.
    pub fn schedule_review(&mut self, now: Instant, delay: Duration) {
        self.settled = false;
        self.review_by(now.max(self.last_review + delay));
    }

    /// Schedules a pass of the reconciliation loop after a step has completed. During a non-urgent rebalance the pass waits for the
    /// next batch of changes (`next_round`), because scanning all ranges after each step would cost more than the moves.
    pub fn schedule_follow_up(&mut self, now: Instant, delay: Duration) {
        self.schedule_review(
            now,
            if self.is_only_rebalancing { delay.max(self.next_round.since(self.last_review)) } else { delay },
        );
    }

    fn review_by(&mut self, at: Instant) {
        self.review_at = Some(self.review_at.map_or(at, |known| known.min(at)));
    }

    /// When the reconciliation loop (`review`) must next run.
    pub fn deadline(&self) -> Instant {
        self.review_at.map_or(self.next_beat, |at| at.min(self.next_beat))
    }

    /// Handles the outcome of one of this node's proposals.
    pub fn on_proposed(&mut self, now: Instant, request: u64, outcome: &Proposed, pause: Duration) {
        for slot in [&mut self.nodes, &mut self.chains] {
            slot.on_proposed(now, request, outcome, pause);
        }
        self.regrouper.on_proposed(now, request, outcome, pause);
    }

    /// Runs one pass of the reconciliation loop, if it is due: takes the next step for the roster and for each range.
    pub fn review(&mut self, now: Instant, published: &Published, last_id: &mut u64, effects: &mut Vec<Effect>) {
        let dictionary = &*published.dictionary;
        let timing = &dictionary.settings.timing;
        let beat = timing.heartbeat_interval();
        if now < self.deadline() {
            return;
        }
        if self.review_at.is_some_and(|at| at <= now) {
            self.review_at = None;
            self.last_review = now;
        }
        self.next_beat = now + beat;
        for slot in [&mut self.nodes, &mut self.chains] {
            slot.time_out(now, timing.voter_timeout(), beat);
        }
        self.liveness.on_roster(now, dictionary);
        let fitness = self.examiner.review(now, published, &self.liveness, &self.restarting);
        self.settled &= fitness == self.liveness.fitness;
        let successor = self.leadership.successor(now, self.me, published, &fitness);
        self.liveness.fitness = fitness;
        effects.extend(successor.map(|to| Effect::StepDown { to: Some(to) }));
        let is_idle = self.nodes.is_idle() && dictionary.version >= self.nodes.wait_for;
        self.requests.answer(now, dictionary, &self.liveness, is_idle, effects);
        for (requester, result) in self.restarting.settle(now, dictionary, &self.liveness) {
            self.requests.reply(requester, result);
        }
        if let Some(end) = self.adoptions.update(now, self.me, dictionary).filter(|end| now < *end) {
            self.review_by(end);
        }
        self.forecaster.review(now, self.term, dictionary, effects);
        self.review_roster(now, dictionary, last_id, effects);
        if !self.settled {
            self.liveness.forget_removed(dictionary);
            self.reports.forget(now, dictionary, timing.sole_lease());
            self.plan(now, dictionary);
            self.review_ranges(now, dictionary, last_id, effects);
        }
        self.forecaster.publish(dictionary, self.waits.full_drones(), effects);
    }

    fn review_roster(&mut self, now: Instant, dictionary: &Dictionary, last_id: &mut u64, effects: &mut Vec<Effect>) {
        if !self.nodes.is_free(now, dictionary.version) {
            return;
        }
        let proposal = self.requests.next(now, dictionary, &self.liveness).or_else(|| self.adoptions.next(now));
        let settling = dictionary.settings.timing.failure_timeout * SETTLING_TIMEOUTS;
        let has_settled = self.spread_since.is_some_and(|since| now.since(since) >= settling);
        let ends_urgency = has_settled && dictionary.is_spreading_urgently();
        let proposal = proposal
            .or_else(|| self.create_ranges(dictionary).map(Proposal::from))
            .or_else(|| self.record_workers(dictionary))
            .or_else(|| self.assign_slots(dictionary))
            .or_else(|| ends_urgency.then(|| GroupChange::EndUrgency.to_proposal()))
            .or_else(|| self.forecaster.spread().map(|change| change.to_proposal()));
        if let Some(proposal) = proposal {
            self.nodes.propose(now, last_id, proposal, effects);
        }
    }

    /// The proposal for the reported workers that the dictionary lacks.
    fn record_workers(&mut self, dictionary: &Dictionary) -> Option<Proposal> {
        self.reported_workers.retain(|node, (incarnation, count)| {
            !dictionary.is_dead(*node, *incarnation) && dictionary.workers_of(*node) != Some(*count)
        });
        let reports: Vec<(NodeId, u16)> =
            self.reported_workers.iter().map(|(node, (_, count))| (*node, *count)).collect();
        (!reports.is_empty()).then_some(Proposal::Workers(reports))
    }

    /// The proposal for the planned owners of the slots, if the dictionary has others.
    fn assign_slots(&self, dictionary: &Dictionary) -> Option<Proposal> {
        let owners = self.target.owners.as_ref().filter(|owners| dictionary.slot_owners() != Some(*owners))?;
        (dictionary.feature_level() >= FeatureLevel::SLOT_OWNERS).then(|| Proposal::AssignSlots(owners.clone()))
    }

    /// Queues an operator's change to a node.
    pub fn change_node(&mut self, requester: Requester, node: NodeId, change: NodeChange, published: &Published) {
        self.requests.change_node(requester, (node, change), published, &self.liveness);
    }

    fn review_ranges(&mut self, now: Instant, dictionary: &Dictionary, last_id: &mut u64, effects: &mut Vec<Effect>) {
        self.pacer.is_lifted = dictionary.is_spreading_urgently();
        self.room = self.forecaster.room(now, dictionary);
        if dictionary.has_stopping_nodes() {
            self.reserve_own_ranges(dictionary);
        }
        self.advance_regroup(now, dictionary, last_id, effects);
        let allowed = match self.regroups {
            true => AllowedRegroups::new(now, dictionary, &self.liveness, &self.restarting, &self.target),
            false => AllowedRegroups::default(),
        };
        let mut steps = self.gather(now, dictionary, allowed);
        let is_regrouping = self.regrouper.is_running() || self.begin_regroup(now, dictionary, &steps);
        self.regrouper.send_seals(now, self.me, dictionary, effects);
        if let Some(at) = self.regrouper.deadline() {
            self.review_by(at);
        }
        if steps.moving.is_empty() {
            self.pacer.finish();
        }
        let has_made_room = dictionary.is_spreading_urgently() && self.is_fully_spread(dictionary, &steps, allowed);
        self.spread_since = has_made_room.then(|| self.spread_since.unwrap_or(now));
        self.moving.report(std::mem::take(&mut steps.moving), &steps.stuck, effects);
        let awaits_regroup = is_regrouping || allowed.is_on_hold || self.regrouper.awaits_retry(now);
        self.settled = steps.is_empty() && self.chains.is_idle() && self.restarting.is_empty() && !awaits_regroup;
        self.waits.report(self.term, dictionary, &steps.waiting, effects);
        let timing = &dictionary.settings.timing;
        let beat = timing.heartbeat_interval();
        self.send_queries(now, &steps, beat, last_id, effects);
        let is_free = self.chains.is_free(now, dictionary.version);
        let leaving = dictionary.draining_nodes().next().is_some() || !self.restarting.is_empty();
        let is_busy = !leaving && self.postpone_round(now, &steps, beat);
        let is_round = is_free && now >= self.next_round;
        // Non-urgent work waits until all failed replicas are dropped, which may take several commands. Otherwise it would delay
        // the failover, and the failover would prolong the pause of heads that are handing over. The wait is bounded in case a
        // failure cannot be repaired.
        self.urgent_since = steps.urgent.then(|| self.urgent_since.unwrap_or(now));
        let is_urgent = self.urgent_since.is_some_and(|since| now.since(since) < timing.failure_timeout);
        let mut has_acted = self.order_to_park(now, dictionary, &steps, is_round && !is_urgent, beat, effects);
        // Heads that were told together to pause for a hand-over are replaced in one Raft command, so non-urgent changes wait for
        // them.
        let park_deadline = self.reports.park_deadline(now, dictionary, beat / 32);
        let gathers = !is_urgent && park_deadline.is_none() && (is_round || steps.has_blocking_change(dictionary));
        let proposes = is_free && (gathers || steps.has_urgent_change());
        let again = [self.next_round, self.chains.not_before].into_iter().filter(|at| now < *at);
        if let Some(at) = park_deadline.into_iter().chain(again).min().filter(|_| !steps.is_empty()) {
            self.review_by(at);
        }
        let is_moving =
            !steps.urgent && !steps.under_replicated && self.reports.parking_count() == 0 && self.nodes.is_idle();
        // The next pass may wait for the next batch only if moves are rate-limited, or the joining replicas are busy loading
        // anyway.
        self.is_only_rebalancing = is_moving && !is_regrouping && (self.pacer.is_limited() || is_busy);
        if proposes {
            let changes = self.choose(now, dictionary, steps);
            if !changes.is_empty() {
                self.chains.propose(now, last_id, Command::SetChains(changes).into(), effects);
                has_acted = true;
            }
        }
        if is_round && has_acted && !is_urgent {
            (self.last_round, self.next_round) = (now, now + self.pacer.round_interval(beat, leaving));
        }
    }

    /// A returning drone takes its own ranges back without a check of its memory. So the ranges of
    /// stopping nodes get only the room that is left after those.
    fn reserve_own_ranges(&mut self, dictionary: &Dictionary) {
        for (shard, chain) in dictionary.shard_chains() {
            // Any drone may have to take a shard whose replicas are all stopping.
            let is_ending = chain.serving().all(|replica| dictionary.is_stopping(replica.node));
            for node in dictionary.drones().map(|member| member.node.id) {
                let is_missing = chain.holders.iter().all(|replica| replica.node != node);
                let may_join = is_ending || self.target.of_shard(shard).contains(&node);
                if is_missing && may_join && self.target.is_own(shard, chain, node) {
                    self.room.reserve(shard, node);
                }
            }
        }
    }

    /// Whether no range is left to move, now or once an absent drone is back.
    fn is_fully_spread(&self, dictionary: &Dictionary, steps: &PendingSteps, allowed: AllowedRegroups) -> bool {
        let factor = usize::from(dictionary.settings.factor);
        let lacks_drone = has_drones_to_spread_over(dictionary) && self.usable_drones().len() <= factor;
        steps.moving.is_empty() && steps.stuck.is_empty() && !allowed.splits && !allowed.is_on_hold && !lacks_drone
    }

    /// Postpones the next batch of non-urgent chain changes while the joining replicas have plenty left to load. Returns whether
    /// they do.
    fn postpone_round(&mut self, now: Instant, steps: &PendingSteps, beat: Duration) -> bool {
        let caught_up = steps.changes.iter().filter(|(_, change)| promotes(change)).count();
        let is_busy = self.pacer.is_busy(steps.loading, caught_up);
        if is_busy && (self.next_round..self.last_round + beat * MAX_POSTPONED_BEATS).contains(&now) {
            self.next_round = now + beat / 2;
        }
        is_busy
    }

    /// The drones that may get ranges now.
    fn usable_drones(&self) -> Vec<Drone> {
        self.target.eligible().iter().filter(|drone| !self.restarting.contains(drone.node)).cloned().collect()
    }

    /// Takes the running split or merge a step further.
    fn advance_regroup(&mut self, now: Instant, dictionary: &Dictionary, last_id: &mut u64, effects: &mut Vec<Effect>) {
        let mut regrouper = std::mem::take(&mut self.regrouper);
        let eligible = self.usable_drones();
        let healthy = self.liveness.healthy(dictionary);
        let context = self.step_context(now, dictionary, &eligible, &healthy);
        regrouper.advance(now, dictionary, |shard| context.can_regroup(shard), last_id, effects);
        self.regrouper = regrouper;
    }

    /// Begins the next split or, once no shard moves, the next merge or change of worker. Returns
    /// whether there is one, even if it cannot begin yet.
    fn begin_regroup(&mut self, now: Instant, dictionary: &Dictionary, steps: &PendingSteps) -> bool {
        let (parents, children) = match steps.splits.first() {
            Some(shard) => (vec![*shard], self.target.shards.split_of(*shard).cloned()),
            None if !steps.moving.is_empty() => return false,
            None => match next_merge(dictionary, steps.mergeable.iter().copied()) {
                Some(parents) => (parents, None),
                None => match next_worker_change(dictionary, steps.mergeable.iter().copied()) {
                    Some(shard) => (vec![shard], Some(vec![dictionary.shard_with(shard).ranges().to_vec()])),
                    None => return false,
                },
            },
        };
        // A chain change in flight might be for one of these shards.
        if !steps.urgent && self.chains.is_free(now, dictionary.version) && self.regrouper.is_free(now, dictionary) {
            self.regrouper.begin(now, &parents, children, dictionary);
        }
        true
    }

    fn step_context<'a>(
        &'a self,
        now: Instant,
        dictionary: &'a Dictionary,
        eligible: &'a [Drone],
        healthy: &'a [(NodeId, Incarnation)],
    ) -> StepContext<'a> {
        let Self { liveness, reports, regrouper, target, room, restarting, .. } = self;
        StepContext {
            now,
            dictionary,
            liveness,
            fitness: &liveness.fitness,
            reports,
            regrouper,
            target,
            room,
            restarting,
            eligible,
            healthy,
        }
    }

    fn gather(&mut self, now: Instant, dictionary: &Dictionary, allowed: AllowedRegroups) -> PendingSteps {
        let eligible = self.usable_drones();
        let healthy = self.liveness.healthy(dictionary);
        let mut settled = std::mem::take(&mut self.settled_ranges);
        settled.begin(dictionary.chains.len(), &healthy, self.reports.parking());
        let context = self.step_context(now, dictionary, &eligible, &healthy);
        let mut steps = PendingSteps::default();
        let mut cancelled = Vec::new();
        for (range, chain) in dictionary.shard_chains() {
            let is_open = self.regrouper.state(range, chain) == SealState::Open;
            let may_regroup = || is_open && !self.regrouper.is_backing_off(now, range) && context.can_regroup(range);
            let needs_split = self.target.shards.split_of(range).is_some();
            let is_cacheable = is_open && self.target.shards.get(range).is_none();
            let next_step = if needs_split && allowed.splits && may_regroup() {
                steps.splits.push(range);
                NextStep::Wait(WaitReason::Regrouping)
            } else if is_cacheable && settled.contains(range, chain) {
                debug_assert_eq!(context.next_step(range), NextStep::Nothing, "{range:?} {chain:?}");
                NextStep::Nothing
            } else {
                let next_step = context.next_step(range);
                if next_step == NextStep::Nothing && is_cacheable && context.is_chain_healthy(chain) {
                    settled.insert(range, chain);
                }
                next_step
            };
            if next_step == NextStep::Nothing {
                if allowed.merges && is_cacheable && !needs_split && may_regroup() {
                    steps.mergeable.push(range);
                }
                continue;
            }
            let shard = dictionary.shard_with(range);
            steps.urgent |= next_step.is_urgent();
            if next_step == NextStep::Wait(WaitReason::Regrouping) || !is_open {
                // A regroup moves nothing by itself, but these ranges move after it.
                let will_move = |range: &&RangeId| !is_at(chain, &self.target.plan[usize::from(range.0)]);
                steps.moving.extend(shard.ranges().iter().filter(will_move));
            } else if next_step.is_progressing() {
                steps.under_replicated |= dictionary.is_under_replicated(chain);
                steps.moving.extend(shard.ranges());
            } else {
                steps.stuck.extend(shard.ranges());
            }
            steps.loading += usize::from(next_step == NextStep::Wait(WaitReason::Loading));
            match next_step {
                NextStep::Nothing => {}
                NextStep::Wait(why) => *steps.waiting.entry(why).or_default() += shard.ranges().len(),
                NextStep::Change(urgency, change) => steps.changes.push((urgency, change)),
                NextStep::Join(change) => steps.joins.push(Join {
                    lacks: dictionary.needs_replica(chain),
                    needs_room: change
                        .holders
                        .last()
                        .is_some_and(|joiner| context.needs_room(range, chain, joiner.node)),
                    copies: chain.serving().filter(|replica| self.stays(dictionary, replica.node)).count(),
                    change,
                }),
                NextStep::Vouch(_, by) => {
                    let by = by.iter().map(|replica| replica.node);
                    steps.ask(QueryKind::Vouch, by, (range, chain.epoch));
                }
                NextStep::Recollect(by) => steps.ask(QueryKind::Recollect, by.into_iter(), (range, chain.epoch)),
                NextStep::Park(head, to) => steps.park.push((range, chain.epoch, head.node, to)),
                NextStep::CancelHandOver(change) => {
                    cancelled.push((range, chain.epoch));
                    steps.changes.push((Urgency::Lost, change));
                }
            }
        }
        self.settled_ranges = settled;
        let first_pause = dictionary.settings.timing.voter_timeout();
        cancelled.into_iter().for_each(|shard| self.reports.record_park_timeout(now, shard, first_pause));
        steps
    }

    /// Whether a node is neither draining nor restarting.
    fn stays(&self, dictionary: &Dictionary, node: NodeId) -> bool {
        !dictionary.is_draining(node) && !self.restarting.contains(node)
    }

    /// Picks the changes for the next command in order of urgency. Joins come last, least replicated range first, up to the limits
    /// on concurrent loading.
    fn choose(&mut self, now: Instant, dictionary: &Dictionary, steps: PendingSteps) -> Vec<SetChain> {
        let PendingSteps { mut changes, mut joins, .. } = steps;
        changes.sort_by_key(|(urgency, change)| (*urgency, change.range));
        let mut chosen: Vec<SetChain> = changes.into_iter().map(|(_, change)| change).take(MAX_BATCH).collect();
        joins.sort_by_key(|join| (!join.lacks, join.copies, join.change.range));
        let mut loading = self.loading(dictionary, &chosen);
        let mut all: usize = loading.values().map(|load| load.all).sum();
        for Join { lacks, needs_room, change, .. } in joins {
            let joiner = change.holders.last().expect("a join appends a replica").node;
            let load = loading.entry(joiner).or_default();
            if chosen.len() >= MAX_BATCH || all >= MAX_LOADING_IN_MESH {
                break;
            }
            let shard = dictionary.shard_of(change.range);
            // Each copy fits by itself, but the earlier ones may have taken the room.
            if needs_room && self.room.fit(shard, joiner) != Fit::Yes {
                continue;
            }
            let is_exempt = self.is_exempt(dictionary, dictionary.chain_of(shard));
            // An urgent copy (exempt from the rate limit) counts only other urgent copies against its limit, so a rebalance cannot
            // block it.
            let has_room = if is_exempt { load.exempt } else { load.all } < self.pacer.loading_limit(is_exempt);
            if has_room && (is_exempt || self.pacer.may_begin(now, lacks)) {
                load.add(is_exempt);
                all += 1;
                self.room.reserve(shard, joiner);
                chosen.push(change);
            }
        }
        chosen
    }

    /// Counts the shards that each drone is loading, except those that start serving with the
    /// `chosen` changes.
    fn loading(&self, dictionary: &Dictionary, chosen: &[SetChain]) -> BTreeMap<NodeId, Loading> {
        let promoted: BTreeSet<ShardId> =
            chosen.iter().filter(|it| promotes(it)).map(|it| dictionary.shard_of(it.range)).collect();
        let mut loading: BTreeMap<NodeId, Loading> = BTreeMap::new();
        for (shard, chain) in dictionary.shard_chains() {
            if let Some(joiner) = chain.holders.last().filter(|it| !it.state.serves() && !promoted.contains(&shard)) {
                loading.entry(joiner.node).or_default().add(self.is_exempt(dictionary, chain));
            }
        }
        loading
    }

    /// Whether copying a range is exempt from the rate limit on moves: it is under-replicated, or all
    /// its replicas are about to leave or restart and would take its data with them.
    fn is_exempt(&self, dictionary: &Dictionary, chain: &Chain) -> bool {
        let is_leaving = chain.serving().count() > 1 && !chain.serving().any(|it| self.stays(dictionary, it.node));
        is_leaving || dictionary.is_under_replicated(chain)
    }

    /// Sends the queries that must precede chain changes (`QueryKind`), one per node and kind for all its ranges. Repeats them
    /// every heartbeat.
    fn send_queries(
        &mut self,
        now: Instant,
        steps: &PendingSteps,
        beat: Duration,
        last_id: &mut u64,
        effects: &mut Vec<Effect>,
    ) {
        for ((kind, node), shards) in &steps.ask {
            let shards = self.reports.due(now, *node, shards, beat);
            if shards.is_empty() {
                continue;
            }
            *last_id += 1;
            let id = *last_id;
            self.reports.record_query(now, id, *node, &shards);
            let ranges = shards.into_iter().map(|(shard, epoch)| (shard.first_range(), epoch)).collect();
            let message = match kind {
                QueryKind::Vouch if *node == self.me => {
                    effects.push(Effect::Vouch { id, ranges });
                    continue;
                }
                QueryKind::Recollect if *node == self.me => {
                    effects.push(Effect::Recollect { id, ranges });
                    continue;
                }
                QueryKind::Vouch => OwnershipMessage::Vouch { id, ranges },
                QueryKind::Recollect => OwnershipMessage::Recollect { id, ranges },
            };
            effects.push(Effect::Send { to: *node, message });
        }
    }

    /// Tells heads to park, that is, to stop executing requests before a hand-over (guard G20). Repeats that every heartbeat until the
    /// hand-over is done or cancelled. New hand-overs start only if `is_round`, many together. Returns whether any request was
    /// sent.
    fn order_to_park(
        &mut self,
        now: Instant,
        dictionary: &Dictionary,
        steps: &PendingSteps,
        is_round: bool,
        beat: Duration,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let mut given = false;
        if self.reports.parking_count() == 0 {
            self.hand_overs.end(now);
        }
        let is_limited = self.pacer.is_limited();
        let [may_begin, may_begin_leaving] =
            [false, true].map(|leaving| !is_limited || self.hand_overs.may_begin(now, leaving));
        for (shard, epoch, head, to) in steps.park.iter().copied() {
            let told = self.reports.next_head(shard, epoch).is_some();
            // Some clients cannot reach a head behind a broken link, so its hand-over is not rate-limited.
            let may = self.target.avoidance.is_cut_off(head)
                || if dictionary.is_draining(head) {
                    may_begin_leaving
                } else {
                    may_begin || self.restarting.contains(head)
                };
            if !told && (!is_round || !may || self.reports.parking_count() >= MAX_PARKED) {
                continue;
            }
            if !self.reports.order_park(now, shard, epoch, to, beat) {
                continue;
            }
            self.hand_overs.begin(now);
            let range = shard.first_range();
            effects.push(if head == self.me {
                Effect::Park { range, epoch }
            } else {
                Effect::Send { to: head, message: OwnershipMessage::Park { range, epoch } }
            });
            given = true;
        }
        given
    }

    /// What the commander is doing and waiting for, one line each.
    pub fn activity(&self, dictionary: &Dictionary) -> Vec<String> {
        let mut lines = self.waits.activity(dictionary);
        let parked: usize = self.reports.told_to_park().map(|shard| dictionary.shard_with(shard).ranges().len()).sum();
        if parked > 0 {
            lines.push(format!("{parked} ranges: the head is handing over"));
        }
        lines.extend(self.requests.activity(dictionary));
        lines.extend(self.adoptions.activity(self.me, dictionary));
        lines
    }
}
