//! The commander's state for one term, and its reconciliation loop.
//!
//! [`Reign::review`] takes the next step for the roster and for each range. It runs after dictionary changes and reports, batching
//! those that arrive close together, and once per heartbeat to resend queries and orders. One roster proposal and one chain proposal
//! may be in flight. Each is computed from the result of the previous one, so nothing is proposed twice, and a proposal with an
//! unknown outcome needs no special handling.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::dictionary::Dictionary;
use crate::election::{Proposed, Published};
use crate::placement::Drone;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::{Cause, Chain, Command, OwnershipMessage, SetChain};
use keyval_types::{Epoch, Instant, NodeId, RangeId, Term};

use super::Effect;
use super::evidence::{Evidence, Life};
use super::lane::Lane;
use super::pace::{Pace, Rounds};
use super::plan::Target;
use super::quiet::Quiet;
use super::rest::Resting;
use super::roster::{Asker, Desk};
use super::steps::{Need, Urgency, View, Why};
use super::watch::Watch;
use super::wishes::Want;

/// The most chain changes in one command. This is some tens of kilobytes of log, and does not delay the next command for long.
const BATCH: usize = 256;

/// The most ranges that load at a time in the whole mesh, so that the commander's log is not filled by moves alone.
const LOADING_ALL: usize = 256;

/// The most heads that are parked at a time. Their clients are blocked meanwhile.
const PARKED: usize = 160;

/// The most heartbeats for which busy joiners postpone a round, so that a slow joiner does not hold up the others.
const PUT_OFF: u32 = 3;

/// The state of the commander during one term.
#[derive(Debug)]
pub(super) struct Reign {
    /// This node.
    pub me: NodeId,
    /// The term in which this node is the commander.
    pub term: Term,
    /// Which nodes are reachable and healthy.
    pub watch: Watch,
    /// What replicas have reported about their ranges.
    pub evidence: Evidence,
    /// Pending admissions and orders.
    pub desk: Desk,
    /// The nodes that have announced a restart.
    pub resting: Resting,
    /// The highest pinned range that a router has asked for.
    pub wanted_range: Option<RangeId>,
    /// The proposal in flight about anything other than existing chains.
    nodes: Lane,
    /// The proposal in flight that changes chains.
    chains: Lane,
    /// The placement plan.
    pub(super) target: Target,
    /// The ranges that are known to need no action.
    pub(super) quiet: Quiet,
    /// The rate limit on moves.
    pub(super) pace: Pace,
    /// Spaces out the hand-overs of a rebalance.
    hand_overs: Rounds,
    /// When the next round may start. A round is a batch of non-urgent steps.
    next_round: Instant,
    /// When the last round started.
    last_round: Instant,
    /// Since when every review has found urgent work.
    urgent_since: Option<Instant>,
    /// When the next periodic review is due.
    next_beat: Instant,
    /// When the last review that an input triggered took place.
    last_review: Instant,
    /// When the review that an input triggered is due.
    review_at: Option<Instant>,
    /// The last review found nothing to do for any range, and no input has arrived since.
    settled: bool,
    /// Only non-urgent moves are in progress, so follow-up reviews can wait for the next round.
    is_calm: bool,
    /// The number of waiting ranges for each reason, as of the last review.
    waiting: BTreeMap<Why, usize>,
    /// The progress of the current moves.
    moving: Moving,
}

/// The progress of a repair or rebalance, as last reported in `Effect::Moves`.
#[derive(Debug, Default)]
struct Moving {
    /// The ranges that are still moving.
    left: BTreeSet<RangeId>,
    /// The number of ranges that have finished moving since `left` was last empty.
    done: u32,
}

impl Moving {
    /// Reports the progress if it changed. Ranges that are `stuck`, waiting for a node or an operator, count as neither done nor left.
    fn tell(&mut self, left: BTreeSet<RangeId>, stuck: &BTreeSet<RangeId>, effects: &mut Vec<Effect>) {
        if left == self.left {
            return;
        }
        self.done += self.left.difference(&left).filter(|range| !stuck.contains(range)).count() as u32;
        self.left = left;
        effects.push(Effect::Moves { done: self.done, left: self.left.len() as u32 });
        if self.left.is_empty() {
            self.done = 0;
        }
    }
}

