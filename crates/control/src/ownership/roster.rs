//! The commander's decisions about nodes: admissions, status changes, deaths and removals. Also queues operators' requests
//! (*orders*).
//!
//! Commands are proposed one at a time, each computed from the current dictionary and liveness. The queues are not replicated: nodes
//! repeat unanswered requests, so the next commander picks them up.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_acl::UserChange;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::list_ranges;
use keyval_messages::config::ConfigChange;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::node::Proposal;
use keyval_messages::ownership::{Cause, Chain, Command, Member, MemberState, NodeDescriptor, Pause, Replica};
use keyval_messages::peer::PeerKey;
use keyval_messages::scripts::ScriptChange;
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId, RangeId};

use super::Effect;
use super::config::ConfigOrders;
use super::drain::{self, Drained};
use super::liveness::Liveness;
use super::node_changes::{NodeChange, NodeChanges};
use super::scripts::ScriptOrders;
use super::settings::{Change, SettingOrders};
use super::users::UserOrders;

/// The minimum time that a join request waits before the node is told to retry.
const JOIN_WAIT: Duration = Duration::from_secs(2);

/// The most nodes that may wait for admission. Others are told to retry.
const MAX_ADMISSIONS: usize = 64;

/// The join requests and operator requests that the commander has accepted and not yet answered.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    /// The nodes that wait to be admitted, or to have their roster entry updated.
    admissions: BTreeMap<NodeId, PendingAdmission>,
    /// The nodes that operators have asked to remove from the roster by force.
    drops: BTreeMap<NodeId, PendingDrop>,
    /// Changes to a node's drain state, vote, weight or zone.
    node_changes: NodeChanges,
    /// Changes to mesh-wide settings.
    settings: SettingOrders,
    /// Changes to scripts and function libraries.
    scripts: ScriptOrders,
    /// The pending `CONFIG SET` requests.
    config: ConfigOrders,
    /// Changes to ACL users.
    users: UserOrders,
    /// The drained nodes that await removal.
    drained: Drained,
    /// The requested pause of client writes, until it is committed. `Some(None)` resumes them.
    requested_pause: Option<Option<Pause>>,
    /// The pause and resume requests to answer once `requested_pause` is committed.
    pause_requesters: Vec<Requester>,
    /// The current pause of client writes and when it ends, if it has a timeout.
    timed_pause: Option<(Pause, Instant)>,
    /// Answers that are ready to be sent.
    replies: Vec<Reply>,
    /// The ids of the most recent operator requests that must not run twice, for detecting resent ones.
    recent_orders: Vec<Requester>,
    /// The committed feature level when requests were last answered, to detect that it has risen.
    feature_level: Option<FeatureLevel>,
    /// The key for authenticating peers, to propose if the mesh has none.
    pub peer_key: Option<PeerKey>,
    /// How much longer a drained node stays on the roster, for load balancers to notice.
    pub linger: Duration,
}

/// Identifies an operator's request: the node at which it was submitted, and that node's id for it.
pub(super) type Requester = (NodeId, u64);

/// The answer to an operator's request: the request's id, and the output lines or the error.
pub(super) type Reply = (Requester, Result<Vec<String>, String>);

/// An operator's pending request to remove a node from the roster by force.
#[derive(Debug)]
struct PendingDrop {
    requesters: Vec<Requester>,
    /// The ranges of which the dropped node was the only replica when the request first arrived.
    sole_ranges: Vec<RangeId>,
    /// The subset of `sole_ranges` that can recover from the archive of another replica, which has restarted.
    archived_ranges: Vec<RangeId>,
}

