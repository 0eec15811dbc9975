//! The actor around the routing state machine (`keyval_routing::router`) and its transaction coordinator. Each worker has one, for the
//! sessions of its thread.
//!
//! Raw commands come from the sessions and return to them through the worker's inboxes. A session submits its
//! requests of one socket read as a batch. The state machine decides which go to this node's stores and which
//! are forwarded to other nodes. A batch's replies are buffered until the mailbox is empty, and reach the session as one message.

use std::collections::HashMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use actix::{ActorFuture, Addr, AsyncContext, Context, Handler, Message, Recipient};
use bytes::Bytes;
use keyval_control::{heartbeat, ownership};
use keyval_dictionary::groups::Evidence;
use keyval_dispatch::blocking::WaiterId;
use keyval_messages::batch::BatchMessage;
use keyval_messages::client::Reply;
use keyval_messages::cross_range::Report;
use keyval_messages::heartbeat::FailureReason;
use keyval_messages::node::NodeMessage;
use keyval_messages::request::{RangeRequest, RelayMessage};
use keyval_messages::response::Response;
use keyval_pipeline::Bundle;
use keyval_store::coordinator::batches_of;
use keyval_store::coordinator::{self, Coordinator};
use keyval_store::router::raw::{RawEffect, RawInput};
use keyval_store::router::{self, Effect, Input};
use keyval_types::{Instant, NodeId, Version};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use crate::actors::client::session::SessionActor;
use crate::actors::runtime::machine_actor::{Driver, MachineActor};
use crate::actors::runtime::macros::{arm_timer_on_start, critical_actor, machine_accessors};
use crate::actors::runtime::mailbox::{deliver, offer};
use crate::actors::state::client_signals::Signal;
use crate::actors::state::clients::Client;
use crate::actors::state::connections;
pub use crate::actors::state::messages::Query;
use crate::actors::state::messages::{GroupsSample, OrderRequest, SampleGroups};
use crate::actors::state::node::Node;
use crate::actors::state::scripts::{ScriptServer, script_clock};
use crate::actors::store::addresses::Stores;
use crate::actors::store::batches::{Runs, split};
use crate::actors::store::bundle::{Execute, Origin};
use crate::actors::store::waiting::{Requester, Run, SessionInput};
use crate::actors::store::worker::Worker;

/// The router yields its thread once it has been busy for this long.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// Replies of this size from the worker's own store bypass the router's mailbox. There they would wait
/// behind the commands of all other clients, whose replies no limit counts meanwhile.
const LARGE_REPLY_BYTES: usize = 16 << 10;

/// A batch of commands from a session.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Submit {
    pub session: Addr<SessionActor>,
    /// The id of the client that sent the commands.
    pub client: u64,
    pub requests: Vec<RangeRequest>,
    pub is_from_client_port: bool,
    /// Whether this node's replica may serve reads of a range whose head is another node.
    pub accepts_replica_reads: bool,
}

/// Fire-and-forget requests on behalf of a client, such as releasing watched keys. They are not ordered with the client's commands.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Notify {
    /// The id of the client on whose behalf the requests are sent.
    pub client: u64,
    pub requests: Vec<RangeRequest>,
}

/// Replies for a session, each with the position of its command in the batch.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Answers(pub Vec<(u32, Response)>);

/// The statistics of a cross-range transaction, with the position of its request in the batch. Sent to the session before the reply.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Coordinated(pub u32, pub Report);

/// One request of a blocking command such as `BLPOP`. The router orders it under the session id in `request.session`.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SubmitBlocking {
    pub request: RangeRequest,
    /// The client and the blocking command that wait for the reply. `None` discards the reply.
    pub reply_to: Option<(Arc<Client>, WaiterId)>,
}

struct PendingBatch {
    reply_to: ReplyTo,
    unanswered: usize,
}

enum ReplyTo {
    Session(Addr<SessionActor>),
    BlockingCommand(Arc<Client>, WaiterId),
    Query(UnboundedSender<Vec<(u32, Reply)>>),
}

