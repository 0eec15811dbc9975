//! The `Ownership` state machine: manages the roster and decides which drones replicate each range.
//!
//! On every node, it announces the node to the commander until the roster entry is up to date, forwards operators' requests
//! (*orders*) to the commander, and relays the commander's queries to the local stores.
//!
//! On the commander, it is a reconciliation loop. It compares the dictionary with the failure detector's reports and with the
//! placement plan, and proposes the next step for each node and range. The design follows the configuration manager of PacificA
//! (Microsoft, 2008), except that a primary cannot report a failure: only the commander's own failure detector counts.
//!
//! - The commander persists no progress. It derives each step from the dictionary and from reports that replicas repeat every
//!   heartbeat, so a new commander resumes any repair or move (docs/internals/protocol.md, "Chains").
//! - Placement plans ranges, and the steps change shards. Every exchange with a store names a
//!   shard by its id, its lowest range.
//! - At most one roster proposal, one chain proposal and one split or merge are in flight.
//! - A serving replica is dropped only after a remaining one has vouched for the range, that is, confirmed that it serves the range
//!   in the current epoch (guard G19).
//! - A live head hands over only after it has parked, that is, stopped executing requests and finished its pending writes (guard G20).
//!
//! | modules | job |
//! |---|---|
//! | `leader`, `proposals`, `pacing` | the commander's loop, its proposals in flight, and the rate limit on moves |
//! | `plan`, `homes`, `head_sharing`, `avoidance` | the target replicas of each range |
//! | `fitness`, `leadership` | the verdict on each node and link, and when another voter should command |
//! | `layout`, `allowed_regroups` | the target of each shard, and which split or merge when |
//! | `forecast`, `room` | what follows from the nodes' loads: when to spread, and which repairs fit |
//! | `steps`, `settled` | the next step for one shard, and a cache of the shards that need none |
//! | `regrouping`, `shard_messages` | a split or merge, on the commander and at the heads |
//! | `liveness`, `reports` | what the failure detector and the replicas have reported |
//! | `roster`, `node_changes`, `drain`, `restarts` | admission, removal, drains and planned restarts of nodes |
//! | `forwarding`, `orders` | sending orders to the commander, and dispatching them there |
//! | `settings`, `config`, `scripts`, `users`, `databases` | other changes of the dictionary |
//! | `lease_terms` | ending a change of the failure timeout or of giving up replicas |
//! | `verify` | comparing the replicas of ranges, on any node |
//!
//! Failure detection is in `heartbeat`, the placement algorithm in `placement`, the effect of each command in `dictionary`, and
//! replication in `keyval_replication`.

mod allowed_regroups;
mod avoidance;
mod config;
mod contract;
mod databases;
mod drain;
mod fitness;
mod forecast;
mod forwarding;
mod head_sharing;
mod homes;
mod layout;
mod leader;
mod leadership;
mod lease_terms;
mod liveness;
mod node_changes;
mod orders;
mod pacing;
mod pending_steps;
mod plan;
mod progress;
mod proposals;
mod regrouping;
mod reports;
mod restarts;
mod room;
mod roster;
mod scripts;
mod settings;
mod settled;
mod shard_messages;
mod slots;
mod steps;
#[cfg(test)]
pub(crate) mod tests;
mod users;
mod verify;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use keyval_dictionary::Adoption;
use keyval_dictionary::Published;
use keyval_messages::chain::ReplicaDigest;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::joining::JoinAnswer;
use keyval_messages::node::{CommanderMessage, HealthProblem, MeshOrder, ShardMessage};
use keyval_messages::ownership::{CopyHealth, NodeDescriptor, Order, OwnershipMessage};
use keyval_messages::peer::PeerKey;
use keyval_types::Machine;
use keyval_types::{Epoch, Instant, MeshId, NodeId, Now, RangeId, ShardId, Stamp, Term};

