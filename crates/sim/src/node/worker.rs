//! What runs on a worker's thread beside its store: sessions, and the bundles that they exchange with other workers and nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_commands::Layout;
use keyval_commands::view::{Identity, PortKind, View};
use keyval_control::dictionary::Dictionary;
use keyval_control::heartbeat;
use keyval_engine::commands::Call;
use keyval_machines::coordinator::batches_of;
use keyval_machines::direct::{DirectCall, Execution};
use keyval_machines::forwarding::TailReply;
use keyval_machines::{router, store};
use keyval_messages::batch::{BatchMessage, CommandBatch};
use keyval_messages::forwarding::{BatchReplies, MemoryMessage};
use keyval_messages::heartbeat::FailureReason;
use keyval_messages::node::NodeMessage;
use keyval_messages::request::{Outcome, RangeRequest};
use keyval_messages::response::Response;
use keyval_pipeline::{
    Bundle, CHECK_INTERVAL, Client, Destination, Forwarded, Meter, Returned, Shards, Step, Turn, WorkerState, divide,
    planning_dictionary,
};
use keyval_types::{Database, Eviction, Instant, NodeId, Now, RangeId};

use super::session::{Connection, Dispatch, Ran, Session};
use super::{Delivery, Node, NodeInput, Output};

/// The bit that is set in the ticket of a transaction's releases, so that no client takes their replies for its own.
const RELEASE_TICKET: u64 = 1 << 62;

/// An input for the sessions and bundles of one worker.
#[derive(Debug)]
pub(super) enum WorkerInput {
    Connect(Connection),
    Execute(Origin, Bundle),
    /// A bundle returns to the session with this id.
    Executed(u64, Bundle),
    /// The router's reply to a request of the session with this id.
    Answer(u64, u32, Response),
    /// The outcome of a direct write of the session with this id.
    Outcome(u64, u32, Outcome),
    Replies(NodeId, BatchReplies),
    FromTail(TailReply),
    NotSent(u64),
    LinkDown(NodeId),
    /// A message for the worker's store from another store, of this node or of another.
    Memory(NodeId, MemoryMessage),
}

/// Where a bundle returns to: a session of this node, or the connection from a peer, each by its id.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    Session(u64),
    Peer(u64),
}

#[derive(Debug)]
pub(super) struct Worker {
    pipelines: WorkerState,
    forwarded: Forwarded<u64>,
    pub sessions: BTreeMap<u64, Session>,
    /// The direct writes that wait for replication, by the ticket of their outcomes.
    waiting: BTreeMap<u64, Waiting>,
    /// When to check the bundles that are out, and the commands to plan again. None if there are none.
    pub check_at: Option<Instant>,
}

#[derive(Debug)]
struct Waiting {
    /// The range of each write that has no outcome yet, by position.
    ranges: BTreeMap<u32, RangeId>,
    waiter: Waiter,
}

#[derive(Debug)]
enum Waiter {
    Session(u64),
    Bundle(Origin, Box<Bundle>),
}

impl Worker {
    pub fn new(config: store::Config) -> Self {
        let (pipelines, forwarded) = (WorkerState::new(config), Forwarded::new(config));
        Self { pipelines, forwarded, sessions: BTreeMap::new(), waiting: BTreeMap::new(), check_at: None }
    }

    pub fn awaits(&self, ticket: u64) -> bool {
        self.waiting.contains_key(&ticket)
    }
}

/// Lists the commands of a bundle that have run.
struct Listing(Vec<Ran>);

impl Meter for Listing {
    type Start = ();

    fn start(&mut self, _: Call<'_>) {}

    fn finish(&mut self, (): (), call: &DirectCall<'_>, execution: Execution) -> u64 {
        let place = (execution == Execution::Waiting).then_some(self.0.len() as u32);
        self.0.push(Ran { range: call.range(), writes: call.call.command.writes(), place });
        0
    }
}

impl Node {
    /// Accepts a client's connection. Each reply leaves as an [`Output::Answer`] with the connection's id and the command's position.
    pub(crate) fn connect(&mut self, connection: Connection, now: Now, out: &mut Vec<Output>) {
        self.post_to_session(connection.id, WorkerInput::Connect(connection));
        self.deliver(now, out);
    }

