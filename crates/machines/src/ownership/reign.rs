//! One reign: what this node does while it commands.
//!
//! [`Reign::review`] looks at the roster and at each range, and does the next thing for each. It runs after changes and
//! observations (many that come together are looked at once), and each beat for what must be said again. Proposals go down two lanes, one about nodes and one
//! about chains, with one under way in each: the next is derived from what the last one made, so that nothing is proposed
//! twice and a proposal of unknown outcome is simply looked at again.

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

/// The most changes in one command: some tens of kilobytes of log, and few enough that the next command comes soon.
const BATCH: usize = 256;

/// The most ranges that load at a time in the whole mesh, so that the commander's log is not filled by moves alone.
const LOADING_ALL: usize = 256;

/// The most heads that are parked at a time: their clients wait.
const PARKED: usize = 160;

/// For so many beats at most a round is put off while joiners are busy: one that is slow is not to hold up others.
const PUT_OFF: u32 = 3;

/// What a node knows and does as commander of one term.
#[derive(Debug)]
pub(super) struct Reign {
    pub me: NodeId,
    pub term: Term,
    pub watch: Watch,
    pub evidence: Evidence,
    pub desk: Desk,
    pub resting: Resting,
    /// The highest pinned range that a router has asked for.
    pub wanted_range: Option<RangeId>,
    nodes: Lane,
    chains: Lane,
    pub(super) target: Target,
    pub(super) quiet: Quiet,
    pub(super) pace: Pace,
    hand_overs: Rounds,
    /// Steps that nobody waits for are taken together, from here on.
    next_round: Instant,
    last_round: Instant,
    /// Since when there has always been something urgent.
    urgent_since: Option<Instant>,
    next_beat: Instant,
    last_review: Instant,
    /// Something happened that has not been looked at; it is looked at then.
    review_at: Option<Instant>,
    /// Nothing was left to do, and nothing has happened since.
    settled: bool,
    /// Nobody waits for anything that is in hand: copies merely move, and need not be quick.
    is_calm: bool,
    /// What is waited for, and for how many ranges, as last told.
    waiting: BTreeMap<Why, usize>,
    moving: Moving,
}

/// Which ranges do not lie as they should, as last told.
#[derive(Debug, Default)]
struct Moving {
    left: BTreeSet<RangeId>,
    /// How many have come to, since there were none.
    done: u32,
}

impl Moving {
    /// `left`: what is in hand; `stuck`: what waits for somebody to come back, or for people.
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

/// What all ranges need, gathered.
#[derive(Default)]
struct Needs {
    changes: Vec<(Urgency, SetChain)>,
    joins: Vec<Join>,
    /// Whom to ask what, of which ranges.
    ask: BTreeMap<(Question, NodeId), Vec<(RangeId, Epoch)>>,
    /// Range, epoch, head, and who is to lead.
    park: Vec<(RangeId, Epoch, NodeId, NodeId)>,
    waiting: BTreeMap<Why, usize>,
    /// Ranges for which something is done, or waited for that ends by itself.
    moving: BTreeSet<RangeId>,
    /// Ranges that wait for somebody to come back, or for people.
    stuck: BTreeSet<RangeId>,
    /// There is something urgent, be it that somebody has to vouch for it first.
    urgent: bool,
    /// Something is in hand for a range that has fewer copies than it should.
    short: bool,
}

/// What a commander asks members before it changes a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    /// Do you serve these? (G19)
    Vouch,
    /// What have you of these, which nobody serves any more?
    Recollect,
}

/// A node is to join a range.
struct Join {
    /// Copies are lacking, or will be once those have left who are to.
    lacks: bool,
    /// How many serve it, and stay.
    copies: usize,
    change: SetChain,
}

/// So many ranges a drone loads.
#[derive(Default)]
struct Loading {
    all: usize,
    /// Of these, those that are never held back.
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

    /// Something happened: everything is looked at, at once or, if that was done just now, `pace` later.
    pub fn stir(&mut self, now: Instant, pace: Duration) {
        self.settled = false;
        self.look_by(now.max(self.last_review + pace));
    }

