//! What the actors of one worker thread share: the store's state machine, inboxes and I/O buffers.
//!
//! Sessions, the router and peer connections of the thread call the state machine directly, which saves a mailbox hop. That needs no
//! lock, because each borrow ends before another task of the thread runs.
//!
//! An `Rc` cannot be sent to a thread, so actors look their worker up by node and number. Tests run several nodes on one thread.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyval_control::{heartbeat, ownership};
use keyval_dictionary::Dictionary;
use keyval_messages::batch::BatchMessage;
use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_messages::node::NodeMessage;
use keyval_pipeline::WorkerState;
use keyval_store::router::raw::{RawCommands, RawInput};
use keyval_store::store::{Config, Effect, Input, PREFETCH_GROUP, Store, compression};
use keyval_store::{Machine, router};
use keyval_types::{Incarnation, Instant, NodeId, Now, RangeId};

use crate::actors::archive::reader;
use crate::actors::runtime::local_inbox::LocalInbox;
use crate::actors::runtime::machine_actor::step_all;
use crate::actors::runtime::mailbox::{deliver, offer};
use crate::actors::runtime::read_batching;
use crate::actors::state::archive::WriterMessage;
use crate::actors::state::connections;
use crate::actors::state::long_steps::StepCounter;
use crate::actors::state::node::Node;
use crate::actors::state::outbox::Outbox;
use crate::actors::state::scripts::{ScriptServer, script_clock};
use crate::actors::store::actor::{MemoryMail, Settle, StoreRequests};
use crate::actors::store::addresses::Stores;
use crate::actors::store::buffers::Buffers;
use crate::actors::store::counters::Counted;
use crate::actors::store::lag::Lags;
use crate::actors::store::meter::CommandIds;
use crate::actors::store::routed::RoutedCommands;
use crate::actors::store::waiting::{Requester, Run, SessionInput, Waiting, session_of};

/// Identifies a worker: node, incarnation and number.
type Name = (NodeId, Incarnation, usize);

thread_local! {
    static WORKERS: RefCell<BTreeMap<Name, Weak<Worker>>> = const { RefCell::new(BTreeMap::new()) };
}

/// What the actors of one worker share.
pub struct Worker {
    /// The worker's index on this node.
    pub number: usize,
    /// The batches that wait for the store's outcomes.
    pub waiting: Waiting,
    /// The stores of all workers.
    pub stores: Stores,
    /// What the pipelines of this worker's sessions share.
    pub pipelines: RefCell<WorkerState>,
    /// What the other tasks of this thread have for its router, and for its sessions.
    pub router_inbox: LocalInbox<RawInput>,
    pub session_inbox: LocalInbox<SessionInput>,
    pub buffers: Buffers,
    /// The commands that this worker's sessions have handed to its router.
    pub routed: RoutedCommands,
    pub(super) node: Arc<Node>,
    store: RefCell<Store>,
    /// The buffer for the state machine's effects, reused between steps to avoid allocation.
    effects: Cell<Vec<Effect>>,
    /// Replication frames collected while effects are performed, to be sent together.
    unsent_frames: RefCell<Vec<(NodeId, ChainFrame)>>,
    /// Whether a `Settle` message, which asks the store actor to step its state machine, is already in its mailbox.
    is_settle_pending: Cell<bool>,
    /// The state machine's deadline when the store actor last set its timer. If the deadline moves earlier, the actor must be woken.
    armed_deadline: Cell<Option<Instant>>,
    /// When the worker last counted its keys and memory.
    pub(super) counted: Cell<Counted>,
    /// Finds the statistics counters of a command.
    pub(super) command_ids: CommandIds,
    /// The samples from which the replication and archive lag are estimated.
    pub(super) lags: RefCell<Lags>,
    /// The version of the node's list of large values in transit that was last passed to the state machine.
    transfers_version: Cell<u64>,
    /// The number of the last pass of defragmentation that this worker has begun or skipped.
    pub(super) defragmentation_pass: Cell<u64>,
    /// Whether a task is pacing the walk of compression.
    pub(super) is_compressing: Cell<bool>,
}

/// Lets the store actor's `Driver` step the store state machine that it shares with the other actors of its thread.
pub struct Shared(pub Rc<Worker>);

/// A borrow of the store's state machine. While it lasts, the control thread sees the worker as being in one store operation.
pub struct StoreGuard<'a> {
    store: RefMut<'a, Store>,
    steps: &'a StepCounter,
}