impl PendingDrop {
    fn new(node: NodeId, dropped: &[NodeId], dictionary: &Dictionary) -> Self {
        let sole_ranges = sole_replica_ranges(node, dropped, dictionary);
        let has_archive = |replica: &Replica| {
            let is_other = replica.node != node && !dropped.contains(&replica.node);
            is_other && dictionary.member(replica.node).is_some_and(|member| member.node.archives && !member.is_dead())
        };
        let archived = sole_ranges.iter().filter(|range| dictionary.chain(**range).serving().any(has_archive));
        Self { requesters: Vec::new(), archived_ranges: archived.copied().collect(), sole_ranges }
    }

    /// The reply to the operator once the dropped node is off the roster, with what became of the ranges that only it held.
    fn describe(&self, node: NodeId) -> Vec<String> {
        let mut lines = vec![format!("node {node} is off the roster")];
        if !self.archived_ranges.is_empty() {
            let ranges = list_ranges(&self.archived_ranges);
            lines.push(format!("{ranges} waited for it; they continue from the archive of another replica"));
        }
        let lost: Vec<RangeId> =
            self.sole_ranges.iter().filter(|it| !self.archived_ranges.contains(it)).copied().collect();
        if !lost.is_empty() {
            let ranges = list_ranges(&lost);
            lines.push(format!(
                "it was the only replica of {ranges}; they are recovered from an archive or a former replica, if there is one"
            ));
        }
        lines
    }
}

#[derive(Debug)]
struct PendingAdmission {
    candidate: NodeDescriptor,
    connections: Vec<u64>,
    since: Instant,
    /// When the node last announced itself or asked to join.
    last: Instant,
}

impl PendingRequests {
    /// Queues a node for admission. `connection` is set for a join request, which expects an answer there.
    pub fn queue_admission(&mut self, now: Instant, candidate: NodeDescriptor, connection: Option<u64>) {
        let known = self.admissions.get(&candidate.id);
        // Ignore the request if a newer incarnation of the same node is already waiting for admission.
        if known.is_some_and(|known| known.candidate.incarnation > candidate.incarnation) {
            return;
        }
        if known.is_none() && self.admissions.len() >= MAX_ADMISSIONS && connection.is_none() {
            return;
        }
        let same = known.is_some_and(|known| known.candidate.incarnation == candidate.incarnation);
        let admission = self.admissions.entry(candidate.id).or_insert_with(|| PendingAdmission {
            candidate: candidate.clone(),
            connections: Vec::new(),
            since: now,
            last: now,
        });
        admission.candidate = candidate;
        admission.last = now;
        admission.since = if same { admission.since } else { now };
        admission.connections.extend(connection);
    }

    /// Whether another join request can be queued.
    pub fn has_room(&self) -> bool {
        self.admissions.len() < MAX_ADMISSIONS
    }

    /// Queues an operator's request to remove a node by force. Answered by [`PendingRequests::take_replies`].
    pub fn drop_node(
        &mut self,
        requester: Requester,
        node: NodeId,
        dictionary: &Dictionary,
        liveness: &Liveness,
        me: NodeId,
    ) {
        let dropped: Vec<NodeId> = self.drops.keys().copied().filter(|other| *other != node).collect();
        match may_drop(node, &dropped, dictionary, liveness, me) {
            Ok(true) => {
                let begin = || PendingDrop::new(node, &dropped, dictionary);
                let drop = self.drops.entry(node).or_insert_with(begin);
                if !drop.requesters.contains(&requester) {
                    drop.requesters.push(requester);
                }
            }
            Ok(false) => self.reply(requester, Ok(vec![format!("node {node} is off the roster already")])),
            Err(reason) => self.reply(requester, Err(reason)),
        }
    }

    /// Queues an operator's change to a node. Answered by [`PendingRequests::take_replies`].
    pub fn change_node(
        &mut self,
        requester: Requester,
        what: (NodeId, NodeChange),
        published: &Published,
        liveness: &Liveness,
    ) {
        let is_first = self.is_new_order(requester);
        let reply = self.node_changes.receive(requester, is_first, what, published, liveness);
        self.replies.extend(reply);
    }