pub struct Router {
    node: Arc<Node>,
    stores: Stores,
    /// This actor's address, shared so that a batch need not allocate a copy.
    reply_to: Arc<Recipient<Runs>>,
    worker: usize,
    shared: Rc<Worker>,
    /// An empty list, kept for its memory.
    raw_inputs: Vec<RawInput>,
    /// The version of the dictionary that the routing state machine uses.
    version: Version,
    driver: Driver<Coordinator>,
    last_ticket: u64,
    pending: HashMap<u64, PendingBatch>,
    /// Replies grouped by the ticket (id) of their batch, buffered until the mailbox is empty.
    answers: Vec<(u64, Vec<(u32, Response)>)>,
    /// Batches that could not be forwarded because no peer connection accepted them, as peer and batch id.
    unsent: Vec<(NodeId, u64)>,
    /// The version of the node's list of large values in transit that was last passed to the state machine.
    transfers_version: u64,
    /// When the router took its first message after it had last been idle or yielded.
    busy_since: Option<Instant>,
    /// The outcomes with large replies. Present only while a session's batch is being submitted, because
    /// the waves of a transaction must take turns with other clients.
    large_outcomes: Option<Vec<Input>>,
}

impl Router {
    pub fn new(node: Arc<Node>, stores: Stores, worker: usize, address: Addr<Self>) -> Self {
        let config = router::Config { me: node.me.id, incarnation: node.me.incarnation, park: node.settings.park() };
        let confinement = node.scripts.confinement.clone();
        let mut machine = Coordinator::new(coordinator::Config {
            router: config,
            worker,
            clock: Some(script_clock),
            script_limits: node.script_limits(),
            confinement,
        });
        machine.defer_batches();
        machine.list_long_scripts_in(node.scripts.long_scripts.clone());
        machine.set_server(ScriptServer::for_coordinator(&node));
        Self {
            shared: Worker::find(&node, worker).expect("stores start before routers"),
            raw_inputs: Vec::new(),
            node,
            stores,
            reply_to: Arc::new(address.recipient()),
            worker,
            version: Version(0),
            driver: Driver::new(machine),
            last_ticket: 0,
            pending: HashMap::new(),
            answers: Vec::new(),
            unsent: Vec::new(),
            transfers_version: 0,
            busy_since: None,
            large_outcomes: None,
        }
    }

    /// The input that tells the state machine which large values are in transit, if that has changed. It is polled before each step,
    /// because on a thread that was blocked, a message could arrive after the timeout that it should have extended.
    fn changed_transfers(&mut self) -> Option<Input> {
        self.node.transfers.changed_since(&mut self.transfers_version).map(Input::LargeTransfers)
    }

    fn buffer_reply(&mut self, ticket: u64, place: u32, reply: Response) {
        match self.answers.last_mut() {
            Some((last, answers)) if *last == ticket => answers.push((place, reply)),
            _ => self.answers.push((ticket, vec![(place, reply)])),
        }
    }

    fn on_coordinated(&self, ticket: u64, place: u32, report: Report) {
        self.node.activity.transactions.record(report);
        if let Some(PendingBatch { reply_to: ReplyTo::Session(session), .. }) = self.pending.get(&ticket) {
            deliver(session, Coordinated(place, report));
        }
    }

