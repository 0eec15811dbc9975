//! Many ranges are streamed at once: how much is on its way, and who waits for whom.

use std::ops::Range;

use super::*;
use keyval_messages::chain::ChainMessage;

/// Keys of each range, of which each is a part.
const KEYS: usize = 10;

fn narrow(parts_a_joiner: u32, parts_a_store: u32) -> Limits {
    Limits { chunk_bytes: 10, parts_a_range: 4, parts_a_joiner, parts_a_store, ..unhurried() }
}

/// A alone has all ranges, with their keys.
fn filled(factor: u8, limits: Limits) -> World {
    let mut world = World::with_limits(3, factor, limits);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    for (range, key) in (0..16).flat_map(|range| (0..KEYS).map(move |key| (RangeId(range), key))) {
        world.write(range, key);
    }
    world
}

impl World {
    fn write(&mut self, range: RangeId, key: usize) {
        let requests = vec![Request { range, ..request(&format!("SET key-{key} value")) }];
        self.tickets += 1;
        self.tell(A, Input::Batch { ticket: self.tickets, from: A, requests });
    }

    /// These ranges are served by those, and one more shall load them. It asks, and is sent what there is room for.
    fn load(&mut self, ranges: Range<u16>, serving: &[NodeId], joiner: NodeId) {
        let states = serving.iter().map(|node| (*node, HolderState::Serving)).chain([(joiner, HolderState::Loading)]);
        self.set_chains(ranges, states);
        while self.deliver_one(joiner, A, false) || self.deliver_one(A, joiner, false) {}
    }

    fn set_chains(&mut self, ranges: Range<u16>, states: impl IntoIterator<Item = (NodeId, HolderState)>) {
        let holder = |(node, state)| Holder { node, incarnation: Incarnation(1), state };
        let holders: Vec<Holder> = states.into_iter().map(holder).collect();
        let set = |range: u16| {
            let expected = self.dictionary.chains[usize::from(range)].epoch;
            SetChain { range: RangeId(range), expected, holders: holders.clone(), anew: false, cause: Cause::Placement }
        };
        self.apply(&Command::SetChains(ranges.map(set).collect()));
        [A, B, C].into_iter().for_each(|node| self.adopt(node));
    }

    /// The ranges of the parts that are on their way to a node.
    fn under_way(&self, to: NodeId) -> Vec<u16> {
        self.links.get(&(A, to, true)).into_iter().flatten().map(|(_, frame)| frame.range.0).collect()
    }

    /// A joiner takes in all that comes. Gives the most that was on its way to it.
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
fn streamings_of_many_ranges_share_what_a_store_may_send_and_a_joiner_be_sent() {
    for (factor, limits, most) in [(2, narrow(16, 5), 5), (1, narrow(6, 64), 6)] {
        let mut world = filled(factor, limits);
        world.load(0..16, &[A], B);
        assert_eq!(world.take_in(B), most);
        assert!(world.has_all(B, 0..16));
    }
}

#[test]
fn a_joiner_that_takes_nothing_in_holds_up_no_other() {
    let mut world = filled(1, narrow(6, 16));
    world.load(0..8, &[A], B);
    world.load(8..16, &[A], C);
    world.take_in(C);
    assert!(world.has_all(C, 8..16));
    assert_eq!(world.under_way(B).len(), 6);
}

#[test]
fn a_range_that_lacks_a_copy_does_not_wait_for_those_that_move() {
    let mut world = filled(2, narrow(6, 64));
    world.load(0..8, &[A], C);
    world.take_in(C);
    // The last of a chain is the source.
    for serving in [[A, C], [C, A]] {
        world.set_chains(0..8, serving.map(|node| (node, HolderState::Serving)));
        world.deliver();
    }
    world.load(0..8, &[C, A], B);
    assert_eq!(world.under_way(B), [0, 0, 0, 0, 1, 1]);
    world.load(8..16, &[A], B);
    assert_eq!(world.under_way(B)[6..], [8, 8, 8, 8, 9, 9]);
}

#[test]
fn a_streaming_that_has_begun_goes_on_though_another_has_taken_its_room() {
    let mut world = filled(1, Limits { moving: Some(10_000), ..narrow(2, 64) });
    world.load(9..10, &[A], B);
    world.load(0..2, &[A], B);
    while world.under_way(B).len() < 2 {
        world.advance(1);
    }
    assert_eq!(world.under_way(B), [9, 9]);
    // It has to wait for its turn now.
    world.take_in(B);
    (0..200).for_each(|_| world.advance(1));
    assert_eq!(world.under_way(B), [0, 1, 9]);
}

#[test]
fn ranges_begin_in_the_order_in_which_they_came() {
    let mut world = filled(2, narrow(1, 64));
    [5, 9, 2].into_iter().for_each(|range| world.load(range..range + 1, &[A], B));
    while world.under_way(B).iter().all(|range| *range == 5) {
        assert!(world.deliver_one(A, B, true) || world.deliver_one(B, A, false));
    }
    assert_eq!(world.under_way(B), [9]);
}

#[test]
fn writes_do_not_crowd_out_the_keys_of_their_range() {
    let mut world = filled(1, narrow(1, 64));
    world.load(0..1, &[A], B);
    world.lease(A);
    let streamed = |world: &World| world.nodes[&A].store.transfers().entries_streamed;
    let before = streamed(&world);
    world.write(RangeId(0), 0);
    assert_eq!((world.under_way(B).len(), streamed(&world)), (3, before + 1));
}

#[test]
fn a_streaming_that_clients_wait_for_needs_no_room_in_a_share() {
    let mut world = filled(1, narrow(2, 64));
    world.load(0..1, &[A], B);
    while world.deliver_one(A, B, true) {
        world.deliver_one(B, A, false);
    }
    // The source binds itself by the first acknowledgement, while the joiner lacks one write.
    world.lease(A);
    world.write(R, 0);
    while !world.see(A).gate {
        assert!(world.deliver_one(B, A, false) || world.deliver_one(A, B, false));
    }
    world.links.remove(&(A, B, false));
    world.load(1..2, &[A], B);
    assert_eq!(world.under_way(B), [1, 1]);
    let epoch = world.chain().epoch;
    guards::forge(&mut world, B, A, epoch, ChainMessage::Hello { applied: stamp(epoch.0, 99), refused: 1 });
    assert_eq!(world.under_way(B), [1, 1, 0, 0, 0, 0]);
}
