//! The postman of the ownership machine: brings it strangers who ask to join and operators' orders, and their answers back.
//!
//! All that waits in the mailbox is told at one instant. A commander looks at its ranges at most once in a short while, which it
//! counts from the beginning of the last look. Where a look takes longer than that, each of hundreds of messages that came
//! together would have one of its own, and this thread would miss its beats.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::{Actor, AsyncContext, Context, Handler, Message};
use tokio::sync::oneshot;

use crate::actors::control::heartbeat::Start;
use crate::actors::runtime::machine_actor::{Driver, FlushOnIdle, MachineActor, deliver};
use crate::actors::state::node::Node;
use crate::actors::supervisor::Exit;
use crate::machines::ownership::{self, Effect, Input};
use crate::machines::{election, heartbeat, store};
use crate::messages::joining::JoinAnswer;
use crate::messages::ownership::{Candidate, Order};
use crate::messages::peer::PeerMessage;
use crate::messages::status::Verification;
use crate::types::{Now, RangeId};

/// A stranger asks to join, in a connection that waits for the answer.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct JoinRequest {
    /// Who asks.
    pub candidate: Candidate,
    /// Where the answer goes.
    pub answer: oneshot::Sender<JoinAnswer>,
}

/// An operator at this node orders something, and waits.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Ordering {
    /// What.
    pub order: Order,
    /// Where the answer goes: lines for the operator, or why not.
    pub answer: oneshot::Sender<Result<Vec<String>, String>>,
}

/// An operator at this node asks how copies compare, and waits.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct VerifyRequest {
    /// Of this range, or of all.
    pub range: Option<RangeId>,
    /// Where the answer goes.
    pub answer: oneshot::Sender<Result<Verification, String>>,
}

/// The actor around the ownership machine.
pub struct Ownership {
    node: Arc<Node>,
    driver: Driver<ownership::Ownership>,
    /// What came since the mailbox was last empty.
    heard: Vec<Input>,
    /// Names given to connections and orders.
    last: u64,
    joining: BTreeMap<u64, oneshot::Sender<JoinAnswer>>,
    orders: BTreeMap<u64, oneshot::Sender<Result<Vec<String>, String>>>,
    verifying: BTreeMap<u64, oneshot::Sender<Result<Verification, String>>>,
    /// Askings that not all stores have answered: how many have, and for which ranges.
    vouching: BTreeMap<u64, (usize, Vec<RangeId>)>,
}

impl Ownership {
    /// With a machine that has heard nothing yet.
    pub fn new(node: Arc<Node>, machine: ownership::Ownership) -> Self {
        Self {
            node,
            driver: Driver::new(machine),
            heard: Vec::new(),
            last: 0,
            joining: BTreeMap::new(),
            orders: BTreeMap::new(),
            verifying: BTreeMap::new(),
            vouching: BTreeMap::new(),
        }
    }

    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// The machine asked this node, not a store: it is told when all of them have answered.
    fn on_vouched(&mut self, id: u64, ranges: Vec<RangeId>) {
        let Some((answered, all)) = self.vouching.get_mut(&id) else { return };
        *answered += 1;
        all.extend(ranges);
        if *answered == self.node.workers
            && let Some((_, mut ranges)) = self.vouching.remove(&id)
        {
            ranges.sort_unstable();
            self.heard.push(Input::Vouched { id, ranges });
        }
    }

    fn store_of(&self, range: RangeId) -> usize {
        range.worker(self.node.workers)
    }
}

impl Actor for Ownership {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.set_mailbox_capacity(self.node.environment.mailbox());
        context.spawn(FlushOnIdle);
    }

    fn stopped(&mut self, _context: &mut Context<Self>) {
        self.node.fail("the ownership actor stopped");
    }
}

impl Handler<Start> for Ownership {
    type Result = ();

    fn handle(&mut self, _: Start, context: &mut Context<Self>) {
        self.arm_timer(context);
    }
}

impl Handler<Input> for Ownership {
    type Result = ();

