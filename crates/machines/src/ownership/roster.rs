//! The commander's decisions about nodes: admissions, status changes, deaths and removals. Also queues operators' orders.
//!
//! Commands are proposed one at a time, each computed from the current dictionary and liveness. The queues are not replicated: nodes
//! repeat unanswered requests, so the next commander picks them up.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::dictionary::Dictionary;
use crate::election::Published;
use keyval_acl::UserChange;
use keyval_messages::config::ConfigChange;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::ownership::{Candidate, Cause, Chain, Command, Holder, Member, Pause, Standing};
use keyval_messages::peer::PeerKey;
use keyval_messages::scripts::ScriptChange;
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId, RangeId};

use super::Effect;
use super::config::ConfigOrders;
use super::drain::{self, Drained};
use super::scripts::ScriptOrders;
use super::settings::Settings;
use super::users::UserOrders;
use super::watch::Watch;
use super::wishes::{Want, Wishes};

/// The minimum time that a join request waits before the node is told to retry.
const VISIT: Duration = Duration::from_secs(2);

/// The most nodes that may wait for admission. Others are told to retry.
const VISITORS: usize = 64;

/// The admissions and orders that the commander has accepted and not yet answered.
#[derive(Debug, Default)]
pub(super) struct Desk {
    /// The nodes that wait to be admitted, or to have their roster entry updated.
    visitors: BTreeMap<NodeId, Visitor>,
    /// The nodes that operators are dropping.
    drops: BTreeMap<NodeId, Drop>,
    /// Changes to a node's drain state, vote, weight or zone.
    wishes: Wishes,
    /// Changes to mesh-wide settings.
    settings: Settings,
    /// Changes to scripts and function libraries.
    scripts: ScriptOrders,
    /// `CONFIG SET` orders.
    config: ConfigOrders,
    /// Changes to ACL users.
    users: UserOrders,
    /// The drained nodes that await removal.
    drained: Drained,
    /// The requested pause state, until it is committed. `Some(None)` resumes client writes.
    wish: Option<Option<Pause>>,
    /// The pause and resume orders to answer once `wish` is committed.
    wishers: Vec<Asker>,
    /// The current pause and its end, if it has a timeout.
    brief: Option<(Pause, Instant)>,
    /// Answers that are ready to be sent.
    replies: Vec<Reply>,
    /// The most recent orders that must not run twice, for detecting duplicates.
    done: Vec<Asker>,
    /// The committed level at the last review.
    feature_level: Option<FeatureLevel>,
    /// The key to store if the mesh has none.
    pub peer_key: Option<PeerKey>,
}

/// Identifies an order: the node at which it was submitted, and that node's id for it.
pub(super) type Asker = (NodeId, u64);

/// The answer to an order.
pub(super) type Reply = (Asker, Result<Vec<String>, String>);

/// A pending order to drop a node.
#[derive(Debug)]
struct Drop {
    askers: Vec<Asker>,
    /// The ranges of which the node was the only replica when the order first arrived.
    alone: Vec<RangeId>,
}

#[derive(Debug)]
struct Visitor {
    candidate: Candidate,
    connections: Vec<u64>,
    since: Instant,
    /// When the node last announced itself or asked to join.
    last: Instant,
}

impl Desk {
    /// Queues a node for admission. `connection` is set for a join request, which expects an answer there.
    pub fn visit(&mut self, now: Instant, candidate: Candidate, connection: Option<u64>) {
        let known = self.visitors.get(&candidate.id);
        // Ignore an older incarnation than the one that is waiting.
        if known.is_some_and(|known| known.candidate.incarnation > candidate.incarnation) {
            return;
        }
        if known.is_none() && self.visitors.len() >= VISITORS && connection.is_none() {
            return;
        }
        let same = known.is_some_and(|known| known.candidate.incarnation == candidate.incarnation);
        let visitor = self.visitors.entry(candidate.id).or_insert_with(|| Visitor {
            candidate: candidate.clone(),
            connections: Vec::new(),
            since: now,
            last: now,
        });
        visitor.candidate = candidate;
        visitor.last = now;
        visitor.since = if same { visitor.since } else { now };
        visitor.connections.extend(connection);
    }

