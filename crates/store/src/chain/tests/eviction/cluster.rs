//! Three nodes with several workers each. Every node serves every range, and heads a third of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use keyval_messages::batch::MemoryMessage;
use keyval_messages::client::Reply;
use keyval_messages::election::Membership;
use keyval_messages::ownership::{Cause, Chain, Replica, ReplicaState};
use keyval_messages::request::{Outcome, RangeRequest};
use keyval_types::{Eviction, Incarnation, Instant, NodeId, Now, RangeId, Term};

use crate::Machine;
use crate::chain::Limits;
use crate::chain::tests::{A, B, C, PARK, TestMesh, request, unthrottled};
use crate::store::{Config, Effect, Input, Store};
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::{Adoption, Lease, Leases};

pub const NODES: [NodeId; 3] = [A, B, C];
pub const SHARDED: usize = 16;
/// Includes the ranges of all databases and of one group.
const RANGES: usize = 33;

enum Delivery {
    Input(Input),
    Memory(NodeId, MemoryMessage),
}

impl Delivery {
    fn is_order(&self) -> bool {
        matches!(self, Self::Memory(_, message) if message.payload.starts_with(b"\xa1\x65Order"))
    }
}

pub struct Cluster {
    pub now: Now,
    pub dictionary: Dictionary,
    /// The messages about memory that this node sends to other nodes are lost.
    pub muted: Option<NodeId>,
    /// This node dies instead of receiving its next order to evict.
    pub doomed: Option<NodeId>,
    workers: usize,
    stores: BTreeMap<(NodeId, usize), Store>,
    mail: VecDeque<((NodeId, usize), Delivery)>,
    outcome: Option<Outcome>,
}

impl Cluster {
    pub fn new(workers: usize, limit: usize, eviction: Eviction) -> Self {
        let TestMesh { now, dictionary, .. } = TestMesh::new(3, 3);
        let limits = Limits { memory: limit / workers, eviction, ..unthrottled() };
        let mut stores = BTreeMap::new();
        for (me, worker) in NODES.into_iter().flat_map(|me| (0..workers).map(move |worker| (me, worker))) {
            let config = Config { me, incarnation: Incarnation(1), worker, workers, park: PARK };
            stores.insert((me, worker), Store::with_limits(config, limits));
        }
        let (dictionary, mail) = (Dictionary::clone(&dictionary), VecDeque::new());
        let mut cluster = Self { now, dictionary, muted: None, doomed: None, workers, stores, mail, outcome: None };
        let founded = Chain::clone(&cluster.dictionary.chains[0]);
        let chain =
            |range| Arc::new(Chain { holders: vec![member(range, 0, ReplicaState::Serving)], ..founded.clone() });
        cluster.dictionary.chains = (0..RANGES).map(chain).collect();
        cluster.adopt();
        for place in 1..NODES.len() {
            cluster.set_member(place, ReplicaState::Loading);
            cluster.set_member(place, ReplicaState::Serving);
        }
        cluster.advance(3_000);
        cluster
    }

    fn set_member(&mut self, place: usize, state: ReplicaState) {
        let changed = self.dictionary.version.next();
        for (range, chain) in self.dictionary.chains.iter_mut().enumerate() {
            let chain = Arc::make_mut(chain);
            chain.holders.truncate(place);
            chain.holders.push(member(range, place, state));
            (chain.epoch, chain.changed, chain.cause) = (chain.epoch.next(), changed, Cause::Placement);
        }
        self.adopt();
    }

    /// Takes a node out of all chains. Its successors become the heads of its ranges.
    pub fn remove(&mut self, node: NodeId) {
        let changed = self.dictionary.version.next();
        for chain in &mut self.dictionary.chains {
            let chain = Arc::make_mut(chain);
            chain.holders.retain(|holder| holder.node != node);
            (chain.epoch, chain.changed) = (chain.epoch.next(), changed);
        }
        self.adopt();
    }

    /// Has all stores adopt the dictionary as a new version, with leases that never expire.
    pub fn adopt(&mut self) {
        self.dictionary.version = self.dictionary.version.next();
        let dictionary = Arc::new(self.dictionary.clone());
        let published =
            Published { dictionary, term: Term(1), commander: None, commanding: false, seats: Membership::default() };
        let adoption = Arc::new(Adoption { published: Arc::new(published), promises: BTreeMap::new() });
        let lease = || Lease { giver: Incarnation(1), version: self.dictionary.version, until: Instant(u64::MAX / 2) };
        let mut leases = Leases { commander: Some(lease()), ..Leases::default() };
        NODES.into_iter().for_each(|node| leases.members.entry(node).or_default().push(lease()));
        for input in [Input::Adopt(adoption), Input::Leases(Arc::new(leases))] {
            self.mail.extend(self.stores.keys().map(|to| (*to, Delivery::Input(input.clone()))));
        }
        self.deliver();
    }

