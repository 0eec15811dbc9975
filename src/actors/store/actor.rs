//! The store actor. Each worker thread has one, for the shards that the dictionary gives it.
//!
//! It takes batches of requests from this node's routers and from other nodes, and answers each in parts as outcomes become certain. It
//! also executes the raw commands (`Bundle`) that routers on other threads and nodes send, and owns the state machine's timer.

use std::rc::Rc;
use std::sync::Arc;

use actix::{AsyncContext, Context, Handler, Message};
use keyval_messages::batch::MemoryMessage;
use keyval_messages::chain::ChainFrame;
use keyval_messages::request::RangeRequest;
use keyval_store::store::{self, Effect, Input};
use keyval_types::{Incarnation, NodeId};

use crate::actors::runtime::machine_actor::{Driver, FlushOnIdle, MachineActor, Pause};
use crate::actors::runtime::macros::{arm_timer_on_start, critical_actor, machine_accessors, step_on_input};
use crate::actors::runtime::mailbox::offer;
use crate::actors::state::messages::{HealthCheck, Healthy};
use crate::actors::state::node::Node;
use crate::actors::store::addresses::Stores;
use crate::actors::store::bundle::{Execute, Origin};
use crate::actors::store::waiting::Requester;
use crate::actors::store::worker::{Shared, Worker};

/// Requests for one store to execute, from a router of this node or of another.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct StoreRequests {
    /// The router or peer to which the outcomes are sent.
    pub requester: Requester,
    /// The commands to run. All are for ranges of this store.
    pub requests: Vec<RangeRequest>,
    /// The commands' positions in the requester's batch, if that was split between several stores.
    pub places: Option<Vec<u32>>,
}

/// Asks the store actor to step its state machine, because writes from the fast path are waiting to be sent to the replicas, or
/// because the timer must fire earlier.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Settle;

/// Replication frames from a peer, for this store's ranges.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct PeerFrames {
    /// The node that sent the frames.
    pub from: NodeId,
    /// The sender's incarnation, which tells its current process from earlier ones.
    pub incarnation: Incarnation,
    /// The frames, in the order received.
    pub frames: Vec<ChainFrame>,
}

/// A message about memory limits from another store.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct MemoryMail {
    /// The node of that store, which may be this one.
    pub from: NodeId,
    pub message: MemoryMessage,
}

/// The actor around one worker's store state machine, which holds that worker's range replicas.
pub struct Store {
    node: Arc<Node>,
    worker: usize,
    /// The store's state machine and its unanswered requests, shared with the other actors of this thread.
    shared: Rc<Worker>,
    driver: Driver<Shared>,
}

impl Store {
    /// Creates the store actor of a worker.
    pub fn new(node: Arc<Node>, stores: Stores, worker: usize, machine: store::Store) -> Self {
        let shared = Worker::create(&node, stores, worker, machine);
        let driver = Driver::new(Shared(shared.clone()));
        Self { node, worker, shared, driver }
    }
}

critical_actor!(Store, "store", |_, context| _ = context.spawn(FlushOnIdle));
arm_timer_on_start!(Store);
step_on_input!(Store, Input);

impl Handler<HealthCheck> for Store {
    type Result = ();

    fn handle(&mut self, _: HealthCheck, _context: &mut Context<Self>) {
        self.shared.count_if_due();
        self.shared.trim_flushed();
        self.shared.tend_memory();
        self.shared.tend_compression();
        self.shared.publish_activity();
        offer(&self.node.actors().health_reports, Healthy { worker: self.worker });
    }
}

impl Handler<StoreRequests> for Store {
    type Result = ();

    fn handle(&mut self, batch: StoreRequests, context: &mut Context<Self>) {
        let started = self.node.environment.instant();
        let input = self.shared.register_batch(batch);
        self.step(input, context);
        self.shared.activity().executions.note(started, self.node.environment.instant());
        self.yield_if_busy(context);
    }
}

impl Handler<Execute> for Store {
    type Result = ();

    fn handle(&mut self, bundle: Execute, context: &mut Context<Self>) {
        if !matches!(bundle.origin, Origin::Router(router) if router == self.worker) {
            self.shared.count_thread_change();
        }
        bundle.execute(&self.shared, self.node.now());
        self.yield_if_busy(context);
    }
}

impl Handler<Settle> for Store {
    type Result = ();

    fn handle(&mut self, _: Settle, context: &mut Context<Self>) {
        self.shared.on_settle();
        self.step(Input::Timer, context);
    }
}

impl Handler<PeerFrames> for Store {
    type Result = ();

    fn handle(&mut self, PeerFrames { from, incarnation, mut frames }: PeerFrames, context: &mut Context<Self>) {
        self.shared.count_thread_change();
        self.shared.process_frames(from, incarnation, &mut frames);
        self.yield_if_busy(context);
    }
}

impl Handler<MemoryMail> for Store {
    type Result = ();

    fn handle(&mut self, MemoryMail { from, message }: MemoryMail, context: &mut Context<Self>) {
        self.shared.store().receive_memory_message(from, &message);
        self.step(Input::Timer, context);
        self.yield_if_busy(context);
    }
}

impl Handler<Pause> for Store {
    type Result = ();

    fn handle(&mut self, _: Pause, context: &mut Context<Self>) {
        self.pause(context);
    }
}

impl MachineActor for Store {
    machine_accessors!(Shared, timer: Input::Timer);

    fn perform(&mut self, effect: Effect, _context: &mut Context<Self>) {
        self.shared.perform([effect]);
    }

    fn perform_all(&mut self, effects: &mut Vec<Effect>, _context: &mut Context<Self>) {
        self.shared.perform(effects.drain(..));
    }

    fn flush(&mut self, _context: &mut Context<Self>) {
        self.shared.answer_all();
    }
}