pub use contract::{Effect, Input, OrderError};
pub(crate) use drain::describe_moves;
use fitness::Examiner;
use forecast::{Forecaster, LoadReports};
use forwarding::OrderForwarder;
pub(crate) use layout::needs_regroup;
use leader::LeaderState;
use lease_terms::AdoptionReporter;
use liveness::FailureReport;
pub(crate) use orders::may_step_down;
use pacing::Pacer;
pub(crate) use plan::{current_replicas, place};
use reports::NodeIncarnation;
pub use settings::CHANGEABLE;
use shard_messages::ShardRelay;
use verify::Verifications;

/// The most queries from commanders that are remembered so that the stores' replies can be relayed.
const MAX_RELAYED_QUERIES: usize = 256;

/// The state machine that manages the roster and decides which drones replicate each range. Each node has one.
#[derive(Debug)]
pub struct Ownership {
    /// The details of this node that it announces to the commander for its roster entry.
    me: NodeDescriptor,
    /// The mesh that this node belongs to, once known.
    mesh: Option<MeshId>,
    /// Adds jitter to the times at which this node announces itself to the commander.
    rng: ChaCha8Rng,
    /// The latest dictionary, term and commander that this node has adopted.
    published: Option<Arc<Published>>,
    /// This node must announce itself to the commander: its roster entry is missing or outdated, and it may be admitted. Cached per
    /// dictionary version.
    needs_announce: bool,
    /// The last id given to a proposal, query or operator request. Starts at random, to avoid the ids of earlier incarnations.
    last_id: u64,
    /// Present while this node is the commander.
    leader: Option<LeaderState>,
    /// The rate limiter for range moves in its initial state. Each term as commander starts with a copy of it.
    pacer: Pacer,
    /// The key for authenticating peers that this node proposes as commander if the mesh has none.
    peer_key: Option<PeerKey>,
    /// `node.linger`, which applies to drained nodes while this node is the commander.
    linger: Duration,
    /// The longest probation that this node imposes as commander, in failure timeouts.
    max_probation: u32,
    /// The operator requests submitted at this node that the commander has not answered yet.
    forwarder: OrderForwarder,
    /// Replica comparisons requested at this node.
    verifications: Verifications,
    /// Queries that were passed to the local stores, by local id: the commander that asked, and its id for the query.
    relayed_queries: BTreeMap<u64, (NodeId, u64)>,
    /// When this node next announces itself, if its roster entry is outdated.
    announce_at: Instant,
    /// Whether this node has already reported that its incarnation was declared dead, or that another process has its id.
    reported_dead: bool,
    /// Tells the commander that this node has adopted a change of the lease terms.
    adoption_reporter: AdoptionReporter,
    /// This node's part in splits and merges.
    shards: ShardRelay,
    /// Present if the nodes report their loads to the commander.
    load_reports: Option<LoadReports>,
}

impl Ownership {
    /// Creates the state machine for the node `me`.
    pub fn new(me: NodeDescriptor, seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let last_id = rng.r#gen::<u64>() >> 16;
        Self {
            me,
            mesh: None,
            rng,
            published: None,
            needs_announce: false,
            last_id,
            leader: None,
            pacer: Pacer::default(),
            peer_key: None,
            linger: Duration::ZERO,
            max_probation: fitness::MAX_WAIT_TIMEOUTS,
            forwarder: OrderForwarder::default(),
            verifications: Verifications::default(),
            relayed_queries: BTreeMap::new(),
            announce_at: Instant(0),
            reported_dead: false,
            adoption_reporter: AdoptionReporter::default(),
            shards: ShardRelay::default(),
            load_reports: None,
        }
    }

    /// Sets the mesh id, so that the node can answer join requests before it has a dictionary.
    #[must_use]
    pub fn with_mesh(mut self, mesh: MeshId) -> Self {
        self.mesh = Some(mesh);
        self
    }

    /// Limits rebalancing to this many bytes per second while this node is the commander. None is unlimited.
    #[must_use]
    pub fn with_move_budget(mut self, budget: Option<u64>) -> Self {
        self.pacer = Pacer::new(budget);
        self
    }