    /// Something happened that was to be expected: a step is done. Where copies merely move, the next one is not due before the next
    /// round, and a look at all ranges for each would cost more than the moves.
    pub fn follow(&mut self, now: Instant, pace: Duration) {
        self.stir(now, if self.is_calm { pace.max(self.next_round.since(self.last_review)) } else { pace });
    }

    fn look_by(&mut self, at: Instant) {
        self.review_at = Some(self.review_at.map_or(at, |known| known.min(at)));
    }

    /// When there is something to do, whatever else happens.
    pub fn deadline(&self) -> Instant {
        self.review_at.map_or(self.next_beat, |at| at.min(self.next_beat))
    }

    /// What became of a proposal of this node.
    pub fn on_proposed(&mut self, now: Instant, request: u64, outcome: &Proposed, pause: Duration) {
        for lane in [&mut self.nodes, &mut self.chains] {
            lane.on_proposed(now, request, outcome, pause);
        }
    }

    /// Does the next thing for the roster and for each range, if it is time to.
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

    /// An operator wants something of a node.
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
        // What can wait is put off until all who are lost are dropped, which takes several steps where they held much: or clients of
        // their ranges would wait for it, and those of heads that were parked now for the loss. One that cannot be mended holds up
        // nobody for long.
        self.urgent_since = needs.urgent.then(|| self.urgent_since.unwrap_or(now));
        let is_urgent = self.urgent_since.is_some_and(|since| now.since(since) < timing.failure_timeout);
        let mut goes_on = self.order_to_park(now, dictionary, &needs, is_round && !is_urgent, beat, effects);
        // One command lets all heads go that were told together, and nothing that can wait delays it.
        let parked_by = self.evidence.parked_by(now, dictionary, beat / 32);
        let gathers = !is_urgent && parked_by.is_none() && (is_round || needs.is_pressing(dictionary));
        let proposes = is_free && (gathers || needs.has_urgent_change());
        let again = [self.next_round, self.chains.not_before].into_iter().filter(|at| now < *at);
        if let Some(at) = parked_by.into_iter().chain(again).min().filter(|_| !needs.is_empty()) {
            self.look_by(at);
        }
        let is_moving = !needs.urgent && !needs.short && self.evidence.parking_count() == 0 && self.nodes.is_idle();
        // Where nothing holds moves back they are to be quick.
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

    /// A round that is due, and for which nobody waits, is put off while joiners are busy. Says whether they are.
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

    /// Whether a node is neither to leave nor about to end.
    fn stays(&self, dictionary: &Dictionary, node: NodeId) -> bool {
        !dictionary.drains(node) && !self.resting.contains(node)
    }

    /// What goes into the next command: the most urgent, then joins, the most endangered ranges first, as far as there is
    /// room among what loads.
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
            // What merely moves takes no room from what is never held back.
            let has_room = if is_exempt { its.exempt } else { its.all } < self.pace.at_a_time(is_exempt);
            if has_room && (is_exempt || self.pace.may_begin(now, lacks)) {
                its.add(is_exempt);
                all += 1;
                chosen.push(change);
            }
        }
        chosen
    }

    /// What each drone loads. What serves by these changes makes room in the same command.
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

    /// Whether a copy of a range is never held back: it has too few, or nobody stays who serves it, so that what is not copied before they end
    /// is lost with them.
    fn is_exempt(&self, dictionary: &Dictionary, chain: &Chain) -> bool {
        let is_leaving = chain.serving().count() > 1 && !chain.serving().any(|it| self.stays(dictionary, it.node));
        is_leaving || dictionary.is_short(chain)
    }

    /// Each member is asked at once about all ranges in question, and again each beat.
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

    /// G20. The order is repeated each beat until the head has parked, or is let go. Whether any was given: new ones are
    /// given in a round, to many heads together.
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

    /// Says once that ranges wait for something that may not come.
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

    /// What the commander is doing and waiting for, a line each.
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

    /// Whether somebody waits for one of these changes: for a copy, or for a head that has parked. Other steps wait for
    /// the next round ([`Pace::round`]).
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

/// What is waited for, in words; none for what ends by itself.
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