    fn send_replies(&mut self, ticket: u64, answers: Vec<(u32, Response)>) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        pending.unanswered = pending.unanswered.saturating_sub(answers.len());
        match &pending.reply_to {
            ReplyTo::Session(session) => {
                self.shared.routed.remove(answers.len(), 0);
                deliver(session, Answers(answers));
            }
            ReplyTo::BlockingCommand(client, id) => {
                answers.into_iter().for_each(|(_, reply)| client.signals.send(Signal::BlockingAnswer(*id, reply)));
            }
            ReplyTo::Query(channel) => {
                _ = channel.send(answers.into_iter().map(|(place, response)| (place, response.into_reply())).collect());
            }
        }
        if pending.unanswered == 0 {
            self.pending.remove(&ticket);
        }
    }

    /// Tells the state machine which forwarded batches were never sent. Must run before any other input: if the state machine saw the
    /// link go down first, it would answer these commands with `UNCERTAIN`.
    fn report_unsent(&mut self, context: &mut Context<Self>) {
        while let Some((peer, id)) = self.unsent.pop() {
            self.step_all([Input::NotSent { peer, id }], context);
        }
    }

    /// Steps the state machine, and yields if the time slice is over. This worker's store runs a batch inline and replies to the router's
    /// mailbox, so all waves of a large transaction would otherwise run before any other client is read.
    fn step_and_yield(&mut self, inputs: impl IntoIterator<Item = Input>, context: &mut Context<Self>) {
        let (now, transfers) = (self.now().instant, self.changed_transfers());
        let began = *self.busy_since.get_or_insert(now);
        self.step_all(transfers.into_iter().chain(inputs), context);
        self.report_unsent(context);
        if let Some(outcomes) = self.large_outcomes.take().filter(|outcomes| !outcomes.is_empty()) {
            self.step_all(outcomes, context);
            self.report_unsent(context);
        }
        if self.now().instant.since(began) >= TIME_SLICE {
            self.pause(context);
        }
    }

    fn send_to_stores(&mut self, ticket: u64, requests: Vec<RangeRequest>) {
        let requester = Requester::Router { router: self.reply_to.clone(), ticket };
        for (store, batch) in split(requests, &self.node, &requester) {
            // A store with an older dictionary might deny being the head. Run the batch inline only if the store is up to date;
            // otherwise it goes through the mailbox, behind the dictionary update.
            let is_up_to_date = |worker: &Rc<Worker>| worker.store().version() >= self.version;
            match Worker::on_this_thread(&self.node, Some(self.worker), store).filter(is_up_to_date) {
                Some(worker) => {
                    let Some(large) = &mut self.large_outcomes else {
                        worker.execute_batch(batch);
                        continue;
                    };
                    let run = worker.execute_and_take(batch, LARGE_REPLY_BYTES);
                    large.extend(run.map(|(from, outcomes)| Input::Outcomes {
                        ticket,
                        from,
                        outcomes: outcomes.into_vec(),
                    }));
                }
                // `deliver` ignores the mailbox capacity, but the number of clients bounds the queued batches.
                None => deliver(&self.stores[store], batch),
            }
        }
    }

    /// Steps the state machine with the inputs in the worker's inbox.
    fn take_raw_inputs(&mut self, context: &mut Context<Self>) {
        let mut inputs = std::mem::take(&mut self.raw_inputs);
        self.shared.router_inbox.take(&mut inputs);
        if !inputs.is_empty() {
            let transfers = self.changed_transfers();
            self.step_all(transfers.into_iter().chain(inputs.drain(..).map(Input::Raw)), context);
            self.report_unsent(context);
        }
        self.raw_inputs = inputs;
    }

    fn perform_raw(&mut self, effect: RawEffect) {
        match effect {
            RawEffect::Send(to, mut batch) => {
                let id = batch.id;
                batch.id = id * self.node.workers as u64 + self.worker as u64;
                let Some(outbox) = self.node.connections.outbox_of_worker(to, self.worker) else {
                    return self.unsent.push((to, id));
                };
                self.shared.count_send(&outbox);
                if connections::push(&outbox, &NodeMessage::Batch(BatchMessage::Commands(batch))).is_err() {
                    self.unsent.push((to, id));
                }
            }
            RawEffect::Execute(shard, client, batch) => {
                let execute = Execute { origin: Origin::Router(self.worker), bundle: Bundle::local(batch, client) };
                let store =
                    self.shared.store().dictionary().map_or(0, |known| known.worker_for(shard, self.node.workers));
                // `deliver` ignores the mailbox capacity, but the number of clients bounds the queued messages.
                deliver(&self.stores[store], execute);
            }
            RawEffect::Answered(list) => {
                self.shared.routed.remove(list.commands.len(), list.length());
                self.shared.session_inbox.push(SessionInput::Answered(list));
            }
            RawEffect::InvalidReplies(peer) => {
                tracing::warn!(peer = %self.node.name_of(peer), "received invalid replies to forwarded commands");
            }
        }
    }
}