    /// Lets this node, which has this many workers, split and merge shards as the commander.
    #[must_use]
    pub fn with_regrouping(mut self, workers: usize) -> Self {
        self.shards.workers = Some(workers.clamp(1, u16::MAX.into()) as u16);
        self.shards.wanted_workers = self.shards.workers;
        self
    }

    /// Makes this node want more than one worker for shards only after [`Input::WantWorkers`].
    #[must_use]
    pub fn with_workers_on_demand(mut self) -> Self {
        self.shards.wanted_workers = None;
        self
    }

    /// Makes this node wait for [`Input::Load`] as the commander, before it decides what depends on
    /// the loads. `has_memory_limit` tells whether the node's own settings have a `memory.max`.
    #[must_use]
    pub fn with_load_reports(mut self, has_memory_limit: bool) -> Self {
        self.load_reports = Some(LoadReports { has_memory_limit });
        self
    }

    /// Keeps a drained node on the roster for this much longer while this node is the commander.
    #[must_use]
    pub fn with_linger(mut self, linger: Duration) -> Self {
        self.linger = linger;
        self
    }

    /// Limits how long a node that keeps failing waits for its ranges, in failure timeouts.
    #[must_use]
    pub fn with_max_probation(mut self, timeouts: u32) -> Self {
        self.max_probation = timeouts;
        self
    }

    /// Supplies a random key for authenticating peers, which this node proposes as commander if the mesh has none.
    #[must_use]
    pub fn with_peer_key(mut self, key: PeerKey) -> Self {
        self.peer_key = Some(key);
        self
    }

    /// The repairs, moves and roster changes in progress, one line each. Empty unless this node is the commander.
    pub fn activity(&self) -> Vec<String> {
        match (&self.leader, &self.published) {
            (Some(leader), Some(published)) => leader.activity(&published.dictionary),
            _ => Vec::new(),
        }
    }

    fn on_adopt(&mut self, now: Instant, adoption: &Adoption, effects: &mut Vec<Effect>) {
        let published = Arc::clone(&adoption.published);
        self.published = Some(Arc::clone(&published));
        let dictionary = &published.dictionary;
        self.needs_announce = !dictionary.matches_roster(&self.me) && dictionary.check_admission(&self.me).is_ok();
        self.mesh = Some(published.dictionary.mesh);
        let review_delay = self.review_delay();
        match &mut self.leader {
            Some(leader) if published.commanding && leader.term == published.term => {
                leader.schedule_follow_up(now, review_delay)
            }
            _ if published.commanding => {
                self.end_leadership(effects);
                let me = self.own_incarnation();
                let examiner = Examiner::new(self.max_probation);
                let leader = self.leader.insert(LeaderState::new(me, published.term, self.pacer, examiner, now));
                leader.requests.peer_key = self.peer_key;
                leader.requests.linger = self.linger;
                leader.forecaster = Forecaster::new(now, self.load_reports);
                leader.regroups = self.shards.workers.is_some();
                self.announce_at = now;
            }
            _ => self.end_leadership(effects),
        }
        self.check_declared_dead(&published, effects);
        self.relay_seals(dictionary, effects);
        self.announce(now, effects);
    }

    fn end_leadership(&mut self, effects: &mut Vec<Effect>) {
        if let Some(mut leader) = self.leader.take()
            && let Some(answer) = self.join_redirect()
        {
            leader.requests.close(&answer, effects);
        }
    }

