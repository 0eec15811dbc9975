//! The test harness: a few stores with queues for links. Tests deliver frames, dictionaries and leases explicitly.

mod announcements;
mod archiving;
mod blocking;
mod collections;
mod command_replay;
mod commit_requests;
mod compression;
mod direct;
mod durability;
mod eviction;
mod exhaustive;
mod follow;
mod frames;
mod groups;
mod guards;
mod large;
mod locks;
mod membership;
mod memory;
mod mirror;
mod random;
mod replies;
mod scripts;
mod shards;
mod transactions;
mod transfer;
mod waiting;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::Machine;
use crate::chain::{Limits, ReplicaSnapshot};
use crate::store::{Config, Effect, Input, Store};
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::{Adoption, Lease, Leases};
use keyval_engine::commands::{Args, arg_list, resolve};
use keyval_messages::archive::Record;
use keyval_messages::chain::{ChainFrame, ChangeRef, DataRef, ReplicaDigest};
use keyval_messages::client::Reply;
use keyval_messages::election::Membership;
use keyval_messages::ownership::{
    Addresses, Applied, Cause, Chain, Command, MeshSettings, NodeDescriptor, Replica, ReplicaState, Role, SetChain,
};
use keyval_messages::request::{NotApplied, Outcome, RangeRequest};
use keyval_messages::rewind::RewindFrame;
use keyval_messages::writes::{WriteRef, Writes, put_write};
use keyval_types::{
    Epoch, FeatureLevel, Incarnation, Instant, MeshId, NodeId, Now, RangeId, Sequence, ShardId, Stamp, Term, Timing,
    Version,
};

pub(super) const A: NodeId = NodeId(1);
pub(super) const B: NodeId = NodeId(2);
pub(super) const C: NodeId = NodeId(3);
/// The range under test.
pub(super) const R: RangeId = RangeId(0);
pub(super) const SHARD: ShardId = ShardId::starting_at(R);

pub(super) const PARK: Duration = Duration::from_millis(1500);

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub incarnation: Incarnation,
    /// The speed of the node's clock, in parts per million of real time.
    pub rate_ppm: u64,
    pub store: Store,
    /// The dictionary this node has adopted.
    pub dictionary: Option<Arc<Dictionary>>,
    /// For each node that this one has granted a lease to: when that lease has certainly expired.
    pub promises: BTreeMap<NodeId, Instant>,
    pub leases: Leases,
    pub caught_up: Vec<(Epoch, NodeId, Incarnation)>,
    pub parked: Vec<Epoch>,
    /// The latest seal that the node has reported for each shard.
    pub sealed: BTreeMap<ShardId, Stamp>,
    pub vouched: Vec<(u64, Vec<RangeId>)>,
    pub counted: Vec<ReplicaDigest>,
    /// The batches that were handed to the node's archive and are not durable yet.
    pub unsynced: Vec<(u64, Vec<Record>)>,
    /// The records that are durable.
    pub synced: Vec<Record>,
    /// Whether the disk refuses the frames of the ring.
    pub refuses_ring: bool,
}

#[derive(Clone, Debug)]
pub(super) struct TestMesh {
    pub now: Now,
    pub dictionary: Arc<Dictionary>,
    pub nodes: BTreeMap<NodeId, Node>,
    /// The frames in flight, by sender, receiver, and whether they use the bulk connection rather than the data connection.
    pub links: BTreeMap<(NodeId, NodeId, bool), VecDeque<(Incarnation, ChainFrame)>>,
    /// The messages of rewinds in flight, each with its sender, its receiver and the sender's incarnation.
    pub rewinds: VecDeque<(NodeId, NodeId, Incarnation, RewindFrame)>,
    /// The pairs of nodes whose link is down, so that all frames between them are lost.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    pub outcomes: BTreeMap<u64, Outcome>,
    pub tickets: u64,
    pub announced: Vec<keyval_messages::pubsub::Announcement>,
    /// The watched keys that heads have sent, each with its receiver. Tests deliver them explicitly.
    pub sent_watches: Vec<(NodeId, Input)>,
    limits: Limits,
    workers: usize,
    /// The `client.park` of the nodes that start from now on.
    pub park: Duration,
}

