//! A bounded model check of one range on three drones. It explores every order of a few events: messages are delivered or lost with their
//! link, chains are committed and adopted or skipped, processes restart, leases are granted and expire, clients write and read. The commander
//! may do anything that its guards allow, however pointless.
//!
//! Equivalent states are explored once. The search is breadth first, so it finds a shortest failing run. `KEYVAL_SCOPE` bounds the events
//! with six digits: writes, reads, faults, chain changes, lease rounds, and waits in which all leases expire. `KEYVAL_STATES` limits the
//! number of states. `KEYVAL_PLANT` names a bug from `planted` that the search should find. The results are in docs/proof.md.

use std::collections::BTreeSet;
use std::collections::hash_map::DefaultHasher;
use std::fmt::{self, Write as _};
use std::hash::Hasher;

use super::*;
use crate::chain::RangeReplica;

/// How many events of each kind may still happen.
#[derive(Clone, Copy, Debug)]
struct Budget {
    writes: u8,
    reads: u8,
    /// Restarts and broken links.
    faults: u8,
    /// Changes of the chain.
    changes: u8,
    /// Rounds of leases.
    leases: u8,
    /// Waits in which all leases expire.
    passes: u8,
}

/// One event of a run.
#[derive(Clone, Copy, Debug)]
enum Act {
    Deliver(NodeId, NodeId, bool),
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
    BeginAnew,
}

/// A client's request and its reply, with the steps at which they happened.
#[derive(Clone, Copy, Debug)]
struct Operation {
    ticket: u64,
    /// The value of a write, or 0 for a read.
    value: u64,
    asked: u64,
    /// The step of the reply, and the value that a read returned.
    told: Option<(u64, Option<u64>)>,
}

#[derive(Clone, Debug)]
struct State {
    world: World,
    budget: Budget,
    operations: Vec<Operation>,
    steps: u64,
    /// All serving replicas have died, so earlier writes are no longer guaranteed.
    lost: bool,
    /// The hash of each dictionary version in this run.
    dictionaries: BTreeMap<Version, u64>,
}

impl State {
    /// A and B hold the range, and C may join. `anywhere` enables replica reads.
    fn first(budget: Budget, anywhere: bool) -> Self {
        let mut world = World::with_workers(3, 2, unhurried(), 16);
        let mut dictionary = Dictionary::clone(&world.dictionary);
        dictionary.settings.read_any = anywhere.then_some(Version(0));
        world.dictionary = Arc::new(dictionary);
        world.adopt_all();
        world.join(B);
        world.promote(B);
        world.advance(600);
        world.lease(A);
        world.deliver();
        let dictionaries = BTreeMap::new();
        let mut first = Self { world, budget, operations: Vec::new(), steps: 0, lost: false, dictionaries };
        first.note_dictionary();
        first
    }

    /// All events that could happen next.
    fn acts(&self) -> Vec<Act> {
        let (world, left) = (&self.world, &self.budget);
        let mut acts: Vec<Act> = world
            .links
            .iter()
            .filter(|(_, queue)| !queue.is_empty())
            .map(|((from, to, bulk), _)| Act::Deliver(*from, *to, *bulk))
            .collect();
        for (id, node) in &world.nodes {
            let adopted = node.dictionary.as_ref().map(|dictionary| dictionary.version);
            if adopted != Some(world.dictionary.version) {
                acts.push(Act::Adopt(*id));
            }
            let heads = node.store.inspect(R, world.now_of(*id)).is_some_and(|seen| seen.heads);
            if heads && left.writes > 0 {
                acts.push(Act::Write(*id));
            }
            let anywhere = world.dictionary.settings.read_any.is_some();
            if (heads || anywhere) && left.reads > 0 && !self.operations.is_empty() {
                acts.push(Act::Read(*id));
            }
            if (heads || anywhere) && left.leases > 0 {
                acts.push(Act::Lease(*id));
            }
            if left.faults > 0 {
                acts.push(Act::Restart(*id));
            }
            if world.dictionary.roster[id].node.incarnation != node.incarnation {
                acts.push(Act::Admit(*id));
            }
        }
        if left.faults > 0 {
            acts.extend([Act::Break(A, B), Act::Break(A, C), Act::Break(B, C)]);
        }
        if left.passes > 0 {
            acts.push(Act::Pass);
        }
        if left.changes > 0 {
            acts.extend(self.changes());
        }
        acts
    }

