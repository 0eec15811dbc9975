//! A bounded model check of one range on three drones. It explores every order of a few events: messages are delivered or lost with their
//! link, chains are committed and adopted or skipped, processes restart, leases are granted and expire, clients write and read. The commander
//! may do anything that its guards allow, however pointless.
//!
//! Equivalent states are explored once. The search is breadth first, so it finds a shortest failing run. `KEYVAL_SCOPE` bounds the events
//! with six digits: writes, reads, faults, chain changes, lease rounds, and waits in which all leases expire. `KEYVAL_STATES` limits the
//! number of states. `KEYVAL_PLANT` names a bug from `planted` that the search should find. The results are in docs/internals/proof.md.

mod shards;

use std::collections::BTreeSet;
use std::collections::hash_map::DefaultHasher;
use std::fmt::{self, Write as _};
use std::hash::Hasher;

use super::*;

/// A key in the range under test.
const KEY: &str = "3560";

/// How many events of each kind may still happen.
#[derive(Clone, Copy, Debug)]
struct Budget {
    writes: u8,
    reads: u8,
    /// How many more restarts and broken links may happen.
    faults: u8,
    /// How many more changes of the chain may be committed.
    changes: u8,
    /// How many more times a node may be granted its leases.
    leases: u8,
    /// How many more times the clock may jump far enough for all leases to expire.
    passes: u8,
}

/// Which replicas other than the head may answer.
#[derive(Clone, Copy, Debug, Default)]
struct Features {
    replica_reads: bool,
}

/// One event of a run.
#[derive(Clone, Copy, Debug)]
enum Event {
    Deliver(NodeId, NodeId, bool),
    DeliverRewind,
    Write(NodeId),
    Read(NodeId),
    Adopt(NodeId),
    Lease(NodeId),
    Restart(NodeId),
    /// The commander learns that a process has restarted.
    Admit(NodeId),
    Break(NodeId, NodeId),
    Pass,
    Join(NodeId),
    Promote(NodeId),
    Drop(NodeId),
    Park,
    Lead(NodeId),
    RestartRange,
}

/// A client's request and its reply, with the steps at which they happened.
#[derive(Clone, Copy, Debug)]
struct Operation {
    ticket: u64,
    /// The value that a write stores, or 0 for a read.
    value: u64,
    requested: u64,
    /// The step of the reply, and the value that a read returned.
    replied: Option<(u64, Option<u64>)>,
}

#[derive(Clone, Debug)]
struct State {
    mesh: TestMesh,
    budget: Budget,
    operations: Vec<Operation>,
    steps: u64,
    /// Whether all serving replicas have died, so that earlier writes are no longer guaranteed to survive.
    lost: bool,
    /// The hash of each dictionary version in this run.
    dictionaries: BTreeMap<Version, u64>,
}

impl State {
    /// The initial state: A and B hold the range, and C may join.
    fn first(budget: Budget, features: Features) -> Self {
        let mut mesh = TestMesh::with_workers(3, 2, unthrottled(), 16);
        let mut dictionary = Dictionary::clone(&mesh.dictionary);
        dictionary.settings.read_any = features.replica_reads.then_some(Version(0));
        mesh.dictionary = Arc::new(dictionary);
        mesh.adopt_all();
        mesh.join(B);
        mesh.promote(B);
        mesh.advance(600);
        mesh.lease(A);
        mesh.deliver();
        let dictionaries = BTreeMap::new();
        let mut first = Self { mesh, budget, operations: Vec::new(), steps: 0, lost: false, dictionaries };
        first.note_dictionary();
        first
    }

