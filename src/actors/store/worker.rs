//! What the actors of one worker share because they live on one thread: its store machine, and two buffers.
//!
//! Most commands of clients can be answered where they are read, and most of what peers say can be heard where it comes in, if only
//! somebody could ask the machine. So it does not lie in the store's actor but here: a session (`session::direct`), a door and a
//! connection of this thread tell it directly. That takes no lock: whoever borrows it gives it back before anybody else of this
//! thread has a turn. The actor has its timer, and hears what comes from other threads.
//!
//! Several workers, and in tests several nodes, share nothing of this. Each finds its own by name, for an `Rc` cannot be handed to a
//! thread from outside.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;

use crate::actors::archive::reader;
use crate::actors::runtime::machine_actor::step_all;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::read_batching;
use crate::actors::state::archive::WriterMessage;
use crate::actors::state::node::Node;
use crate::actors::store::actor::{Batch, Settle};
use crate::actors::store::addresses::Stores;
use crate::actors::store::counters::Counted;
use crate::actors::store::waiting::{Asker, Waiting};
use crate::machines::store::{Effect, GROUP, Input, Store, Way};
use crate::machines::{Machine, heartbeat, ownership};
use crate::messages::chain::ChainFrame;
use crate::messages::peer::PeerMessage;
use crate::types::{Incarnation, Instant, NodeId, Now};

/// Which worker: of which node, in which life.
type Name = (NodeId, Incarnation, usize);

thread_local! {
    static WORKERS: RefCell<BTreeMap<Name, Weak<Worker>>> = const { RefCell::new(BTreeMap::new()) };
}

/// What the actors of one worker share.
pub struct Worker {
    /// Its number at this node.
    pub number: usize,
    /// Who waits for what the store answers.
    pub waiting: Waiting,
    /// The stores of all workers.
    pub stores: Stores,
    pub(super) node: Arc<Node>,
    store: RefCell<Store>,
    /// Kept between steps so that a step allocates nothing for them.
    effects: Cell<Vec<Effect>>,
    /// Frames of chains, while effects are carried out.
    unsaid: RefCell<Vec<(NodeId, PeerMessage)>>,
    /// The store's actor was called and has not heard it yet.
    called: Cell<bool>,
    /// The machine's deadline as its actor saw it last: the timer fires no later.
    wound: Cell<Option<Instant>>,
    /// To keys that sessions will ask for when it is their turn again.
    expected: RefCell<Vec<Way>>,
    /// For a session that reads, and one that writes: so one that has nothing to say needs neither.
    buffers: [Cell<BytesMut>; 2],
    pub(super) counted: Cell<Counted>,
}

/// The machine, for the desk of the store's actor.
pub struct Shared(pub Rc<Worker>);

/// What a buffer is borrowed for.
#[derive(Clone, Copy, Debug)]
pub enum Use {
    /// For what comes in.
    Input,
    /// For what goes out.
    Output,
}

impl Worker {
    /// The one of this thread that has this number, with its machine.
    pub fn begin(node: &Arc<Node>, stores: Stores, number: usize, store: Store) -> Rc<Self> {
        let worker = Rc::new(Self {
            number,
            waiting: Waiting::default(),
            stores,
            node: node.clone(),
            store: RefCell::new(store),
            effects: Cell::default(),
            unsaid: RefCell::default(),
            called: Cell::new(false),
            wound: Cell::default(),
            expected: RefCell::default(),
            buffers: Default::default(),
            counted: Cell::default(),
        });
        WORKERS.with_borrow_mut(|workers| {
            workers.retain(|_, worker| worker.strong_count() > 0);
            workers.insert(name(node, number), Rc::downgrade(&worker));
        });
        worker
    }

    /// The one of this thread that has this number; none once its store has stopped.
    pub fn find(node: &Node, number: usize) -> Option<Rc<Self>> {
        WORKERS.with_borrow(|workers| workers.get(&name(node, number))?.upgrade())
    }

    /// The one that has a store, if it is that of this thread: `own`, where the thread is a worker's.
    pub fn beside(node: &Node, own: Option<usize>, store: usize) -> Option<Rc<Self>> {
        if own == Some(store) { Self::find(node, store) } else { None }
    }