    /// The chain changes that the commander's guards allow.
    fn changes(&self) -> Vec<Act> {
        let (chain, nodes) = (self.world.chain(), &self.world.nodes);
        let mut acts = Vec::new();
        let last = chain.holders.last().expect("a chain has a member");
        let is_member = |id: &NodeId| chain.holders.iter().any(|holder| holder.node == *id);
        if last.state.serves() {
            acts.extend(nodes.keys().filter(|id| !is_member(id)).map(|id| Act::Join(*id)));
        } else if nodes.values().any(|it| it.caught_up.contains(&(chain.epoch, last.node, last.incarnation))) {
            acts.push(Act::Promote(last.node));
        }
        acts.extend(chain.holders.iter().filter(|lost| self.is_vouched_without(lost)).map(|lost| Act::Drop(lost.node)));
        let lives = |holder: &Holder| nodes[&holder.node].incarnation == holder.incarnation;
        if chain.serving().count() > 1 && lives(&chain.holders[0]) {
            let parked = nodes[&chain.holders[0].node].parked.contains(&chain.epoch);
            match parked {
                false => acts.push(Act::Park),
                true => acts.extend(chain.serving().map(|holder| Act::Lead(holder.node))),
            }
        }
        if !chain.serving().any(lives) {
            acts.push(Act::BeginAnew);
        }
        acts
    }

    /// G19: whether another replica would confirm that it serves, in its listed incarnation and this epoch.
    fn is_vouched_without(&self, lost: &Holder) -> bool {
        let chain = self.world.chain();
        chain.serving().filter(|other| other.node != lost.node).any(|other| {
            let node = &self.world.nodes[&other.node];
            let seen = node.store.inspect(R, self.world.now_of(other.node));
            let serves =
                seen.is_some_and(|seen| seen.epoch == chain.epoch && seen.state.is_some_and(|state| state.serves()));
            node.incarnation == other.incarnation && serves
        })
    }

    fn happen(&mut self, act: Act) {
        self.steps += 1;
        let world = &mut self.world;
        match act {
            Act::Deliver(from, to, bulk) => drop(world.deliver_one(from, to, bulk)),
            Act::Adopt(id) => world.adopt(id),
            Act::Write(id) => {
                self.budget.writes -= 1;
                let value = self.operations.iter().filter(|it| it.value > 0).count() as u64 + 1;
                self.ask(id, value);
            }
            Act::Read(id) => {
                self.budget.reads -= 1;
                self.ask(id, 0);
            }
            Act::Lease(id) => {
                self.budget.leases -= 1;
                world.lease(id);
            }
            Act::Restart(id) => {
                self.budget.faults -= 1;
                world.restart(id);
            }
            Act::Admit(id) => {
                let admitted = Command::Admit(candidate(id, world.nodes[&id].incarnation));
                world.apply(&admitted);
            }
            Act::Break(one, other) => {
                self.budget.faults -= 1;
                world.break_link(one, other);
                world.mend_link(one, other);
            }
            Act::Pass => {
                self.budget.passes -= 1;
                world.advance(600);
            }
            _ => self.change(act),
        }
        self.learn();
        self.note_dictionary();
    }

    fn note_dictionary(&mut self) {
        let dictionary = &self.world.dictionary;
        self.dictionaries.entry(dictionary.version).or_insert_with(|| Print::of(format_args!("{dictionary:?}")));
    }

    fn change(&mut self, act: Act) {
        self.budget.changes -= 1;
        let chain = Arc::clone(self.world.chain());
        let mut holders = chain.holders.clone();
        let cause = match act {
            Act::Park => {
                let input = Input::Park { range: R, epoch: chain.epoch };
                return self.world.tell(holders[0].node, input);
            }
            Act::Join(node) => {
                let incarnation = self.world.dictionary.roster[&node].node.incarnation;
                holders.push(Holder { node, incarnation, state: HolderState::Loading });
                Cause::Placement
            }
            Act::Promote(node) => {
                holders.last_mut().expect("a chain has a member").state = HolderState::Serving;
                Cause::CaughtUp(node)
            }
            Act::Drop(node) => {
                holders.retain(|holder| holder.node != node);
                Cause::Lost { node, evidence: String::new() }
            }
            Act::Lead(to) => {
                let from = holders[0].node;
                holders.sort_by_key(|holder| holder.node != to);
                if from == to { Cause::CalledOff } else { Cause::HandedOver { from, to } }
            }
            Act::BeginAnew => {
                let from = self.world.dictionary.newest_copy(&chain).map(|former| former.node);
                let node = from.unwrap_or(A);
                let incarnation = self.world.dictionary.roster[&node].node.incarnation;
                holders = vec![Holder { node, incarnation, state: HolderState::Serving }];
                Cause::BegunAnew { from, lost: Vec::new() }
            }
            other => unreachable!("{other:?} is no change of a chain"),
        };
        let anew = matches!(cause, Cause::BegunAnew { .. });
        let change = SetChain { range: R, expected: chain.epoch, holders, anew, cause };
        let mut dictionary = Dictionary::clone(&self.world.dictionary);
        // The dictionary may reject the proposal, for example because the commander does not know of a restart yet.
        if matches!(dictionary.apply(&Command::SetChains(vec![change])).0, Applied::Changed(_)) {
            self.world.dictionary = Arc::new(dictionary);
            self.lost |= anew;
        }
    }