    /// Whether another join request can be queued.
    pub fn has_room(&self) -> bool {
        self.visitors.len() < VISITORS
    }

    /// Queues an order to drop a node. Answered by [`Desk::take_replies`].
    pub fn drop_node(&mut self, asker: Asker, node: NodeId, dictionary: &Dictionary, watch: &Watch, me: NodeId) {
        let dropped: Vec<NodeId> = self.drops.keys().copied().filter(|other| *other != node).collect();
        match may_drop(node, &dropped, dictionary, watch, me) {
            Ok(true) => {
                let begin = || Drop { askers: Vec::new(), alone: only_holder_of(node, &dropped, dictionary) };
                let drop = self.drops.entry(node).or_insert_with(begin);
                if !drop.askers.contains(&asker) {
                    drop.askers.push(asker);
                }
            }
            Ok(false) => self.reply(asker, Ok(vec![format!("node {node} is off the roster already")])),
            Err(reason) => self.reply(asker, Err(reason)),
        }
    }

    /// Queues an operator's change to a node. Answered by [`Desk::take_replies`].
    pub fn want(&mut self, asker: Asker, what: (NodeId, Want), published: &Published, watch: &Watch) {
        let is_first = self.is_first_asking(asker);
        let reply = self.wishes.hear(asker, is_first, what, published, watch);
        self.replies.extend(reply);
    }

    /// An operator changes a setting of the mesh. Answered by [`Desk::take_replies`].
    pub fn configure(&mut self, asker: Asker, what: (String, String), dictionary: &Dictionary) {
        let is_first = self.is_first_asking(asker);
        let reply = self.settings.hear(asker, is_first, what, dictionary);
        self.replies.extend(reply);
    }

    /// A client changes the scripts. Answered by [`Desk::take_replies`].
    pub fn change_scripts(&mut self, asker: Asker, change: Option<ScriptChange>, dictionary: &Dictionary) {
        self.replies.extend(self.scripts.receive(asker, change, dictionary));
    }

    /// A client runs `CONFIG SET`. Answered by [`Desk::take_replies`].
    pub fn change_config(&mut self, asker: Asker, changes: Vec<ConfigChange>) {
        self.replies.extend(self.config.receive(asker, changes));
    }

    /// A client changes the users, or asks for their revision. Answered by [`Desk::take_replies`].
    pub fn change_users(&mut self, asker: Asker, change: Option<UserChange>, dictionary: &Dictionary) {
        self.replies.extend(self.users.receive(asker, change, dictionary));
    }

    /// Pauses or resumes client writes. The latest order wins, and a duplicate of an earlier one has no effect.
    pub fn wish(&mut self, asker: Asker, pause: Option<Pause>) {
        // A timed pause does not replace an indefinite one.
        let is_less = |stands: Pause| stands.for_ms.is_none() && pause.is_some_and(|pause| pause.for_ms.is_some());
        if self.is_first_asking(asker) && !self.wish.flatten().is_some_and(is_less) {
            self.wish = Some(pause);
        }
        if !self.wishers.contains(&asker) {
            self.wishers.push(asker);
        }
    }

    /// Ends a timed pause. An indefinite pause stays.
    pub fn go_on(&mut self, asker: Asker, dictionary: &Dictionary) {
        let stands = self.wish.unwrap_or(dictionary.paused);
        if stands.is_none_or(|pause| pause.for_ms.is_some()) {
            self.wish(asker, None);
        } else {
            self.reply(asker, Ok(vec![dictionary.pause_words().to_owned()]));
        }
    }