    /// All events that could happen next.
    fn events(&self) -> Vec<Event> {
        let (mesh, left) = (&self.mesh, &self.budget);
        let mut events: Vec<Event> = mesh
            .links
            .iter()
            .filter(|(_, queue)| !queue.is_empty())
            .map(|((from, to, bulk), _)| Event::Deliver(*from, *to, *bulk))
            .collect();
        events.extend(mesh.rewinds.front().map(|_| Event::DeliverRewind));
        for (id, node) in &mesh.nodes {
            let adopted = node.dictionary.as_ref().map(|dictionary| dictionary.version);
            if adopted != Some(mesh.dictionary.version) {
                events.push(Event::Adopt(*id));
            }
            let heads = node.store.inspect(R, mesh.now_of(*id)).is_some_and(|seen| seen.heads);
            if heads && left.writes > 0 {
                events.push(Event::Write(*id));
            }
            let replica_reads = mesh.dictionary.settings.read_any.is_some();
            if (heads || replica_reads) && left.reads > 0 && !self.operations.is_empty() {
                events.push(Event::Read(*id));
            }
            if (heads || replica_reads) && left.leases > 0 {
                events.push(Event::Lease(*id));
            }
            if left.faults > 0 {
                events.push(Event::Restart(*id));
            }
            if mesh.dictionary.roster[id].node.incarnation != node.incarnation {
                events.push(Event::Admit(*id));
            }
        }
        if left.faults > 0 {
            events.extend([Event::Break(A, B), Event::Break(A, C), Event::Break(B, C)]);
        }
        if left.passes > 0 {
            events.push(Event::Pass);
        }
        if left.changes > 0 {
            events.extend(self.changes());
        }
        events
    }

    /// The chain changes that the commander's safety rules allow in this state.
    fn changes(&self) -> Vec<Event> {
        let (chain, nodes) = (self.mesh.chain(), &self.mesh.nodes);
        let mut events = Vec::new();
        let last = chain.holders.last().expect("a chain has a member");
        let is_member = |id: &NodeId| chain.holders.iter().any(|holder| holder.node == *id);
        if last.state.serves() {
            events.extend(nodes.keys().filter(|id| !is_member(id)).map(|id| Event::Join(*id)));
        } else if nodes.values().any(|it| it.caught_up.contains(&(chain.epoch, last.node, last.incarnation))) {
            events.push(Event::Promote(last.node));
        }
        events.extend(
            chain.holders.iter().filter(|lost| self.is_vouched_without(lost)).map(|lost| Event::Drop(lost.node)),
        );
        let lives = |holder: &Replica| nodes[&holder.node].incarnation == holder.incarnation;
        if chain.serving().count() > 1 && lives(&chain.holders[0]) {
            let parked = nodes[&chain.holders[0].node].parked.contains(&chain.epoch);
            match parked {
                false => events.push(Event::Park),
                true => events.extend(chain.serving().map(|holder| Event::Lead(holder.node))),
            }
        }
        if !chain.serving().any(lives) {
            events.push(Event::RestartRange);
        }
        events
    }

    /// Whether a replica other than `lost` would confirm that it serves, in its listed incarnation and this epoch (guard G19 in
    /// docs/internals/protocol.md).
    fn is_vouched_without(&self, lost: &Replica) -> bool {
        let chain = self.mesh.chain();
        chain.serving().filter(|other| other.node != lost.node).any(|other| {
            let node = &self.mesh.nodes[&other.node];
            let seen = node.store.inspect(R, self.mesh.now_of(other.node));
            let serves =
                seen.is_some_and(|seen| seen.epoch == chain.epoch && seen.state.is_some_and(|state| state.serves()));
            node.incarnation == other.incarnation && serves
        })
    }

    fn apply(&mut self, event: Event) {
        self.steps += 1;
        let mesh = &mut self.mesh;
        match event {
            Event::Deliver(from, to, bulk) => drop(mesh.deliver_one(from, to, bulk)),
            Event::DeliverRewind => drop(mesh.deliver_rewind()),
            Event::Adopt(id) => mesh.adopt(id),
            Event::Write(id) => {
                let write = self.begin_write();
                self.mesh.submit(id, &write);
            }
            Event::Read(id) => {
                self.budget.reads -= 1;
                self.begin(0);
                self.mesh.submit(id, &format!("GET {KEY}"));
            }
            Event::Lease(id) => {
                self.budget.leases -= 1;
                mesh.lease(id);
            }
            Event::Restart(id) => {
                self.budget.faults -= 1;
                mesh.restart(id);
            }
            Event::Admit(id) => {
                let admitted = Command::Admit(candidate(id, mesh.nodes[&id].incarnation));
                mesh.apply(&admitted);
            }
            Event::Break(one, other) => {
                self.budget.faults -= 1;
                mesh.break_link(one, other);
                mesh.restore_link(one, other);
            }
            Event::Pass => {
                self.budget.passes -= 1;
                mesh.advance(600);
            }
            _ => self.change(event),
        }
        self.learn();
        self.note_dictionary();
    }