    /// Queues an operator's change to a mesh-wide setting. Answered by [`PendingRequests::take_replies`].
    pub fn configure(&mut self, requester: Requester, change: Change, dictionary: &Dictionary) {
        let is_first = self.is_new_order(requester);
        let reply = self.settings.receive(requester, is_first, change, dictionary);
        self.replies.extend(reply);
    }

    /// Queues a client's change to the scripts or function libraries. Answered by [`PendingRequests::take_replies`].
    pub fn change_scripts(&mut self, requester: Requester, change: Option<ScriptChange>, dictionary: &Dictionary) {
        self.replies.extend(self.scripts.receive(requester, change, dictionary));
    }

    /// Queues a client's `CONFIG SET`. Answered by [`PendingRequests::take_replies`].
    pub fn change_config(&mut self, requester: Requester, changes: Vec<ConfigChange>) {
        self.replies.extend(self.config.receive(requester, changes));
    }

    /// Queues a client's change to the ACL users; None only asks for their revision. Answered by [`PendingRequests::take_replies`].
    pub fn change_users(&mut self, requester: Requester, change: Option<UserChange>, dictionary: &Dictionary) {
        self.replies.extend(self.users.receive(requester, change, dictionary));
    }

    /// Pauses or resumes client writes. The latest request wins, and a resent earlier one has no effect.
    pub fn set_pause(&mut self, requester: Requester, pause: Option<Pause>) {
        // A timed pause does not replace an indefinite one.
        let is_weaker = |current: Pause| current.for_ms.is_none() && pause.is_some_and(|pause| pause.for_ms.is_some());
        if self.is_new_order(requester) && !self.requested_pause.flatten().is_some_and(is_weaker) {
            self.requested_pause = Some(pause);
        }
        if !self.pause_requesters.contains(&requester) {
            self.pause_requesters.push(requester);
        }
    }

    /// Resumes client writes if their pause has a timeout. An indefinite pause stays.
    pub fn end_timed_pause(&mut self, requester: Requester, dictionary: &Dictionary) {
        let current = self.requested_pause.unwrap_or(dictionary.paused);
        if current.is_none_or(|pause| pause.for_ms.is_some()) {
            self.set_pause(requester, None);
        } else {
            self.reply(requester, Ok(vec![dictionary.describe_pause().to_owned()]));
        }
    }

    /// Tracks when a timed pause of client writes ends, counting from when this commander first saw it.
    fn track_pause_timeout(&mut self, now: Instant, dictionary: &Dictionary) {
        let known = self.timed_pause.take();
        let timed_pause = dictionary.paused.and_then(|pause| Some((pause, Duration::from_millis(pause.for_ms?))));
        self.timed_pause = timed_pause.map(|(pause, span)| match known {
            Some((before, end)) if before == pause => (pause, end),
            _ => (pause, now + span),
        });
    }

    /// Records an operator's request that must not run twice. Returns false if it is a duplicate.
    pub fn is_new_order(&mut self, requester: Requester) -> bool {
        if self.recent_orders.contains(&requester) {
            return false;
        }
        self.recent_orders.push(requester);
        if self.recent_orders.len() > MAX_ADMISSIONS {
            self.recent_orders.remove(0);
        }
        true
    }

    pub fn reply(&mut self, requester: Requester, result: Result<Vec<String>, String>) {
        self.replies.push((requester, result));
    }

    pub fn take_replies(&mut self) -> Vec<Reply> {
        std::mem::take(&mut self.replies)
    }