    /// Tracks the end of a timed pause, counting from when this commander first saw it.
    fn note_pause(&mut self, now: Instant, dictionary: &Dictionary) {
        let known = self.brief.take();
        let brief = dictionary.paused.and_then(|pause| Some((pause, Duration::from_millis(pause.for_ms?))));
        self.brief = brief.map(|(pause, span)| match known {
            Some((before, end)) if before == pause => (pause, end),
            _ => (pause, now + span),
        });
    }

    /// Records an order that must not run twice. Returns false if it is a duplicate.
    pub fn is_first_asking(&mut self, asker: Asker) -> bool {
        if self.done.contains(&asker) {
            return false;
        }
        self.done.push(asker);
        if self.done.len() > VISITORS {
            self.done.remove(0);
        }
        true
    }

    pub fn reply(&mut self, asker: Asker, result: Result<Vec<String>, String>) {
        self.replies.push((asker, result));
    }

    pub fn take_replies(&mut self) -> Vec<Reply> {
        std::mem::take(&mut self.replies)
    }

    /// Answers the join requests and orders whose outcome is known. `is_idle` means that no roster proposal is in flight.
    pub fn answer(
        &mut self,
        now: Instant,
        dictionary: &Dictionary,
        watch: &Watch,
        is_idle: bool,
        effects: &mut Vec<Effect>,
    ) {
        let patience = dictionary.settings.timing.failure_timeout * 2;
        let mesh = dictionary.mesh;
        let level = dictionary.feature_level();
        if self.feature_level.replace(level).is_some_and(|before| before < level) {
            // Waiting nodes passed the handshake at the lower level. Asking again takes a new one.
            self.close(&JoinAnswer::Later { mesh }, effects);
        }
        self.visitors.retain(|_, visitor| {
            let answer = if dictionary.shows(&visitor.candidate) {
                Some(JoinAnswer::Admitted { mesh, settings: dictionary.settings.clone() })
            } else if let Err(reason) = dictionary.admissible(&visitor.candidate) {
                Some(JoinAnswer::Refused(reason))
            } else if now.since(visitor.since) >= patience && lives_twice(&visitor.candidate, dictionary, watch) {
                let id = visitor.candidate.id;
                let reason =
                    format!("NodeIdInUse: node {id} is alive in another process; was a data directory copied?");
                Some(JoinAnswer::Refused(reason))
            } else {
                let waits_too_long = now.since(visitor.last) >= VISIT.max(patience);
                waits_too_long.then_some(JoinAnswer::Later { mesh })
            };
            let Some(answer) = answer else { return true };
            let answers = visitor.connections.iter();
            effects.extend(answers.map(|c| Effect::Answer { connection: *c, answer: answer.clone() }));
            false
        });
        self.note_pause(now, dictionary);
        self.wish = self.wish.filter(|wish| dictionary.would_pause(*wish));
        if self.wish.is_none() {
            let lines = vec![dictionary.pause_words().to_owned()];
            self.replies.extend(self.wishers.drain(..).map(|asker| (asker, Ok(lines.clone()))));
        }
        self.drained.note(now, dictionary);
        // Wait for the proposal in flight: it may carry a change that an operator has since reversed.
        if is_idle {
            self.replies.extend(self.wishes.settle(dictionary));
            self.replies.extend(self.settings.settle(dictionary));
            self.replies.extend(self.scripts.settle(dictionary));
            self.replies.extend(self.config.settle(dictionary));
            self.replies.extend(self.users.settle(dictionary));
        }
        for (node, Drop { askers, alone }) in self.drops.extract_if(.., |node, _| !dictionary.roster.contains_key(node))
        {
            let mut lines = vec![format!("node {node} is off the roster")];
            if !alone.is_empty() {
                let ranges = in_words(&alone);
                lines.push(format!(
                    "it was the only replica of {ranges}; they are recovered from an archive or a former replica, if there is one"
                ));
            }
            self.replies.extend(askers.into_iter().map(|asker| (asker, Ok(lines.clone()))));
        }
    }