    /// The worker whose thread runs a session, and its router.
    pub(super) fn worker_of_session(&self, id: u64) -> usize {
        // A session also submits requests under the complement of its id, and those go to the same router.
        (id.min(!id) % self.workers.len() as u64) as usize
    }

    pub(super) fn post_to_session(&mut self, id: u64, input: WorkerInput) {
        self.mail.push_back(Delivery::Worker(self.worker_of_session(id), Box::new(input)));
    }

    pub(super) fn post_to_worker(&mut self, worker: usize, input: WorkerInput) {
        self.mail.push_back(Delivery::Worker(worker, Box::new(input)));
    }

    /// Divides a peer's batch of commands among the workers.
    pub(super) fn on_commands(&mut self, peer: NodeId, connection: u64, batch: &CommandBatch, out: &mut Vec<Output>) {
        match divide(peer, batch, self.workers.len(), Some(&self.stores[0])) {
            Ok(parts) => parts.into_iter().for_each(|(worker, bundle)| {
                self.post_to_worker(worker, WorkerInput::Execute(Origin::Peer(connection), bundle));
            }),
            Err(declined) => {
                out.push(Output::SendBack(connection, NodeMessage::Batch(BatchMessage::Replies(declined))))
            }
        }
    }

    pub(super) fn step_worker(&mut self, worker: usize, input: WorkerInput, now: Now, out: &mut Vec<Output>) {
        let Worker { sessions, forwarded, .. } = &mut self.workers[worker];
        match input {
            WorkerInput::Connect(connection) => {
                let id = connection.id;
                sessions.insert(id, Session::new(connection));
                self.with_session(id, now, out, |_| {});
            }
            WorkerInput::Execute(origin, bundle) => self.execute(worker, (origin, bundle), now, out),
            WorkerInput::Executed(id, bundle) => self.with_session(id, now, out, |it| it.pipeline.on_bundle(bundle)),
            WorkerInput::Answer(id, place, reply) => {
                self.with_session(id, now, out, |session| session.pipeline.batch.answer(place, reply));
            }
            WorkerInput::Outcome(id, place, outcome) => {
                self.with_session(id, now, out, |session| session.pipeline.on_outcome(place, outcome));
            }
            WorkerInput::Replies(from, replies) => {
                let returned = forwarded.on_replies(from, replies);
                self.return_bundles(returned);
            }
            WorkerInput::FromTail(from_tail) => {
                let returned = forwarded.on_tail_reply(from_tail);
                self.return_bundles(returned);
            }
            WorkerInput::NotSent(id) => {
                let returned = forwarded.on_not_sent(id);
                self.return_bundles(returned);
            }
            WorkerInput::Memory(from, message) => {
                self.stores[worker].receive_memory_message(from, &message);
                self.step(NodeInput::Store(worker, store::Input::Timer), now, out);
            }
            WorkerInput::LinkDown(peer) => {
                let returned = forwarded.on_link_down(peer);
                self.return_bundles(returned);
            }
        }
    }

    /// Gives up the bundles that will not return, if it is time to look for them.
    pub(super) fn check_bundles(&mut self, worker: usize, now: Now, out: &mut Vec<Output>) {
        let (Worker { sessions, forwarded, check_at, .. }, store) = (&mut self.workers[worker], &self.stores[worker]);
        if check_at.take_if(|at| *at <= now.instant).is_none() {
            return;
        }
        let lost = store.dictionary().map(|dictionary| forwarded.check(dictionary, now.instant, false));
        let mut waiting = Vec::new();
        for (id, session) in sessions.iter_mut().filter(|(_, it)| it.pipeline.has_round() || it.replan_at.is_some()) {
            session.pipeline.check_round(now.instant, store);
            waiting.push(*id);
        }
        *check_at = (!waiting.is_empty() || !forwarded.is_empty()).then_some(now.instant + CHECK_INTERVAL);
        self.return_bundles(lost.unwrap_or_default());
        waiting.into_iter().for_each(|id| self.with_session(id, now, out, |_| {}));
    }

    fn return_bundles(&mut self, all: impl IntoIterator<Item = Returned<u64>>) {
        for returned in all {
            assert!(!returned.has_invalid_replies(), "{} has sent invalid replies", returned.peer);
            if returned.is_peer_unreachable() {
                self.post(NodeInput::Heartbeat(heartbeat::Input::Unreachable(
                    returned.peer,
                    FailureReason::Unreachable,
                )));
            }
            self.post_to_session(returned.to, WorkerInput::Executed(returned.to, returned.bundle));
        }
    }