/// The next steps of all ranges, grouped by kind.
#[derive(Default)]
struct Needs {
    changes: Vec<(Urgency, SetChain)>,
    joins: Vec<Join>,
    /// The ranges to query each node about.
    ask: BTreeMap<(Question, NodeId), Vec<(RangeId, Epoch)>>,
    /// The heads to park: range, epoch, current head and next head.
    park: Vec<(RangeId, Epoch, NodeId, NodeId)>,
    waiting: BTreeMap<Why, usize>,
    /// Ranges that make progress without outside help.
    moving: BTreeSet<RangeId>,
    /// Ranges that wait for a node to return, or for an operator.
    stuck: BTreeSet<RangeId>,
    /// Some range needs an urgent change, possibly after a replica has vouched for it.
    urgent: bool,
    /// Some moving range is under-replicated.
    short: bool,
}

/// What the commander asks replicas before it changes a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    /// Whether the replica serves the ranges (G19).
    Vouch,
    /// Which copies the node has of ranges that have lost all serving replicas.
    Recollect,
}

/// A pending change that adds a replica to a range.
struct Join {
    /// The range is under-replicated, or will be once the draining nodes have left.
    lacks: bool,
    /// The number of serving replicas that are neither draining nor restarting.
    copies: usize,
    change: SetChain,
}

/// The number of ranges that one drone is loading.
#[derive(Default)]
struct Loading {
    all: usize,
    /// How many of them are exempt from pacing.
    exempt: usize,
}

impl Loading {
    fn add(&mut self, is_exempt: bool) {
        self.all += 1;
        self.exempt += usize::from(is_exempt);
    }
}

impl Reign {
    pub fn new(me: Life, term: Term, pace: Pace, now: Instant) -> Self {
        Self {
            me: me.node,
            term,
            watch: Watch::new(me),
            evidence: Evidence::default(),
            desk: Desk::default(),
            resting: Resting::default(),
            wanted_range: None,
            nodes: Lane::default(),
            chains: Lane::default(),
            target: Target::default(),
            quiet: Quiet::default(),
            pace,
            hand_overs: Rounds::default(),
            next_round: now,
            last_round: Instant(0),
            urgent_since: None,
            next_beat: now,
            last_review: Instant(0),
            review_at: Some(now),
            settled: false,
            is_calm: false,
            waiting: BTreeMap::new(),
            moving: Moving::default(),
        }
    }

    /// Schedules a review: now, but no sooner than `pace` after the last one.
    pub fn stir(&mut self, now: Instant, pace: Duration) {
        self.settled = false;
        self.look_by(now.max(self.last_review + pace));
    }

    /// Schedules a review after a step has completed. During a non-urgent rebalance the review waits for the next round, because
    /// scanning all ranges after each step would cost more than the moves.
    pub fn follow(&mut self, now: Instant, pace: Duration) {
        self.stir(now, if self.is_calm { pace.max(self.next_round.since(self.last_review)) } else { pace });
    }

    fn look_by(&mut self, at: Instant) {
        self.review_at = Some(self.review_at.map_or(at, |known| known.min(at)));
    }

    /// When the next review is due.
    pub fn deadline(&self) -> Instant {
        self.review_at.map_or(self.next_beat, |at| at.min(self.next_beat))
    }

    /// Handles the outcome of one of this node's proposals.
    pub fn on_proposed(&mut self, now: Instant, request: u64, outcome: &Proposed, pause: Duration) {
        for lane in [&mut self.nodes, &mut self.chains] {
            lane.on_proposed(now, request, outcome, pause);
        }
    }

