//! Unit tests of the `Heartbeat` state machine, and their shared fixtures.

mod clocks;
mod contact;
mod failure_detector;
mod heartbeats;
mod lease_terms;
mod leases;
mod link_watch;
mod progress;

use super::*;
use keyval_dictionary::Dictionary;
use keyval_messages::election::Membership;
use keyval_messages::ownership::{
    Addresses, Cause, Chain, FormerReplica, GiveUp, Member, MemberState, NodeDescriptor, Replica, ReplicaState, Role,
};
use keyval_types::{Epoch, Generation, MeshId};

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);
const INCARNATION: Incarnation = Incarnation(1);

fn ms(ms: u64) -> Instant {
    Instant(ms * 1_000_000)
}

fn replica(node: NodeId) -> Replica {
    Replica { node, incarnation: INCARNATION, state: ReplicaState::Serving }
}

fn chain(holders: &[NodeId], changed: u64) -> Arc<Chain> {
    Arc::new(Chain {
        epoch: Epoch(changed),
        generation: Generation(1),
        changed: Version(changed),
        holders: holders.iter().copied().map(replica).collect(),
        former: Vec::new(),
        revived: None,
        begun: Epoch(0),
        cause: Cause::Founded,
    })
}

fn member(id: NodeId) -> Member {
    let node = NodeDescriptor {
        id,
        incarnation: INCARNATION,
        name: format!("drone-{}", id.0),
        addresses: Addresses::default(),
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    };
    Member::new(id.0 as u16, node, MemberState::Up)
}

/// A mesh of nodes 1, 2 and 3 with `chains` at `version`, in which silent nodes are never presumed dead.
fn published(version: u64, chains: &[Arc<Chain>], commander: Option<NodeId>, me: NodeId) -> Published {
    let settings = MeshSettings { give_up: GiveUp::Never, ..MeshSettings::default() };
    let roster = [ONE, TWO, THREE].map(|id| (id, member(id))).into();
    let dictionary = Dictionary::from_parts(MeshId(7), Version(version), settings, roster, chains.to_vec());
    let seats = Membership { voters: vec![ONE, TWO, THREE], ..Membership::default() };
    let commanding = commander == Some(me);
    Published { dictionary: Arc::new(dictionary), term: Term(5), commander, commanding, seats }
}

fn with_give_up(mut published: Published, span: Option<Duration>) -> Published {
    let mut dictionary = (*published.dictionary).clone();
    dictionary.settings.give_up = span.map_or(GiveUp::Never, GiveUp::After);
    published.dictionary = Arc::new(dictionary);
    published
}

struct Node {
    machine: Heartbeat,
    now: Instant,
}

impl Node {
    fn new(me: NodeId) -> Self {
        Self { machine: Heartbeat::new(me, INCARNATION, 42), now: ms(10_000) }
    }

    /// Node 1 as commander of a mesh with these chains.
    fn commander(chains: &[Arc<Chain>]) -> Self {
        let mut node = Self::new(ONE);
        node.publish(published(1, chains, Some(ONE), ONE));
        node
    }

    fn step(&mut self, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.machine.step(Now { instant: self.now, wall_ms: 0 }, input, &mut effects);
        effects
    }

    fn publish(&mut self, published: Published) -> Vec<Effect> {
        self.step(Input::Published(Arc::new(published)))
    }

    fn receive(&mut self, from: NodeId, message: LivenessMessage) -> Vec<Effect> {
        self.receive_from_incarnation(from, INCARNATION, message)
    }

    fn receive_from_incarnation(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        message: LivenessMessage,
    ) -> Vec<Effect> {
        self.step(Input::Peer { from, incarnation, message })
    }

    fn report(&mut self, from: NodeId, about: NodeId) -> Vec<Effect> {
        self.receive(from, LivenessMessage::Report { about, incarnation: INCARNATION, why: FailureReason::Unreachable })
    }

    /// Advances time to `end`, firing the timer exactly at each deadline.
    fn until(&mut self, end: Instant) -> Vec<(Instant, Effect)> {
        let mut seen = Vec::new();
        while let Some(at) = self.machine.deadline().filter(|at| *at <= end) {
            self.now = at.max(self.now);
            let effects = self.step(Input::Timer);
            seen.extend(effects.into_iter().map(|effect| (self.now, effect)));
            assert!(
                self.machine.deadline().is_none_or(|next| next > self.now),
                "the timer did not advance the deadline"
            );
        }
        self.now = end;
        seen
    }
}

fn heartbeat(number: u64) -> LivenessMessage {
    heartbeat_of(INCARNATION, number)
}

fn heartbeat_of(life: Incarnation, number: u64) -> LivenessMessage {
    LivenessMessage::Beacon(HeartbeatBody {
        term: Term(5),
        commander: Some(ONE),
        version: Version(1),
        ask: LeaseRequestId { life, number },
        hears: 3,
        ailing: Vec::new(),
        streamed: 0,
        filled: 0,
        stores: Default::default(),
        others_ailing: Vec::new(),
        wall_ms: None,
        skewed_clocks: Vec::new(),
        forecast: None,
        indexed: None,
        all_indexed: None,
        doubts: Vec::new(),
        progress: None,
    })
}

fn grants(effects: &[Effect]) -> Vec<(NodeId, Grant)> {
    let grant = |effect: &Effect| match effect {
        Effect::Send { to, message: LivenessMessage::Grant(grant) } => Some((*to, grant.clone())),
        _ => None,
    };
    effects.iter().filter_map(grant).collect()
}

fn lease_requests(effects: &[Effect]) -> Vec<(NodeId, LeaseRequestId)> {
    let ask = |effect: &Effect| match effect {
        Effect::Send { to, message: LivenessMessage::Beacon(heartbeat) } => Some((*to, heartbeat.ask)),
        _ => None,
    };
    effects.iter().filter_map(ask).collect()
}

fn rounds(effects: &[Effect]) -> Vec<u64> {
    let round = |effect: &Effect| match effect {
        Effect::Confirm { ask } => Some(*ask),
        _ => None,
    };
    effects.iter().filter_map(round).collect()
}

fn leases(effects: &[Effect]) -> Option<Arc<Leases>> {
    effects.iter().rev().find_map(|effect| match effect {
        Effect::Leases(leases) => Some(Arc::clone(leases)),
        _ => None,
    })
}

fn adoption(effects: &[Effect]) -> Arc<Adoption> {
    let adopted = effects.iter().find_map(|effect| match effect {
        Effect::Adopt(adoption) => Some(Arc::clone(adoption)),
        _ => None,
    });
    adopted.expect("an adoption")
}

fn probes(effects: &[Effect], whom: NodeId) -> Vec<u64> {
    let probe = |effect: &Effect| match effect {
        Effect::Send { to, message: LivenessMessage::Probe(id) } if *to == whom => Some(*id),
        _ => None,
    };
    effects.iter().filter_map(probe).collect()
}

fn without_times(effects: Vec<(Instant, Effect)>) -> Vec<Effect> {
    effects.into_iter().map(|(_, effect)| effect).collect()
}

fn confirmed(ask: u64, version: u64) -> Input {
    Input::Confirmed { ask, term: Term(5), version: Version(version) }
}