    fn note_dictionary(&mut self) {
        let dictionary = &self.mesh.dictionary;
        self.dictionaries.entry(dictionary.version).or_insert_with(|| Fingerprint::of(format_args!("{dictionary:?}")));
    }

    fn change(&mut self, event: Event) {
        self.budget.changes -= 1;
        let chain = Arc::clone(self.mesh.chain());
        let mut holders = chain.holders.clone();
        let cause = match event {
            Event::Park => {
                let input = Input::Park { range: R, epoch: chain.epoch };
                return self.mesh.step(holders[0].node, input);
            }
            Event::Join(node) => {
                let incarnation = self.mesh.dictionary.roster[&node].node.incarnation;
                holders.push(Replica { node, incarnation, state: ReplicaState::Loading });
                Cause::Placement
            }
            Event::Promote(node) => {
                holders.last_mut().expect("a chain has a member").state = ReplicaState::Serving;
                Cause::CaughtUp(node)
            }
            Event::Drop(node) => {
                holders.retain(|holder| holder.node != node);
                Cause::Lost { node, evidence: String::new() }
            }
            Event::Lead(to) => {
                let from = holders[0].node;
                holders.sort_by_key(|holder| holder.node != to);
                if from == to { Cause::CalledOff } else { Cause::HandedOver { from, to } }
            }
            Event::RestartRange => {
                let from = self.mesh.dictionary.newest_copy(&chain).map(|former| former.node);
                let node = from.unwrap_or(A);
                let incarnation = self.mesh.dictionary.roster[&node].node.incarnation;
                holders = vec![Replica { node, incarnation, state: ReplicaState::Serving }];
                Cause::BegunAnew { from, lost: Vec::new(), damaged: Vec::new() }
            }
            other => unreachable!("{other:?} is no change of a chain"),
        };
        let anew = matches!(cause, Cause::BegunAnew { .. });
        let change = SetChain { range: R, expected: chain.epoch, holders, anew, cause };
        let mut dictionary = Dictionary::clone(&self.mesh.dictionary);
        // The dictionary may reject the proposal, for example because the commander does not know of a restart yet.
        if matches!(dictionary.apply(&Command::SetChains(vec![change])).0, Applied::Changed(_)) {
            self.mesh.dictionary = Arc::new(dictionary);
            self.lost |= anew;
        }
    }

    /// Records a write of a new value, and returns its command.
    fn begin_write(&mut self) -> String {
        self.budget.writes -= 1;
        let value = self.operations.iter().filter(|it| it.value > 0).count() as u64 + 1;
        self.begin(value);
        format!("SET {KEY} {value}")
    }

    /// Records the operation that gets the next ticket.
    fn begin(&mut self, value: u64) {
        let (ticket, requested) = (self.mesh.tickets, self.steps);
        self.operations.push(Operation { ticket, value, requested, replied: None });
    }

    fn learn(&mut self) {
        let steps = self.steps;
        for operation in self.operations.iter_mut().filter(|operation| operation.replied.is_none()) {
            if let Some(Outcome::Replied(reply)) = self.mesh.outcomes.get(&operation.ticket) {
                operation.replied = Some((steps, number(reply)));
            }
        }
    }

    /// Panics if an invariant is violated.
    fn check(&self) {
        let answering: Vec<NodeId> = self.mesh.nodes.keys().copied().filter(|id| self.mesh.answers(*id)).collect();
        assert!(answering.len() <= 1, "{answering:?} answer");
        if self.lost {
            return;
        }
        assert!(is_linearizable(&self.operations), "not linearizable: {:?}", self.operations);
        // Any live serving replica could become the head, so each must have every acknowledged write.
        for holder in self.mesh.chain().serving() {
            let node = &self.mesh.nodes[&holder.node];
            if node.incarnation != holder.incarnation {
                continue;
            }
            let value = node.store.keyspace(R).and_then(|keyspace| keyspace.peek(KEY.as_bytes()));
            let value = value.map(|value| std::str::from_utf8(value.data()).expect("text").parse().expect("a number"));
            let mut operations = self.operations.clone();
            let now = self.steps + 1;
            operations.push(Operation { ticket: u64::MAX, value: 0, requested: now, replied: Some((now, value)) });
            assert!(is_linearizable(&operations), "{:?} holds {value:?} after {:?}", holder.node, self.operations);
        }
    }