/// Limits without a bandwidth budget, because time stands still while these tests deliver messages.
pub fn unthrottled() -> Limits {
    Limits { moving: None, ..Limits::default() }
}

impl TestMesh {
    /// A mesh of `nodes` nodes. The first founds it, and is the only replica of all ranges.
    pub fn new(nodes: u64, factor: u8) -> Self {
        Self::with_limits(nodes, factor, unthrottled())
    }

    pub fn with_limits(nodes: u64, factor: u8, limits: Limits) -> Self {
        Self::with_workers(nodes, factor, limits, 1)
    }

    /// Like `with_limits`, simulating only the first worker of each node. With sixteen workers, that one has only [`R`].
    pub fn with_workers(nodes: u64, factor: u8, limits: Limits, workers: usize) -> Self {
        Self::at_level(FeatureLevel::HIGHEST, (nodes, factor), limits, workers)
    }

    pub fn at_level(level: FeatureLevel, (nodes, factor): (u64, u8), limits: Limits, workers: usize) -> Self {
        let settings = MeshSettings { ranges: 16, factor, ..MeshSettings::default() };
        let mut dictionary = Dictionary::bootstrap_at(level, MeshId(7), settings, candidate(A, Incarnation(1)));
        for node in 2..=nodes {
            let (applied, _) = dictionary.apply(&Command::Admit(candidate(NodeId(node), Incarnation(1))));
            assert!(matches!(applied, Applied::Changed(_)), "{applied:?}");
        }
        let now = Now { instant: Instant(1_000_000_000), wall_ms: 1_700_000_000_000 };
        let mut mesh = Self {
            now,
            dictionary: Arc::new(dictionary),
            nodes: BTreeMap::new(),
            links: BTreeMap::new(),
            rewinds: VecDeque::new(),
            cut: BTreeSet::new(),
            outcomes: BTreeMap::new(),
            announced: Vec::new(),
            sent_watches: Vec::new(),
            tickets: 0,
            limits,
            workers,
            park: PARK,
        };
        for node in 1..=nodes {
            mesh.start(NodeId(node), Incarnation(1));
        }
        mesh
    }

    /// A mesh whose chain has these members, all serving, and whose head has valid leases and may reply.
    pub fn chain_of(members: &[NodeId], nodes: u64, factor: u8) -> Self {
        Self::new(nodes, factor).chained(members)
    }

    /// Makes `members` the serving chain of this new mesh, like `chain_of`.
    pub fn chained(mut self, members: &[NodeId]) -> Self {
        let mesh = &mut self;
        mesh.adopt_all();
        for joiner in &members[1..] {
            mesh.join(*joiner);
            mesh.promote(*joiner);
        }
        mesh.advance(600);
        members.iter().for_each(|member| mesh.step(*member, Input::FlushArchive));
        mesh.sync_all_archives(members);
        mesh.lease_all();
        mesh.deliver();
        self
    }

    /// The time on a node's clock.
    pub fn now_of(&self, id: NodeId) -> Now {
        clock(self.now, self.nodes[&id].rate_ppm)
    }

    pub fn timing(&self) -> Timing {
        self.dictionary.settings.timing
    }

    fn start(&mut self, id: NodeId, incarnation: Incarnation) {
        let config = Config { me: id, incarnation, worker: 0, workers: self.workers, park: self.park };
        let node = Node {
            incarnation,
            rate_ppm: self.nodes.get(&id).map_or(1_000_000, |node| node.rate_ppm),
            store: Store::with_limits(config, self.limits),
            dictionary: None,
            promises: BTreeMap::new(),
            leases: Leases::default(),
            caught_up: Vec::new(),
            parked: Vec::new(),
            sealed: BTreeMap::new(),
            vouched: Vec::new(),
            counted: Vec::new(),
            unsynced: Vec::new(),
            synced: Vec::new(),
            refuses_ring: false,
        };
        self.nodes.insert(id, node);
    }

    /// Restarts a node without any data.
    pub fn restart(&mut self, id: NodeId) {
        let incarnation = self.nodes[&id].incarnation.next();
        let peers: Vec<NodeId> = self.nodes.keys().copied().filter(|peer| *peer != id).collect();
        peers.iter().for_each(|peer| self.break_link(id, *peer));
        self.start(id, incarnation);
        peers.iter().for_each(|peer| self.restore_link(id, *peer));
    }