impl Deref for StoreGuard<'_> {
    type Target = Store;

    #[inline]
    fn deref(&self) -> &Store {
        &self.store
    }
}

impl DerefMut for StoreGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Store {
        &mut self.store
    }
}

impl Drop for StoreGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.steps.toggle();
    }
}

impl Worker {
    /// Creates a worker around its store state machine, and registers it on the current thread.
    pub fn create(node: &Arc<Node>, stores: Stores, number: usize, mut store: Store) -> Rc<Self> {
        store.allow_script_jobs(script_clock);
        keyval_store::scripts::configure_store(&mut store, node.script_limits(), node.scripts.long_scripts.clone());
        keyval_store::scripts::set_server(&mut store, ScriptServer::for_store(node));
        keyval_meter::attach(&node.clients.buffers.budget);
        keyval_store::search::set_query_memory(&mut store, node.clients.buffers.budget.clone());
        store.set_listeners(node.pubsub.clone(), node.pubsub.has_trackers.clone());
        store.tally().enable(node.pubsub.has_monitors.clone());
        keyval_store::store::upkeep::set_container_limit(&mut store, node.settings.container_share());
        super::compression::apply_test_variable(&mut store);
        let config = store_config(node, number);
        let worker = Rc::new(Self {
            number,
            waiting: Waiting::default(),
            stores,
            pipelines: RefCell::new(WorkerState::new(config)),
            router_inbox: LocalInbox::default(),
            session_inbox: LocalInbox::default(),
            node: node.clone(),
            store: RefCell::new(store),
            effects: Cell::default(),
            unsent_frames: RefCell::default(),
            is_settle_pending: Cell::new(false),
            armed_deadline: Cell::default(),
            buffers: Buffers::default(),
            routed: RoutedCommands::new(node.settings.client.memory_limit / node.workers),
            counted: Cell::default(),
            command_ids: CommandIds::default(),
            lags: RefCell::default(),
            transfers_version: Cell::new(0),
            defragmentation_pass: Cell::new(0),
            is_compressing: Cell::new(false),
        });
        WORKERS.with_borrow_mut(|workers| {
            workers.retain(|_, worker| worker.strong_count() > 0);
            workers.insert(name(node, number), Rc::downgrade(&worker));
        });
        worker
    }

    /// Looks up a worker of the current thread. `None` once its store has stopped.
    pub fn find(node: &Node, number: usize) -> Option<Rc<Self>> {
        WORKERS.with_borrow(|workers| workers.get(&name(node, number))?.upgrade())
    }