    /// Answers the join requests and operator requests whose outcome is known. `is_idle` means that no roster proposal is in
    /// flight.
    pub fn answer(
        &mut self,
        now: Instant,
        dictionary: &Dictionary,
        liveness: &Liveness,
        is_idle: bool,
        effects: &mut Vec<Effect>,
    ) {
        let timeout = dictionary.settings.timing.failure_timeout * 2;
        let mesh = dictionary.mesh;
        let level = dictionary.feature_level();
        if self.feature_level.replace(level).is_some_and(|before| before < level) {
            // The feature level has risen since the waiting nodes passed their handshake. Make them retry, so that a new handshake
            // checks that they support it.
            self.close(&JoinAnswer::Later { mesh }, effects);
        }
        self.admissions.retain(|_, admission| {
            let answer = if dictionary.matches_roster(&admission.candidate) {
                Some(JoinAnswer::Admitted { mesh, settings: dictionary.settings.clone() })
            } else if let Err(reason) = dictionary.check_admission(&admission.candidate) {
                Some(JoinAnswer::Refused(reason))
            } else if now.since(admission.since) >= timeout && is_id_in_use(&admission.candidate, dictionary, liveness)
            {
                let id = admission.candidate.id;
                let reason =
                    format!("NodeIdInUse: node {id} is alive in another process; was a data directory copied?");
                Some(JoinAnswer::Refused(reason))
            } else {
                let waits_too_long = now.since(admission.last) >= JOIN_WAIT.max(timeout);
                waits_too_long.then_some(JoinAnswer::Later { mesh })
            };
            let Some(answer) = answer else { return true };
            let answers = admission.connections.iter();
            effects.extend(answers.map(|c| Effect::Answer { connection: *c, answer: answer.clone() }));
            false
        });
        self.track_pause_timeout(now, dictionary);
        self.requested_pause = self.requested_pause.filter(|requested_pause| dictionary.would_pause(*requested_pause));
        if self.requested_pause.is_none() {
            let lines = vec![dictionary.describe_pause().to_owned()];
            self.replies.extend(self.pause_requesters.drain(..).map(|requester| (requester, Ok(lines.clone()))));
        }
        self.drained.update(now, dictionary);
        // Answer only while no Raft proposal is in flight: it may carry a change that an operator has since reversed.
        if is_idle {
            self.replies.extend(self.node_changes.settle(dictionary));
            self.replies.extend(self.settings.settle(dictionary));
            self.replies.extend(self.scripts.settle(dictionary));
            self.replies.extend(self.config.settle(dictionary));
            self.replies.extend(self.users.settle(dictionary));
        }
        for (node, drop) in self.drops.extract_if(.., |node, _| !dictionary.roster.contains_key(node)) {
            let (lines, requesters) = (drop.describe(node), drop.requesters);
            self.replies.extend(requesters.into_iter().map(|requester| (requester, Ok(lines.clone()))));
        }
    }

    /// Gives all waiting join requests this answer and forgets them.
    pub fn close(&mut self, answer: &JoinAnswer, effects: &mut Vec<Effect>) {
        let admissions = std::mem::take(&mut self.admissions);
        for connection in admissions.into_values().flat_map(|admission| admission.connections) {
            effects.push(Effect::Answer { connection, answer: answer.clone() });
        }
    }

    /// The next Raft command to propose about nodes or settings, if any. Declaring a node dead comes first, because ranges wait for
    /// it.
    pub fn next(&self, now: Instant, dictionary: &Dictionary, liveness: &Liveness) -> Option<Proposal> {
        self.next_urgent(now, dictionary, liveness)
            .map(Proposal::from)
            .or_else(|| self.settings.next(dictionary))
            .or_else(|| self.next_routine(now, dictionary, liveness).map(Proposal::from))
    }

    fn next_urgent(&self, now: Instant, dictionary: &Dictionary, liveness: &Liveness) -> Option<Command> {
        declare_expired_dead(dictionary, liveness)
            .or_else(|| self.next_drop(now, dictionary, liveness))
            .or_else(|| next_status_change(dictionary, liveness, MemberState::Suspect))
            .or_else(|| self.peer_key.filter(|_| dictionary.lacks_peer_key()).map(Command::SetPeerKey))
            .or_else(|| self.requested_pause.map(Command::Pause))
            .or_else(|| self.timed_pause.filter(|(_, end)| now >= *end).map(|_| Command::Pause(None)))
            .or_else(|| self.node_changes.next(dictionary))
    }