    /// Gives a session an input, and then does whatever its pipeline is ready for.
    fn with_session(&mut self, id: u64, now: Now, out: &mut Vec<Output>, input: impl FnOnce(&mut Session)) {
        let worker = self.worker_of_session(id);
        let Some(mut session) = self.workers[worker].sessions.remove(&id) else { return };
        input(&mut session);
        if session.replan_at.take_if(|at| *at <= now.instant).is_some() {
            let dispatch = self.dispatch(session.client, self.stores[worker].dictionary(), now);
            session.replan(&dispatch, &self.workers[worker].pipelines);
        }
        loop {
            while let Some(step) = session.pipeline.next_step(|| now.instant, &mut self.workers[worker].pipelines) {
                self.perform_step((worker, id), &mut session, step, now, out);
            }
            out.extend(
                session.take_replies().into_iter().map(|(position, reply)| Output::Answer(id, position, reply.into())),
            );
            self.send_releases(id, &mut session);
            if !session.pipeline.is_done() {
                return drop(self.workers[worker].sessions.insert(id, session));
            }
            if !session.has_input() {
                return drop(session.pipeline.close(now.instant, &mut self.workers[worker].pipelines));
            }
            let (ticket, dispatch) =
                (self.next_ticket(), self.dispatch(session.client, self.stores[worker].dictionary(), now));
            let parts = (&mut self.stores[worker], &mut self.workers[worker].pipelines);
            let ran = session.start(&mut Turn::new(now, ticket), parts, &dispatch);
            self.after_direct((worker, ticket), &ran, || Waiter::Session(id), out);
        }
    }

    /// Submits a transaction's releases under another session id, so that they are not ordered with the client's commands.
    fn send_releases(&mut self, id: u64, session: &mut Session) {
        for requests in batches_of(session.take_releases()) {
            let ticket = RELEASE_TICKET | self.next_ticket();
            let input = router::Input::Submit { ticket, session: !id, requests, passes_on: true, reads_here: false };
            self.post(NodeInput::Router(input));
        }
    }

    fn perform_step(
        &mut self,
        (worker, id): (usize, u64),
        session: &mut Session,
        step: Step,
        now: Now,
        out: &mut Vec<Output>,
    ) {
        match step {
            Step::Send(to, bundle) => {
                self.workers[worker].check_at.get_or_insert(now.instant + CHECK_INTERVAL);
                match to {
                    Destination::Worker(to) if to == worker => {
                        self.execute(to, (Origin::Session(id), bundle), now, out)
                    }
                    Destination::Worker(to) => {
                        self.routes.bundled += 1;
                        self.post_to_worker(to, WorkerInput::Execute(Origin::Session(id), bundle));
                    }
                    Destination::Peer(peer) => {
                        self.routes.forwarded += 1;
                        let version = self.stores[worker].version();
                        let batch = self.workers[worker].forwarded.forward((id, bundle), peer, now.instant, version);
                        out.push(Output::Send(peer.node, NodeMessage::Batch(BatchMessage::Commands(batch))));
                    }
                }
            }
            Step::Unpack(replies) => {
                let dispatch = self.dispatch(session.client, Some(replies.dictionary()), now);
                session.unpack(replies, &dispatch);
            }
            Step::Replan(pause) => {
                session.replan_at = Some(now.instant + pause);
                self.workers[worker].check_at.get_or_insert(now.instant + CHECK_INTERVAL);
            }
            Step::Submit(requests) => {
                self.routes.routed += 1;
                let (passes_on, reads_here) = (session.client.forwards, session.client.replica_reads);
                self.post(NodeInput::Router(router::Input::Submit {
                    ticket: id,
                    session: id,
                    requests,
                    passes_on,
                    reads_here,
                }));
            }
        }
    }