    /// States with the same fingerprint behave the same from here on. Counters and expired deadlines are left out. Once no more time can
    /// pass, all future deadlines count as equal.
    fn fingerprint(&self) -> u64 {
        let Self { mesh, budget, operations, lost, dictionaries, .. } = self;
        let mut print = Fingerprint::default();
        let _ = write!(print, "{budget:?}{lost}{:?}{:?}", dictionaries[&mesh.dictionary.version], mesh.rewinds);
        for link in mesh.links.iter().filter(|(_, queue)| !queue.is_empty()) {
            let _ = write!(print, "{link:?}");
        }
        for node in mesh.nodes.values() {
            let known = node.dictionary.as_ref().map(|dictionary| dictionaries[&dictionary.version]);
            let _ = write!(print, "{known:?}{:?}", node.incarnation);
            self.hash_leases(node, &mut print);
            self.hash_replica(node, &mut print);
        }
        // Only the order of requests and replies matters, not their exact steps.
        for one in operations {
            let before = operations
                .iter()
                .map(|it| it.replied.is_some_and(|(replied, _)| replied < one.requested))
                .collect::<Vec<_>>();
            let _ = write!(print, "{}{:?}{before:?}", one.value, one.replied.map(|(_, value)| value));
        }
        print.0.finish()
    }

    /// A deadline as it enters the state's hash: None if it has passed, and the same value for all others once no more time can pass.
    fn ahead(&self, instant: Instant) -> Option<Instant> {
        let end = if self.budget.passes > 0 { instant } else { Instant(u64::MAX) };
        (instant > self.mesh.now.instant).then_some(end)
    }

    /// Hashes the leases that a node has granted and holds, and its reports to the commander in this epoch.
    fn hash_leases(&self, node: &Node, print: &mut Fingerprint) {
        for (to, until) in &node.promises {
            let _ = self.ahead(*until).map(|until| write!(print, "{to:?}{until:?}"));
        }
        let members =
            node.leases.members.iter().flat_map(|(giver, given)| given.iter().map(move |it| (Some(giver), it)));
        for (giver, lease) in members.chain(node.leases.commander.iter().map(|lease| (None, lease))) {
            let _ = self
                .ahead(lease.until)
                .map(|until| write!(print, "{giver:?}{:?}{until:?}", (lease.giver, lease.version)));
        }
        let epoch = self.mesh.chain().epoch;
        let caught_up: BTreeSet<_> = node.caught_up.iter().filter(|(of, ..)| *of == epoch).collect();
        let _ = write!(print, "{caught_up:?}{}", node.parked.contains(&epoch));
    }

    fn hash_replica(&self, node: &Node, print: &mut Fingerprint) {
        let (shared, replica) = node.store.internals(R);
        let Some(replica) = replica else { return };
        let log = replica.replication.model_state(&shared.env, |at| self.ahead(at));
        let _ = write!(print, "{log}{}", replica.executor.model_state());
        let _ = write!(print, "{:?}{:?}", shared.resources.window, shared.env.retain_until.map(|it| self.ahead(it)));
        let _ = write!(
            print,
            "{:?}",
            replica.executor.range(R).and_then(|data| data.alarm).filter(|_| self.budget.passes > 0)
        );
    }
}

/// A hasher that `write!` can format into.
#[derive(Default)]
struct Fingerprint(DefaultHasher);

impl Fingerprint {
    fn of(text: fmt::Arguments) -> u64 {
        let mut print = Self::default();
        let _ = print.write_fmt(text);
        print.0.finish()
    }
}

impl fmt::Write for Fingerprint {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write(text.as_bytes());
        Ok(())
    }
}

fn number(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Bulk(data) => Some(std::str::from_utf8(data).expect("text").parse().expect("a number")),
        _ => None,
    }
}