    fn deliver(&mut self) {
        while let Some(((node, worker), delivery)) = self.mail.pop_front() {
            if self.doomed == Some(node) && delivery.is_order() {
                self.stores.retain(|(other, _), _| *other != node);
            }
            let Some(store) = self.stores.get_mut(&(node, worker)) else { continue };
            let mut effects = Vec::new();
            let input = match delivery {
                Delivery::Input(input) => input,
                Delivery::Memory(from, message) => {
                    store.receive_memory_message(from, &message);
                    Input::Timer
                }
            };
            store.step(self.now, input, &mut effects);
            while let Some((to, message)) = store.take_memory_message() {
                for worker in message.recipients(self.workers).filter(|_| to == node || self.muted != Some(node)) {
                    self.mail.push_back(((to, worker), Delivery::Memory(node, message.clone())));
                }
            }
            for effect in effects {
                match effect {
                    Effect::Outcomes { outcomes, .. } => self.outcome = outcomes.into_iter().next(),
                    Effect::Send { to, frame } => {
                        let input = Input::Peer { from: node, incarnation: Incarnation(1), frame };
                        self.mail.push_back(((to, worker), Delivery::Input(input)));
                    }
                    _ => {}
                }
            }
        }
    }

    /// Advances time, and then fires the timers that are due.
    pub fn advance(&mut self, ms: u64) {
        self.now = Now { instant: self.now.instant + Duration::from_millis(ms), wall_ms: self.now.wall_ms + ms };
        let due = self.stores.iter().filter(|(_, store)| store.deadline().is_some_and(|at| at <= self.now.instant));
        self.mail.extend(due.map(|(to, _)| (*to, Delivery::Input(Input::Timer))));
        self.deliver();
    }

    /// Runs a command at the head of a range, and lets time pass until it is answered.
    pub fn run_in(&mut self, range: RangeId, command: &str) -> Reply {
        let head = self.head_of(range);
        let input = Input::Batch {
            ticket: 0,
            from: head.0,
            requests: vec![RangeRequest { to: range.into(), ..request(command) }],
        };
        self.mail.push_back((head, Delivery::Input(input)));
        self.deliver();
        for _ in 0..5_000 {
            match self.outcome.take() {
                Some(Outcome::Replied(reply)) => return reply,
                Some(other) => panic!("{command:.40}: {other:?}"),
                None => self.advance(1),
            }
        }
        panic!("{command:.40} was not answered");
    }

    /// Runs a command on one key of database 0.
    pub fn run(&mut self, command: &str) -> Reply {
        self.run_in(range_of(command.split(' ').nth(1).expect("a key")), command)
    }

    #[track_caller]
    pub fn write(&mut self, command: &str) {
        let reply = self.run(command);
        assert!(!matches!(reply, Reply::Error(_)), "{command:.40}: {reply:?}");
    }

    fn head_of(&self, range: RangeId) -> (NodeId, usize) {
        (self.dictionary.chain(range).holders[0].node, range.worker(self.workers))
    }

    /// Whether a key of database 0 exists. This does not count as a use.
    pub fn has(&self, key: &str) -> bool {
        let keyspace = self.stores[&self.head_of(range_of(key))].keyspace(range_of(key));
        keyspace.is_some_and(|keyspace| keyspace.peek(key.as_bytes()).is_some())
    }

    pub fn stores_of(&self, node: NodeId) -> impl Iterator<Item = &Store> {
        self.stores.range((node, 0)..(node, self.workers)).map(|(_, store)| store)
    }

    /// The memory of the fullest node.
    pub fn used(&self) -> usize {
        NODES.into_iter().map(|node| self.stores_of(node).map(Store::used_bytes).sum::<usize>()).fold(0, usize::max)
    }
}

pub fn range_of(key: &str) -> RangeId {
    RangeId::of_key(key.as_bytes(), SHARDED)
}

fn member(range: usize, place: usize, state: ReplicaState) -> Replica {
    Replica { node: NODES[(range + place) % NODES.len()], incarnation: Incarnation(1), state }
}
