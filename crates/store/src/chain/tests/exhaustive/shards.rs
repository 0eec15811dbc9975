//! An exhaustive search of an abstract model of *shards*: sets of ranges that share a chain and one log, and that split and merge
//! without copying a key. The model checks the design alone; `chain::tests::shards` and the simulator run the code.
//!
//! A split or merge is a change of the dictionary at a parked head, like a handover. The members then have equal copies, and each
//! regroups its ranges when it adopts the new epoch. A shard's stamp is the highest among its ranges, so both archives keep their
//! record of each range, and need none of shards.
//!
//! - S1. A shard is split or merged only in an epoch in which its head has parked, and all its writes are clean. Otherwise the halves
//!   would each replicate their part of a write, and one could lose it.
//! - S2. Those writes are also in every member's archive. Otherwise the halves could be recovered from different instants.
//! - S3. Only shards with the same chain merge.
//! - S4. The first epoch of a shard exceeds the epochs of all its parents, so stamps rise for each of its ranges.
//! - S5. A returning copy whose stamp is from before that epoch is replaced. It may match in one parent's ranges and not in another's.
//! - S6. For the same reason, a recovery trusts such a copy only if its node was in the last chain.
//!
//! For S5 and S6 the code compares each range with its seal, which by S2 every member of the last chain has.
//!
//! Two ranges live on two nodes, in one shard or in two. Each node adopts the dictionary at its own pace and may skip versions, syncs
//! each shard's archive whenever it likes, and may crash. A head writes to one range or to both. The commander may do anything that
//! the guards allow: drop, add and recover replicas, split and merge. There are no reads, leases or resends, and a join is one step.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

const NODES: [usize; 2] = [0, 1];

/// Sets of ranges and of writes are bitmaps.
type Ranges = u8;
type Writes = u8;

const BOTH: Ranges = 0b11;

/// An epoch and a sequence number.
type Stamp = (u8, u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// S1: the head has parked in the epoch that ends.
    Parked,
    /// S1: all its writes are on all members.
    Clean,
    /// S2: they are in every member's archive.
    Durable,
    /// S3: only shards with the same chain merge.
    SameChain,
    /// S4: a new shard's epoch exceeds those of all its parents.
    HigherEpoch,
    /// S5: a copy from before the shard's first epoch is never taken for equal by its stamp.
    OldCopyReplaced,
    /// S6: in a recovery, such a copy counts only if its node was in the last chain.
    OldCopyDistrusted,
}