    /// Gives all waiting join requests this answer and forgets them.
    pub fn close(&mut self, answer: &JoinAnswer, effects: &mut Vec<Effect>) {
        let visitors = std::mem::take(&mut self.visitors);
        for connection in visitors.into_values().flat_map(|visitor| visitor.connections) {
            effects.push(Effect::Answer { connection, answer: answer.clone() });
        }
    }

    /// The next roster command, if any. Deaths come first, because ranges wait for them.
    pub fn next(&self, now: Instant, dictionary: &Dictionary, watch: &Watch) -> Option<Command> {
        bury_expired(dictionary, watch)
            .or_else(|| self.next_drop(now, dictionary, watch))
            .or_else(|| stand(dictionary, watch, Standing::Suspect))
            .or_else(|| self.peer_key.filter(|_| dictionary.lacks_peer_key()).map(Command::SetPeerKey))
            .or_else(|| self.wish.map(Command::Pause))
            .or_else(|| self.brief.filter(|(_, end)| now >= *end).map(|_| Command::Pause(None)))
            .or_else(|| self.wishes.next(dictionary))
            .or_else(|| self.settings.next(dictionary))
            .or_else(|| self.admit(now, dictionary, watch))
            .or_else(|| stand(dictionary, watch, Standing::Up))
            .or_else(|| stand(dictionary, watch, Standing::Draining))
            .or_else(|| remove_absent(now, dictionary, watch))
            .or_else(|| remove_replaced(dictionary, watch))
            .or_else(|| self.drained.next(now, dictionary))
            .or_else(|| self.raise_feature_level(dictionary))
            .or_else(|| self.users.next(dictionary))
            .or_else(|| self.config.next(dictionary))
            .or_else(|| self.scripts.next(dictionary))
    }

    /// A node that waits for admission may run an older build, so the level waits until it is on the roster.
    fn raise_feature_level(&self, dictionary: &Dictionary) -> Option<Command> {
        dictionary.next_feature_level().filter(|_| self.visitors.is_empty()).map(Command::RaiseFeatureLevel)
    }

    /// A drop is the operator's assertion that the process has exited: the incarnation is declared dead, then the node is removed.
    /// A node that is only partitioned may still serve ranges of which it is the sole replica, so the drop waits until its lease ends.
    fn next_drop(&self, now: Instant, dictionary: &Dictionary, watch: &Watch) -> Option<Command> {
        let timing = &dictionary.settings.timing;
        let has_lease = |member: &Member| {
            !watch.has_ended(member.node.id, member.node.incarnation)
                && watch.absent_for(now, member) < timing.giver(timing.sole_lease())
        };
        let may_go =
            |member: &&Member| member.is_over() || self.drops[&member.node.id].alone.is_empty() || !has_lease(member);
        let member = self.drops.keys().filter_map(|node| dictionary.member(*node)).find(may_go)?;
        let node = member.node.id;
        let cause = Cause::Dropped(node);
        Some(if member.is_over() {
            Command::Remove { node, cause }
        } else {
            Command::Bury { node, incarnation: member.node.incarnation, cause }
        })
    }

    fn admit(&self, now: Instant, dictionary: &Dictionary, watch: &Watch) -> Option<Command> {
        let patience = dictionary.settings.timing.failure_timeout * 2;
        let may_come = |visitor: &&Visitor| {
            let candidate = &visitor.candidate;
            let recent = now.since(visitor.last) < VISIT.max(patience);
            recent && !dictionary.shows(candidate) && !lives_twice(candidate, dictionary, watch)
        };
        let visitors = self.visitors.values().filter(may_come);
        let first = visitors.min_by_key(|visitor| (visitor.since, visitor.candidate.id))?;
        Some(Command::Admit(first.candidate.clone()))
    }