    fn ask(&mut self, id: NodeId, value: u64) {
        let words = if value > 0 { format!("SET k {value}") } else { "GET k".to_owned() };
        let (ticket, asked) = (self.world.tickets, self.steps);
        self.operations.push(Operation { ticket, value, asked, told: None });
        self.world.ask(id, &words);
    }

    fn learn(&mut self) {
        let steps = self.steps;
        for operation in self.operations.iter_mut().filter(|operation| operation.told.is_none()) {
            if let Some(Outcome::Replied(reply)) = self.world.outcomes.get(&operation.ticket) {
                operation.told = Some((steps, number(reply)));
            }
        }
    }

    /// Panics if an invariant is violated.
    fn check(&self) {
        let answering: Vec<NodeId> = self.world.nodes.keys().copied().filter(|id| self.world.answers(*id)).collect();
        assert!(answering.len() <= 1, "{answering:?} answer");
        if self.lost {
            return;
        }
        assert!(explained(&self.operations), "not linearizable: {:?}", self.operations);
        // Any live serving replica could become the head, so each must have every acknowledged write.
        for holder in self.world.chain().serving() {
            let node = &self.world.nodes[&holder.node];
            if node.incarnation != holder.incarnation {
                continue;
            }
            let value = node.store.keyspace(R).and_then(|keyspace| keyspace.peek(b"k"));
            let value = value.map(|value| std::str::from_utf8(value.data()).expect("text").parse().expect("a number"));
            let mut operations = self.operations.clone();
            let now = self.steps + 1;
            operations.push(Operation { ticket: u64::MAX, value: 0, asked: now, told: Some((now, value)) });
            assert!(explained(&operations), "{:?} holds {value:?} after {:?}", holder.node, self.operations);
        }
    }

    /// States with the same fingerprint behave the same from here on. Counters and expired deadlines are left out. Once no more time can
    /// pass, all future deadlines count as equal.
    fn fingerprint(&self) -> u64 {
        let Self { world, budget, operations, lost, dictionaries, .. } = self;
        let mut print = Print::default();
        let _ = write!(print, "{budget:?}{lost}{:?}", dictionaries[&world.dictionary.version]);
        for link in world.links.iter().filter(|(_, queue)| !queue.is_empty()) {
            let _ = write!(print, "{link:?}");
        }
        for node in world.nodes.values() {
            let known = node.dictionary.as_ref().map(|dictionary| dictionaries[&dictionary.version]);
            let _ = write!(print, "{known:?}{:?}", node.incarnation);
            self.print_promises(node, &mut print);
            self.print_holding(node, &mut print);
        }
        // Only the order of requests and replies matters, not their exact steps.
        for one in operations {
            let before =
                operations.iter().map(|it| it.told.is_some_and(|(told, _)| told < one.asked)).collect::<Vec<_>>();
            let _ = write!(print, "{}{:?}{before:?}", one.value, one.told.map(|(_, value)| value));
        }
        print.0.finish()
    }

    /// A deadline as the fingerprint sees it. None if it has passed.
    fn ahead(&self, instant: Instant) -> Option<Instant> {
        let end = if self.budget.passes > 0 { instant } else { Instant(u64::MAX) };
        (instant > self.world.now.instant).then_some(end)
    }

    /// Hashes the leases that a node has granted and holds, and its reports to the commander in this epoch.
    fn print_promises(&self, node: &Node, print: &mut Print) {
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
        let epoch = self.world.chain().epoch;
        let caught_up: BTreeSet<_> = node.caught_up.iter().filter(|(of, ..)| *of == epoch).collect();
        let _ = write!(print, "{caught_up:?}{}", node.parked.contains(&epoch));
    }

    /// Hashes a replica. Every field is named here, so that the author of a new field must decide whether it distinguishes states.
    fn print_holding(&self, node: &Node, print: &mut Print) {
        let (around, replica) = node.store.look_into(R);
        let Some(replica) = replica else { return };
        assert!(replica.remembers_well(around), "the cached lease expiry is stale");
        #[rustfmt::skip]
        let RangeReplica {
            quiet_until, held_back_until, role, parking, applied, clean, whole, keyspace, queue, dirty, backlog, successor, predecessor, chain, gate,
            head_released, awaited, is_recalled, kept_in, followed_until, alarm,
            // These are derived, are counters, or serve the archive. In this model no key expires, no script runs and no client blocks.
            right: _, serving: _, sole: _, range: _, epoch: _, weight: _, tape: _, expires_at: _, ending: _, sweep: _, loan: _,
            waiters: _, purge: _, unannounced: _, locks: _,
        } = replica;
        let (quiet, held_back) = (self.ahead(*quiet_until), self.ahead(*held_back_until));
        let _ = write!(print, "{quiet:?}{held_back:?}{role:?}{parking:?}{applied:?}{clean:?}{whole}");
        let _ = write!(print, "{keyspace:?}{queue:?}{dirty:?}{backlog:?}{successor:?}{predecessor:?}{:?}", chain.epoch);
        let _ = write!(print, "{gate:?}{head_released}{awaited:?}{is_recalled}{kept_in:?}{followed_until:?}");
        let _ = write!(print, "{:?}{:?}", around.window, around.recall_until.map(|it| self.ahead(it)));
        let _ = write!(print, "{:?}", alarm.filter(|_| self.budget.passes > 0));
    }
}

