//! Tests of concurrent full copies of many ranges: how many messages (*parts*) are in flight, and which copies wait for which.

use std::ops::Range;

use super::*;
use keyval_messages::chain::ChainMessage;

/// The number of keys in each range. Each key fills one message of a full copy.
const KEYS: usize = 10;

fn narrow(parts_a_joiner: u32, parts_a_store: u32) -> Limits {
    Limits { chunk_bytes: 10, parts_a_range: 4, parts_a_joiner, parts_a_store, ..unthrottled() }
}

/// A mesh in which A is the only replica of all ranges, each with `KEYS` keys.
fn filled(factor: u8, limits: Limits) -> TestMesh {
    let mut mesh = TestMesh::with_limits(3, factor, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    for (range, key) in (0..16).flat_map(|range| (0..KEYS).map(move |key| (RangeId(range), key))) {
        mesh.write(range, key);
    }
    mesh
}

impl TestMesh {
    fn write(&mut self, range: RangeId, key: usize) {
        let requests = vec![RangeRequest { to: range.into(), ..request(&format!("SET key-{key} value")) }];
        self.tickets += 1;
        self.step(A, Input::Batch { ticket: self.tickets, from: A, requests });
    }

    /// Adds a joining replica to these ranges, and lets A send it as many messages of the copies as flow control allows.
    fn load(&mut self, ranges: Range<u16>, serving: &[NodeId], joiner: NodeId) {
        let states = serving.iter().map(|node| (*node, ReplicaState::Serving)).chain([(joiner, ReplicaState::Loading)]);
        self.set_chains(ranges, states);
        while self.deliver_one(joiner, A, false) || self.deliver_one(A, joiner, false) {}
    }

    fn set_chains(&mut self, ranges: Range<u16>, states: impl IntoIterator<Item = (NodeId, ReplicaState)>) {
        let holder = |(node, state)| Replica { node, incarnation: Incarnation(1), state };
        let holders: Vec<Replica> = states.into_iter().map(holder).collect();
        let set = |range: u16| {
            let expected = self.dictionary.chains[usize::from(range)].epoch;
            SetChain { range: RangeId(range), expected, holders: holders.clone(), anew: false, cause: Cause::Placement }
        };
        self.apply(&Command::SetChains(ranges.map(set).collect()));
        [A, B, C].into_iter().for_each(|node| self.adopt(node));
    }

    /// The range of each full-copy message that is in flight from A to a node.
    fn under_way(&self, to: NodeId) -> Vec<u16> {
        self.links.get(&(A, to, true)).into_iter().flatten().map(|(_, frame)| frame.range.0).collect()
    }

    /// Delivers all full-copy messages to a joining replica. Returns the most that were in flight at once.
    fn take_in(&mut self, joiner: NodeId) -> usize {
        let mut most = self.under_way(joiner).len();
        while self.deliver_one(joiner, A, false)
            || self.deliver_one(A, joiner, false)
            || self.deliver_one(A, joiner, true)
        {
            most = most.max(self.under_way(joiner).len());
        }
        most
    }

    fn has_all(&self, node: NodeId, ranges: Range<u16>) -> bool {
        let (its, source) = (&self.nodes[&node].store, &self.nodes[&A].store);
        ranges.map(RangeId).all(|range| its.keys(range) == KEYS && its.digest(range) == source.digest(range))
    }
}

#[test]
fn concurrent_transfers_share_the_windows_of_the_store_and_the_joiner() {
    for (factor, limits, most) in [(2, narrow(16, 5), 5), (1, narrow(6, 64), 6)] {
        let mut mesh = filled(factor, limits);
        mesh.load(0..16, &[A], B);
        assert_eq!(mesh.take_in(B), most);
        assert!(mesh.has_all(B, 0..16));
    }
}

#[test]
fn a_stalled_joiner_blocks_no_other() {
    let mut mesh = filled(1, narrow(6, 16));
    mesh.load(0..8, &[A], B);
    mesh.load(8..16, &[A], C);
    mesh.take_in(C);
    assert!(mesh.has_all(C, 8..16));
    assert_eq!(mesh.under_way(B).len(), 6);
}

#[test]
fn an_under_replicated_range_does_not_wait_for_ranges_that_move() {
    let mut mesh = filled(2, narrow(6, 64));
    mesh.load(0..8, &[A], C);
    mesh.take_in(C);
    // Make A the last serving replica, because that one sends the copies.
    for serving in [[A, C], [C, A]] {
        mesh.set_chains(0..8, serving.map(|node| (node, ReplicaState::Serving)));
        mesh.deliver();
    }
    mesh.load(0..8, &[C, A], B);
    assert_eq!(mesh.under_way(B), [0, 0, 0, 0, 1, 1]);
    mesh.load(8..16, &[A], B);
    assert_eq!(mesh.under_way(B)[6..], [8, 8, 8, 8, 9, 9]);
}

#[test]
fn a_started_transfer_continues_when_others_have_filled_its_window() {
    let mut mesh = filled(1, Limits { moving: Some(10_000), ..narrow(2, 64) });
    mesh.load(9..10, &[A], B);
    mesh.load(0..2, &[A], B);
    while mesh.under_way(B).len() < 2 {
        mesh.advance(1);
    }
    assert_eq!(mesh.under_way(B), [9, 9]);
    // Range 9 now has to wait for the bandwidth budget.
    mesh.take_in(B);
    (0..200).for_each(|_| mesh.advance(1));
    assert_eq!(mesh.under_way(B), [0, 1, 9]);
}

#[test]
fn transfers_start_in_the_order_of_their_requests() {
    let mut mesh = filled(2, narrow(1, 64));
    [5, 9, 2].into_iter().for_each(|range| mesh.load(range..range + 1, &[A], B));
    while mesh.under_way(B).iter().all(|range| *range == 5) {
        assert!(mesh.deliver_one(A, B, true) || mesh.deliver_one(B, A, false));
    }
    assert_eq!(mesh.under_way(B), [9]);
}

#[test]
fn writes_do_not_crowd_out_the_keys_of_their_range() {
    let mut mesh = filled(1, narrow(1, 64));
    mesh.load(0..1, &[A], B);
    mesh.lease(A);
    let streamed = |mesh: &TestMesh| mesh.nodes[&A].store.transfers().entries_streamed;
    let before = streamed(&mesh);
    mesh.write(RangeId(0), 0);
    assert_eq!((mesh.under_way(B).len(), streamed(&mesh)), (3, before + 1));
}

#[test]
fn a_transfer_that_clients_wait_for_bypasses_the_joiners_window() {
    let mut mesh = filled(1, narrow(2, 64));
    mesh.load(0..1, &[A], B);
    while mesh.deliver_one(A, B, true) {
        mesh.deliver_one(B, A, false);
    }
    // From B's first acknowledgement on, A makes writes wait for B (the gate closes), although B still lacks one write.
    mesh.lease(A);
    mesh.write(R, 0);
    while !mesh.inspect(A).gate {
        assert!(mesh.deliver_one(B, A, false) || mesh.deliver_one(A, B, false));
    }
    mesh.links.remove(&(A, B, false));
    mesh.load(1..2, &[A], B);
    assert_eq!(mesh.under_way(B), [1, 1]);
    let epoch = mesh.chain().epoch;
    guards::forge(&mut mesh, B, A, epoch, ChainMessage::Hello { applied: stamp(epoch.0, 99), refused: 1 });
    assert_eq!(mesh.under_way(B), [1, 1, 0, 0, 0, 0]);
}
