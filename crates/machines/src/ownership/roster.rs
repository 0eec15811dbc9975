//! Nodes: who asks to be admitted, who stands how, who is buried, who leaves the roster.
//!
//! One command at a time, always derived from what is agreed and what is seen now: so a queue of any length is worked off
//! in order, and the next commander goes on with it, because whoever was not served asks again.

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

/// For how long one who asks to join is kept before it is told to ask again.
const VISIT: Duration = Duration::from_secs(2);

/// How many may wait to be admitted at once. More are told to ask again.
const VISITORS: usize = 64;

/// Who waits for what.
#[derive(Debug, Default)]
pub(super) struct Desk {
    visitors: BTreeMap<NodeId, Visitor>,
    drops: BTreeMap<NodeId, Drop>,
    wishes: Wishes,
    settings: Settings,
    scripts: ScriptOrders,
    config: ConfigOrders,
    users: UserOrders,
    drained: Drained,
    /// Whether clients' writes shall be paused, where that is not so yet; and who waits to hear how it stands.
    wish: Option<Option<Pause>>,
    wishers: Vec<Asker>,
    /// A pause that ends by itself, and when it does.
    brief: Option<(Pause, Instant)>,
    replies: Vec<Reply>,
    /// The latest askings that must be done once only.
    done: Vec<Asker>,
    /// The committed level at the last review.
    feature_level: Option<FeatureLevel>,
    /// The key to store if the mesh has none.
    pub peer_key: Option<PeerKey>,
}

/// Who gave an order, and its name for it.
pub(super) type Asker = (NodeId, u64);

/// What became of an order.
pub(super) type Reply = (Asker, Result<Vec<String>, String>);

/// A node that an operator drops.
#[derive(Debug)]
struct Drop {
    askers: Vec<Asker>,
    /// What nobody but it served when that was first asked for.
    alone: Vec<RangeId>,
}

#[derive(Debug)]
struct Visitor {
    candidate: Candidate,
    connections: Vec<u64>,
    since: Instant,
    /// It presented itself, or asked, last at.
    last: Instant,
}

