//! An exhaustive search of an abstract model of a moving key (guards K1 to K4 in docs/internals/protocol.md).
//!
//! One key lives at the head of its slot or at the head of its group. Each head adopts the versions of the table at its own pace, and
//! may skip some. A client sends commands to either head. A transaction, planned by any version, pulls the key and then may change it.
//! The sweep's `Pull` is such a transaction. Every command must see the key exactly if it exists.

use std::collections::BTreeSet;

/// Enough to join, settle, leave, turn back and settle again.
const MAX_CHANGES: usize = 5;

const SLOT: usize = 0;
const GROUP: usize = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// K1: only the destination runs commands.
    Fence,
    /// K2: the destination does not take a missing key for absent.
    Cleared,
    /// K3: a head takes part only under the coordinator's version.
    SameVersion,
    /// K3: a head that adopts another version drops the locks that are not prepared.
    LocksDropped,
    /// K4: a rule settles only when its source has no key.
    Swept,
    /// K4: the sweep waits for the intents at the source.
    IntentsAwaited,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    Absent,
    Joining,
    Settled,
    Leaving,
}

impl Rule {
    fn destination(self) -> usize {
        if matches!(self, Self::Joining | Self::Settled) { GROUP } else { SLOT }
    }

    fn source(self) -> Option<usize> {
        matches!(self, Self::Joining | Self::Leaving).then_some(1 - self.destination())
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Lock {
    #[default]
    Free,
    Held,
    Prepared,
    /// The transaction has committed. Whether this head has the key once it applies that.
    Committed(bool),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    version: usize,
    has_key: bool,
    is_cleared: bool,
    lock: Lock,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Transaction {
    version: usize,
    /// How many of its heads it has locked. The source comes first.
    locked: usize,
    has_found_key: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// The rule in each version of the table.
    tables: Vec<Rule>,
    heads: [Head; 2],
    transaction: Option<Transaction>,
    /// Whether the sweep has found the source empty under the newest version.
    is_swept: bool,
    /// Whether the key exists, by the commands that have run.
    exists: bool,
}

#[derive(Default)]
struct Search {
    disabled: Option<Guard>,
    seen: BTreeSet<State>,
    open: Vec<State>,
}

impl Search {
    /// Visits all states. Returns the first violation.
    fn run(&mut self) -> Result<(), String> {
        let heads = [Head::default(); 2];
        self.open.push(State { tables: vec![Rule::Absent], heads, transaction: None, is_swept: false, exists: false });
        while let Some(state) = self.open.pop() {
            let copies = state.heads.iter().filter(|head| head.has_key).count();
            let is_applied = state.heads.iter().all(|head| !matches!(head.lock, Lock::Committed(_)));
            if is_applied && copies != usize::from(state.exists) {
                return Err(format!("the key has {copies} copies: {state:?}"));
            }
            self.change_table(&state);
            self.sweep(&state);
            self.coordinate(&state)?;
            for head in [SLOT, GROUP] {
                self.adopt(&state, head);
                self.command(&state, head)?;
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
        if self.seen.insert(next.clone()) {
            self.open.push(next);
        }
    }

    fn change_table(&mut self, state: &State) {
        let (ordered, settled) = match state.tables[state.tables.len() - 1] {
            Rule::Absent => (Rule::Joining, None),
            Rule::Joining => (Rule::Leaving, Some(Rule::Settled)),
            Rule::Settled => (Rule::Leaving, None),
            Rule::Leaving => (Rule::Joining, Some(Rule::Absent)),
        };
        let rules = [Some(ordered), settled.filter(|_| state.is_swept)];
        for rule in rules.into_iter().flatten().filter(|_| state.tables.len() <= MAX_CHANGES) {
            self.step(state, |next| {
                next.tables.push(rule);
                next.is_swept = false;
            });
        }
    }

    fn sweep(&mut self, state: &State) {
        let newest = state.tables.len() - 1;
        let Some(source) = state.tables[newest].source().map(|source| state.heads[source]) else { return };
        let waits = source.lock >= Lock::Prepared && self.has(Guard::IntentsAwaited);
        if source.version == newest && !source.has_key && !waits || !self.has(Guard::Swept) {
            self.step(state, |next| next.is_swept = true);
        }
    }

    fn adopt(&mut self, state: &State, head: usize) {
        let old = state.heads[head];
        let lock = if old.lock == Lock::Held && self.has(Guard::LocksDropped) { Lock::Free } else { old.lock };
        for version in old.version + 1..state.tables.len() {
            self.step(state, |next| next.heads[head] = Head { version, is_cleared: false, lock, ..old });
        }
    }

    /// A client reads the key at one head, and creates or deletes it.
    fn command(&mut self, state: &State, index: usize) -> Result<(), String> {
        let head = state.heads[index];
        let rule = state.tables[head.version];
        let is_known = rule.source().is_none() || head.has_key || head.is_cleared || !self.has(Guard::Cleared);
        let serves = match rule.destination() == index {
            true => is_known,
            false => rule.source().is_some() && !self.has(Guard::Fence),
        };
        if !serves || head.lock != Lock::Free {
            return Ok(());
        }
        if head.has_key != state.exists {
            return Err(format!("a command at head {index} sees the wrong state: {state:?}"));
        }
        self.step(state, |next| (next.exists, next.heads[index].has_key) = (!state.exists, !state.exists));
        Ok(())
    }

    fn coordinate(&mut self, state: &State) -> Result<(), String> {
        let Some(transaction) = state.transaction else {
            self.apply_or_begin(state);
            return Ok(());
        };
        // The transaction may abort at any time.
        self.step(state, |next| {
            next.transaction = None;
            next.heads.iter_mut().for_each(|head| head.lock = Lock::Free);
        });
        let rule = state.tables[transaction.version];
        let heads: Vec<usize> = rule.source().into_iter().chain([rule.destination()]).collect();
        if let Some(head) = heads.get(transaction.locked) {
            self.lock(state, transaction, *head);
            return Ok(());
        }
        for head in heads.iter().copied().filter(|head| state.heads[*head].lock == Lock::Held) {
            self.step(state, |next| next.heads[head].lock = Lock::Prepared);
        }
        if heads.iter().any(|head| state.heads[*head].lock != Lock::Prepared) {
            return Ok(());
        }
        if transaction.has_found_key != state.exists {
            return Err(format!("a transaction commits after seeing the wrong state: {state:?}"));
        }
        for exists in [false, true] {
            self.step(state, |next| {
                (next.transaction, next.exists) = (None, exists);
                for head in &heads {
                    next.heads[*head].lock = Lock::Committed(exists && *head == rule.destination());
                }
            });
        }
        Ok(())
    }

    fn apply_or_begin(&mut self, state: &State) {
        for (index, head) in state.heads.into_iter().enumerate() {
            if let Lock::Committed(has_key) = head.lock {
                self.step(state, |next| next.heads[index] = Head { has_key, lock: Lock::Free, ..head });
            }
        }
        if state.heads.iter().all(|head| head.lock == Lock::Free) {
            for version in 0..state.tables.len() {
                self.step(state, |next| {
                    next.transaction = Some(Transaction { version, locked: 0, has_found_key: false })
                });
            }
        }
    }

    fn lock(&mut self, state: &State, transaction: Transaction, index: usize) {
        let head = state.heads[index];
        if head.version != transaction.version && self.has(Guard::SameVersion) {
            return;
        }
        let is_cleared = head.is_cleared || transaction.locked == 1 && !transaction.has_found_key;
        let has_found_key = transaction.has_found_key || head.has_key;
        self.step(state, |next| {
            next.heads[index] = Head { is_cleared, lock: Lock::Held, ..head };
            next.transaction = Some(Transaction { locked: transaction.locked + 1, has_found_key, ..transaction });
        });
    }
}

#[test]
fn every_command_sees_a_moving_key_through_join_reversal_and_leave() {
    use Rule::{Absent, Joining, Leaving, Settled};
    let mut search = Search::default();
    assert_eq!(search.run(), Ok(()));
    for tables in [[Absent, Joining, Settled, Leaving, Absent], [Absent, Joining, Leaving, Joining, Settled]] {
        assert!(search.seen.iter().any(|state| state.exists && state.tables == tables), "{tables:?} is never reached");
    }
}

#[test]
fn a_violation_is_found_without_each_guard() {
    for guard in
        [Guard::Fence, Guard::Cleared, Guard::SameVersion, Guard::LocksDropped, Guard::Swept, Guard::IntentsAwaited]
    {
        assert!(Search { disabled: Some(guard), ..Search::default() }.run().is_err(), "{guard:?}");
    }
}