    /// Handles, once, a dictionary that shows this incarnation as dead: restarts the process, or reports that another process has
    /// its node id.
    fn check_declared_dead(&mut self, published: &Published, effects: &mut Vec<Effect>) {
        let Some(member) = published.dictionary.member(self.me.id) else { return };
        let is_dead = member.dead.is_some_and(|dead| self.me.incarnation <= dead);
        if self.reported_dead || !is_dead {
            return;
        }
        self.reported_dead = true;
        if member.node.incarnation > self.me.incarnation {
            let text = format!(
                "NodeIdInUse: another process is running as node {} (incarnation {}, this one is {}); this process is not a member",
                self.me.id, member.node.incarnation, self.me.incarnation
            );
            return effects.push(Effect::Note(self.event(published, self.me.id, text)));
        }
        effects.push(Effect::BeginAgain(format!(
            "{} was silent for so long that the mesh declared incarnation {} dead; other drones serve its ranges",
            member.node.name, self.me.incarnation
        )));
    }

    /// On the commander, emits an event for a reachable node that reports problems.
    fn report_unhealthy(&self, node: NodeId, ailing: &[HealthProblem], effects: &mut Vec<Effect>) {
        let has_trouble = ailing.iter().any(HealthProblem::is_trouble);
        if let (Some(published), Some(_), true) = (&self.published, &self.leader, has_trouble) {
            let text = format!(
                "{} is reachable but unhealthy: {}",
                published.dictionary.name_of(node),
                HealthProblem::join(ailing)
            );
            effects.push(Effect::Note(self.event(published, node, text)));
        }
    }

    fn event(&self, published: &Published, node: NodeId, text: String) -> Event {
        Event {
            kind: EventKind::Noticed,
            term: published.term,
            version: published.dictionary.version,
            node: Some(node),
            ranges: Vec::new(),
            text,
        }
    }

    /// Announces this node to the commander until its roster entry is up to date.
    fn announce(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(published) = self.published.clone() else { return };
        if now < self.announce_at || !self.needs_announce {
            return;
        }
        let pause = published.dictionary.settings.timing.failure_timeout;
        // Jitter keeps nodes that started together from retrying in lockstep.
        self.announce_at = now + pause.mul_f64(self.rng.gen_range(0.8..1.2));
        match (&mut self.leader, published.commander) {
            (Some(_), _) => {
                let me = self.me.clone();
                self.update_and_review(now, |leader| leader.requests.queue_admission(now, me, None));
            }
            (None, Some(to)) if to != self.me.id => {
                effects.push(Effect::Send { to, message: OwnershipMessage::Present(self.me.clone()) });
            }
            _ => {}
        }
    }

    fn on_peer(&mut self, now: Instant, from: NodeIncarnation, message: OwnershipMessage, effects: &mut Vec<Effect>) {
        match message {
            OwnershipMessage::Present(candidate) => self.on_announcement(now, from, candidate),
            OwnershipMessage::Order { id, order } => self.on_order(now, (from.node, id), order.into(), effects),
            OwnershipMessage::Ordered { id, result } => self.forwarder.finish(id, result, effects),
            OwnershipMessage::CaughtUp { range, epoch, joiner, incarnation, bytes } => {
                let joiner = NodeIncarnation { node: joiner, incarnation };
                self.on_caught_up(now, (range, epoch, bytes), joiner, from, effects);
            }
            OwnershipMessage::Parked { range, epoch } => self.on_parked(now, range, epoch, from, effects),
            OwnershipMessage::Park { range, epoch } => effects.push(Effect::Park { range, epoch }),
            OwnershipMessage::Vouch { id, ranges } => self.on_vouch(from.node, id, ranges, effects),
            OwnershipMessage::Vouched { id, ranges } => {
                self.on_query_reply(now, |leader| leader.reports.on_vouched(id, &ranges, from));
            }
            OwnershipMessage::Recollect { id, ranges } => {
                let id = self.relay_query(from.node, id);
                effects.push(Effect::Recollect { id, ranges });
            }
            OwnershipMessage::Recollected { id, copies, health } => {
                self.update_and_review(now, |leader| leader.reports.on_recollected(id, &copies, &health, from));
            }
            OwnershipMessage::Count { id, range, epoch, from: place } => {
                effects.push(Effect::Count { asker: from.node, id, range, epoch, from: place });
            }
            OwnershipMessage::Counted { id, counted } => self.on_counted(from, id, &counted),
            OwnershipMessage::CreateRange(range) => self.on_create_range(now, range, false, effects),
            // Tasks (such as syncing the archive for `SAVE`) are pure I/O, so they never reach this state machine.
            OwnershipMessage::Task { .. } | OwnershipMessage::TaskDone { .. } => {}
        }
    }