/// The future that flushes whenever the router has emptied its mailbox, or the worker's inbox has inputs.
struct Intake;

impl ActorFuture<Router> for Intake {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        router: &mut Router,
        context: &mut Context<Router>,
        task: &mut std::task::Context<'_>,
    ) -> Poll<()> {
        router.shared.router_inbox.watch(task.waker());
        router.flush(context);
        Poll::Pending
    }
}

critical_actor!(Router, "router", |_, context| _ = context.spawn(Intake));
arm_timer_on_start!(Router);

impl Handler<Submit> for Router {
    type Result = ();

    fn handle(&mut self, submit: Submit, context: &mut Context<Self>) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.pending.insert(
            ticket,
            PendingBatch { reply_to: ReplyTo::Session(submit.session.clone()), unanswered: submit.requests.len() },
        );
        let Submit { client: session, requests, is_from_client_port, accepts_replica_reads: reads_here, .. } = submit;
        self.node.record_progress(requests.iter().flat_map(|request| request.words.iter()).map(Bytes::len).sum());
        let input = Input::Submit { ticket, session, requests, is_from_client_port, reads_here };
        self.large_outcomes = Some(Vec::new());
        self.step_and_yield([input], context);
    }
}

impl Handler<Notify> for Router {
    type Result = ();

    fn handle(&mut self, Notify { client, requests }: Notify, context: &mut Context<Self>) {
        for requests in batches_of(requests) {
            self.last_ticket += 1;
            // Use the bitwise complement of the client id as the session id, so that these requests are not ordered with any client's.
            let (ticket, session) = (self.last_ticket, !client);
            self.step(
                Input::Submit { ticket, session, requests, is_from_client_port: true, reads_here: false },
                context,
            );
        }
    }
}

impl Handler<Query> for Router {
    type Result = ();

    fn handle(&mut self, Query { client, requests, reply_to }: Query, context: &mut Context<Self>) {
        if !requests.is_empty() {
            // Register the reply channel under the next ticket (batch id), which the `Notify` handler assigns to these requests.
            let pending = PendingBatch { reply_to: ReplyTo::Query(reply_to), unanswered: requests.len() };
            self.pending.insert(self.last_ticket + 1, pending);
            self.handle(Notify { client, requests }, context);
        }
    }
}

impl Handler<SampleGroups> for Router {
    type Result = ();

    fn handle(&mut self, SampleGroups { takes_evidence, answer }: SampleGroups, _context: &mut Context<Self>) {
        let loads = Worker::find(&self.node, self.worker).map(|worker| worker.store().range_loads());
        let forwarded = Worker::find(&self.node, self.worker).map(|worker| worker.store().forwarded_commands());
        let scopes = Worker::find(&self.node, self.worker).map(|worker| worker.store().scope_usage());
        let coordinator = self.driver.machine_mut();
        let mut evidence = Evidence::default();
        if takes_evidence {
            evidence = coordinator.take_evidence();
            if let Some(worker) = Worker::find(&self.node, self.worker) {
                evidence.merge(worker.store().take_evidence());
            }
        }
        let moves = coordinator.move_progress();
        let _ = answer.send(GroupsSample {
            evidence,
            loads: loads.unwrap_or_default(),
            forwarded: forwarded.unwrap_or_default(),
            moves,
            scopes: scopes.unwrap_or_default(),
            cpu_us: self.node.environment.thread_cpu_us(),
        });
    }
}

impl Handler<SubmitBlocking> for Router {
    type Result = ();