    /// The admissions, drops and drains in progress, one line each.
    pub fn doing(&self, dictionary: &Dictionary) -> Vec<String> {
        let admitting = self.visitors.values().filter(|visitor| !dictionary.shows(&visitor.candidate));
        let admitting = admitting.map(|visitor| format!("{} is being admitted", visitor.candidate.name));
        let dropping = self.drops.keys().map(|node| format!("{} is being dropped", dictionary.name_of(*node)));
        let leaving = dictionary.roster.values().filter(|member| member.drains);
        let leaving = leaving.map(|member| drain::words(dictionary, member.node.id));
        admitting.chain(dropping).chain(leaving).collect()
    }
}

/// Whether the incarnation on the roster is still reachable, which means that the candidate is a second process with the same id.
/// After a quick restart this holds only briefly, until the old incarnation is suspected.
fn lives_twice(candidate: &Candidate, dictionary: &Dictionary, watch: &Watch) -> bool {
    dictionary.member(candidate.id).is_some_and(|member| {
        let listed = member.node.incarnation;
        listed < candidate.incarnation && !member.is_over() && watch.has_heard(candidate.id, listed)
    })
}

/// Declares an incarnation dead after a long silence (G24), but only if ranges depend on it. Otherwise it may still return.
fn bury_expired(dictionary: &Dictionary, watch: &Watch) -> Option<Command> {
    dictionary.settings.give_up_after()?;
    let counts = |member: &&Member| {
        let (node, life) = (member.node.id, member.node.incarnation);
        !member.is_over() && watch.has_expired(node, life) && is_waited_for(dictionary, node, life)
    };
    let member = dictionary.roster.values().find(counts)?;
    let node = member.node.id;
    Some(Command::Bury { node, incarnation: member.node.incarnation, cause: Cause::Expired(node) })
}

/// Whether ranges may depend on an incarnation: a chain lists it, or it has a former copy of a range whose replicas are all dead.
pub(super) fn is_waited_for(dictionary: &Dictionary, node: NodeId, life: Incarnation) -> bool {
    let keeps_copy = |chain: &Chain| {
        chain.former.iter().any(|copy| copy.node == node && copy.incarnation == life)
            && chain.serving().all(|holder| dictionary.is_dead(holder.node, holder.incarnation))
    };
    dictionary.lists(node, life) || dictionary.chains.iter().any(|chain| keeps_copy(chain))
}

/// The command that sets a node's status to `to`, if the failure detector calls for that and the roster differs.
fn stand(dictionary: &Dictionary, watch: &Watch, to: Standing) -> Option<Command> {
    dictionary.roster.values().filter(|member| !member.is_over()).find_map(|member| {
        let (standing, evidence) = watch.standing(member)?;
        (standing == to && member.standing != standing).then(|| Command::Stand {
            node: member.node.id,
            incarnation: member.node.incarnation,
            standing,
            evidence: evidence.into(),
        })
    })
}

/// Removes a node that has been absent for longer than `node_expiry`.
fn remove_absent(now: Instant, dictionary: &Dictionary, watch: &Watch) -> Option<Command> {
    let has_expired = |member: &&Member| {
        watch.absent_for(now, member) >= dictionary.settings.node_expiry && is_expendable(member, dictionary, watch)
    };
    let node = dictionary.roster.values().find(has_expired)?.node.id;
    Some(Command::Remove { node, cause: Cause::Expired(node) })
}

/// Removes a silent node whose name and address a new node has taken. Its disk may only have been unmounted, so it stays until every
/// range is fully replicated without it.
fn remove_replaced(dictionary: &Dictionary, watch: &Watch) -> Option<Command> {
    let is_heard = |member: &Member| watch.has_heard(member.node.id, member.node.incarnation);
    let is_replaced = |member: &&Member| {
        member.standing == Standing::Suspect
            && !is_heard(member)
            && dictionary.successor(member).is_some_and(is_heard)
            && is_expendable(member, dictionary, watch)
            && is_fully_replicated(dictionary, watch)
    };
    let node = dictionary.roster.values().find(is_replaced)?.node.id;
    Some(Command::Remove { node, cause: Cause::Restarted(node) })
}

