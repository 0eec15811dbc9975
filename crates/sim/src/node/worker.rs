//! What runs on a worker's thread beside its store: sessions, and the bundles that routers send to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_dispatch::Layout;
use keyval_dispatch::view::{Identity, PortKind, View};
use keyval_engine::commands::Call;
use keyval_messages::batch::MemoryMessage;
use keyval_messages::batch::{BatchMessage, CommandBatch};
use keyval_messages::node::NodeMessage;
use keyval_messages::request::{Outcome, RangeRequest};
use keyval_messages::response::Response;
use keyval_pipeline::{Bundle, Meter, PipelineStep, Shards, Turn, WorkerState, planning_dictionary};
use keyval_store::coordinator::batches_of;
use keyval_store::direct::{ClientOptions, DirectCall, Execution};
use keyval_store::router::raw::{RawCommands, RawInput, RawLists};
use keyval_store::{router, store};
use keyval_types::{Database, Eviction, Instant, NodeId, Now, RangeId};

use super::session::{Connection, Dispatch, Ran, Session};
use super::{Delivery, Node, NodeInput, Output};

/// The bit that is set in the ticket of a transaction's releases, so that no client takes their replies for its own.
const RELEASE_TICKET: u64 = 1 << 62;

/// While faults are injected, raw commands wait this long for those of other sessions, as on a busy thread.
const GATHERING_TIME: Duration = Duration::from_millis(2);

/// An input for the sessions and bundles of one worker.
#[derive(Debug)]
pub(super) enum WorkerInput {
    Connect(Connection),
    Execute(Origin, Bundle),
    /// The router returns a session's raw commands.
    Answered(Box<RawCommands>),
    /// The router's reply to a request of the session with this id.
    Answer(u64, u32, Response),
    /// The outcome of a direct write of the session with this id.
    Outcome(u64, u32, Outcome),
    /// A message for the worker's store from another store, of this node or of another.
    Memory(NodeId, MemoryMessage),
}

/// Where a bundle returns to: a router of this node, or the connection with this id from a peer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    Router,
    Peer(u64),
}