/// Whether the history is linearizable for one register that starts empty. A write without a reply may take effect at any time after its
/// request, or never.
fn is_linearizable(operations: &[Operation]) -> bool {
    fn search_from(left: &[Operation], value: Option<u64>) -> bool {
        if left.iter().all(|operation| operation.replied.is_none()) {
            return true;
        }
        (0..left.len()).any(|place| {
            let next = left[place];
            let must_wait = left.iter().any(|other| other.replied.is_some_and(|(replied, _)| replied < next.requested));
            let fits = match (next.value, next.replied) {
                (0, None) => false,
                (0, Some((_, read))) => read == value,
                _ => true,
            };
            let rest: Vec<Operation> = left.iter().copied().filter(|other| other.ticket != next.ticket).collect();
            let after = if next.value > 0 { Some(next.value) } else { value };
            !must_wait && fits && search_from(&rest, after)
        })
    }
    search_from(operations, None)
}

/// Explores up to `most` states. Returns how many it found, and the depth of the last.
fn search(budget: Budget, features: Features, most: usize) -> (usize, u64) {
    let first = State::first(budget, features);
    let mut known = BTreeSet::from([first.fingerprint()]);
    let mut level: Vec<(State, Vec<Event>)> = vec![(first, Vec::new())];
    let mut deepest = 0;
    while !level.is_empty() {
        let mut next = Vec::new();
        for (state, path) in level {
            for event in state.events() {
                if known.len() >= most {
                    return (known.len(), deepest);
                }
                let mut path = path.clone();
                path.push(event);
                let mut after = state.clone();
                let played = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                    after.apply(event);
                    let is_new = known.insert(after.fingerprint());
                    if is_new {
                        after.check();
                    }
                    is_new
                }));
                match played {
                    Ok(false) => {}
                    Ok(true) => {
                        deepest = after.steps;
                        next.push((after, path));
                    }
                    Err(cause) => {
                        eprintln!("{path:#?}");
                        std::panic::resume_unwind(cause);
                    }
                }
            }
        }
        level = next;
    }
    (known.len(), deepest)
}

fn budget([writes, reads, faults, changes, leases, passes]: [u8; 6]) -> Budget {
    Budget { writes, reads, faults, changes, leases, passes }
}

/// By default, searches all runs within small bounds on the events, and the first states within larger ones (see `KEYVAL_SCOPE`).
#[test]
fn no_interleaving_violates_an_invariant() {
    search_scopes("111011 111211", Features::default());
}

#[test]
fn no_interleaving_violates_an_invariant_with_replica_reads() {
    search_scopes("110120", Features { replica_reads: true });
}

fn search_scopes(usual: &str, features: Features) {
    let from_environment = |name: &str| std::env::var(name).ok();
    keyval_faults::planted::plant_in_thread(
        from_environment("KEYVAL_PLANT").map(|name| name.parse().expect("a bug that can be planted")),
    );
    let most = from_environment("KEYVAL_STATES").and_then(|states| states.parse().ok()).unwrap_or(20_000);
    let scopes = from_environment("KEYVAL_SCOPE").unwrap_or(usual.into());
    for scope in scopes.split(' ') {
        let scope: Vec<u8> = scope.bytes().map(|digit| digit - b'0').collect();
        let budget = budget(scope.try_into().expect("six digits"));
        let (states, deepest) = search(budget, features, most);
        let all = if states < most { "all" } else { "the first" };
        eprintln!("{all} {states} states, up to {deepest} events: {budget:?}");
        assert!(deepest > 4, "{budget:?} allows nothing");
    }
}

#[test]
fn a_history_that_is_not_linearizable_is_detected() {
    let write = |ticket, value, requested, replied: Option<u64>| Operation {
        ticket,
        value,
        requested,
        replied: replied.map(|at| (at, None)),
    };
    let read =
        |ticket, requested, replied, value| Operation { ticket, value: 0, requested, replied: Some((replied, value)) };
    let both = [write(1, 1, 1, Some(2)), write(2, 2, 3, Some(4))];
    assert!(is_linearizable(&[both[0], both[1], read(3, 5, 6, Some(2))]));
    assert!(!is_linearizable(&[both[0], both[1], read(3, 5, 6, Some(1))]));
    assert!(!is_linearizable(&[both[0], both[1], read(3, 5, 6, None)]));
    assert!(is_linearizable(&[both[0], write(2, 2, 3, None), read(3, 5, 6, Some(1))]));
    assert!(is_linearizable(&[both[0], write(2, 2, 3, None), read(3, 5, 6, Some(2))]));
    assert!(!is_linearizable(&[both[0], write(2, 2, 3, None), read(3, 5, 6, Some(2)), read(4, 7, 8, Some(1))]));
}