    fn next_routine(&self, now: Instant, dictionary: &Dictionary, liveness: &Liveness) -> Option<Command> {
        self.admit(now, dictionary, liveness)
            .or_else(|| next_status_change(dictionary, liveness, MemberState::Up))
            .or_else(|| next_status_change(dictionary, liveness, MemberState::Draining))
            .or_else(|| remove_absent(now, dictionary, liveness))
            .or_else(|| remove_stopped(now, dictionary, liveness))
            .or_else(|| remove_replaced(dictionary, liveness))
            .or_else(|| self.drained.next(now, dictionary, liveness, self.linger))
            .or_else(|| self.raise_feature_level(dictionary))
            .or_else(|| self.users.next(dictionary))
            .or_else(|| self.config.next(dictionary))
            .or_else(|| self.scripts.next(dictionary))
    }

    /// The command that raises the feature level, if all nodes are ready. A node that waits for admission may run an older build,
    /// so the level does not rise until it is on the roster.
    fn raise_feature_level(&self, dictionary: &Dictionary) -> Option<Command> {
        dictionary.next_feature_level().filter(|_| self.admissions.is_empty()).map(Command::RaiseFeatureLevel)
    }

    /// The next command for a node that an operator has dropped, asserting that its process has exited: the incarnation is declared
    /// dead, then the node is removed. A node that is only partitioned may still serve ranges of which it is the sole replica, so
    /// this waits until the lease that the commander granted it has expired.
    fn next_drop(&self, now: Instant, dictionary: &Dictionary, liveness: &Liveness) -> Option<Command> {
        let timing = &dictionary.settings.timing;
        let has_lease = |member: &Member| {
            !liveness.has_exited(member.node.id, member.node.incarnation)
                && liveness.absent_for(now, member) < timing.for_grantor(timing.sole_lease())
        };
        let may_go = |member: &&Member| {
            member.is_dead() || self.drops[&member.node.id].sole_ranges.is_empty() || !has_lease(member)
        };
        let member = self.drops.keys().filter_map(|node| dictionary.member(*node)).find(may_go)?;
        let node = member.node.id;
        let cause = Cause::Dropped(node);
        Some(if member.is_dead() {
            Command::Remove { node, cause }
        } else {
            Command::Bury { node, incarnation: member.node.incarnation, cause }
        })
    }

    fn admit(&self, now: Instant, dictionary: &Dictionary, liveness: &Liveness) -> Option<Command> {
        let timeout = dictionary.settings.timing.failure_timeout * 2;
        let may_come = |admission: &&PendingAdmission| {
            let candidate = &admission.candidate;
            let recent = now.since(admission.last) < JOIN_WAIT.max(timeout);
            recent && !dictionary.matches_roster(candidate) && !is_id_in_use(candidate, dictionary, liveness)
        };
        let admissions = self.admissions.values().filter(may_come);
        let first = admissions.min_by_key(|admission| (admission.since, admission.candidate.id))?;
        Some(Command::Admit(first.candidate.clone()))
    }

    /// The admissions, drops and drains in progress, one line each.
    pub fn activity(&self, dictionary: &Dictionary) -> Vec<String> {
        let admitting = self.admissions.values().filter(|admission| !dictionary.matches_roster(&admission.candidate));
        let admitting = admitting.map(|admission| format!("{} is being admitted", admission.candidate.name));
        let dropping = self.drops.keys().map(|node| format!("{} is being dropped", dictionary.name_of(*node)));
        let leaving = dictionary.roster.values().filter(|member| member.drains);
        let leaving = leaving.map(|member| drain::describe_progress(dictionary, member.node.id));
        admitting.chain(dropping).chain(leaving).collect()
    }
}