#[derive(Debug)]
pub(super) struct Worker {
    pipelines: WorkerState,
    /// The raw commands that the router gets at `check_at`.
    gathered: RawLists,
    pub sessions: BTreeMap<u64, Session>,
    /// The direct writes that wait for replication, by the ticket of their outcomes.
    waiting: BTreeMap<u64, Waiting>,
    /// When to submit the gathered commands, or to plan a command again. None if there are none.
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
        Self {
            pipelines: WorkerState::new(config),
            gathered: RawLists::new(),
            sessions: BTreeMap::new(),
            waiting: BTreeMap::new(),
            check_at: None,
        }
    }

    fn check_by(&mut self, at: Instant) {
        self.check_at = Some(self.check_at.map_or(at, |earlier| earlier.min(at)));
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

    /// Passes a peer's raw commands to the worker that has their shard.
    pub(super) fn on_commands(&mut self, peer: NodeId, connection: u64, batch: CommandBatch) {
        let bundle = Bundle::of_peer(peer, batch);
        let worker = bundle.worker(&self.stores[0], self.workers.len());
        self.post_to_worker(worker, WorkerInput::Execute(Origin::Peer(connection), bundle));
    }

    pub(super) fn step_worker(&mut self, worker: usize, input: WorkerInput, now: Now, out: &mut Vec<Output>) {
        match input {
            WorkerInput::Connect(connection) => {
                let id = connection.id;
                self.workers[worker].sessions.insert(id, Session::new(connection));
                self.with_session(id, now, out, |_, _| {});
            }
            WorkerInput::Execute(origin, bundle) => self.execute(worker, (origin, bundle), now, out),
            WorkerInput::Answered(list) => self.with_session(list.session, now, out, |session, worker| {
                session.pipeline.batch.answer_queued(list, worker, |_, _| {});
            }),
            WorkerInput::Answer(id, place, reply) => {
                self.with_session(id, now, out, |session, _| session.pipeline.batch.answer(place, reply));
            }
            WorkerInput::Outcome(id, place, outcome) => {
                self.with_session(id, now, out, |session, _| session.pipeline.on_outcome(place, outcome));
            }
            WorkerInput::Memory(from, message) => {
                self.stores[worker].receive_memory_message(from, &message);
                self.step(NodeInput::Store(worker, store::Input::Timer), now, out);
            }
        }
    }

    /// Submits the gathered commands and resumes the sessions that must plan again, if it is time.
    pub(super) fn check_sessions(&mut self, worker: usize, now: Now, out: &mut Vec<Output>) {
        if self.workers[worker].check_at.take_if(|at| *at <= now.instant).is_none() {
            return;
        }
        self.submit_gathered(worker);
        let sessions = self.workers[worker].sessions.iter();
        let replans: Vec<(u64, Instant)> = sessions.filter_map(|(id, it)| Some((*id, it.replan_at?))).collect();
        for (id, at) in replans {
            if at <= now.instant {
                self.with_session(id, now, out, |_, _| {});
            } else {
                self.workers[worker].check_by(at);
            }
        }
    }

    fn submit_gathered(&mut self, worker: usize) {
        let lists = std::mem::take(&mut self.workers[worker].gathered);
        if !lists.is_empty() {
            self.post(NodeInput::Router(router::Input::Raw(RawInput::Submit(lists))));
        }
    }

    /// Gives a session an input, and then does whatever its pipeline is ready for.
    fn with_session(
        &mut self,
        id: u64,
        now: Now,
        out: &mut Vec<Output>,
        input: impl FnOnce(&mut Session, &mut WorkerState),
    ) {
        let worker = self.worker_of_session(id);
        let Some(mut session) = self.workers[worker].sessions.remove(&id) else { return };
        input(&mut session, &mut self.workers[worker].pipelines);
        if session.replan_at.take_if(|at| *at <= now.instant).is_some() {
            let dispatch = self.dispatch(session.client, self.stores[worker].dictionary(), now);
            session.replan(&dispatch, &self.workers[worker].pipelines);
        }
        loop {
            while let Some(step) = session.pipeline.next_step(|| now.instant, &mut self.workers[worker].pipelines) {
                self.perform_step((worker, id), &mut session, step, now);
            }
            out.extend(
                session.take_replies().into_iter().map(|(position, reply)| Output::Answer(id, position, reply.into())),
            );
            self.send_releases(id, &mut session);
            if !session.pipeline.is_done() {
                return drop(self.workers[worker].sessions.insert(id, session));
            }
            if !session.has_input() {
                return session.pipeline.close(&mut self.workers[worker].pipelines);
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
            let input =
                router::Input::Submit { ticket, session: !id, requests, is_from_client_port: true, reads_here: false };
            self.post(NodeInput::Router(input));
        }
    }

    fn perform_step(&mut self, (worker, id): (usize, u64), session: &mut Session, step: PipelineStep, now: Now) {
        match step {
            PipelineStep::Queue(mut list) => {
                list.session = id;
                self.workers[worker].gathered.push(list);
                if self.setup.luck.is_any_enabled() {
                    self.workers[worker].check_by(now.instant + GATHERING_TIME);
                } else {
                    self.submit_gathered(worker);
                }
            }
            PipelineStep::Refused { .. } => {}
            PipelineStep::Block(_) => session.must_block = true,
            PipelineStep::Replan(pause) => {
                session.replan_at = Some(now.instant + pause);
                self.workers[worker].check_by(now.instant + pause);
            }
            PipelineStep::Submit(requests) => {
                self.routes.routed += 1;
                let is_from_client_port = session.client.is_on_client_port;
                let reads_here = session.client.replica_reads;
                self.post(NodeInput::Router(router::Input::Submit {
                    ticket: id,
                    session: id,
                    requests,
                    is_from_client_port,
                    reads_here,
                }));
            }
        }
    }

    fn execute(&mut self, worker: usize, (origin, mut bundle): (Origin, Bundle), now: Now, out: &mut Vec<Output>) {
        let (ticket, mut listing) = (self.next_ticket(), Listing(Vec::new()));
        bundle.execute((&mut self.stores[worker], &mut self.workers[worker].pipelines), now, ticket, &mut listing);
        let mut bundle = Some(Box::new(bundle));
        let waiter = || Waiter::Bundle(origin, bundle.take().expect("it waits once"));
        self.after_direct((worker, ticket), &listing.0, waiter, out);
        bundle.into_iter().for_each(|bundle| self.send_back(worker, origin, *bundle, out));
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
            self.send_back(worker, origin, *bundle, out);
        }
    }

    fn send_back(&mut self, worker: usize, origin: Origin, bundle: Bundle, out: &mut Vec<Output>) {
        let replies = bundle.into_replies(&mut self.workers[worker].pipelines);
        match origin {
            Origin::Router => self.post(NodeInput::Router(router::Input::Raw(RawInput::Replies(None, replies)))),
            Origin::Peer(connection) => {
                out.push(Output::SendBack(connection, NodeMessage::Batch(BatchMessage::Replies(replies))));
            }
        }
    }

    /// Addresses a request to a whole shard where a session of this node would.
    pub fn address(&self, request: RangeRequest, database: Database) -> RangeRequest {
        let Some(known) = self.known() else { return request };
        Shards { dictionary: &known.dictionary, database, confinement: &self.confinement }.address(request, None)
    }

    /// `of_batch` has the key groups that route the session's batch.
    fn dispatch(&self, client: ClientOptions, of_batch: Option<&Arc<Dictionary>>, now: Now) -> Dispatch {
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
        let door = if client.is_on_client_port { PortKind::Plain } else { PortKind::Cluster };
        let view =
            View { me: Arc::new(me), published: self.known().cloned(), door, now, clients: Vec::new(), facts: None };
        Dispatch { view, layout, dictionary, confinement: self.confinement.clone() }
    }
}