/// One node's copy of one range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct RangeCopy {
    writes: Writes,
    /// That of the last write to this range.
    stamp: Stamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Member {
    node: usize,
    incarnation: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Shard {
    ranges: Ranges,
    epoch: u8,
    /// The epoch in which the shard got these ranges.
    first_epoch: u8,
    chain: Vec<Member>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Node {
    incarnation: u8,
    /// The shards in the dictionary that the node has adopted.
    shards: Vec<Shard>,
    memory: [RangeCopy; 2],
    archive: [RangeCopy; 2],
    /// The ranges whose head this node is, and has parked in their epoch.
    parked: Ranges,
}

/// How many events of each kind may still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Budget {
    writes: u8,
    changes: u8,
    crashes: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct State {
    budget: Budget,
    /// The shards in the newest dictionary.
    shards: Vec<Shard>,
    nodes: [Node; 2],
    /// The ranges and the stamp of each write.
    log: Vec<(Ranges, Stamp)>,
    /// The ranges whose heads have reported that they are ready for a split or merge, in their current epochs.
    ready: Ranges,
    /// For each range, the writes that must not be lost while a member lives.
    acknowledged: [Writes; 2],
    /// For each range, the writes that must never be lost, because all members had synced them.
    durable: [Writes; 2],
}

fn each(ranges: Ranges) -> impl Iterator<Item = usize> {
    (0..2).filter(move |range| ranges & 1 << range != 0)
}

fn stamp_of(copies: &[RangeCopy; 2], ranges: Ranges) -> Stamp {
    each(ranges).map(|range| copies[range].stamp).max().expect("a shard has a range")
}

fn are_equal(one: &[RangeCopy; 2], other: &[RangeCopy; 2], ranges: Ranges) -> bool {
    each(ranges).all(|range| one[range].writes == other[range].writes)
}

impl State {
    fn new(shards: Vec<Shard>, budget: Budget) -> Self {
        let node = Node { shards: shards.clone(), ..Node::default() };
        let nodes = [node.clone(), node];
        Self { budget, shards, nodes, log: Vec::new(), ready: 0, acknowledged: [0; 2], durable: [0; 2] }
    }

    fn member(&self, node: usize) -> Member {
        Member { node, incarnation: self.nodes[node].incarnation }
    }

    fn is_alive(&self, member: Member) -> bool {
        self.member(member.node) == member
    }

    /// The members of a chain that have not crashed.
    fn survivors<'a>(&'a self, shard: &'a Shard) -> impl Iterator<Item = &'a Node> {
        shard.chain.iter().filter(|member| self.is_alive(**member)).map(|member| &self.nodes[member.node])
    }

    /// Whether all members run, and have adopted this epoch. Only then do they hear each other (guard G4).
    fn is_connected(&self, shard: &Shard) -> bool {
        self.survivors(shard).filter(|node| node.shards.contains(shard)).count() == shard.chain.len()
    }

    fn apply(&mut self, node: usize, write: usize, within: Ranges) {
        let (ranges, stamp) = self.log[write];
        for range in each(ranges & within) {
            let copy = &mut self.nodes[node].memory[range];
            *copy = RangeCopy { writes: copy.writes | 1 << write, stamp };
        }
    }

    fn adopt(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        let ended = node.shards.iter().filter(|shard| !self.shards.contains(shard));
        node.parked &= !ended.fold(0, |all, shard| all | shard.ranges);
        node.shards.clone_from(&self.shards);
    }

    /// Commits shards in place of those that had their ranges.
    fn commit(&mut self, new: &[Shard]) {
        let ranges = new.iter().fold(0, |all, shard| all | shard.ranges);
        self.shards.retain(|shard| shard.ranges & ranges == 0);
        self.shards.extend_from_slice(new);
        self.shards.sort();
        self.ready &= !ranges;
        self.budget.changes -= 1;
    }

    /// Acknowledges every write as early as its head could.
    fn acknowledge(&mut self) {
        for shard in self.nodes.iter().flat_map(|node| &node.shards) {
            if !self.is_connected(shard) {
                continue;
            }
            for range in each(shard.ranges) {
                let on_all = |writes: fn(&Node, usize) -> Writes| {
                    self.survivors(shard).fold(!0, |all, node| all & writes(node, range))
                };
                let in_memory = on_all(|node, range| node.memory[range].writes);
                let in_archives = on_all(|node, range| node.archive[range].writes);
                self.acknowledged[range] |= in_memory;
                self.durable[range] |= in_memory & in_archives;
            }
        }
    }

    fn check(&self) -> Result<(), &'static str> {
        let mut clean = [None; 2];
        for shard in &self.shards {
            let survivors: Vec<&Node> = self.survivors(shard).collect();
            if let [one, other] = survivors[..]
                && stamp_of(&one.memory, shard.ranges) == stamp_of(&other.memory, shard.ranges)
                && !are_equal(&one.memory, &other.memory, shard.ranges)
            {
                return Err("replicas with one stamp differ");
            }
            for range in each(shard.ranges) {
                clean[range] = survivors.iter().map(|node| node.memory[range].writes).reduce(|one, other| one & other);
                if clean[range].is_some_and(|clean| self.acknowledged[range] & !clean != 0) {
                    return Err("an acknowledged write is lost");
                }
            }
        }
        let [Some(first), Some(second)] = clean else { return Ok(()) };
        let is_torn =
            |(write, (ranges, _)): (usize, &(Ranges, Stamp))| *ranges == BOTH && (first ^ second) & 1 << write != 0;
        if self.log.iter().enumerate().any(is_torn) { Err("a write is in one of its ranges only") } else { Ok(()) }
    }
}

#[derive(Default)]
struct Search {
    disabled: Option<Guard>,
    /// The hashes of the states that have been reached.
    seen: BTreeSet<u64>,
    open: Vec<State>,
}

impl Search {
    /// Visits all states that follow from one shard, and from two. Returns the first violation.
    fn run(&mut self, budget: Budget) -> Result<(), String> {
        let chain = NODES.map(|node| Member { node, incarnation: 0 }).to_vec();
        let shard = |ranges, epoch| Shard { ranges, epoch, first_epoch: epoch, chain: chain.clone() };
        self.open.push(State::new(vec![shard(BOTH, 1)], budget));
        // The epochs of two shards are unrelated.
        self.open.push(State::new(vec![shard(0b01, 1), shard(0b10, 10)], budget));
        while let Some(state) = self.open.pop() {
            state.check().map_err(|violation| format!("{violation}: {state:?}"))?;
            for node in NODES {
                self.run_node(&state, node);
            }
            if state.budget.changes > 0 {
                state.shards.iter().for_each(|shard| self.change_chain(&state, shard));
                self.split_or_merge(&state);
            }
        }
        Ok(())
    }

    fn has(&self, guard: Guard) -> bool {
        self.disabled != Some(guard)
    }

    fn step(&mut self, state: &State, change: impl FnOnce(&mut State)) {
        let mut next = state.clone();
        change(&mut next);
        next.acknowledge();
        if self.seen.insert(BuildHasherDefault::<DefaultHasher>::default().hash_one(&next)) {
            self.open.push(next);
        }
    }

    fn run_node(&mut self, state: &State, node: usize) {
        if state.nodes[node].shards != state.shards {
            self.step(state, |next| next.adopt(node));
        }
        if state.budget.crashes > 0 {
            self.step(state, |next| {
                next.budget.crashes -= 1;
                let Node { incarnation, archive, .. } = next.nodes[node];
                let shards = next.shards.clone();
                next.nodes[node] = Node { incarnation: incarnation + 1, shards, memory: archive, archive, parked: 0 };
            });
        }
        for shard in &state.nodes[node].shards {
            if !are_equal(&state.nodes[node].memory, &state.nodes[node].archive, shard.ranges) {
                self.step(state, |next| {
                    let node = &mut next.nodes[node];
                    each(shard.ranges).for_each(|range| node.archive[range] = node.memory[range]);
                });
            }
            if shard.chain[0] == state.member(node) {
                self.run_head(state, node, shard);
            }
        }
    }

    fn run_head(&mut self, state: &State, head: usize, shard: &Shard) {
        let is_parked = state.nodes[head].parked & shard.ranges != 0;
        let may_write = state.budget.writes > 0 && (!is_parked || !self.has(Guard::Parked));
        for ranges in (1..=BOTH).filter(|ranges| may_write && ranges & !shard.ranges == 0) {
            self.step(state, |next| {
                next.budget.writes -= 1;
                next.log.push((ranges, (shard.epoch, next.log.len() as u8 + 1)));
                next.apply(head, next.log.len() - 1, ranges);
            });
        }
        if !state.is_connected(shard) {
            return;
        }
        let tail = shard.chain[shard.chain.len() - 1].node;
        let (at_head, at_tail) = (&state.nodes[head].memory, &state.nodes[tail].memory);
        let is_unsent = |write: &usize| {
            state.log[*write].1 > stamp_of(at_tail, shard.ranges)
                && each(shard.ranges).any(|range| at_head[range].writes & 1 << write != 0)
        };
        if let Some(write) = (0..state.log.len()).find(is_unsent) {
            self.step(state, |next| next.apply(tail, write, shard.ranges));
        }
        let is_clean = stamp_of(at_head, shard.ranges) == stamp_of(at_tail, shard.ranges);
        let is_durable = state.survivors(shard).all(|node| are_equal(&node.memory, &node.archive, shard.ranges));
        // The commander ignores a report from an earlier epoch.
        if (is_clean || !self.has(Guard::Clean))
            && (is_durable || !self.has(Guard::Durable))
            && state.shards.contains(shard)
        {
            self.step(state, |next| {
                next.nodes[head].parked |= shard.ranges;
                next.ready |= shard.ranges;
            });
        }
    }

    fn change_chain(&mut self, state: &State, shard: &Shard) {
        let with_chain = |chain: Vec<Member>| [Shard { epoch: shard.epoch + 1, chain, ..shard.clone() }];
        let survivors = shard.chain.iter().copied().filter(|member| state.is_alive(*member));
        match shard.chain[..] {
            _ if survivors.clone().next().is_none() => self.recover(state, shard),
            [source] => self.join(state, shard, source),
            _ => survivors.for_each(|kept| self.step(state, |next| next.commit(&with_chain(vec![kept])))),
        }
    }

    /// The other node gets a copy unless its stamp shows that it has one, and syncs it before it serves.
    fn join(&mut self, state: &State, shard: &Shard, source: Member) {
        let joiner = 1 - source.node;
        let at_source = state.nodes[source.node].memory;
        let stamp = stamp_of(&state.nodes[joiner].memory, shard.ranges);
        let is_comparable = stamp.0 >= shard.first_epoch || !self.has(Guard::OldCopyReplaced);
        let is_current = is_comparable && stamp == stamp_of(&at_source, shard.ranges);
        self.step(state, |next| {
            let node = &mut next.nodes[joiner];
            for range in each(shard.ranges) {
                node.memory[range] = if is_current { node.memory[range] } else { at_source[range] };
                node.archive[range] = node.memory[range];
            }
            next.commit(&[Shard { epoch: shard.epoch + 1, chain: vec![source, next.member(joiner)], ..shard.clone() }]);
            NODES.into_iter().for_each(|node| next.adopt(node));
        });
    }

    /// Restarts a shard from the newest copy. Any node may stay absent, as long as one of the last chain answers.
    fn recover(&mut self, state: &State, shard: &Shard) {
        let was_member = |node: usize| shard.chain.iter().any(|member| member.node == node);
        let stamp = |node: usize| stamp_of(&state.nodes[node].memory, shard.ranges);
        let is_trusted =
            |node| was_member(node) || stamp(node).0 >= shard.first_epoch || !self.has(Guard::OldCopyDistrusted);
        let is_newest = |node: usize| is_trusted(node) && stamp(node) > stamp(1 - node);
        let sources: Vec<usize> = NODES.into_iter().filter(|node| was_member(*node) || is_newest(*node)).collect();
        for source in sources {
            self.step(state, |next| {
                next.commit(&[Shard { epoch: shard.epoch + 1, chain: vec![next.member(source)], ..shard.clone() }]);
                next.adopt(source);
                each(shard.ranges).for_each(|range| next.acknowledged[range] = next.durable[range]);
            });
        }
    }

    fn split_or_merge(&mut self, state: &State) {
        let born =
            |ranges, epoch, chain: &Vec<Member>| Shard { ranges, epoch, first_epoch: epoch, chain: chain.clone() };
        match &state.shards[..] {
            _ if state.ready != BOTH => {}
            [whole] => {
                let halves = [0b01, 0b10].map(|ranges| born(ranges, whole.epoch + 1, &whole.chain));
                self.step(state, |next| next.commit(&halves));
            }
            [first, second] if first.chain == second.chain || !self.has(Guard::SameChain) => {
                let epoch = if self.has(Guard::HigherEpoch) { first.epoch.max(second.epoch) } else { first.epoch };
                self.step(state, |next| next.commit(&[born(BOTH, epoch + 1, &first.chain)]));
            }
            _ => {}
        }
    }
}

fn search(disabled: Option<Guard>, [writes, changes, crashes]: [u8; 3]) -> Result<usize, String> {
    let mut search = Search { disabled, ..Search::default() };
    search.run(Budget { writes, changes, crashes }).map(|()| search.seen.len())
}

#[test]
fn no_split_or_merge_loses_or_tears_a_write() {
    let states = search(None, [1, 3, 1]).expect("no violation");
    assert!(states > 50_000, "{states} states");
}

#[test]
#[ignore = "model: make test-long"]
fn no_split_or_merge_loses_or_tears_one_of_two_writes() {
    for budget in [[2, 4, 1], [1, 4, 2]] {
        eprintln!("{budget:?}: {} states", search(None, budget).expect("no violation"));
    }
}

#[test]
fn every_guard_of_shards_is_needed() {
    for (guard, budget, expected) in [
        (Guard::Parked, [1, 1, 0], "a write is in one of its ranges only"),
        (Guard::Clean, [1, 1, 0], "a write is in one of its ranges only"),
        (Guard::Durable, [1, 3, 1], "a write is in one of its ranges only"),
        (Guard::SameChain, [1, 3, 0], "an acknowledged write is lost"),
        (Guard::HigherEpoch, [2, 2, 1], "replicas with one stamp differ"),
        (Guard::OldCopyReplaced, [2, 4, 0], "replicas with one stamp differ"),
        (Guard::OldCopyDistrusted, [2, 4, 1], "an acknowledged write is lost"),
    ] {
        let result = search(Some(guard), budget);
        assert!(result.as_ref().is_err_and(|violation| violation.starts_with(expected)), "{guard:?}: {result:?}");
    }
}