    fn on_commander_message(
        &mut self,
        now: Instant,
        from: NodeIncarnation,
        message: CommanderMessage,
        effects: &mut Vec<Effect>,
    ) {
        match message {
            CommanderMessage::Order { id, order } => self.on_order(now, (from.node, id), order, effects),
            CommanderMessage::AdoptedTransition(began) => {
                let review_delay = self.review_delay();
                if let Some(leader) = &mut self.leader
                    && leader.adoptions.on_report(from, began)
                {
                    leader.schedule_review(now, review_delay);
                }
            }
        }
    }

    /// Queues the update of a node's roster entry. A node may announce only itself, in its current incarnation.
    fn on_announcement(&mut self, now: Instant, from: NodeIncarnation, candidate: NodeDescriptor) {
        let own = candidate.id == from.node && candidate.incarnation == from.incarnation;
        if own {
            self.update_and_review(now, |leader| leader.requests.queue_admission(now, candidate, None));
        }
    }

    fn on_caught_up(
        &mut self,
        now: Instant,
        (range, epoch, bytes): (RangeId, Epoch, u64),
        joiner: NodeIncarnation,
        by: NodeIncarnation,
        effects: &mut Vec<Effect>,
    ) {
        let review_delay = self.review_delay();
        if let Some(leader) = &mut self.leader {
            if leader.reports.on_caught_up(ShardId::starting_at(range), epoch, joiner, by) {
                leader.pacer.record_size(bytes);
                leader.schedule_follow_up(now, review_delay);
            }
        } else if by.node == self.me.id {
            let NodeIncarnation { node: joiner, incarnation } = joiner;
            self.send_to_commander(OwnershipMessage::CaughtUp { range, epoch, joiner, incarnation, bytes }, effects);
        }
    }

    fn on_parked(
        &mut self,
        now: Instant,
        range: RangeId,
        epoch: Epoch,
        by: NodeIncarnation,
        effects: &mut Vec<Effect>,
    ) {
        // Clients are blocked while a head is paused for a hand-over, so wait only long enough to batch heads that pause at the
        // same time.
        let review_delay = self.review_delay() / 10;
        if let Some(leader) = &mut self.leader {
            if leader.reports.on_parked(ShardId::starting_at(range), epoch, by) {
                leader.schedule_review(now, review_delay);
            }
        } else if by.node == self.me.id {
            self.send_to_commander(OwnershipMessage::Parked { range, epoch }, effects);
        }
    }

    /// Sends a message to the commander, or drops it if none is known. That is safe because callers repeat their messages.
    fn send_to_commander(&self, message: OwnershipMessage, effects: &mut Vec<Effect>) {
        effects.extend(self.other_commander().map(|to| Effect::Send { to, message }));
    }

    /// The commander, if it is known and is another node.
    fn other_commander(&self) -> Option<NodeId> {
        self.published.as_ref()?.commander.filter(|commander| *commander != self.me.id)
    }

    fn on_vouch(&mut self, from: NodeId, id: u64, ranges: Vec<(RangeId, Epoch)>, effects: &mut Vec<Effect>) {
        let id = self.relay_query(from, id);
        effects.push(Effect::Vouch { id, ranges });
    }

    /// Remembers a commander's query for the local stores, and returns a local id for it.
    fn relay_query(&mut self, from: NodeId, id: u64) -> u64 {
        self.last_id += 1;
        self.relayed_queries.insert(self.last_id, (from, id));
        if self.relayed_queries.len() > MAX_RELAYED_QUERIES {
            self.relayed_queries.pop_first();
        }
        self.last_id
    }

