//! The postman of a door machine: one on each worker thread, for the sessions of that thread.
//!
//! A session hands in the commands of one read as one batch. The machine says what goes to the stores of this node (split by
//! worker where there are several) and what is carried to others; what became known of one batch in a turn leaves as one message.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use actix::{Actor, Addr, AsyncContext, Context, Handler, Message};

use crate::actors::client::session::Session;
use crate::actors::control::heartbeat::Start;
use crate::actors::runtime::machine_actor::{Driver, FlushOnIdle, MachineActor, deliver, offer};
use crate::actors::state::node::Node;
use crate::actors::store::actor::Batch;
use crate::actors::store::waiting::{Asker, Run};
use crate::actors::store::worker::Worker;
use crate::machines::door::{self, Effect, Input};
use crate::machines::heartbeat;
use crate::messages::client::{RelayMessage, Reply, Request};
use crate::messages::heartbeat::Silence;
use crate::messages::peer::PeerMessage;
use crate::types::{NodeId, Now, Version};

/// A session has commands.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Submit {
    /// Which session.
    pub session: Addr<Session>,
    /// Its number.
    pub client: u64,
    /// The commands.
    pub requests: Vec<Request>,
    /// Whether this is the plain door.
    pub passes_on: bool,
    /// Whether this node may answer reads though another heads the range.
    pub reads_here: bool,
}

/// What commands of a session's batch are told.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Answers(pub Vec<(u32, Reply)>);

/// What became of commands at one store in one turn. Of a batch that was split between stores few of them are neighbours.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Runs {
    /// The door's name for the batch.
    pub ticket: u64,
    /// In their order.
    pub runs: Vec<Run>,
}

struct Asked {
    session: Addr<Session>,
    left: usize,
}

/// The actor around a door machine.
pub struct Router {
    node: Arc<Node>,
    worker: usize,
    /// The dictionary that this door goes by.
    version: Version,
    driver: Driver<door::Door>,
    last: u64,
    asked: HashMap<u64, Asked>,
    /// Answers that have not been sent on.
    answers: Vec<(u64, Vec<(u32, Reply)>)>,
    /// Batches that no connection took, and whose they were.
    unsent: Vec<(NodeId, u64)>,
}

impl Router {
    /// The one of this worker.
    pub fn new(node: Arc<Node>, worker: usize, machine: door::Door) -> Self {
        Self {
            node,
            worker,
            version: Version(0),
            driver: Driver::new(machine),
            last: 0,
            asked: HashMap::new(),
            answers: Vec::new(),
            unsent: Vec::new(),
        }
    }

    fn keep(&mut self, ticket: u64, place: u32, reply: Reply) {
        match self.answers.last_mut() {
            Some((last, answers)) if *last == ticket => answers.push((place, reply)),
            _ => self.answers.push((ticket, vec![(place, reply)])),
        }
    }

    fn answer(&mut self, ticket: u64, answers: Vec<(u32, Reply)>) {
        let Some(asked) = self.asked.get_mut(&ticket) else { return };
        asked.left = asked.left.saturating_sub(answers.len());
        deliver(&asked.session, Answers(answers));
        if asked.left == 0 {
            self.asked.remove(&ticket);
        }
    }

    /// The machine hears what was not sent before anything else: were it told first that the link broke, it would call that uncertain.
    fn tell_unsent(&mut self, context: &mut Context<Self>) {
        while let Some((peer, id)) = self.unsent.pop() {
            self.step_all([Input::NotSent { peer, id }], context);
        }
    }

    /// To the stores of this node, each its own.
    fn ask_stores(&self, ticket: u64, requests: Vec<Request>, context: &Context<Self>) {
        let asker = Asker::Router { door: context.address(), ticket };
        for (store, batch) in split(requests, self.node.workers, &asker) {
            // Told of a new head before it has heard of it, it would say that it is none: then the batch goes behind that news.
            let is_up_to_date = |worker: &Rc<Worker>| worker.store().version() >= self.version;
            match Worker::beside(&self.node, Some(self.worker), store).filter(is_up_to_date) {
                Some(worker) => worker.carry_out(batch),
                // Bounded by the clients of this node, as what they hand in is.
                None => deliver(&self.node.actors().stores[store], batch),
            }
        }
    }
}