    /// Takes the next step for the roster and for each range, if a review is due.
    pub fn review(&mut self, now: Instant, published: &Published, numbers: &mut u64, effects: &mut Vec<Effect>) {
        let dictionary = &*published.dictionary;
        let timing = &dictionary.settings.timing;
        let beat = timing.beat();
        if now < self.deadline() {
            return;
        }
        if self.review_at.is_some_and(|at| at <= now) {
            self.review_at = None;
            self.last_review = now;
        }
        self.next_beat = now + beat;
        for lane in [&mut self.nodes, &mut self.chains] {
            lane.give_up_late(now, timing.seat_timeout(), beat);
        }
        self.watch.on_roster(now, dictionary);
        let is_idle = self.nodes.is_idle() && dictionary.version >= self.nodes.wait_for;
        self.desk.answer(now, dictionary, &self.watch, is_idle, effects);
        for (asker, result) in self.resting.settle(now, dictionary, &self.watch) {
            self.desk.reply(asker, result);
        }
        self.review_roster(now, dictionary, numbers, effects);
        if self.settled {
            return;
        }
        self.watch.forget_strangers(dictionary);
        self.evidence.forget(now, dictionary, timing.sole_lease());
        self.plan(now, dictionary);
        self.review_ranges(now, dictionary, numbers, effects);
    }

    fn review_roster(&mut self, now: Instant, dictionary: &Dictionary, numbers: &mut u64, effects: &mut Vec<Effect>) {
        if !self.nodes.is_free(now, dictionary.version) {
            return;
        }
        if let Some(command) =
            self.desk.next(now, dictionary, &self.watch).or_else(|| self.create_ranges(now, dictionary))
        {
            self.nodes.propose(now, numbers, command, effects);
        }
    }

    /// Queues an operator's change to a node.
    pub fn want(&mut self, asker: Asker, node: NodeId, want: Want, published: &Published) {
        self.desk.want(asker, (node, want), published, &self.watch);
    }

    fn review_ranges(&mut self, now: Instant, dictionary: &Dictionary, numbers: &mut u64, effects: &mut Vec<Effect>) {
        let mut needs = self.gather(now, dictionary);
        if needs.moving.is_empty() {
            self.pace.finish();
        }
        self.moving.tell(std::mem::take(&mut needs.moving), &needs.stuck, effects);
        self.settled = needs.is_empty() && self.chains.is_idle() && self.resting.is_empty();
        self.tell_waiting(dictionary, &needs, effects);
        let timing = &dictionary.settings.timing;
        let beat = timing.beat();
        self.ask_members(now, &needs, beat, numbers, effects);
        let is_free = self.chains.is_free(now, dictionary.version);
        let leaving = dictionary.leavers().next().is_some() || !self.resting.is_empty();
        let is_busy = !leaving && self.put_off_round(now, &needs, beat);
        let is_round = is_free && now >= self.next_round;
        // Non-urgent work waits until all failed replicas are dropped, which may take several commands. Otherwise it would delay the
        // failover, and the failover would delay newly parked heads. The wait is bounded in case a failure cannot be repaired.
        self.urgent_since = needs.urgent.then(|| self.urgent_since.unwrap_or(now));
        let is_urgent = self.urgent_since.is_some_and(|since| now.since(since) < timing.failure_timeout);
        let mut goes_on = self.order_to_park(now, dictionary, &needs, is_round && !is_urgent, beat, effects);
        // Heads that were told to park together hand over in one command, which no non-urgent change may delay.
        let parked_by = self.evidence.parked_by(now, dictionary, beat / 32);
        let gathers = !is_urgent && parked_by.is_none() && (is_round || needs.is_pressing(dictionary));
        let proposes = is_free && (gathers || needs.has_urgent_change());
        let again = [self.next_round, self.chains.not_before].into_iter().filter(|at| now < *at);
        if let Some(at) = parked_by.into_iter().chain(again).min().filter(|_| !needs.is_empty()) {
            self.look_by(at);
        }
        let is_moving = !needs.urgent && !needs.short && self.evidence.parking_count() == 0 && self.nodes.is_idle();
        // Unpaced moves are reviewed promptly, unless the joiners are busy anyway.
        self.is_calm = is_moving && (self.pace.is_limited() || is_busy);
        if proposes {
            let changes = self.choose(now, dictionary, needs);
            if !changes.is_empty() {
                self.chains.propose(now, numbers, Command::SetChains(changes), effects);
                goes_on = true;
            }
        }
        if is_round && goes_on && !is_urgent {
            (self.last_round, self.next_round) = (now, now + self.pace.round(beat, leaving));
        }
    }