    fn handle(&mut self, input: Input, _context: &mut Context<Self>) {
        match input {
            Input::Vouched { id, ranges } => self.on_vouched(id, ranges),
            input => self.heard.push(input),
        }
    }
}

impl Handler<JoinRequest> for Ownership {
    type Result = ();

    fn handle(&mut self, ask: JoinRequest, _context: &mut Context<Self>) {
        // Those whose connection has ended wait for nothing any more.
        self.joining.retain(|_, answer| !answer.is_closed());
        let connection = self.next();
        self.joining.insert(connection, ask.answer);
        self.heard.push(Input::Joining { connection, candidate: ask.candidate });
    }
}

impl Handler<Ordering> for Ownership {
    type Result = ();

    fn handle(&mut self, ordering: Ordering, _context: &mut Context<Self>) {
        self.orders.retain(|_, answer| !answer.is_closed());
        let id = self.next();
        self.orders.insert(id, ordering.answer);
        self.heard.push(Input::Order { id, order: ordering.order });
    }
}

impl Handler<VerifyRequest> for Ownership {
    type Result = ();

    fn handle(&mut self, verifying: VerifyRequest, _context: &mut Context<Self>) {
        let id = self.next();
        self.verifying.insert(id, verifying.answer);
        self.heard.push(Input::Verify { id, range: verifying.range });
    }
}

impl MachineActor for Ownership {
    type Machine = ownership::Ownership;

    fn now(&self) -> Now {
        self.node.now()
    }

    fn driver(&mut self) -> &mut Driver<Self::Machine> {
        &mut self.driver
    }

    fn timer() -> Input {
        Input::Timer
    }

    fn flush(&mut self, context: &mut Context<Self>) {
        if !self.heard.is_empty() {
            let heard = std::mem::take(&mut self.heard);
            self.step_all(heard, context);
        }
    }

    fn perform(&mut self, effect: Effect, _context: &mut Context<Self>) {
        let actors = self.node.actors();
        match effect {
            Effect::Send { to, message } => {
                let _ = self.node.send(to, PeerMessage::Ownership(message));
            }
            Effect::Propose { request, command } => {
                if let Some(election) = self.node.election() {
                    deliver(election, election::Input::Propose { request, command });
                }
            }
            Effect::TakeOver(version) => {
                if let Some(election) = self.node.election() {
                    deliver(election, election::Input::TakeOver(version));
                }
            }
            Effect::StepDown { to } => {
                if let Some(election) = self.node.election() {
                    deliver(election, election::Input::StepDown { to });
                }
            }
            Effect::Answer { connection, answer } => {
                if let Some(waiting) = self.joining.remove(&connection) {
                    let _ = waiting.send(answer);
                }
            }
            Effect::Ordered { id, result } => {
                if let Some(waiting) = self.orders.remove(&id) {
                    let _ = waiting.send(result);
                }
            }
            Effect::Park { range, epoch } => {
                deliver(&actors.stores[self.store_of(range)], store::Input::Park { range, epoch });
            }
            Effect::Vouch { id, ranges } => {
                self.vouching.insert(id, (0, Vec::new()));
                for store in &actors.stores {
                    deliver(store, store::Input::Vouch { id, ranges: ranges.clone() });
                }
            }
            Effect::Recollect { id, ranges } => {
                for store in &actors.stores {
                    deliver(store, store::Input::Recollect { id, ranges: ranges.clone() });
                }
            }
            Effect::Count { asker, id, range, epoch, from } => {
                let input = store::Input::Count { asker, id, range, epoch, from };
                deliver(&actors.stores[self.store_of(range)], input);
            }
            Effect::Verified { id, result } => {
                if let Some(waiting) = self.verifying.remove(&id) {
                    let _ = waiting.send(result);
                }
            }
            Effect::Moves { done, left } => {
                deliver(&actors.heartbeat, heartbeat::Input::Moves { done, left });
            }
            Effect::Note(event) => self.node.note(event),
            Effect::BeginAgain(why) => self.node.end(why, Exit::Restart),
        }
    }
}