/// A batch as its parts, store by store.
pub fn split(requests: Vec<Request>, workers: usize, asker: &Asker) -> Vec<(usize, Batch)> {
    if workers == 1 {
        return vec![(0, Batch { asker: asker.clone(), requests, places: None })];
    }
    let mut parts: Vec<(Vec<Request>, Vec<u32>)> = (0..workers).map(|_| (Vec::new(), Vec::new())).collect();
    for (place, request) in requests.into_iter().enumerate() {
        let (requests, places) = &mut parts[request.range.worker(workers)];
        requests.push(request);
        places.push(place as u32);
    }
    parts
        .into_iter()
        .enumerate()
        .filter(|(_, (requests, _))| !requests.is_empty())
        .map(|(store, (requests, places))| (store, Batch { asker: asker.clone(), requests, places: Some(places) }))
        .collect()
}

impl Actor for Router {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.set_mailbox_capacity(self.node.environment.mailbox());
        context.spawn(FlushOnIdle);
    }

    fn stopped(&mut self, _context: &mut Context<Self>) {
        self.node.fail("a door actor stopped");
    }
}

impl Handler<Start> for Router {
    type Result = ();

    fn handle(&mut self, _: Start, context: &mut Context<Self>) {
        self.arm_timer(context);
    }
}

impl Handler<Submit> for Router {
    type Result = ();

    fn handle(&mut self, submit: Submit, context: &mut Context<Self>) {
        self.last += 1;
        let ticket = self.last;
        self.asked.insert(ticket, Asked { session: submit.session.clone(), left: submit.requests.len() });
        let Submit { client: session, requests, passes_on, reads_here, .. } = submit;
        let input = Input::Submit { ticket, session, requests, passes_on, reads_here };
        self.step(input, context);
    }
}

impl Handler<Runs> for Router {
    type Result = ();

    fn handle(&mut self, Runs { ticket, runs }: Runs, context: &mut Context<Self>) {
        let input = |(from, outcomes): Run| Input::Outcomes { ticket, from, outcomes: outcomes.into_vec() };
        self.step_all(runs.into_iter().map(input), context);
        self.tell_unsent(context);
    }
}

impl Handler<Input> for Router {
    type Result = ();

    fn handle(&mut self, input: Input, context: &mut Context<Self>) {
        match &input {
            Input::Adopt(adoption) => self.version = adoption.published.dictionary.version,
            // Of what waits for the next connection nothing has left: it can be sent elsewhere.
            Input::LinkDown(peer) => {
                let workers = self.node.workers as u64;
                let is_ours = |number: u64| number % workers == self.worker as u64;
                for number in self.node.connections.take_back(*peer, is_ours) {
                    self.step(Input::NotSent { peer: *peer, id: number / workers }, context);
                }
            }
            _ => {}
        }
        self.step(input, context);
    }
}

impl MachineActor for Router {
    type Machine = door::Door;

    fn now(&self) -> Now {
        self.node.now()
    }

    fn driver(&mut self) -> &mut Driver<Self::Machine> {
        &mut self.driver
    }

    fn timer() -> Input {
        Input::Timer
    }

    fn step(&mut self, input: Input, context: &mut Context<Self>) {
        self.step_all([input], context);
        self.tell_unsent(context);
    }

    fn perform(&mut self, effect: Effect, context: &mut Context<Self>) {
        match effect {
            Effect::Local { ticket, requests } => self.ask_stores(ticket, requests, context),
            Effect::Carry { to, id, requests } => {
                // Outcomes must find the way back to this door: its number travels in the batch's.
                let number = id * self.node.workers as u64 + self.worker as u64;
                let message = PeerMessage::Relay(RelayMessage::Carry { id: number, requests });
                if self.node.send(to, message).is_err() {
                    self.unsent.push((to, id));
                }
            }
            Effect::Answer { ticket, place, reply } => self.keep(ticket, place, reply),
            Effect::Unreachable(peer) => {
                let input = heartbeat::Input::Unreachable(peer, Silence::Unreachable);
                offer(&self.node.actors().heartbeat, input);
            }
        }
    }

    fn flush(&mut self, _context: &mut Context<Self>) {
        for (ticket, answers) in std::mem::take(&mut self.answers) {
            self.answer(ticket, answers);
        }
    }
}