    /// Steps one node's store with an input, and records its effects.
    pub fn step(&mut self, id: NodeId, input: Input) {
        let mut effects = Vec::new();
        let node = self.nodes.get_mut(&id).expect("a node");
        node.store.step(clock(self.now, node.rate_ppm), input, &mut effects);
        let incarnation = node.incarnation;
        for effect in effects {
            match effect {
                Effect::Outcomes { ticket, from, outcomes } => {
                    for (place, outcome) in outcomes.into_iter().enumerate() {
                        let known = self.outcomes.insert(ticket + u64::from(from) + place as u64, outcome);
                        assert!(known.is_none(), "answered twice");
                    }
                }
                Effect::Send { to, frame } => {
                    assert!(to != id, "a node sends to itself: {frame:?}");
                    if !self.cut.contains(&(id, to)) {
                        self.links.entry((id, to, frame.is_bulk())).or_default().push_back((incarnation, frame));
                    }
                }
                Effect::SendWatches { to, handover } => {
                    self.sent_watches.push((to, Input::Watches { from: id, incarnation, handover }));
                }
                Effect::SendRewind { to, frame } => {
                    if !self.cut.contains(&(id, to)) {
                        self.rewinds.push_back((id, to, incarnation, frame));
                    }
                }
                Effect::CaughtUp { range, epoch, joiner, incarnation, .. } if range == R => {
                    self.nodes.get_mut(&id).expect("a node").caught_up.push((epoch, joiner, incarnation));
                }
                Effect::Parked { range, epoch } if range == R => {
                    self.nodes.get_mut(&id).expect("a node").parked.push(epoch);
                }
                Effect::Sealed { shard, seal } => {
                    self.nodes.get_mut(&id).expect("a node").sealed.insert(shard, seal);
                }
                Effect::Vouched { id: request_id, ranges } => {
                    self.nodes.get_mut(&id).expect("a node").vouched.push((request_id, ranges));
                }
                Effect::Counted { counted, .. } => {
                    self.nodes.get_mut(&id).expect("a node").counted.push(counted);
                }
                Effect::Archive { number, records, .. } => {
                    self.nodes.get_mut(&id).expect("a node").unsynced.push((number, records));
                }
                // Tests that need these reports pass them on explicitly.
                Effect::Filled(_) | Effect::SuspendTimeouts => {}
                Effect::Announce(_, all) => self.announced.extend(all),
                Effect::CaughtUp { .. } | Effect::Parked { .. } | Effect::Recollected { .. } => {}
                Effect::Recall(_) | Effect::CancelRecall(_) | Effect::Salvage(_) | Effect::Overdue(_) => {}
            }
        }
        let node = self.nodes.get_mut(&id).expect("a node");
        let is_written = !node.refuses_ring;
        if node.store.has_ring_writes() && node.store.write_ring(clock(self.now, node.rate_ppm), 0, |_, _| is_written) {
            self.step(id, Input::Timer);
        }
        // Messages about memory limits arrive at once.
        while let Some((to, message)) = self.nodes.get_mut(&id).expect("a node").store.take_memory_message() {
            if to != id && !self.cut.contains(&(id, to)) {
                self.nodes.get_mut(&to).expect("a node").store.receive_memory_message(id, &message);
                self.step(to, Input::Timer);
            }
        }
    }

    /// Delivers the next frame on the bulk or data connection from one node to another. Returns whether there was one.
    pub fn deliver_one(&mut self, from: NodeId, to: NodeId, bulk: bool) -> bool {
        let Some(queue) = self.links.get_mut(&(from, to, bulk)) else { return false };
        let Some((incarnation, frame)) = queue.pop_front() else { return false };
        // Every frame goes through the codec, as it would on a link.
        let frame = keyval_wire::codec::decode(&keyval_wire::codec::encode(&frame)).expect("what was encoded");
        self.step(to, Input::Peer { from, incarnation, frame });
        true
    }