/// Whether the incarnation on the roster is still reachable, which means that the candidate is a second process with the same id.
/// After a quick restart this holds only briefly, until the old incarnation is suspected.
fn is_id_in_use(candidate: &NodeDescriptor, dictionary: &Dictionary, liveness: &Liveness) -> bool {
    dictionary.member(candidate.id).is_some_and(|member| {
        let listed = member.node.incarnation;
        listed < candidate.incarnation && !member.is_dead() && liveness.is_confirmed_alive(candidate.id, listed)
    })
}

/// Declares an incarnation dead after a long silence (guard G24 in docs/internals/protocol.md), but only if ranges depend on it. Otherwise it
/// may still return. The verdict outlasts a change of the settings, because the commander grants that incarnation no further lease.
fn declare_expired_dead(dictionary: &Dictionary, liveness: &Liveness) -> Option<Command> {
    let counts = |member: &&Member| {
        let (node, incarnation) = (member.node.id, member.node.incarnation);
        !member.is_dead()
            && liveness.has_expired(node, incarnation)
            && is_needed_by_ranges(dictionary, node, incarnation)
    };
    let member = dictionary.roster.values().find(counts)?;
    let node = member.node.id;
    Some(Command::Bury { node, incarnation: member.node.incarnation, cause: Cause::Expired(node) })
}

/// Whether ranges may depend on an incarnation: a chain lists it, or it has a former copy of a range whose replicas are all dead.
pub(super) fn is_needed_by_ranges(dictionary: &Dictionary, node: NodeId, incarnation: Incarnation) -> bool {
    let keeps_copy = |chain: &Chain| {
        chain.former.iter().any(|copy| copy.node == node && copy.incarnation == incarnation)
            && chain.serving().all(|replica| dictionary.is_dead(replica.node, replica.incarnation))
    };
    dictionary.is_in_any_chain(node, incarnation) || dictionary.chains.iter().any(|chain| keeps_copy(chain))
}

/// The command that sets a node's status to `to`, if the failure detector calls for that and the roster differs.
fn next_status_change(dictionary: &Dictionary, liveness: &Liveness, to: MemberState) -> Option<Command> {
    dictionary.roster.values().filter(|member| !member.is_dead()).find_map(|member| {
        let (standing, evidence) = liveness.standing(dictionary, member)?;
        (standing == to && member.standing != standing).then(|| Command::Stand {
            node: member.node.id,
            incarnation: member.node.incarnation,
            standing,
            evidence,
        })
    })
}

/// Removes a node that has been absent for longer than `node_expiry`.
fn remove_absent(now: Instant, dictionary: &Dictionary, liveness: &Liveness) -> Option<Command> {
    let has_expired = |member: &&Member| {
        liveness.absent_for(now, member) >= dictionary.settings.node_expiry
            && is_expendable(member, dictionary, liveness)
    };
    let node = dictionary.roster.values().find(has_expired)?.node.id;
    Some(Command::Remove { node, cause: Cause::Expired(node) })
}

/// Removes a node that has not returned from a planned stop, once every range has its replicas
/// without it.
fn remove_stopped(now: Instant, dictionary: &Dictionary, liveness: &Liveness) -> Option<Command> {
    let is_gone = |node: &NodeId| {
        let member = &dictionary.roster[node];
        liveness.has_left_for_good(now, dictionary, member)
            && is_expendable(member, dictionary, liveness)
            && is_fully_replicated(dictionary, liveness)
    };
    let node = dictionary.stopping_nodes().find(is_gone)?;
    Some(Command::Remove { node, cause: Cause::Expired(node) })
}

/// Removes a silent node whose name and address a new node has taken. Its disk may only have been unmounted, so it stays until every
/// range is fully replicated without it.
fn remove_replaced(dictionary: &Dictionary, liveness: &Liveness) -> Option<Command> {
    let is_alive = |member: &Member| liveness.is_confirmed_alive(member.node.id, member.node.incarnation);
    let is_replaced = |member: &&Member| {
        member.standing == MemberState::Suspect
            && !is_alive(member)
            && dictionary.successor(member).is_some_and(is_alive)
            && is_expendable(member, dictionary, liveness)
            && is_fully_replicated(dictionary, liveness)
    };
    let node = dictionary.roster.values().find(is_replaced)?.node.id;
    Some(Command::Remove { node, cause: Cause::Restarted(node) })
}