    fn execute(&mut self, worker: usize, (origin, mut bundle): (Origin, Bundle), now: Now, out: &mut Vec<Output>) {
        let (ticket, mut listing) = (self.next_ticket(), Listing(Vec::new()));
        bundle.execute(&mut self.stores[worker], now, ticket, &mut listing);
        if bundle.is_left_to_tail() {
            self.routes.direct += 1;
            return self.post(NodeInput::Store(worker, store::Input::Timer));
        }
        let mut bundle = Some(Box::new(bundle));
        let waiter = || Waiter::Bundle(origin, bundle.take().expect("it waits once"));
        self.after_direct((worker, ticket), &listing.0, waiter, out);
        bundle.into_iter().for_each(|bundle| self.send_back(origin, *bundle, out));
    }

    /// Reports the replies of direct commands to the checkers, registers those that wait, and lets the store send their writes on.
    fn after_direct(
        &mut self,
        (worker, ticket): (usize, u64),
        ran: &[Ran],
        waiter: impl FnOnce() -> Waiter,
        out: &mut Vec<Output>,
    ) {
        out.extend(
            ran.iter().filter(|ran| ran.place.is_none()).filter_map(|ran| self.reply_event(ran.range, ran.writes)),
        );
        let ranges: BTreeMap<u32, RangeId> = ran.iter().filter_map(|ran| Some((ran.place?, ran.range))).collect();
        self.routes.direct += ran.len() as u64;
        if !ranges.is_empty() {
            self.workers[worker].waiting.insert(ticket, Waiting { ranges, waiter: waiter() });
        }
        if self.stores[worker].is_unsettled() {
            self.post(NodeInput::Store(worker, store::Input::Timer));
        }
    }

    pub(super) fn on_direct_outcome(
        &mut self,
        (worker, ticket): (usize, u64),
        place: u32,
        outcome: Outcome,
        out: &mut Vec<Output>,
    ) {
        let mut waiting = self.workers[worker].waiting.remove(&ticket).expect("the outcome is awaited");
        let range = waiting.ranges.remove(&place).expect("every write has one outcome");
        if matches!(outcome, Outcome::Replied(_)) {
            out.extend(self.reply_event(range, true));
        }
        match &mut waiting.waiter {
            Waiter::Session(id) => self.post_to_session(*id, WorkerInput::Outcome(*id, place, outcome)),
            Waiter::Bundle(_, bundle) => bundle.on_outcome(place, outcome),
        }
        if !waiting.ranges.is_empty() {
            self.workers[worker].waiting.insert(ticket, waiting);
        } else if let Waiter::Bundle(origin, bundle) = waiting.waiter {
            self.send_back(origin, *bundle, out);
        }
    }

    fn send_back(&mut self, origin: Origin, mut bundle: Bundle, out: &mut Vec<Output>) {
        match origin {
            Origin::Session(id) => self.post_to_session(id, WorkerInput::Executed(id, bundle)),
            Origin::Peer(connection) => {
                out.push(Output::SendBack(
                    connection,
                    NodeMessage::Batch(BatchMessage::Replies(bundle.take_replies())),
                ));
            }
        }
    }

    /// `of_batch` has the key groups that route the session's batch.
    /// Addresses a request to a whole shard where a session of this node would.
    pub fn address(&self, request: RangeRequest, database: Database) -> RangeRequest {
        let Some(known) = self.known() else { return request };
        Shards { dictionary: &known.dictionary, database, confinement: &self.confinement }.address(request, None)
    }

    fn dispatch(&self, client: Client, of_batch: Option<&Arc<Dictionary>>, now: Now) -> Dispatch {
        let candidate = &self.setup.candidate;
        let me = Identity {
            node: candidate.id,
            incarnation: candidate.incarnation,
            name: candidate.name.clone(),
            role: candidate.role,
            addresses: candidate.addresses.clone(),
            process: 0,
            max_memory: 0,
            eviction: Eviction::No,
            password: None,
            settings: BTreeMap::new(),
        };
        let assumed = Layout::assumed(self.setup.settings.ranges.into(), false, client.database);
        let dictionary = self.known().map(|known| planning_dictionary(&known.dictionary, of_batch).clone());
        let layout = dictionary.as_ref().map_or(assumed, |dictionary| Layout::of(dictionary, client.database));
        let door = if client.forwards { PortKind::Plain } else { PortKind::Cluster };
        let view =
            View { me: Arc::new(me), published: self.known().cloned(), door, now, clients: Vec::new(), facts: None };
        Dispatch { view, layout, dictionary, confinement: self.confinement.clone() }
    }
}