impl Desk {
    /// A node presents itself, or asks in a connection to be admitted.
    pub fn visit(&mut self, now: Instant, candidate: Candidate, connection: Option<u64>) {
        let known = self.visitors.get(&candidate.id);
        // Of two lives that present themselves the later counts.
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

    /// Whether one more who asks in a connection can be kept waiting.
    pub fn has_room(&self) -> bool {
        self.visitors.len() < VISITORS
    }

    /// An operator drops a node. Answered by [`Desk::take_replies`].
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

    /// An operator wants something of a node. Answered by [`Desk::take_replies`].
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

    /// An operator pauses clients' writes, or lets them go on. The last word counts; an old one that comes again does not.
    pub fn wish(&mut self, asker: Asker, pause: Option<Pause>) {
        // One that ends by itself does not take the place of one that is to last.
        let is_less = |stands: Pause| stands.for_ms.is_none() && pause.is_some_and(|pause| pause.for_ms.is_some());
        if self.is_first_asking(asker) && !self.wish.flatten().is_some_and(is_less) {
            self.wish = Some(pause);
        }
        if !self.wishers.contains(&asker) {
            self.wishers.push(asker);
        }
    }

    /// Clients' writes go on if they were paused for a while, rather than until an operator says so.
    pub fn go_on(&mut self, asker: Asker, dictionary: &Dictionary) {
        let stands = self.wish.unwrap_or(dictionary.paused);
        if stands.is_none_or(|pause| pause.for_ms.is_some()) {
            self.wish(asker, None);
        } else {
            self.reply(asker, Ok(vec![dictionary.pause_words().to_owned()]));
        }
    }

    /// How long a pause lasts is counted from when this commander first knows of it.
    fn note_pause(&mut self, now: Instant, dictionary: &Dictionary) {
        let known = self.brief.take();
        let brief = dictionary.paused.and_then(|pause| Some((pause, Duration::from_millis(pause.for_ms?))));
        self.brief = brief.map(|(pause, span)| match known {
            Some((before, end)) if before == pause => (pause, end),
            _ => (pause, now + span),
        });
    }

    /// Whether an order that must not be done twice comes for the first time.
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

    /// Answers whoever can be answered by now.
    /// `is_idle`: nothing about nodes is on its way into the log.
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
        // What an operator has taken back may be on its way.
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

    /// The reign is over: everybody is told to ask again.
    pub fn close(&mut self, answer: &JoinAnswer, effects: &mut Vec<Effect>) {
        let visitors = std::mem::take(&mut self.visitors);
        for connection in visitors.into_values().flat_map(|visitor| visitor.connections) {
            effects.push(Effect::Answer { connection, answer: answer.clone() });
        }
    }

    /// The next command about nodes, if any is due. Deaths first: ranges wait for them.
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

    /// The operator vouches that the process has ended: first its life is over, then it leaves. Should it merely be cut off, it may
    /// answer for ranges that it alone serves until its lease has ended: so long they are given to nobody else.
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

    /// What is under way, for people.
    pub fn doing(&self, dictionary: &Dictionary) -> Vec<String> {
        let admitting = self.visitors.values().filter(|visitor| !dictionary.shows(&visitor.candidate));
        let admitting = admitting.map(|visitor| format!("{} is being admitted", visitor.candidate.name));
        let dropping = self.drops.keys().map(|node| format!("{} is being dropped", dictionary.name_of(*node)));
        let leaving = dictionary.roster.values().filter(|member| member.drains);
        let leaving = leaving.map(|member| drain::words(dictionary, member.node.id));
        admitting.chain(dropping).chain(leaving).collect()
    }
}

/// Whether the life on the roster is heard at this moment, so that the one that asks must be another process with the same
/// identity. A node that was only quick to start again is heard in its former life no more, soon enough.
fn lives_twice(candidate: &Candidate, dictionary: &Dictionary, watch: &Watch) -> bool {
    dictionary.member(candidate.id).is_some_and(|member| {
        let listed = member.node.incarnation;
        listed < candidate.incarnation && !member.is_over() && watch.has_heard(candidate.id, listed)
    })
}

/// G24. A life that was silent too long is buried where it still counts for something; elsewhere it may come back.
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

/// Whether ranges may wait for this life: it is a member of them, or keeps a copy where all who serve have ended.
pub(super) fn is_waited_for(dictionary: &Dictionary, node: NodeId, life: Incarnation) -> bool {
    let keeps_copy = |chain: &Chain| {
        chain.former.iter().any(|copy| copy.node == node && copy.incarnation == life)
            && chain.serving().all(|holder| dictionary.is_dead(holder.node, holder.incarnation))
    };
    dictionary.lists(node, life) || dictionary.chains.iter().any(|chain| keeps_copy(chain))
}

/// A node that should stand otherwise, by what is seen of it.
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

/// Whether a range that nobody serves any more waits for this node's archive: then it stays on the roster until an operator drops it.
fn is_awaited(dictionary: &Dictionary, node: NodeId) -> bool {
    let is_over = |holder: &Holder| dictionary.is_dead(holder.node, holder.incarnation);
    let awaits = |chain: &Chain| chain.serving().any(|holder| holder.node == node) && chain.serving().all(is_over);
    dictionary.chains.iter().any(|chain| awaits(chain))
}

/// Whether an operator's word that a node has ended can be taken; false if it is off the roster already. `dropped`: others that are about
/// to leave it.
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

/// How many ranges these are, and the first of them.
fn in_words(ranges: &[RangeId]) -> String {
    let shown: Vec<String> = ranges.iter().take(5).map(ToString::to_string).collect();
    let more = if ranges.len() > shown.len() { ", ..." } else { "" };
    format!("{} ranges ({}{more})", ranges.len(), shown.join(", "))
}

/// The ranges that nobody but this node serves, once these are gone, or that wait for what its archive has.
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