/// Whether every range has as many reachable replicas as the reachable drones allow.
fn is_fully_replicated(dictionary: &Dictionary, liveness: &Liveness) -> bool {
    let drones = dictionary.drones().filter(|member| liveness.can_take_ranges(dictionary, member)).count();
    let wanted = usize::from(dictionary.settings.factor).min(drones);
    let replicas =
        |chain: &Chain| chain.serving().filter(|replica| liveness.is_replica_reachable(dictionary, replica)).count();
    dictionary.chains.iter().all(|chain| replicas(chain) >= wanted)
}

/// Whether an absent node may be removed: it sends no heartbeats at all, and no range waits for the data in its memory or its
/// archive.
fn is_expendable(member: &Member, dictionary: &Dictionary, liveness: &Liveness) -> bool {
    let (node, incarnation) = (member.node.id, member.node.incarnation);
    // A node with a shared archive is not needed for recovery, because any drone can read what it wrote there.
    let is_unshared = !member.node.shares;
    let holds = dictionary.is_in_any_chain(node, incarnation)
        || is_unshared && is_needed_by_ranges(dictionary, node, incarnation);
    let has_needed_archive = is_unshared && member.node.archives && is_awaited(dictionary, node);
    !liveness.is_suspect_but_reachable(member) && !has_needed_archive && (member.is_dead() || !holds)
}

/// Whether a range whose replicas are all dead needs this node's archive. The node then stays on the roster until it is dropped.
fn is_awaited(dictionary: &Dictionary, node: NodeId) -> bool {
    let is_over = |replica: &Replica| dictionary.is_dead(replica.node, replica.incarnation);
    let awaits = |chain: &Chain| chain.serving().any(|replica| replica.node == node) && chain.serving().all(is_over);
    dictionary.chains.iter().any(|chain| awaits(chain))
}

/// Checks that an operator may drop a node. Returns false if it is already off the roster. `dropped` are the other pending drops.
fn may_drop(
    node: NodeId,
    dropped: &[NodeId],
    dictionary: &Dictionary,
    liveness: &Liveness,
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
    if !liveness.is_reachable(dictionary, node, member.node.incarnation) {
        return Ok(true);
    }
    let sole_ranges = sole_replica_ranges(node, dropped, dictionary);
    if sole_ranges.is_empty() {
        return Ok(true);
    }
    if !liveness.is_confirmed_alive(node, member.node.incarnation) {
        return Err(format!(
            "the commander is new and does not know yet whether {name} is alive; try again in a moment"
        ));
    }
    let ranges = list_ranges(&sole_ranges);
    Err(format!("{name} is alive and the only replica of {ranges}; stop its process first, then drop it"))
}

/// The ranges that only this node serves once the `dropped` nodes are gone, and those that wait for its archive.
fn sole_replica_ranges(node: NodeId, dropped: &[NodeId], dictionary: &Dictionary) -> Vec<RangeId> {
    let keeps = dictionary.member(node).is_some_and(|member| member.node.archives && !member.node.shares);
    let is_over =
        |replica: &Replica| dictionary.is_dead(replica.node, replica.incarnation) || dropped.contains(&replica.node);
    let sole_ranges = |chain: &Chain| {
        let mut alive = chain.serving().filter(|replica| !is_over(replica));
        match alive.next() {
            Some(replica) => replica.node == node && alive.next().is_none(),
            None => keeps && chain.serving().any(|replica| replica.node == node),
        }
    };
    dictionary.ranges().filter(|(_, chain)| sole_ranges(chain)).map(|(range, _)| range).collect()
}