/// Whether every range has as many reachable replicas as the reachable drones allow.
fn is_fully_replicated(dictionary: &Dictionary, watch: &Watch) -> bool {
    let drones = dictionary.drones().filter(|member| watch.can_be_given(dictionary, member)).count();
    let wanted = usize::from(dictionary.settings.factor).min(drones);
    let replicas = |chain: &Chain| chain.serving().filter(|holder| watch.hears_holder(dictionary, holder)).count();
    dictionary.chains.iter().all(|chain| replicas(chain) >= wanted)
}

/// Whether an absent node is really silent, and no range waits for its memory or its archive.
fn is_expendable(member: &Member, dictionary: &Dictionary, watch: &Watch) -> bool {
    let (node, life) = (member.node.id, member.node.incarnation);
    // Any drone can read what the node wrote to a shared archive.
    let is_unshared = !member.node.shares;
    let holds = dictionary.lists(node, life) || is_unshared && is_waited_for(dictionary, node, life);
    let has_needed_archive = is_unshared && member.node.archives && is_awaited(dictionary, node);
    !watch.ails(member) && !has_needed_archive && (member.is_over() || !holds)
}

/// Whether a range whose replicas are all dead needs this node's archive. The node then stays on the roster until it is dropped.
fn is_awaited(dictionary: &Dictionary, node: NodeId) -> bool {
    let is_over = |holder: &Holder| dictionary.is_dead(holder.node, holder.incarnation);
    let awaits = |chain: &Chain| chain.serving().any(|holder| holder.node == node) && chain.serving().all(is_over);
    dictionary.chains.iter().any(|chain| awaits(chain))
}

/// Checks that an operator may drop a node. Returns false if it is already off the roster. `dropped` are the other pending drops.
fn may_drop(
    node: NodeId,
    dropped: &[NodeId],
    dictionary: &Dictionary,
    watch: &Watch,
    me: NodeId,
) -> Result<bool, String> {
    let Some(member) = dictionary.member(node) else {
        return match dictionary.gone.contains_key(&node) {
            true => Ok(false),
            false => Err(format!("no node {node} is on the roster")),
        };
    };
    let name = &member.node.name;
    if node == me {
        return Err(format!("{name} is the commander; make it step down and stop its process, then drop it"));
    }
    if dictionary.roster.len() == 1 {
        return Err(format!("{name} is the last node of the mesh"));
    }
    if !watch.hears(dictionary, node, member.node.incarnation) {
        return Ok(true);
    }
    let alone = only_holder_of(node, dropped, dictionary);
    if alone.is_empty() {
        return Ok(true);
    }
    let ranges = in_words(&alone);
    Err(format!("{name} is alive and the only replica of {ranges}; stop its process first, then drop it"))
}

/// Formats the number of ranges and the first few ids.
fn in_words(ranges: &[RangeId]) -> String {
    let shown: Vec<String> = ranges.iter().take(5).map(ToString::to_string).collect();
    let more = if ranges.len() > shown.len() { ", ..." } else { "" };
    format!("{} ranges ({}{more})", ranges.len(), shown.join(", "))
}

/// The ranges that only this node serves once the `dropped` nodes are gone, and those that wait for its archive.
fn only_holder_of(node: NodeId, dropped: &[NodeId], dictionary: &Dictionary) -> Vec<RangeId> {
    let keeps = dictionary.member(node).is_some_and(|member| member.node.archives && !member.node.shares);
    let is_over =
        |holder: &Holder| dictionary.is_dead(holder.node, holder.incarnation) || dropped.contains(&holder.node);
    let alone = |chain: &Chain| {
        let mut alive = chain.serving().filter(|holder| !is_over(holder));
        match alive.next() {
            Some(holder) => holder.node == node && alive.next().is_none(),
            None => keeps && chain.serving().any(|holder| holder.node == node),
        }
    };
    dictionary.ranges().filter(|(_, chain)| alone(chain)).map(|(range, _)| range).collect()
}