    /// Handles a local store's confirmation of the ranges that it serves. Each store replies for its own ranges, so one
    /// `Effect::Vouch` may get several replies.
    fn on_vouched(&mut self, now: Instant, id: u64, ranges: Vec<RangeId>, effects: &mut Vec<Effect>) {
        let own = self.own_incarnation();
        if let Some((to, id)) = self.relayed_queries.get(&id).copied() {
            effects.push(Effect::Send { to, message: OwnershipMessage::Vouched { id, ranges } });
        } else {
            self.on_query_reply(now, |leader| leader.reports.on_vouched(id, &ranges, own));
        }
    }

    /// Handles a local store's report of the last write in its copies of ranges that have lost all serving replicas.
    fn on_recollected(
        &mut self,
        now: Instant,
        id: u64,
        copies: Vec<(RangeId, Option<Stamp>)>,
        health: CopyHealth,
        effects: &mut Vec<Effect>,
    ) {
        let own = self.own_incarnation();
        if let Some((to, id)) = self.relayed_queries.get(&id).copied() {
            effects.push(Effect::Send { to, message: OwnershipMessage::Recollected { id, copies, health } });
        } else {
            self.update_and_review(now, |leader| leader.reports.on_recollected(id, &copies, &health, own));
        }
    }

    /// Starts comparing the replicas of the `wanted` ranges, or of all ranges if that is None.
    fn on_verify(&mut self, id: u64, wanted: Option<Range<u16>>, effects: &mut Vec<Effect>) {
        let total = self.published.as_ref().map_or(0, |published| published.dictionary.chains.len());
        let ranges = (0..total as u16).filter(|range| wanted.as_ref().is_none_or(|wanted| wanted.contains(range)));
        self.verifications.begin(id, ranges.map(RangeId), effects);
    }

    /// Passes a replica's digest to a comparison that this node runs.
    fn on_counted(&mut self, by: NodeIncarnation, query: u64, counted: &ReplicaDigest) {
        if let Some(published) = &self.published {
            self.verifications.on_counted(by, query, counted, &published.dictionary);
        }
    }

    /// Delivers a local store's digest to the node that runs the comparison.
    fn deliver_count(&mut self, asker: NodeId, id: u64, counted: ReplicaDigest, effects: &mut Vec<Effect>) {
        if asker == self.me.id {
            self.on_counted(self.own_incarnation(), id, &counted);
        } else {
            effects.push(Effect::Send { to: asker, message: OwnershipMessage::Counted { id, counted } });
        }
    }

    fn own_incarnation(&self) -> NodeIncarnation {
        NodeIncarnation { node: self.me.id, incarnation: self.me.incarnation }
    }

    fn on_joining(&mut self, now: Instant, connection: u64, candidate: NodeDescriptor, effects: &mut Vec<Effect>) {
        let later = self.mesh.map(|mesh| JoinAnswer::Later { mesh });
        let answer = match &mut self.leader {
            Some(leader) if leader.requests.has_room() => {
                return self.update_and_review(now, |leader| {
                    leader.requests.queue_admission(now, candidate, Some(connection))
                });
            }
            Some(_) => later,
            None => self.join_redirect(),
        };
        if let Some(answer) = answer {
            effects.push(Effect::Answer { connection, answer });
        }
    }

    /// A follower's answer to a join request: a redirect to the commander, or "retry later" if none is known.
    fn join_redirect(&self) -> Option<JoinAnswer> {
        let mesh = self.mesh?;
        let known = self.published.as_ref().and_then(|published| {
            let commander = published.commander.filter(|commander| *commander != self.me.id)?;
            Some((published.dictionary.peer_address(commander)?.to_owned(), published.term))
        });
        Some(known.map_or(JoinAnswer::Later { mesh }, |(peer, term)| JoinAnswer::Elsewhere { peer, term }))
    }