/// Hashes formatted text.
#[derive(Default)]
struct Print(DefaultHasher);

impl Print {
    fn of(text: fmt::Arguments) -> u64 {
        let mut print = Self::default();
        let _ = print.write_fmt(text);
        print.0.finish()
    }
}

impl fmt::Write for Print {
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
fn explained(operations: &[Operation]) -> bool {
    fn go_on(left: &[Operation], value: Option<u64>) -> bool {
        if left.iter().all(|operation| operation.told.is_none()) {
            return true;
        }
        (0..left.len()).any(|place| {
            let next = left[place];
            let must_wait = left.iter().any(|other| other.told.is_some_and(|(told, _)| told < next.asked));
            let fits = match (next.value, next.told) {
                (0, None) => false,
                (0, Some((_, read))) => read == value,
                _ => true,
            };
            let rest: Vec<Operation> = left.iter().copied().filter(|other| other.ticket != next.ticket).collect();
            let after = if next.value > 0 { Some(next.value) } else { value };
            !must_wait && fits && go_on(&rest, after)
        })
    }
    go_on(operations, None)
}

/// Explores up to `most` states. Returns how many it found, and the depth of the last.
fn search(budget: Budget, anywhere: bool, most: usize) -> (usize, u64) {
    let first = State::first(budget, anywhere);
    let mut known = BTreeSet::from([first.fingerprint()]);
    let mut level: Vec<(State, Vec<Act>)> = vec![(first, Vec::new())];
    let mut deepest = 0;
    while !level.is_empty() {
        let mut next = Vec::new();
        for (state, path) in level {
            for act in state.acts() {
                if known.len() >= most {
                    return (known.len(), deepest);
                }
                let mut path = path.clone();
                path.push(act);
                let mut after = state.clone();
                let played = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                    after.happen(act);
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

/// By default, searches one scope completely and the start of a larger one.
#[test]
fn no_interleaving_violates_an_invariant() {
    search_scopes("111011 111211", false);
}

#[test]
fn no_interleaving_violates_an_invariant_with_replica_reads() {
    search_scopes("110120", true);
}

fn search_scopes(usual: &str, anywhere: bool) {
    let from_environment = |name: &str| std::env::var(name).ok();
    keyval_faults::planted::plant_in_thread(
        from_environment("KEYVAL_PLANT").map(|name| name.parse().expect("a bug that can be planted")),
    );
    let most = from_environment("KEYVAL_STATES").and_then(|states| states.parse().ok()).unwrap_or(20_000);
    let scopes = from_environment("KEYVAL_SCOPE").unwrap_or(usual.into());
    for scope in scopes.split(' ') {
        let scope: Vec<u8> = scope.bytes().map(|digit| digit - b'0').collect();
        let budget = budget(scope.try_into().expect("six digits"));
        let (states, deepest) = search(budget, anywhere, most);
        let all = if states < most { "all" } else { "the first" };
        eprintln!("{all} {states} states, up to {deepest} events: {budget:?}");
        assert!(deepest > 4, "{budget:?} allows nothing");
    }
}

#[test]
fn a_history_that_is_not_linearizable_is_detected() {
    let write =
        |ticket, value, asked, told: Option<u64>| Operation { ticket, value, asked, told: told.map(|at| (at, None)) };
    let read = |ticket, asked, told, value| Operation { ticket, value: 0, asked, told: Some((told, value)) };
    let both = [write(1, 1, 1, Some(2)), write(2, 2, 3, Some(4))];
    assert!(explained(&[both[0], both[1], read(3, 5, 6, Some(2))]));
    assert!(!explained(&[both[0], both[1], read(3, 5, 6, Some(1))]));
    assert!(!explained(&[both[0], both[1], read(3, 5, 6, None)]));
    assert!(explained(&[both[0], write(2, 2, 3, None), read(3, 5, 6, Some(1))]));
    assert!(explained(&[both[0], write(2, 2, 3, None), read(3, 5, 6, Some(2))]));
    assert!(!explained(&[both[0], write(2, 2, 3, None), read(3, 5, 6, Some(2)), read(4, 7, 8, Some(1))]));
}
