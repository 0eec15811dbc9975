//! Randomised runs with a toy commander that obeys the protocol's safety rules, slow and broken links, clock drift, pauses and
//! restarts. They check that no acknowledged write is lost, and that at most one node may reply at any instant.

use super::*;
use rand::{Rng, SeedableRng, seq::IteratorRandom, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;

/// The values that a key may have, as far as its clients know. None for any value, after all replicas were lost.
type Possible = Option<BTreeSet<Option<u64>>>;

/// A lease request or grant in flight.
enum LeaseMessage {
    Ask { at: Instant },
    Grant { lease: Lease },
}

struct PendingCommand {
    at: NodeId,
    key: usize,
    /// The value of a SET; none for a GET.
    value: Option<u64>,
}

struct Run {
    mesh: TestMesh,
    random: ChaCha8Rng,
    beats: BTreeMap<(NodeId, NodeId), VecDeque<LeaseMessage>>,
    next_beat: BTreeMap<NodeId, Instant>,
    /// The nodes that are partitioned from the commander.
    cut_off: BTreeSet<NodeId>,
    paused: BTreeSet<NodeId>,
    caught_up: BTreeSet<(Epoch, NodeId, Incarnation)>,
    parked: BTreeSet<Epoch>,
    /// The chain changes that the commander has decided on and not yet committed.
    proposals: Vec<SetChain>,
    pending: BTreeMap<u64, PendingCommand>,
    keys: Vec<Possible>,
    values: u64,
    /// How many of every thousand random events are actions of the commander.
    busy: u32,
    /// The most milliseconds that pass in one event.
    max_step_ms: u64,
    acknowledged: u64,
    answered: u64,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let limits = Limits {
            backlog_bytes: *[0, 300, 1 << 20].choose(&mut random).expect("some"),
            backlog_writes: *[0, 5, 10_000].choose(&mut random).expect("some"),
            chunk_bytes: *[10, 40, 1 << 20].choose(&mut random).expect("some"),
            dirty_bytes: *[300, 1 << 20].choose(&mut random).expect("some"),
            streaming_bytes: *[500, 1 << 20].choose(&mut random).expect("some"),
            parts_a_range: random.gen_range(1..4),
            ..unthrottled()
        };
        let factor = random.gen_range(1..4);
        let mut mesh = TestMesh::with_limits(4, factor, limits);
        for node in mesh.nodes.values_mut() {
            node.rate_ppm = random.gen_range(976_000..=1_024_000);
        }
        let busy = *[20, 80, 200].choose(&mut random).expect("some");
        let max_step_ms = *[10, 60, 100].choose(&mut random).expect("some");
        let keys = vec![Some(BTreeSet::from([None])); 4];
        Self {
            mesh,
            random,
            beats: BTreeMap::new(),
            next_beat: BTreeMap::new(),
            cut_off: BTreeSet::new(),
            paused: BTreeSet::new(),
            caught_up: BTreeSet::new(),
            parked: BTreeSet::new(),
            proposals: Vec::new(),
            pending: BTreeMap::new(),
            keys,
            values: 0,
            busy,
            max_step_ms,
            acknowledged: 0,
            answered: 0,
        }
    }

    fn ids(&self) -> Vec<NodeId> {
        self.mesh.nodes.keys().copied().collect()
    }

    fn any_node(&mut self) -> NodeId {
        *self.ids().choose(&mut self.random).expect("a node")
    }

    fn is_awake(&self, id: NodeId) -> bool {
        !self.paused.contains(&id)
    }

    fn random_event(&mut self) {
        if self.random.gen_ratio(self.busy, 1000) {
            self.command();
            return self.check();
        }
        match self.random.gen_range(0..1000) {
            0..500 => self.deliver_some(),
            500..640 => {
                let ms = self.random.gen_range(0..self.max_step_ms);
                self.pass(ms);
            }
            640..800 => self.submit_random_command(),
            800..900 => {
                let id = self.any_node();
                self.adopt(id);
            }
            900..975 => self.deliver_some(),
            975..981 => self.toggle_link(),
            981..987 => {
                let id = self.any_node();
                self.cut_off.insert(id);
            }
            987..991 => {
                let id = self.any_node();
                self.paused.insert(id);
            }
            991..998 => self.end_faults(),
            _ => self.restart(),
        }
        self.check();
    }

    fn deliver_some(&mut self) {
        for _ in 0..self.random.gen_range(1..6) {
            let frames = self.mesh.links.iter().filter(|(_, queue)| !queue.is_empty()).map(|(lane, _)| *lane);
            let lane = frames.filter(|(_, to, _)| !self.paused.contains(to)).choose(&mut self.random);
            if let Some((from, to, bulk)) = lane {
                self.mesh.deliver_one(from, to, bulk);
                self.collect_outputs();
            }
            if self.mesh.rewinds.front().is_some_and(|(_, to, ..)| self.is_awake(*to)) && self.random.gen_ratio(1, 2) {
                self.mesh.deliver_rewind();
                self.collect_outputs();
            }
            let lane = self.beats.iter().filter(|(_, queue)| !queue.is_empty()).map(|(lane, _)| *lane);
            let lane = lane.filter(|(_, to)| !self.paused.contains(to)).choose(&mut self.random);
            if let Some((from, to)) = lane {
                self.deliver_beat(from, to);
            }
        }
    }

    fn deliver_beat(&mut self, from: NodeId, to: NodeId) {
        match self.beats.get_mut(&(from, to)).and_then(VecDeque::pop_front) {
            Some(LeaseMessage::Ask { at }) => {
                let timing = self.mesh.timing();
                let now = self.mesh.now_of(to).instant;
                let node = self.mesh.nodes.get_mut(&to).expect("a node");
                let Some(version) = node.dictionary.as_ref().map(|dictionary| dictionary.version) else { return };
                node.promises.insert(from, now + timing.for_grantor(timing.lease()));
                // The requester measures the lease on its own clock, from the instant of its request.
                let lease =
                    Lease { giver: node.incarnation, version, until: at + timing.for_lease_holder(timing.lease()) };
                self.send(to, from, LeaseMessage::Grant { lease });
            }
            Some(LeaseMessage::Grant { lease }) => {
                self.mesh.give(to, from, lease);
                self.collect_outputs();
            }
            None => {}
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, beat: LeaseMessage) {
        if !self.mesh.cut.contains(&(from, to)) {
            self.beats.entry((from, to)).or_default().push_back(beat);
        }
    }

    fn pass(&mut self, ms: u64) {
        let end = self.mesh.now.instant + Duration::from_millis(ms);
        self.mesh.pass_to(end);
        for id in self.ids().into_iter().filter(|id| self.is_awake(*id)).collect::<Vec<_>>() {
            let now = self.mesh.now_of(id).instant;
            if self.next_beat.get(&id).is_none_or(|next| *next <= now) {
                self.next_beat.insert(id, now + self.mesh.timing().heartbeat_interval());
                for other in self.ids().into_iter().filter(|other| *other != id) {
                    self.send(id, other, LeaseMessage::Ask { at: now });
                }
                if !self.cut_off.contains(&id) {
                    // The lease that the commander grants to this node is requested and delivered at once, at the newest dictionary
                    // version.
                    let timing = self.mesh.timing();
                    let until = now + timing.for_lease_holder(timing.sole_lease());
                    let version = self.mesh.dictionary.version;
                    self.mesh.give_sole(id, Lease { giver: Incarnation(1), version, until });
                }
            }
            if self.mesh.nodes[&id].store.deadline().is_some_and(|deadline| deadline <= now) {
                self.mesh.step(id, Input::Timer);
            }
            self.collect_outputs();
        }
    }

    fn adopt(&mut self, id: NodeId) {
        if self.is_awake(id) && !self.cut_off.contains(&id) {
            self.mesh.adopt(id);
            self.collect_outputs();
        }
    }

    fn submit_random_command(&mut self) {
        let free: Vec<usize> =
            (0..self.keys.len()).filter(|key| self.pending.values().all(|pending| pending.key != *key)).collect();
        let Some(key) = free.choose(&mut self.random).copied() else { return };
        let head = self.mesh.chain().holders[0].node;
        let at = if self.random.gen_bool(0.8) { head } else { self.any_node() };
        if !self.is_awake(at) {
            return;
        }
        let value = self.random.gen_bool(0.6).then(|| {
            self.values += 1;
            self.values
        });
        let words = match value {
            Some(value) => format!("SET key-number-{key} {value}"),
            None => format!("GET key-number-{key}"),
        };
        self.pending.insert(self.mesh.tickets, PendingCommand { at, key, value });
        self.mesh.submit(at, &words);
        self.collect_outputs();
    }

    /// Collects the replies to clients and the reports to the commander.
    fn collect_outputs(&mut self) {
        for (ticket, outcome) in std::mem::take(&mut self.mesh.outcomes) {
            let pending = self.pending.remove(&ticket).expect("every outcome has a request");
            self.learn(&pending, outcome);
        }
        for (id, node) in &mut self.mesh.nodes {
            let (caught_up, parked) = (std::mem::take(&mut node.caught_up), std::mem::take(&mut node.parked));
            if !self.cut_off.contains(id) {
                self.caught_up.extend(caught_up);
                self.parked.extend(parked);
            }
        }
    }

    fn learn(&mut self, pending: &PendingCommand, outcome: Outcome) {
        self.answered += 1;
        let possible = &mut self.keys[pending.key];
        match (pending.value, outcome) {
            (Some(value), Outcome::Replied(_)) => {
                *possible = Some(BTreeSet::from([Some(value)]));
                self.acknowledged += 1;
            }
            (_, Outcome::Rejected(rejection)) => panic!("{rejection:?}"),
            (Some(value), Outcome::Uncertain) => {
                if let Some(possible) = possible {
                    possible.insert(Some(value));
                }
            }
            (None, Outcome::Replied(reply)) => {
                let read = match reply {
                    Reply::Bulk(data) => Some(std::str::from_utf8(&data).expect("text").parse().expect("a number")),
                    Reply::Null => None,
                    other => panic!("{other:?}"),
                };
                if let Some(possible) = possible {
                    assert!(possible.contains(&read), "key {} holds {read:?}, not {possible:?}", pending.key);
                }
                *possible = Some(BTreeSet::from([read]));
            }
            (None, Outcome::Uncertain) => panic!("a read is never uncertain"),
            (_, Outcome::NotApplied(_)) => {}
        }
    }

    fn toggle_link(&mut self) {
        let (one, other) = (self.any_node(), self.any_node());
        if one == other {
            return;
        }
        self.beats.retain(|(from, to), _| (*from, *to) != (one, other) && (*from, *to) != (other, one));
        // The link breaks either for a moment or until it is restored later.
        let was_cut = self.mesh.cut.contains(&(one, other));
        self.mesh.break_link(one, other);
        if was_cut || self.random.gen_bool(0.5) {
            self.mesh.restore_link(one, other);
        }
        self.collect_outputs();
    }

    /// Heals some partitions and resumes some paused nodes. Faults end a little faster than they start.
    fn end_faults(&mut self) {
        let id = self.any_node();
        self.cut_off.remove(&id);
        self.paused.remove(&id);
        self.cut_off.pop_first();
        self.paused.pop_last();
        if let Some((one, other)) = self.mesh.cut.first().copied() {
            self.mesh.restore_link(one, other);
        }
        self.collect_outputs();
    }

    fn restart(&mut self) {
        let id = self.any_node();
        self.beats.retain(|(from, to), _| *from != id && *to != id);
        self.next_beat.remove(&id);
        let cut = self.mesh.cut.clone();
        self.mesh.restart(id);
        for (one, other) in cut.into_iter().filter(|(one, other)| one < other) {
            self.mesh.break_link(one, other);
        }
        self.collect_outputs();
        // The node's clients never get their replies.
        let lost: Vec<u64> =
            self.pending.iter().filter(|(_, pending)| pending.at == id).map(|(ticket, _)| *ticket).collect();
        for pending in lost.iter().filter_map(|ticket| self.pending.remove(ticket)) {
            if let (Some(value), Some(possible)) = (pending.value, &mut self.keys[pending.key]) {
                possible.insert(Some(value));
            }
        }
        self.paused.remove(&id);
    }

    /// Lets the commander take one random action that the protocol allows, or none.
    fn command(&mut self) {
        if !self.proposals.is_empty() && self.random.gen_bool(0.7) {
            let place = self.random.gen_range(0..self.proposals.len());
            let change = self.proposals.swap_remove(place);
            return self.commit(change);
        }
        let possible = match self.random.gen_range(0..10) {
            0 => return self.admit(),
            1 => return self.park(),
            // Choose among all possible changes, so that many happen within one lease.
            2..6 => {
                vec![self.join(), self.promote(), self.drop_one(), self.drop_dead(), self.swap(), self.restart_range()]
            }
            6..8 => vec![self.join(), self.promote(), self.swap(), self.restart_range()],
            _ => vec![self.drop_dead(), self.restart_range()],
        };
        let Some((holders, cause)) = possible.into_iter().flatten().choose(&mut self.random) else { return };
        let anew = matches!(cause, Cause::BegunAnew { .. });
        let change = SetChain { range: R, expected: self.mesh.chain().epoch, holders, anew, cause };
        if self.random.gen_bool(0.6) { self.commit(change) } else { self.proposals.push(change) }
    }

    fn commit(&mut self, change: SetChain) {
        let mut dictionary = Dictionary::clone(&self.mesh.dictionary);
        let anew = change.anew;
        let (applied, _) = dictionary.apply(&Command::SetChains(vec![change]));
        if matches!(applied, Applied::Changed(_)) {
            self.mesh.dictionary = Arc::new(dictionary);
            if anew {
                self.keys.iter_mut().for_each(|possible| *possible = None);
            }
        }
    }

    fn admit(&mut self) {
        for (id, node) in &self.mesh.nodes {
            let mut dictionary = Dictionary::clone(&self.mesh.dictionary);
            let (applied, _) = dictionary.apply(&Command::Admit(candidate(*id, node.incarnation)));
            if matches!(applied, Applied::Changed(_)) {
                self.mesh.dictionary = Arc::new(dictionary);
            }
        }
    }

    fn holders(&self) -> Vec<Replica> {
        self.mesh.chain().holders.clone()
    }

    fn join(&mut self) -> Option<(Vec<Replica>, Cause)> {
        let mut holders = self.holders();
        let id = self.any_node();
        if holders.len() >= 3 || holders.iter().any(|holder| holder.node == id || !holder.state.serves()) {
            return None;
        }
        holders.push(Replica { node: id, incarnation: self.mesh.nodes[&id].incarnation, state: ReplicaState::Loading });
        Some((holders, Cause::Placement))
    }

    fn promote(&mut self) -> Option<(Vec<Replica>, Cause)> {
        let mut holders = self.holders();
        let joiner = holders.last_mut().filter(|holder| !holder.state.serves())?;
        let report = (self.mesh.chain().epoch, joiner.node, joiner.incarnation);
        if !self.caught_up.contains(&report) {
            return None;
        }
        joiner.state = ReplicaState::Serving;
        Some((holders, Cause::CaughtUp(report.1)))
    }

    /// Whether a replica other than `lost` confirms now that it serves, in its listed incarnation and this epoch (guard G19 in
    /// docs/internals/protocol.md).
    fn is_vouched_without(&mut self, lost: NodeId) -> bool {
        let epoch = self.mesh.chain().epoch;
        let others: Vec<NodeId> = self.mesh.chain().serving().map(|h| h.node).filter(|id| *id != lost).collect();
        others.into_iter().any(|id| {
            let listed = self.mesh.chain().holders.iter().find(|holder| holder.node == id).expect("it is listed");
            let lives = self.mesh.nodes[&id].incarnation == listed.incarnation;
            if !lives || !self.is_awake(id) || self.cut_off.contains(&id) {
                return false;
            }
            self.mesh.step(id, Input::Vouch { id: 1, ranges: vec![(R, epoch)] });
            let vouched = std::mem::take(&mut self.mesh.nodes.get_mut(&id).expect("a node").vouched);
            vouched.last().is_some_and(|(_, ranges)| ranges.contains(&R))
        })
    }

    fn drop_member(&mut self, lost: NodeId) -> Option<(Vec<Replica>, Cause)> {
        let holders: Vec<Replica> = self.holders().into_iter().filter(|holder| holder.node != lost).collect();
        self.is_vouched_without(lost).then(|| (holders, Cause::Lost { node: lost, evidence: String::new() }))
    }

    fn drop_one(&mut self) -> Option<(Vec<Replica>, Cause)> {
        let lost = self.holders().choose(&mut self.random)?.node;
        self.drop_member(lost)
    }

    fn drop_dead(&mut self) -> Option<(Vec<Replica>, Cause)> {
        let dead = |h: &Replica| self.mesh.dictionary.is_dead(h.node, h.incarnation) || self.paused.contains(&h.node);
        let lost = self.holders().into_iter().find(dead)?.node;
        self.drop_member(lost)
    }

    fn park(&mut self) {
        let (head, epoch) = (self.mesh.chain().holders[0].node, self.mesh.chain().epoch);
        if self.mesh.chain().serving().count() > 1 && self.is_awake(head) {
            self.mesh.step(head, Input::Park { range: R, epoch });
            self.collect_outputs();
        }
    }

    fn swap(&mut self) -> Option<(Vec<Replica>, Cause)> {
        if !self.parked.contains(&self.mesh.chain().epoch) {
            return None;
        }
        let mut holders = self.holders();
        let next = (0..holders.len()).filter(|place| holders[*place].state.serves()).choose(&mut self.random)?;
        if next == 0 {
            return Some((holders, Cause::CalledOff));
        }
        let (from, to) = (holders[0].node, holders[next].node);
        let head = holders.remove(next);
        holders.insert(0, head);
        Some((holders, Cause::HandedOver { from, to }))
    }

    /// Restarts the range if all its serving replicas are known to be dead (guard G22).
    fn restart_range(&mut self) -> Option<(Vec<Replica>, Cause)> {
        let dictionary = &self.mesh.dictionary;
        let chain = self.mesh.chain();
        if chain.serving().any(|holder| !dictionary.is_dead(holder.node, holder.incarnation)) {
            return None;
        }
        let from = dictionary.newest_copy(chain).map(|former| former.node);
        let node = from.unwrap_or_else(|| *self.mesh.nodes.keys().choose(&mut self.random).expect("a node"));
        let holder = Replica { node, incarnation: self.mesh.nodes[&node].incarnation, state: ReplicaState::Serving };
        Some((vec![holder], Cause::BegunAnew { from, lost: Vec::new(), damaged: Vec::new() }))
    }

    fn check(&self) {
        let answering: Vec<NodeId> = self.ids().into_iter().filter(|id| self.mesh.answers(*id)).collect();
        assert!(answering.len() <= 1, "{answering:?} answer: {:?}", self.mesh.chain());
        let members: Vec<_> = self
            .mesh
            .chain()
            .serving()
            .filter(|holder| self.mesh.nodes[&holder.node].incarnation == holder.incarnation)
            .filter_map(|holder| self.mesh.nodes[&holder.node].store.inspect(R, self.mesh.now_of(holder.node)))
            .filter(|seen| seen.epoch == self.mesh.chain().epoch)
            .collect();
        for pair in members.windows(2) {
            assert!(pair[0].applied >= pair[1].applied, "a predecessor lacks something: {pair:?}");
        }
    }

    /// Ends all faults, and checks that the mesh converges to a serving chain with equal copies.
    fn heal(&mut self) {
        self.cut_off.clear();
        self.paused.clear();
        self.proposals.clear();
        let pairs: Vec<_> = self.mesh.cut.iter().copied().filter(|(one, other)| one < other).collect();
        pairs.into_iter().for_each(|(one, other)| self.mesh.restore_link(one, other));
        for _ in 0..200 {
            self.admit();
            self.parked.clear();
            let change = self.drop_dead().or_else(|| self.restart_range()).or_else(|| self.promote());
            if let Some((holders, cause)) = change {
                let anew = matches!(cause, Cause::BegunAnew { .. });
                self.commit(SetChain { range: R, expected: self.mesh.chain().epoch, holders, anew, cause });
            }
            self.pass(50);
            for id in self.ids() {
                self.adopt(id);
            }
            while self.beats.values().any(|queue| !queue.is_empty()) {
                let lanes: Vec<_> = self.beats.keys().copied().collect();
                lanes.into_iter().for_each(|(from, to)| self.deliver_beat(from, to));
            }
            self.mesh.deliver();
            self.collect_outputs();
            if self.swap().is_some() {
                let change = (self.holders(), Cause::CalledOff);
                let expected = self.mesh.chain().epoch;
                self.commit(SetChain { range: R, expected, holders: change.0, anew: false, cause: change.1 });
            }
            self.check();
        }
        let head = self.mesh.chain().holders[0].node;
        assert!(self.mesh.chain().serving().count() == self.holders().len(), "{:?} never caught up", self.holders());
        assert!(self.mesh.answers(head), "{:?} does not serve: {:?}", self.mesh.chain(), self.mesh.inspect(head));
        let serving: Vec<NodeId> = self.mesh.chain().serving().map(|holder| holder.node).collect();
        self.mesh.assert_equal(&serving);
        for key in 0..self.keys.len() {
            assert!(self.pending.values().all(|pending| pending.key != key), "a command was never answered");
            self.pending.insert(self.mesh.tickets, PendingCommand { at: head, key, value: None });
            let before = self.answered;
            self.mesh.submit(head, &format!("GET key-number-{key}"));
            self.collect_outputs();
            assert_eq!(self.answered, before + 1);
        }
    }
}

fn play(seed: u64, steps: usize) -> (u64, u64) {
    let mut run = Run::new(seed);
    run.mesh.adopt_all();
    for _ in 0..steps {
        run.random_event();
    }
    run.heal();
    (run.acknowledged, run.mesh.chain().epoch.0)
}

#[test]
fn random_runs_lose_no_write_and_have_one_head() {
    let runs = std::env::var("KEYVAL_CHAIN_RUNS").ok().and_then(|runs| runs.parse().ok()).unwrap_or(200);
    let first = std::env::var("KEYVAL_CHAIN_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(0);
    let (mut acknowledged, mut epochs) = (0, 0);
    for seed in first..first + runs {
        let played = std::panic::catch_unwind(|| play(seed, 1500));
        let (writes, epoch) = played.unwrap_or_else(|cause| {
            eprintln!("seed {seed}");
            std::panic::resume_unwind(cause)
        });
        acknowledged += writes;
        epochs += epoch;
    }
    // Runs with hardly any writes or chain changes would prove nothing.
    assert!(acknowledged > 8 * runs && epochs > 10 * runs, "{acknowledged} writes, {epochs} epochs in {runs} runs");
}