    /// Delivers the next message of a rewind. Returns whether there was one.
    pub fn deliver_rewind(&mut self) -> bool {
        let Some((from, to, incarnation, frame)) = self.rewinds.pop_front() else { return false };
        let frame = keyval_wire::codec::decode(&keyval_wire::codec::encode(&frame)).expect("what was encoded");
        self.step(to, Input::Rewind { from, incarnation, frame });
        true
    }

    /// Delivers frames until none is in flight.
    pub fn deliver(&mut self) {
        for _ in 0..100_000 {
            while self.deliver_rewind() {}
            let lanes: Vec<_> =
                self.links.iter().filter(|(_, queue)| !queue.is_empty()).map(|(lane, _)| *lane).collect();
            if lanes.is_empty() {
                return;
            }
            for (from, to, bulk) in lanes {
                self.deliver_one(from, to, bulk);
            }
        }
        panic!("frames keep flowing");
    }

    /// Advances time, and fires the timers that become due.
    pub fn advance(&mut self, ms: u64) {
        let end = self.now.instant + Duration::from_millis(ms);
        loop {
            let next = self.nodes.iter().filter_map(|(id, node)| Some((node.store.deadline()?, *id))).min();
            let Some((deadline, id)) = next.filter(|(deadline, _)| *deadline <= end) else { break };
            self.pass_to(deadline.max(self.now.instant));
            self.step(id, Input::Timer);
        }
        self.pass_to(end);
    }

    pub fn pass_to(&mut self, instant: Instant) {
        self.now.wall_ms += instant.since(self.now.instant).as_millis() as u64;
        self.now.instant = instant;
    }

    pub fn break_link(&mut self, one: NodeId, other: NodeId) {
        self.links.retain(|(from, to, _), _| (*from, *to) != (one, other) && (*from, *to) != (other, one));
        self.rewinds.retain(|(from, to, ..)| (*from, *to) != (one, other) && (*from, *to) != (other, one));
        self.cut.extend([(one, other), (other, one)]);
        self.step(one, Input::LinkDown(other));
        self.step(other, Input::LinkDown(one));
    }

    pub fn restore_link(&mut self, one: NodeId, other: NodeId) {
        self.cut.remove(&(one, other));
        self.cut.remove(&(other, one));
        self.step(one, Input::LinkUp(other));
        self.step(other, Input::LinkUp(one));
    }

    pub fn adopt(&mut self, id: NodeId) {
        let dictionary = Arc::clone(&self.dictionary);
        let node = self.nodes.get_mut(&id).expect("a node");
        node.dictionary = Some(Arc::clone(&dictionary));
        let published =
            Published { dictionary, term: Term(1), commander: None, commanding: false, seats: Membership::default() };
        let adoption = Adoption { published: Arc::new(published), promises: node.promises.clone() };
        self.step(id, Input::Adopt(Arc::new(adoption)));
    }

    pub fn adopt_all(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        ids.into_iter().for_each(|id| self.adopt(id));
        self.deliver();
    }

    /// Commits a change of the chain, as `[(A, Serving), (B, Loading)]`.
    pub fn commit(&mut self, members: &[(NodeId, ReplicaState)], cause: Cause) {
        let holders: Vec<Replica> = members
            .iter()
            .map(|(node, state)| {
                let listed = self.chain().holders.iter().find(|holder| holder.node == *node);
                let incarnation = listed.map_or(self.nodes[node].incarnation, |holder| holder.incarnation);
                Replica { node: *node, incarnation, state: *state }
            })
            .collect();
        let anew = matches!(cause, Cause::BegunAnew { .. });
        let expected = self.chain().epoch;
        let command = Command::SetChains(vec![SetChain { range: R, expected, holders, anew, cause }]);
        self.apply(&command);
    }

    pub fn serving(&mut self, members: &[NodeId]) {
        let members: Vec<_> = members.iter().map(|node| (*node, ReplicaState::Serving)).collect();
        self.commit(&members, Cause::Placement);
    }

    pub fn apply(&mut self, command: &Command) {
        let mut dictionary = Dictionary::clone(&self.dictionary);
        let (applied, _) = dictionary.apply(command);
        assert!(matches!(applied, Applied::Changed(_)), "{applied:?} of {command:?}");
        self.dictionary = Arc::new(dictionary);
    }