    /// The store machine. To be given back before anything else is done.
    pub fn store(&self) -> RefMut<'_, Store> {
        self.store.borrow_mut()
    }

    /// Tells the machine what came on this thread, and carries out what follows. Its actor, which has its timer, is called when
    /// that has to be set earlier.
    pub fn tell(&self, inputs: impl IntoIterator<Item = Input>) {
        self.step(inputs);
        self.follow_up();
    }

    /// The same for what members of chains say, of whom many may speak at once.
    pub fn hear(&self, from: NodeId, incarnation: Incarnation, frames: &mut Vec<ChainFrame>) {
        let mut frames = frames.drain(..);
        while !frames.as_slice().is_empty() {
            self.store().approach_frames(frames.as_slice());
            self.step(frames.by_ref().take(GROUP).map(|frame| Input::Peer { from, incarnation, frame }));
        }
        self.follow_up();
    }

    fn step(&self, inputs: impl IntoIterator<Item = Input>) {
        let mut effects = self.effects.take();
        step_all(&mut *self.store(), self.node.now(), inputs, &mut effects);
        self.perform(effects.drain(..));
        self.effects.set(effects);
    }

    fn follow_up(&self) {
        self.answer_all();
        let (before, after) = (self.wound.get(), self.store().deadline());
        if after.is_some_and(|after| before.is_none_or(|before| after < before)) {
            self.settle_soon();
        }
    }

    /// Gives everybody their answers that are there. Whoever has one finds in `INFO` what the archive does not have of it yet.
    pub fn answer_all(&self) {
        let tally = &self.node.stats[self.number];
        tally.unarchived.store(self.store().unarchived() as u64, Ordering::Relaxed);
        // Rates are taken of this, over spans of a few beats.
        tally.bytes_streamed.store(self.store().transfers().bytes_streamed, Ordering::Relaxed);
        self.waiting.answer_all();
    }

    /// A session will ask for this key once others have been heard. False: it is not of this store.
    pub fn expect(&self, key: &[u8], writes: bool) -> bool {
        let Some(way) = self.store().way(key, writes) else { return false };
        self.expected.borrow_mut().push(way);
        true
    }

    /// Brings near all keys that are expected, together.
    pub fn approach_expected(&self) {
        let mut expected = self.expected.borrow_mut();
        expected.chunks_mut(GROUP).for_each(|ways| self.store().approach(ways));
        expected.clear();
    }

    /// Has ranges settled in which a session had writes numbered: now, or, where others may have some as well, after these.
    pub fn settle(&self) {
        if read_batching::has_several_clients() { self.settle_soon() } else { self.tell([Input::Timer]) }
    }

    /// Has the store's actor look at the machine, behind what waits in its mailbox; unless it was called and has not heard it yet.
    pub fn settle_soon(&self) {
        if !self.called.replace(true) {
            deliver(&self.stores[self.number], Settle);
        }
    }

    /// Has the machine carry out what was asked on this thread.
    pub fn carry_out(&self, batch: Batch) {
        let input = self.enter(batch);
        self.tell([input]);
    }

    /// What a batch is to the machine. Who asks waits for its outcomes from now on.
    pub fn enter(&self, batch: Batch) -> Input {
        let ticket = self.waiting.next_ticket();
        let from = match &batch.asker {
            Asker::Router { .. } => self.node.me.id,
            Asker::Peer { node, .. } => *node,
        };
        self.waiting.enter(ticket, batch.asker, batch.places, batch.requests.len());
        Input::Batch { ticket, from, requests: batch.requests }
    }

    /// Carries out what follows from steps. Their frames leave together, behind the last.
    pub fn perform(&self, effects: impl IntoIterator<Item = Effect>) {
        effects.into_iter().for_each(|effect| self.perform_one(effect));
        // Not taken: there is no connection, or it will be broken for this; the machine hears of both.
        self.node.connections.send_frames(&mut self.unsaid.borrow_mut());
    }

    fn perform_one(&self, effect: Effect) {
        match effect {
            Effect::Outcomes { ticket, from, outcomes } => self.waiting.keep(ticket, from, outcomes),
            Effect::Send { to, frame } => {
                assert_ne!(to, self.node.me.id, "a node forwards nothing to itself");
                self.unsaid.borrow_mut().push((to, PeerMessage::Chain(frame)));
            }
            Effect::CaughtUp { range, epoch, joiner, incarnation, bytes } => {
                let input = ownership::Input::CaughtUp { range, epoch, joiner, incarnation, bytes };
                deliver(&self.node.actors().ownership, input);
            }
            Effect::Filled(level) => {
                let (worker, workers) = (self.number, self.node.workers);
                deliver(&self.node.actors().heartbeat, heartbeat::Input::Filled { worker, workers, level });
            }
            Effect::Parked { range, epoch } => {
                deliver(&self.node.actors().ownership, ownership::Input::Parked { range, epoch });
            }
            Effect::Vouched { id, ranges } => {
                deliver(&self.node.actors().ownership, ownership::Input::Vouched { id, ranges });
            }
            Effect::Recollected { id, copies } => {
                deliver(&self.node.actors().ownership, ownership::Input::Recollected { id, copies });
            }
            Effect::Archive { number, records, is_awaited } => {
                if is_awaited {
                    read_batching::suspend(self.node.now().instant);
                }
                self.node.send_to_archive(WriterMessage::Append { worker: self.number, number, records });
            }
            Effect::Recall(ranges) => reader::load(&self.node, self.number, ranges),
            Effect::Salvage(lookups) => reader::recover(&self.node, self.number, lookups),
            Effect::Counted { asker, id, counted } => {
                deliver(&self.node.actors().ownership, ownership::Input::Counted { asker, id, counted });
            }
        }
    }

    /// The store's actor has heard that it was called.
    pub fn heard(&self) {
        self.called.set(false);
    }

    /// An empty buffer with room for this much.
    pub fn borrow(&self, usage: Use, room: usize) -> BytesMut {
        let mut buffer = self.buffers[usage as usize].take();
        buffer.clear();
        buffer.reserve(room);
        buffer
    }

    /// Gives a buffer back that is not needed any more.
    pub fn give_back(&self, usage: Use, buffer: BytesMut) {
        self.buffers[usage as usize].set(buffer);
    }
}

fn name(node: &Node, number: usize) -> Name {
    (node.me.id, node.me.incarnation, number)
}

impl Machine for Shared {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.0.store().step(now, input, effects);
    }

    fn deadline(&self) -> Option<Instant> {
        self.0.wound.set(self.0.store.borrow().deadline());
        self.0.wound.get()
    }
}