    /// Calls a function on a worker's own thread. `None` once its store has stopped.
    pub async fn visit<T: Send + 'static>(
        node: &Arc<Node>,
        number: usize,
        visit: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let (done, result) = tokio::sync::oneshot::channel();
        let owner = node.clone();
        node.actors().threads[number].spawn(async move {
            let _ = done.send(Self::find(&owner, number).map(|worker| visit(&worker)));
        });
        result.await.ok()?
    }

    /// The worker with index `store`, if it runs on the current thread. `own` is this thread's worker index, if it has one.
    pub fn on_this_thread(node: &Node, own: Option<usize>, store: usize) -> Option<Rc<Self>> {
        if own == Some(store) { Self::find(node, store) } else { None }
    }

    /// Borrows the store's state machine. The borrow must end before any other task of this thread runs.
    #[inline]
    pub fn store(&self) -> StoreGuard<'_> {
        let (store, steps) = (self.store.borrow_mut(), &self.node.steps[self.number]);
        steps.toggle();
        StoreGuard { store, steps }
    }

    /// Whether all these ranges are this worker's, by its store's dictionary.
    #[inline]
    pub fn has_ranges(&self, mut ranges: impl Iterator<Item = RangeId>) -> bool {
        let store = self.store.borrow();
        store
            .dictionary()
            .is_some_and(|known| ranges.all(|range| known.worker_for(range, self.node.workers) == self.number))
    }

    /// Steps the store's state machine and performs the effects. Wakes the store actor if its timer must fire earlier.
    pub fn process(&self, inputs: impl IntoIterator<Item = Input>) {
        self.step(inputs);
        self.follow_up();
    }

    /// Gives the store's state machine consecutive replication frames from one peer, with one step for each
    /// group of them. Drains `frames`.
    pub fn process_frames(&self, from: NodeId, incarnation: Incarnation, frames: &mut Vec<ChainFrame>) {
        let mut frames = frames.drain(..);
        while !frames.as_slice().is_empty() {
            let (now, mut effects, mut store) = (self.node.now(), self.effects.take(), self.store());
            step_all(&mut *store, now, self.changed_transfers(), &mut effects);
            for frame in frames.by_ref().take(PREFETCH_GROUP) {
                tracing::trace!(target: "keyval::steps", %from, ?frame);
                store.take_frame(now, (from, incarnation), frame, &mut effects);
            }
            if store.awaits_ring() {
                self.write_ring(&mut store);
            }
            step_all(&mut *store, now, [Input::Timer], &mut effects);
            drop(store);
            self.perform_step(&mut effects);
            self.effects.set(effects);
        }
        self.follow_up();
    }

    fn step(&self, inputs: impl IntoIterator<Item = Input>) {
        let mut effects = self.effects.take();
        let inputs = self.changed_transfers().into_iter().chain(inputs);
        let mut store = self.store();
        if store.awaits_ring() {
            self.write_ring(&mut store);
        }
        step_all(&mut *store, self.node.now(), inputs, &mut effects);
        drop(store);
        self.perform_step(&mut effects);
        self.effects.set(effects);
    }

    /// The input that tells the state machine which large values are in transit, if that has changed. It must precede other inputs,
    /// because any step could otherwise time out commands whose deadline should be suspended.
    #[inline]
    fn changed_transfers(&self) -> Option<Input> {
        let mut version = self.transfers_version.get();
        let transfers = self.node.transfers.changed_since(&mut version)?;
        self.transfers_version.set(version);
        Some(Input::LargeTransfers(transfers))
    }

    fn follow_up(&self) {
        self.answer_all();
        let (before, after) = (self.armed_deadline.get(), self.store().deadline());
        if after.is_some_and(|after| before.is_none_or(|before| after < before)) {
            self.settle_soon();
        }
    }

    /// Delivers the outcomes so far. The counters are updated first, so that a client with a reply sees its write in `INFO`.
    pub fn answer_all(&self) {
        self.publish_counters();
        self.waiting.answer_all(self);
    }

    fn publish_counters(&self) {
        let tally = &self.node.stats[self.number];
        let store = &mut *self.store.borrow_mut();
        tally.unarchived.store(store.unarchived() as u64, Ordering::Relaxed);
        tally.unarchived_changes.store(store.unarchived_changes(), Ordering::Relaxed);
        // Updated at every step, because transfer rates are computed from it over a few heartbeats.
        tally.bytes_streamed.store(store.transfers().bytes_streamed, Ordering::Relaxed);
        self.collect_tally(store);
    }

    /// The node's current time.
    #[inline]
    pub fn now(&self) -> Now {
        self.node.now()
    }

    /// Submits a session's raw commands to the router, together with those of the other sessions.
    #[inline]
    pub fn queue(&self, list: Box<RawCommands>) {
        self.routed.add(list.commands.len(), list.length());
        self.router_inbox.update(|inputs| match inputs.last_mut() {
            Some(RawInput::Submit(lists)) => lists.push(list),
            _ => inputs.push(RawInput::Submit(smallvec::smallvec![list])),
        });
    }

    /// Sends replies to the router of a worker. Its own commands bound their number.
    pub(super) fn send_to_router(&self, worker: usize, input: RawInput) {
        if worker == self.number {
            return self.router_inbox.push(input);
        }
        self.count_thread_change();
        deliver(&self.node.actors().routers[worker], router::Input::Raw(input));
    }

    /// Steps the store so that fast-path writes are sent to the replicas: now, or with several active clients after the others have run.
    pub fn settle(&self) {
        if read_batching::has_several_clients() { self.session_inbox.wake() } else { self.process([Input::Timer]) }
    }

    /// Sends the invalidations of fast-path writes that needed no replication. Called before their replies leave, so that a client
    /// which learns of a write from its writer finds the invalidation ahead of its own next reply.
    #[inline]
    pub fn announce_before_replies(&self) {
        if self.node.pubsub.is_tracked() && self.store().is_unsettled() {
            self.process([Input::Timer]);
        }
    }

    /// Asks the store actor to step its state machine, unless such a request is already in its mailbox.
    pub fn settle_soon(&self) {
        if !self.is_settle_pending.replace(true) {
            deliver(&self.stores[self.number], Settle);
        }
    }

    /// Executes a batch of requests at once, without the store actor's mailbox. Only for callers on this worker's thread.
    pub fn execute_batch(&self, batch: StoreRequests) {
        self.execute_and_take(batch, usize::MAX);
    }

    /// Like [`Worker::execute_batch`], but returns the outcomes instead of delivering them if all are ready
    /// and the replies have at least `min_bytes`.
    pub fn execute_and_take(&self, batch: StoreRequests, min_bytes: usize) -> Option<Run> {
        let started = self.node.environment.instant();
        let input = self.register_batch(batch);
        let Input::Batch { ticket, .. } = input else { unreachable!("a batch was registered") };
        self.step([input]);
        let is_large = self.store().waiting_reply_bytes() >= min_bytes;
        let run = if is_large { self.waiting.take_complete(ticket) } else { None };
        self.follow_up();
        self.activity().executions.note(started, self.node.environment.instant());
        run
    }

    /// Records who waits for the batch's outcomes, and returns the input that makes the state machine run it.
    pub fn register_batch(&self, batch: StoreRequests) -> Input {
        let ticket = self.waiting.next_ticket();
        let from = match &batch.requester {
            Requester::Router { .. } => self.node.me.id,
            Requester::Peer { node, .. } => *node,
        };
        self.waiting.register(ticket, batch.requester, batch.places, batch.requests.len());
        Input::Batch { ticket, from, requests: batch.requests }
    }

    /// Performs the state machine's effects. The replication frames among them are sent together at the end.
    pub fn perform(&self, effects: impl IntoIterator<Item = Effect>) {
        effects.into_iter().for_each(|effect| self.perform_one(effect));
        self.send_frames();
        // The next replica has been sent the writes, so its work overlaps with this.
        if self.store.borrow().has_ring_writes() && self.write_ring(&mut self.store()) {
            self.settle_soon();
        }
        self.send_memory_messages();
        self.hand_off_ranges();
        self.start_script_jobs();
    }

    /// Invalidations go first, so that no other thread passes on a reply of the same step before them.
    #[inline]
    fn perform_step(&self, effects: &mut Vec<Effect>) {
        if self.node.pubsub.is_tracked() {
            effects.sort_by_key(|effect| !matches!(effect, Effect::Announce(..)));
        }
        self.perform(effects.drain(..));
    }

    fn send_frames(&self) {
        let mut frames = self.unsent_frames.borrow_mut();
        if frames.is_empty() {
            return;
        }
        self.node.stats[self.number].chain_messages.fetch_add(frames.len() as u64, Ordering::Relaxed);
        // Send errors need no handling: they mean that the connection is down or about to close, which the state machine is told.
        self.node.connections.send_frames(&mut frames, self.number, |outbox| self.count_send(outbox));
    }

    /// Counts commands, writes or replies that this worker has got from another, or has passed to one.
    #[inline]
    pub fn count_thread_change(&self) {
        self.node.stats[self.number].thread_changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a change of thread if another worker writes this queue to its socket.
    #[inline]
    pub fn count_send(&self, outbox: &Outbox) {
        if outbox.worker() != Some(self.number) {
            self.count_thread_change();
        }
    }

    fn hand_off_ranges(&self) {
        loop {
            let Some((worker, handoff)) = self.store.borrow_mut().take_handoff() else { return };
            deliver(&self.stores[worker], Input::Handoff(Box::new(handoff)));
        }
    }

    fn send_memory_messages(&self) {
        let from = self.node.me.id;
        loop {
            let Some((to, message)) = self.store.borrow_mut().take_memory_message() else { return };
            if to == from {
                for worker in message.recipients(self.node.workers) {
                    deliver(&self.stores[worker], MemoryMail { from, message: message.clone() });
                }
            } else {
                // The stores repeat what is lost.
                let _ = self.node.connections.send(to, NodeMessage::Batch(BatchMessage::Memory(message)));
            }
        }
    }

    fn perform_one(&self, effect: Effect) {
        match effect {
            Effect::Outcomes { ticket, from, outcomes } => match session_of(ticket) {
                Some(client) => self.session_inbox.push(SessionInput::Outcomes { client, from, outcomes }),
                None => self.waiting.buffer_outcomes(ticket, from, outcomes),
            },
            Effect::Send { to, frame } => {
                assert_ne!(to, self.node.me.id, "a node forwards nothing to itself");
                if let ChainMessage::Forward { writes, .. } = &frame.message {
                    self.node.record_progress(writes.bytes());
                } else if frame.is_bulk() && self.store.borrow().is_waiting_for_spread() {
                    self.node.transfers.record_wait_for_room(self.node.now().instant);
                }
                self.unsent_frames.borrow_mut().push((to, frame));
            }
            Effect::SendWatches { to, handover } => {
                // The message must arrive before `Released`, which lets the next head write, so both take the
                // same connection. If it is lost, the transactions that watch those keys abort.
                if let Some(outbox) = self.node.connections.outbox_of_worker(to, self.number) {
                    let _ = connections::push(&outbox, &NodeMessage::Watches(handover));
                }
            }
            Effect::SendRewind { to, frame } => {
                // If the link is down, the replicas start again once it is up.
                let _ = self.node.connections.send(to, NodeMessage::Rewind(frame));
            }
            Effect::CaughtUp { range, epoch, joiner, incarnation, bytes } => {
                let input = ownership::Input::CaughtUp { range, epoch, joiner, incarnation, bytes };
                deliver(&self.node.actors().ownership, input);
            }
            Effect::Filled(level) => {
                let (worker, workers) = (self.number, self.node.workers);
                deliver(&self.node.actors().heartbeat, heartbeat::Input::Filled { worker, workers, level });
            }
            Effect::SuspendTimeouts => self.node.transfers.record_wait_for_room(self.node.now().instant),
            Effect::Sealed { shard, seal } => {
                deliver(&self.node.actors().ownership, ownership::Input::Sealed { shard, seal });
            }
            Effect::Parked { range, epoch } => {
                deliver(&self.node.actors().ownership, ownership::Input::Parked { range, epoch });
            }
            Effect::Vouched { id, ranges } => {
                deliver(&self.node.actors().ownership, ownership::Input::Vouched { id, ranges });
            }
            Effect::Recollected { id, copies, health } => {
                deliver(&self.node.actors().ownership, ownership::Input::Recollected { id, copies, health });
            }
            Effect::Archive { number, records, is_awaited } => {
                if is_awaited {
                    read_batching::suspend(self.node.now().instant);
                }
                self.node.send_to_archive(WriterMessage::Append { worker: self.number, number, records, is_awaited });
            }
            Effect::Announce(_, all) => self.node.pubsub.announce(&all),
            Effect::Overdue(overdue) => {
                // Dropping this on a full router mailbox is harmless, because the store reports it again.
                offer(&self.node.actors().routers[self.number], router::Input::Overdue(overdue));
            }
            Effect::Recall(ranges) => reader::load(&self.node, self.number, ranges),
            Effect::CancelRecall(ranges) => reader::cancel_loads(&self.node, ranges),
            Effect::Salvage(lookups) => reader::recover(&self.node, self.number, lookups),
            Effect::Counted { asker, id, counted } => {
                deliver(&self.node.actors().ownership, ownership::Input::Counted { asker, id, counted });
            }
        }
    }

    /// Hands the store the node's own limits in this mesh. Adopting a dictionary puts them into effect.
    pub(super) fn configure_limits(&self, dictionary: &Dictionary) {
        let settings = &self.node.settings;
        let limits = settings.limits_in(dictionary);
        keyval_store::store::set_own_limits(&mut self.store(), limits);
        compression::configure(&mut self.store(), settings.compression(), settings.client.memory_limit);
        self.pipelines.borrow_mut().set_park(limits.park);
    }

    /// Records that the store actor has received its `Settle` message, so that `settle_soon` may send another.
    pub fn on_settle(&self) {
        self.is_settle_pending.set(false);
    }
}

/// The configuration of a worker's store.
pub fn store_config(node: &Node, worker: usize) -> Config {
    let (me, incarnation) = (node.me.id, node.me.incarnation);
    Config { me, incarnation, worker, workers: node.workers, park: node.settings.park() }
}

fn name(node: &Node, number: usize) -> Name {
    (node.me.id, node.me.incarnation, number)
}

impl Machine for Shared {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        if let Some(transfers) = self.0.changed_transfers() {
            self.0.store().step(now, transfers, effects);
        }
        if let Input::Adopt(adoption) = &input {
            self.0.configure_limits(&adoption.published.dictionary);
            // The dictionary decides for how long flushed keys are kept, and a flush may precede the next health check.
            self.0.trim_flushed();
        }
        self.0.store().step(now, input, effects);
    }

    fn deadline(&self) -> Option<Instant> {
        self.0.armed_deadline.set(self.0.store.borrow().deadline());
        self.0.armed_deadline.get()
    }
}