    pub fn chain(&self) -> &Arc<Chain> {
        self.dictionary.chain(R)
    }

    /// Commits a node as Loading, and lets it load its copy.
    pub fn join(&mut self, joiner: NodeId) {
        self.commit_join(joiner);
        self.adopt_all();
    }

    pub fn commit_join(&mut self, joiner: NodeId) {
        let mut members: Vec<_> = self.chain().holders.iter().map(|h| (h.node, h.state)).collect();
        members.push((joiner, ReplicaState::Loading));
        self.commit(&members, Cause::Placement);
    }

    /// Commits a joining replica as `Serving`. Its predecessor must have reported it as caught up in this epoch.
    pub fn promote(&mut self, joiner: NodeId) {
        let (epoch, incarnation) = (self.chain().epoch, self.nodes[&joiner].incarnation);
        let reported = self.nodes.values().any(|node| node.caught_up.contains(&(epoch, joiner, incarnation)));
        assert!(reported, "{joiner:?} has not caught up in epoch {epoch}");
        self.commit_promotion(joiner);
        self.adopt_all();
    }

    pub fn commit_promotion(&mut self, joiner: NodeId) {
        let members: Vec<_> = self.chain().holders.iter().map(|holder| holder.node).collect();
        let members: Vec<_> = members.into_iter().map(|node| (node, ReplicaState::Serving)).collect();
        self.commit(&members, Cause::CaughtUp(joiner));
    }

    /// Grants a node leases from all other nodes and from the commander, without delay.
    pub fn lease(&mut self, id: NodeId) {
        let grantors: Vec<NodeId> = self.nodes.keys().copied().filter(|giver| *giver != id).collect();
        grantors.into_iter().for_each(|giver| self.grant(giver, id));
        self.grant_sole(id);
    }

    pub fn lease_all(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        ids.into_iter().for_each(|id| self.lease(id));
    }

    /// Has `giver` grant `to` a lease, and delivers it at once.
    pub fn grant(&mut self, giver: NodeId, to: NodeId) {
        let timing = self.timing();
        let Some(version) = self.nodes[&giver].dictionary.as_ref().map(|dictionary| dictionary.version) else { return };
        let node = self.nodes.get_mut(&giver).expect("a node");
        node.promises.insert(to, self.now.instant + timing.for_grantor(timing.lease()));
        let until = self.now.instant + timing.for_lease_holder(timing.lease());
        let lease = Lease { giver: node.incarnation, version, until };
        self.give(to, giver, lease);
    }

    /// Delivers a granted lease. The last few from each node are kept, as the heartbeat state machine does.
    pub fn give(&mut self, to: NodeId, giver: NodeId, lease: Lease) {
        let node = self.nodes.get_mut(&to).expect("a node");
        let given = node.leases.members.entry(giver).or_default();
        given.push(lease);
        if given.len() > 4 {
            given.remove(0);
        }
        let leases = Arc::new(node.leases.clone());
        self.step(to, Input::Leases(leases));
    }

    /// Gives a node the lease that the commander grants to an only replica, at the newest dictionary version.
    pub fn grant_sole(&mut self, to: NodeId) {
        let timing = self.timing();
        let until = self.now.instant + timing.for_lease_holder(timing.sole_lease());
        let lease = Lease { giver: Incarnation(1), version: self.dictionary.version, until };
        self.give_sole(to, lease);
    }

    pub fn give_sole(&mut self, to: NodeId, lease: Lease) {
        let node = self.nodes.get_mut(&to).expect("a node");
        node.leases.commander = Some(lease);
        let leases = Arc::new(node.leases.clone());
        self.step(to, Input::Leases(leases));
    }

    /// Submits a client's command, and returns the ticket of its outcome.
    pub fn submit(&mut self, at: NodeId, words: &str) -> u64 {
        self.submit_batch(at, &[words])
    }

    /// Submits commands as one batch. Their outcomes are stored under the returned ticket and the numbers after it.
    pub fn submit_batch(&mut self, at: NodeId, commands: &[&str]) -> u64 {
        let ticket = self.tickets;
        self.tickets += commands.len() as u64;
        let requests = commands.iter().map(|words| request(words)).collect();
        self.step(at, Input::Batch { ticket, from: at, requests });
        ticket
    }