    /// Postpones a non-urgent round while the joiners are busy. Returns whether they are.
    fn put_off_round(&mut self, now: Instant, needs: &Needs, beat: Duration) -> bool {
        let streamed = needs.waiting.get(&Why::Loading).copied().unwrap_or(0);
        let is_busy = self.pace.is_busy(streamed, needs.changes.iter().filter(|(_, change)| promotes(change)).count());
        if is_busy && (self.next_round..self.last_round + beat * PUT_OFF).contains(&now) {
            self.next_round = now + beat / 2;
        }
        is_busy
    }

    fn gather(&mut self, now: Instant, dictionary: &Dictionary) -> Needs {
        let able: Vec<Drone> =
            self.target.able().iter().filter(|drone| !self.resting.contains(drone.node)).cloned().collect();
        let (watch, evidence, target) = (&self.watch, &self.evidence, &self.target.plan);
        let sound = watch.sound(dictionary);
        let view = View { now, dictionary, watch, evidence, target, able: &able, sound: &sound };
        let mut needs = Needs::default();
        let mut called_off = Vec::new();
        self.quiet.begin(dictionary.chains.len(), &sound, evidence.parking());
        for (range, chain) in dictionary.ranges() {
            if self.quiet.covers(range, chain) {
                debug_assert_eq!(view.need(range), Need::Nothing, "{range:?} {chain:?}");
                continue;
            }
            let need = view.need(range);
            if need == Need::Nothing && view.is_sound(chain) {
                self.quiet.note(range, chain);
                continue;
            }
            needs.urgent |= need.is_urgent();
            if need.is_in_hand() {
                needs.short |= dictionary.is_short(chain);
                needs.moving.insert(range);
            } else if need != Need::Nothing {
                needs.stuck.insert(range);
            }
            match need {
                Need::Nothing => {}
                Need::Wait(why) => *needs.waiting.entry(why).or_default() += 1,
                Need::Change(urgency, change) => needs.changes.push((urgency, change)),
                Need::Join(change) => needs.joins.push(Join {
                    lacks: dictionary.lacks_copies(chain),
                    copies: chain.serving().filter(|holder| self.stays(dictionary, holder.node)).count(),
                    change,
                }),
                Need::Vouch(_, by) => {
                    let by = by.iter().map(|holder| holder.node);
                    needs.ask(Question::Vouch, by, (range, chain.epoch));
                }
                Need::Recollect(by) => needs.ask(Question::Recollect, by.into_iter(), (range, chain.epoch)),
                Need::Park(head, to) => needs.park.push((range, chain.epoch, head.node, to)),
                Need::CallOff(change) => {
                    called_off.push(range);
                    needs.changes.push((Urgency::Lost, change));
                }
            }
        }
        called_off.into_iter().for_each(|range| self.evidence.note_balked(now, range));
        needs
    }

    /// Whether a node is neither draining nor restarting.
    fn stays(&self, dictionary: &Dictionary, node: NodeId) -> bool {
        !dictionary.drains(node) && !self.resting.contains(node)
    }

    /// Picks the changes for the next command in order of urgency. Joins come last, least replicated range first, up to the limits
    /// on concurrent loading.
    fn choose(&mut self, now: Instant, dictionary: &Dictionary, needs: Needs) -> Vec<SetChain> {
        let Needs { mut changes, mut joins, .. } = needs;
        changes.sort_by_key(|(urgency, change)| (*urgency, change.range));
        let mut chosen: Vec<SetChain> = changes.into_iter().map(|(_, change)| change).take(BATCH).collect();
        joins.sort_by_key(|join| (!join.lacks, join.copies, join.change.range));
        let mut loading = self.loading(dictionary, &chosen);
        let mut all: usize = loading.values().map(|its| its.all).sum();
        for Join { lacks, change, .. } in joins {
            let joiner = change.holders.last().expect("somebody joins").node;
            let its = loading.entry(joiner).or_default();
            if chosen.len() >= BATCH || all >= LOADING_ALL {
                break;
            }
            let is_exempt = self.is_exempt(dictionary, dictionary.chain(change.range));
            // Paced moves do not count against the limit for exempt copies.
            let has_room = if is_exempt { its.exempt } else { its.all } < self.pace.at_a_time(is_exempt);
            if has_room && (is_exempt || self.pace.may_begin(now, lacks)) {
                its.add(is_exempt);
                all += 1;
                chosen.push(change);
            }
        }
        chosen
    }

