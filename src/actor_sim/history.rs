//! Records what nodes publish and what clients observe, and runs the simulator's checkers on it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use keyval_dictionary::Published;
use keyval_sim::checker::{
    Checker, Counters, Fact, Monotonic, Objects, OneCommander, Registers, SameDictionary, ValidChains,
};
use keyval_sim::client::{Client, HistoryEntry, KeyRotation};
use keyval_sim::clock::Time;
use keyval_sim::trace::fingerprint;
use keyval_sim::world::RequestOutcome;
use keyval_types::{Generation, NodeId, RangeId};
use rand_chacha::ChaCha8Rng;

use super::network::{EventKind, Network};
use crate::actors::state::node::Node;

pub struct History {
    pub network: Arc<Network>,
    clients_running: Cell<bool>,
    ranges: usize,
    /// The newest state that any node has published.
    newest: RefCell<Option<Arc<Published>>>,
    /// The last state that each node has published.
    last: RefCell<BTreeMap<NodeId, Arc<Published>>>,
    /// The progress of each object that the clients use.
    eras: RefCell<KeyRotation>,
    checkers: RefCell<Vec<Box<dyn Checker>>>,
    violation: RefCell<Option<String>>,
    answered: Cell<u64>,
    unanswered: Cell<u64>,
}

impl History {
    pub fn new(network: Arc<Network>, ranges: usize) -> Self {
        let checkers: Vec<Box<dyn Checker>> = vec![
            Box::<Registers>::default(),
            Box::<Counters>::default(),
            Box::<Objects>::default(),
            Box::<OneCommander>::default(),
            Box::<Monotonic>::default(),
            Box::<SameDictionary>::default(),
            Box::<ValidChains>::default(),
        ];
        Self {
            network,
            clients_running: Cell::new(true),
            ranges,
            newest: RefCell::default(),
            last: RefCell::default(),
            eras: RefCell::default(),
            checkers: RefCell::new(checkers),
            violation: RefCell::default(),
            answered: Cell::default(),
            unanswered: Cell::default(),
        }
    }

    /// The true time, without any node's clock drift.
    pub fn now(&self) -> Time {
        self.network.now()
    }

    pub fn are_clients_running(&self) -> bool {
        self.clients_running.get()
    }

    /// Makes the clients stop after their current operations.
    pub fn stop_clients(&self) {
        self.clients_running.set(false);
    }

    /// The range's latest known generation, which rises when its data is lost.
    pub fn generation(&self, range: RangeId) -> Generation {
        self.newest.borrow().as_ref().map_or(Generation(0), |newest| newest.dictionary.chain(range).generation)
    }

    /// The numbers of client operations that succeeded, and that failed or timed out.
    pub fn operations(&self) -> (u64, u64) {
        (self.answered.get(), self.unanswered.get())
    }

    /// Records the node's published state if it has changed.
    pub fn observe_node(&self, node: &Node) {
        let Some(published) = node.published() else { return };
        let before = self.last.borrow_mut().insert(node.me.id, published.clone());
        if before.is_some_and(|before| Arc::ptr_eq(&before, &published)) {
            return;
        }
        self.network.record_event(
            EventKind::Published,
            node.me.id.0,
            published.dictionary.version.0 ^ published.term.0 << 40,
        );
        self.observe(&Fact::Published { node: node.me.id, life: node.me.incarnation, published: &published });
        let mut newest = self.newest.borrow_mut();
        if newest.as_ref().is_none_or(|newest| newest.dictionary.version < published.dictionary.version) {
            *newest = Some(published);
        }
    }

    /// Picks a client's next commands.
    pub fn choose(&self, client: &mut Client, random: &mut ChaCha8Rng) -> Vec<Vec<Bytes>> {
        client.next_commands(
            self.now(),
            self.ranges,
            |range| self.generation(range),
            &mut self.eras.borrow_mut(),
            random,
        )
    }

    /// Records the result of one command of a client's batch.
    pub fn record(&self, client: &mut Client, name: usize, place: usize, told: &RequestOutcome) {
        let Some(range) = client.pending_range(place) else { return };
        let now = (self.now(), self.generation(range));
        let learnt = client.record_outcome(now, place, told, &mut self.eras.borrow_mut());
        let (answered, text) = match told {
            RequestOutcome::Reply(reply) => {
                (!matches!(reply, keyval_messages::client::Reply::Error(_)), format!("{reply:?}"))
            }
            other => (false, format!("{other:?}")),
        };
        let counter = if answered { &self.answered } else { &self.unanswered };
        counter.set(counter.get() + 1);
        self.network.record_event(EventKind::Learnt, name as u64, fingerprint(text.as_bytes()));
        match learnt {
            Some(HistoryEntry::Operation(operation)) => self.observe(&Fact::Operation(&operation)),
            Some(HistoryEntry::Counted(counted)) => self.observe(&Fact::Counted(&counted)),
            Some(HistoryEntry::Called(call)) => self.observe(&Fact::Called(&call)),
            Some(HistoryEntry::CollectionCall(call)) => self.observe(&Fact::CollectionCall(&call)),
            None => {}
        }
    }

    /// Runs the final checks and returns the first violation.
    pub fn check_all(&self) -> Result<(), String> {
        for checker in self.checkers.borrow_mut().iter_mut() {
            let found = checker.finish();
            self.record_result(checker.name(), found);
        }
        self.check()
    }

    /// Returns the first violation so far.
    pub fn check(&self) -> Result<(), String> {
        self.violation.borrow().clone().map_or(Ok(()), Err)
    }

    fn observe(&self, fact: &Fact<'_>) {
        let now = self.now();
        for checker in self.checkers.borrow_mut().iter_mut() {
            let found = checker.observe(now, fact);
            self.record_result(checker.name(), found);
        }
    }

    fn record_result(&self, rule: &str, found: Result<(), String>) {
        if let Err(what) = found {
            self.violation.borrow_mut().get_or_insert(format!("{} {rule}: {what}", self.now()));
        }
    }
}