    fn handle(&mut self, SubmitBlocking { request, reply_to }: SubmitBlocking, context: &mut Context<Self>) {
        self.last_ticket += 1;
        let (ticket, session) = (self.last_ticket, request.session);
        if let Some((client, id)) = reply_to {
            self.pending.insert(ticket, PendingBatch { reply_to: ReplyTo::BlockingCommand(client, id), unanswered: 1 });
        }
        self.step(
            Input::Submit { ticket, session, requests: vec![request], is_from_client_port: true, reads_here: false },
            context,
        );
    }
}

impl Handler<Runs> for Router {
    type Result = ();

    fn handle(&mut self, Runs { ticket, runs }: Runs, context: &mut Context<Self>) {
        let input = |(from, outcomes): Run| Input::Outcomes { ticket, from, outcomes: outcomes.into_vec() };
        self.step_and_yield(runs.into_iter().map(input), context);
    }
}

impl Handler<Input> for Router {
    type Result = ();

    fn handle(&mut self, input: Input, context: &mut Context<Self>) {
        match &input {
            Input::Adopt(adoption) => {
                let dictionary = &adoption.published.dictionary;
                self.version = dictionary.version;
                self.driver.machine_mut().set_own_limits(self.node.settings.limits_in(dictionary));
            }
            // Commands still queued for the lost peer were never sent, so they can safely be routed elsewhere.
            Input::LinkDown(peer) => {
                let workers = self.node.workers as u64;
                let is_ours = |number: u64| number % workers == self.worker as u64;
                for number in self.node.connections.cancel_forwards(*peer, is_ours) {
                    self.step(Input::NotSent { peer: *peer, id: number / workers }, context);
                }
            }
            Input::Raw(RawInput::Replies(Some(_), _)) => self.shared.count_thread_change(),
            _ => {}
        }
        self.step_and_yield([input], context);
    }
}

impl MachineActor for Router {
    machine_accessors!(Coordinator, timer: Input::Timer);

    fn step(&mut self, input: Input, context: &mut Context<Self>) {
        let transfers = self.changed_transfers();
        self.step_all(transfers.into_iter().chain([input]), context);
        self.report_unsent(context);
    }

    fn perform(&mut self, effect: Effect, _context: &mut Context<Self>) {
        match effect {
            Effect::Raw(effect) => self.perform_raw(effect),
            Effect::Local { ticket, requests } => self.send_to_stores(ticket, requests),
            Effect::Carry { to, id, requests } => {
                // Encode this worker's number in the batch id, so that the peer's replies are passed back to this router.
                let number = id * self.node.workers as u64 + self.worker as u64;
                let message = NodeMessage::Relay(RelayMessage::Carry { id: number, requests });
                if self.node.send(to, message).is_err() {
                    self.unsent.push((to, id));
                }
            }
            Effect::Answer { ticket, place, reply } => self.buffer_reply(ticket, place, reply),
            Effect::Coordinated { ticket, place, report } => self.on_coordinated(ticket, place, report),
            Effect::CreateRange(range) => {
                offer(&self.node.actors().ownership, ownership::Input::CreateRange(range));
            }
            Effect::Unreachable(peer) => {
                let input = heartbeat::Input::Unreachable(peer, FailureReason::Unreachable);
                offer(&self.node.actors().heartbeat, input);
            }
        }
    }

    fn flush(&mut self, context: &mut Context<Self>) {
        self.take_raw_inputs(context);
        // The end of a transaction leaves before its reply, and so ahead of the client's next command.
        if self.driver.machine().has_unsent_batches() {
            self.step(Input::Timer, context);
        }
        self.busy_since = None;
        self.shared.activity().count_lookups(self.driver.machine_mut().take_lookups());
        let mut buffered = std::mem::take(&mut self.answers);
        buffered.drain(..).for_each(|(ticket, answers)| self.send_replies(ticket, answers));
        self.answers = buffered;
        for change in self.driver.machine_mut().take_group_changes() {
            // The coordinator repeats a change until it takes effect, so the answer is not needed.
            offer(&self.node.actors().orders, OrderRequest { order: change.to_order(), answer: oneshot::channel().0 });
        }
    }
}