    /// Counts the ranges that each drone is loading, without those that `chosen` promotes.
    fn loading(&self, dictionary: &Dictionary, chosen: &[SetChain]) -> BTreeMap<NodeId, Loading> {
        let promoted: BTreeSet<RangeId> = chosen.iter().filter(|it| promotes(it)).map(|it| it.range).collect();
        let mut loading: BTreeMap<NodeId, Loading> = BTreeMap::new();
        for (range, chain) in dictionary.ranges() {
            if let Some(joiner) = chain.holders.last().filter(|it| !it.state.serves() && !promoted.contains(&range)) {
                loading.entry(joiner.node).or_default().add(self.is_exempt(dictionary, chain));
            }
        }
        loading
    }

    /// Whether copying a range is exempt from pacing: it is under-replicated, or all its replicas are about to leave or restart and
    /// would take its data with them.
    fn is_exempt(&self, dictionary: &Dictionary, chain: &Chain) -> bool {
        let is_leaving = chain.serving().count() > 1 && !chain.serving().any(|it| self.stays(dictionary, it.node));
        is_leaving || dictionary.is_short(chain)
    }

    /// Sends each node one query for all ranges concerned, and repeats it every heartbeat.
    fn ask_members(
        &mut self,
        now: Instant,
        needs: &Needs,
        beat: Duration,
        numbers: &mut u64,
        effects: &mut Vec<Effect>,
    ) {
        for ((question, node), ranges) in &needs.ask {
            let ranges = self.evidence.due(now, *node, ranges, beat);
            if ranges.is_empty() {
                continue;
            }
            *numbers += 1;
            let id = *numbers;
            self.evidence.ask(now, id, *node, &ranges);
            let message = match question {
                Question::Vouch if *node == self.me => {
                    effects.push(Effect::Vouch { id, ranges });
                    continue;
                }
                Question::Recollect if *node == self.me => {
                    effects.push(Effect::Recollect { id, ranges });
                    continue;
                }
                Question::Vouch => OwnershipMessage::Vouch { id, ranges },
                Question::Recollect => OwnershipMessage::Recollect { id, ranges },
            };
            effects.push(Effect::Send { to: *node, message });
        }
    }

    /// Tells heads to park (G20), and repeats that every heartbeat until the hand-over is done or cancelled. New orders go out only
    /// in a round, to many heads together. Returns whether any order was sent.
    fn order_to_park(
        &mut self,
        now: Instant,
        dictionary: &Dictionary,
        needs: &Needs,
        is_round: bool,
        beat: Duration,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let mut given = false;
        if self.evidence.parking_count() == 0 {
            self.hand_overs.end(now);
        }
        let is_limited = self.pace.is_limited();
        let [may_begin, may_leave] =
            [false, true].map(|leaving| !is_limited || self.hand_overs.may_begin(now, leaving));
        for (range, epoch, head, to) in needs.park.iter().copied() {
            let told = self.evidence.next_head(range, epoch).is_some();
            let may = if dictionary.drains(head) { may_leave } else { may_begin || self.resting.contains(head) };
            if !told && (!is_round || !may || self.evidence.parking_count() >= PARKED) {
                continue;
            }
            if !self.evidence.order_park(now, range, epoch, to, beat) {
                continue;
            }
            self.hand_overs.begin(now);
            effects.push(if head == self.me {
                Effect::Park { range, epoch }
            } else {
                Effect::Send { to: head, message: OwnershipMessage::Park { range, epoch } }
            });
            given = true;
        }
        given
    }

    /// Emits an event when ranges start to wait for something that may need an operator.
    fn tell_waiting(&mut self, dictionary: &Dictionary, needs: &Needs, effects: &mut Vec<Effect>) {
        for (why, ranges) in &needs.waiting {
            if self.waiting.contains_key(why) {
                continue;
            }
            if let Some(text) = words(dictionary, *why) {
                let node = match why {
                    Why::Silent(node) | Why::Absent(node) | Why::Copy(node) | Why::Archive(node) => Some(*node),
                    Why::Apart(node, _) | Why::ArchiveFailed(node) => Some(*node),
                    Why::Loading | Why::Busy | Why::Operator | Why::Drones => None,
                };
                effects.push(Effect::Note(Event {
                    kind: EventKind::Noticed,
                    term: self.term,
                    version: dictionary.version,
                    node,
                    ranges: Vec::new(),
                    text: if *ranges == 1 {
                        format!("1 range waits: {text}")
                    } else {
                        format!("{ranges} ranges wait: {text}")
                    },
                }));
            }
        }
        self.waiting.clone_from(&needs.waiting);
    }