    /// Runs after every input: forwards pending operator requests, advances replica comparisons, and takes the commander's next
    /// steps.
    fn advance(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(published) = self.published.clone() else { return };
        self.forward_orders(now, &published, effects);
        if let Some(message) = self.adoption_reporter.run(now, &published.dictionary) {
            effects.extend(self.other_commander().map(|to| Effect::SendToCommander { to, message }));
        }
        self.report_workers(now, &published.dictionary, effects);
        if !self.verifications.is_empty() {
            self.verifications.run(now, self.me.id, &published.dictionary, &mut self.last_id, effects);
        }
        if let Some(leader) = &mut self.leader {
            leader.review(now, &published, &mut self.last_id, effects);
        }
        self.send_replies(effects);
    }

    fn forward_orders(&mut self, now: Instant, published: &Published, effects: &mut Vec<Effect>) {
        if self.forwarder.is_empty() {
            return;
        }
        // This node counts as the commander only while it has leader state, which it lacks just before and after a term.
        let leadership = published.commander.filter(|commander| *commander != self.me.id || self.leader.is_some());
        let leadership: Option<(NodeId, Term)> = leadership.map(|commander| (commander, published.term));
        let pause = published.dictionary.settings.timing.failure_timeout;
        for own in self.forwarder.run(now, self.me.id, leadership, pause, effects) {
            self.on_order(now, (self.me.id, own.number), own.order, effects);
        }
    }

    fn send_replies(&mut self, effects: &mut Vec<Effect>) {
        let Some(leader) = &mut self.leader else { return };
        for ((asker, id), result) in leader.requests.take_replies() {
            if asker == self.me.id {
                self.forwarder.finish(id, result, effects);
            } else {
                effects.push(Effect::Send { to: asker, message: OwnershipMessage::Ordered { id, result } });
            }
        }
    }

    /// On the commander, applies `update` to the leader state and schedules a pass of the reconciliation loop.
    fn update_and_review(&mut self, now: Instant, update: impl FnOnce(&mut LeaderState)) {
        let review_delay = self.review_delay();
        if let Some(leader) = &mut self.leader {
            update(leader);
            leader.schedule_review(now, review_delay);
        }
    }

    /// Records a replica's reply to a query. Clients may be blocked until the next step, so the reconciliation loop runs after a
    /// tenth of its usual delay.
    fn on_query_reply(&mut self, now: Instant, update: impl FnOnce(&mut LeaderState)) {
        self.on_step_done(now, self.review_delay() / 10, update);
    }

    /// Records the outcome of a step that the commander started, and schedules the next pass of the reconciliation loop.
    fn on_step_done(&mut self, now: Instant, review_delay: Duration, update: impl FnOnce(&mut LeaderState)) {
        if let Some(leader) = &mut self.leader {
            update(leader);
            leader.schedule_follow_up(now, review_delay);
        }
    }

    /// The minimum time between passes of the reconciliation loop, `failure_timeout` / 50. Reports that arrive within it are
    /// handled together.
    fn review_delay(&self) -> Duration {
        self.beat() / 10
    }

    fn beat(&self) -> Duration {
        self.published
            .as_ref()
            .map_or(Duration::from_millis(100), |known| known.dictionary.settings.timing.heartbeat_interval())
    }
}