    /// Writes 1,000-byte values at A, cycling through `keys` keys. Each write is replicated before the next.
    pub fn overwrite(&mut self, keys: usize, writes: usize) {
        for number in 0..writes {
            self.submit(A, &format!("SET k{} {}", number % keys, "v".repeat(1_000)));
            self.deliver();
        }
    }

    pub fn outcome(&self, ticket: u64) -> Option<&Outcome> {
        self.outcomes.get(&ticket)
    }

    pub fn ok(&self, ticket: u64) -> bool {
        self.outcome(ticket) == Some(&Outcome::Replied(Reply::ok()))
    }

    /// Submits a command, delivers all frames, and returns the outcome if there is one by then.
    pub fn execute(&mut self, at: NodeId, words: &str) -> Option<Outcome> {
        let ticket = self.submit(at, words);
        self.deliver();
        self.outcomes.get(&ticket).cloned()
    }

    /// Reads a key at a node, which must reply.
    pub fn read(&mut self, at: NodeId, key: &str) -> Option<String> {
        match self.execute(at, &format!("GET {key}")) {
            Some(Outcome::Replied(Reply::Bulk(data))) => Some(String::from_utf8(data.to_vec()).expect("text")),
            Some(Outcome::Replied(Reply::Null)) => None,
            other => panic!("{at:?} did not answer: {other:?}"),
        }
    }

    pub fn inspect(&self, id: NodeId) -> ReplicaSnapshot {
        self.nodes[&id].store.inspect(R, self.now_of(id)).expect("it holds the range")
    }

    pub fn answers(&self, id: NodeId) -> bool {
        self.nodes[&id].store.may_reply(R, self.now_of(id))
    }

    /// Asserts that the copies of these nodes are equal.
    pub fn assert_equal(&self, ids: &[NodeId]) {
        let seen: BTreeSet<_> = ids.iter().map(|id| (self.inspect(*id).applied, self.inspect(*id).digest)).collect();
        assert!(seen.len() == 1, "copies differ: {:?}", ids.iter().map(|id| self.inspect(*id)).collect::<Vec<_>>());
    }
}

fn clock(now: Now, rate_ppm: u64) -> Now {
    Now { instant: Instant((u128::from(now.instant.0) * u128::from(rate_ppm) / 1_000_000) as u64), ..now }
}

pub(super) fn candidate(id: NodeId, incarnation: Incarnation) -> NodeDescriptor {
    NodeDescriptor {
        id,
        incarnation,
        name: format!("n{}", id.0),
        addresses: Addresses { peer: format!("n{}:16234", id.0), ..Addresses::default() },
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    }
}

/// Makes A and B the replicas of the range, with replica reads enabled.
pub(super) fn with_replica_reads(mut mesh: TestMesh) -> TestMesh {
    let mut dictionary = Dictionary::clone(&mesh.dictionary);
    dictionary.settings.read_any = Some(Version(0));
    mesh.dictionary = Arc::new(dictionary);
    mesh.chained(&[A, B])
}

pub(super) fn request(words: &str) -> RangeRequest {
    let words: Vec<Bytes> = words.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    let write = resolve(Args(&arg_list(&words))).is_some_and(|command| command.writes());
    RangeRequest::command(R, words.into(), write)
}

/// One encoded write, whose epoch is `epochs` higher than that of the previous write.
pub(super) fn encoded_write(epochs: u64, key: &str, data: &str) -> Writes {
    let put = ChangeRef::Put(key.as_bytes(), DataRef::Among(data.as_bytes()), None);
    let mut text = Vec::new();
    put_write(&mut text, epochs, WriteRef::One(put));
    Writes::new(text.into(), Vec::new())
}

pub(super) fn stamp(epoch: u64, sequence: u64) -> Stamp {
    Stamp { epoch: Epoch(epoch), sequence: Sequence(sequence) }
}

pub(super) fn held() -> Outcome {
    Outcome::NotApplied(NotApplied::Held)
}

pub(super) fn version_of(mesh: &TestMesh, id: NodeId) -> Version {
    mesh.nodes[&id].store.version()
}