    /// What the commander is doing and waiting for, one line each.
    pub fn doing(&self, dictionary: &Dictionary) -> Vec<String> {
        let mut lines: Vec<String> = Vec::new();
        for (why, ranges) in &self.waiting {
            let text = words(dictionary, *why).unwrap_or_else(|| match why {
                Why::Busy => "the head was too busy to hand over; retrying soon".into(),
                _ => "a joiner is receiving its copy".into(),
            });
            lines.push(format!("{ranges} ranges: {text}"));
        }
        let parked = self.evidence.parking_count();
        if parked > 0 {
            lines.push(format!("{parked} ranges: the head is handing over"));
        }
        lines.extend(self.desk.doing(dictionary));
        lines
    }
}

impl Needs {
    fn ask(&mut self, question: Question, by: impl Iterator<Item = NodeId>, range: (RangeId, Epoch)) {
        by.for_each(|node| self.ask.entry((question, node)).or_default().push(range));
    }

    /// Whether a change repairs an under-replicated range or releases a parked head. Other changes wait for the next round
    /// ([`Pace::round`]).
    fn is_pressing(&self, dictionary: &Dictionary) -> bool {
        let lacks = |change: &SetChain| dictionary.is_short(dictionary.chain(change.range));
        let hands_over = |change: &SetChain| matches!(change.cause, Cause::HandedOver { .. });
        let presses = |(_, change): &(Urgency, SetChain)| hands_over(change) || lacks(change);
        self.changes.iter().any(presses) || self.joins.iter().any(|join| lacks(&join.change))
    }

    fn has_urgent_change(&self) -> bool {
        self.changes.iter().any(|(urgency, _)| *urgency < Urgency::Progress)
    }

    fn is_empty(&self) -> bool {
        self.changes.is_empty()
            && self.joins.is_empty()
            && self.ask.is_empty()
            && self.park.is_empty()
            && self.waiting.is_empty()
    }
}

/// Whether a change lets a joiner serve.
fn promotes(change: &SetChain) -> bool {
    matches!(change.cause, Cause::CaughtUp(_))
}

/// Describes why ranges wait. None for waits that end without outside help.
fn words(dictionary: &Dictionary, why: Why) -> Option<String> {
    Some(match why {
        Why::Loading | Why::Busy => return None,
        Why::Apart(one, other) => format!(
            "{} and {} cannot reach each other; check the network between them",
            dictionary.name_of(one),
            dictionary.name_of(other)
        ),
        Why::Silent(node) => match dictionary.settings.give_up_after() {
            Some(span) => {
                let span = dictionary.settings.timing.giver(span);
                format!(
                    "{} has the only replica and does not answer; it is given up after {span:?} of silence",
                    dictionary.name_of(node)
                )
            }
            None => format!(
                "{} has the last replica and is silent; if its process has exited, restart it or drop it",
                dictionary.name_of(node)
            ),
        },
        Why::Absent(node) => format!(
            "{} is silent and may return soon with most of the data; after {:?} another drone receives a copy",
            dictionary.name_of(node),
            dictionary.settings.repair_after
        ),
        Why::Copy(node) => format!(
            "all replicas are lost, and {} may have the newest copy; restart it or drop it",
            dictionary.name_of(node)
        ),
        Why::Archive(node) => format!(
            "all replicas restarted, and the archive of {} may have the newest copy; restart it or drop it",
            dictionary.name_of(node)
        ),
        Why::ArchiveFailed(node) => {
            format!(
                "{} cannot take a replica, because its archive has failed; check its disk",
                dictionary.name_of(node)
            )
        }
        Why::Operator => "all replicas are lost, and replication.on_total_loss is wait".into(),
        Why::Drones => "all replicas are lost, and no drone is up to take the ranges".into(),
    })
}