impl Machine for Ownership {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        let now = now.instant;
        match input {
            Input::Timer => self.announce(now, effects),
            Input::Peer { from, incarnation, message } => {
                self.on_peer(now, NodeIncarnation { node: from, incarnation }, message, effects);
            }
            Input::ForCommander { from, incarnation, message } => {
                self.on_commander_message(now, NodeIncarnation { node: from, incarnation }, message, effects);
            }
            Input::Adopt(adoption) => self.on_adopt(now, &adoption, effects),
            Input::Joining { connection, candidate } => self.on_joining(now, connection, candidate, effects),
            Input::Suspect { node, incarnation, evidence, gone, heard } => {
                self.update_and_review(now, |leader| {
                    leader.liveness.on_suspect(
                        now,
                        node,
                        incarnation,
                        FailureReport { evidence, gone, reachable: heard },
                    )
                });
            }
            Input::Alive { node, incarnation, ailing } => {
                self.report_unhealthy(node, &ailing, effects);
                self.update_and_review(now, |leader| {
                    leader.liveness.on_alive(now, node, incarnation);
                    leader.liveness.on_problems(node, incarnation, &ailing);
                });
            }
            Input::Doubts(node, peers) => self.update_and_review(now, |leader| leader.examiner.on_doubts(node, peers)),
            Input::Apart { by, about, lasting } => {
                let timing = self.published.as_ref().map(|known| known.dictionary.settings.timing).unwrap_or_default();
                self.update_and_review(now, |leader| leader.examiner.on_partition(now, by, about, lasting, &timing));
            }
            Input::Expired { node, incarnation, silent_for } => {
                self.update_and_review(now, |leader| leader.liveness.on_expired(now, node, incarnation, silent_for));
            }
            Input::Proposed { request, outcome } => {
                let beat = self.beat();
                self.on_step_done(now, self.review_delay(), |leader| leader.on_proposed(now, request, &outcome, beat));
            }
            Input::Order { id, order: MeshOrder::Admin(Order::TakeOver { version }) } => {
                let result = self.may_take_over(version).map_err(OrderError::Refused);
                effects.extend(result.is_ok().then_some(Effect::TakeOver(version)));
                effects.push(Effect::Ordered { id, result });
            }
            Input::Order { id, order } => {
                self.last_id += 1;
                self.forwarder.begin(now, id, self.last_id, order, effects);
            }
            Input::CaughtUp { range, epoch, joiner, incarnation, bytes } => {
                let joiner = NodeIncarnation { node: joiner, incarnation };
                self.on_caught_up(now, (range, epoch, bytes), joiner, self.own_incarnation(), effects);
            }
            Input::Parked { range, epoch } => self.on_parked(now, range, epoch, self.own_incarnation(), effects),
            Input::Vouched { id, ranges } => self.on_vouched(now, id, ranges, effects),
            Input::Recollected { id, copies, health } => self.on_recollected(now, id, copies, health, effects),
            Input::Verify { id, range } => {
                self.on_verify(id, range.map(|range| range.0..range.0.saturating_add(1)), effects)
            }
            Input::VerifyRanges { id, ranges } => self.on_verify(id, Some(ranges), effects),
            Input::Counted { asker, id, counted } => self.deliver_count(asker, id, counted, effects),
            Input::CreateRange(range) => self.on_create_range(now, range, true, effects),
            Input::Shards { from, incarnation, message } => {
                self.on_shard_message(now, NodeIncarnation { node: from, incarnation }, message, effects);
            }
            Input::WantWorkers(count) => self.shards.wanted_workers = Some(count),
            Input::Indexed(versions) => self.update_and_review(now, |leader| leader.liveness.on_indexed(versions)),
            Input::Sealed { shard, seal } => self.report_on_shards(now, ShardMessage::Sealed { shard, seal }, effects),
            Input::Load(node, load) => {
                if let (Some(leader), Some(published)) = (&mut self.leader, &self.published) {
                    leader.forecaster.record(now, &published.dictionary, node, *load);
                }
            }
        }
        self.advance(now, effects);
    }

    fn deadline(&self) -> Option<Instant> {
        let published = self.published.as_ref()?;
        let leader = self.leader.as_ref().map(LeaderState::deadline);
        let forwarder = (!self.forwarder.is_empty()).then(|| self.forwarder.next(self.beat()));
        let announce = self.needs_announce.then_some(self.announce_at);
        let verify = self.verifications.deadline(published.dictionary.settings.timing.failure_timeout);
        let workers = self.due_workers(&published.dictionary).map(|(at, _)| at);
        [leader, forwarder, announce, verify, workers, self.adoption_reporter.deadline()].into_iter().flatten().min()
    }
}
