//! The actor around the ownership state machine, which assigns ranges to nodes. It passes in join requests and operators' requests,
//! and returns the results.
//!
//! All queued inputs are stepped at one instant. The commander reviews its ranges at most once per interval, measured
//! from the start of the last review. If a review outlasts the interval, stepping hundreds of inputs one by one would
//! trigger a review for each, and this thread would miss heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::{AsyncContext, Context, Handler};
use keyval_control::ownership::{self, Effect, Input, OrderError};
use keyval_control::{election, heartbeat};
use keyval_messages::joining::JoinAnswer;
use keyval_messages::node::ControlMessage;
use keyval_messages::peer::PeerKey;
use keyval_messages::status::Verification;
use keyval_store::store;
use keyval_types::RangeId;
use tokio::sync::oneshot;

use crate::actors::control::{reports, tasks};
use crate::actors::runtime::exit::Exit;
use crate::actors::runtime::machine_actor::{Driver, FlushOnIdle, MachineActor};
use crate::actors::runtime::macros::{arm_timer_on_start, critical_actor, machine_accessors};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::messages::{JoinRequest, OrderRequest, ReportWanted, TaskWanted, VerifyRequest};
use crate::actors::state::node::Node;

pub struct Ownership {
    node: Arc<Node>,
    driver: Driver<ownership::Ownership>,
    /// The inputs received since the mailbox was last empty.
    inputs: Vec<Input>,
    last_id: u64,
    joins: BTreeMap<u64, oneshot::Sender<JoinAnswer>>,
    orders: BTreeMap<u64, oneshot::Sender<Result<Vec<String>, OrderError>>>,
    verifications: BTreeMap<u64, oneshot::Sender<Result<Verification, String>>>,
    /// For each `Vouch` query (which of these ranges does this node serve?), by id: how many stores have replied, and the ranges
    /// that they confirmed.
    pending_vouches: BTreeMap<u64, (usize, Vec<RangeId>)>,
}

impl Ownership {
    pub fn new(node: Arc<Node>, seed: u64) -> Self {
        let budget = node.settings.placement.budget as u64;
        let machine = ownership::Ownership::new(node.me.clone(), seed).with_move_budget((budget > 0).then_some(budget));
        let machine = machine.with_peer_key(PeerKey(node.environment.random())).with_regrouping(node.workers);
        let machine = if node.active_workers.are_all_active() { machine } else { machine.with_workers_on_demand() };
        let machine = machine.with_load_reports(node.settings.memory.max > 0).with_linger(node.settings.node.linger);
        Self {
            node,
            driver: Driver::new(machine),
            inputs: Vec::new(),
            last_id: 0,
            joins: BTreeMap::new(),
            orders: BTreeMap::new(),
            verifications: BTreeMap::new(),
            pending_vouches: BTreeMap::new(),
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Collects one store's reply to a `Vouch` query. Once all workers have replied, passes the merged ranges to the state machine.
    fn on_vouched(&mut self, id: u64, ranges: Vec<RangeId>) {
        let Some((answered, all)) = self.pending_vouches.get_mut(&id) else { return };
        *answered += 1;
        all.extend(ranges);
        if *answered == self.node.workers
            && let Some((_, mut ranges)) = self.pending_vouches.remove(&id)
        {
            ranges.sort_unstable();
            self.inputs.push(Input::Vouched { id, ranges });
        }
    }

    fn store_of(&self, range: RangeId) -> usize {
        self.node.range_workers()(range)
    }
}

critical_actor!(Ownership, "ownership", |_, context| _ = context.spawn(FlushOnIdle));
arm_timer_on_start!(Ownership);

impl Handler<Input> for Ownership {
    type Result = ();

    fn handle(&mut self, input: Input, _context: &mut Context<Self>) {
        match input {
            Input::Vouched { id, ranges } => self.on_vouched(id, ranges),
            input => self.inputs.push(input),
        }
    }
}

impl Handler<JoinRequest> for Ownership {
    type Result = ();

    fn handle(&mut self, request: JoinRequest, _context: &mut Context<Self>) {
        // Forget the requests whose connections have closed.
        self.joins.retain(|_, answer| !answer.is_closed());
        let connection = self.next_id();
        self.joins.insert(connection, request.answer);
        self.inputs.push(Input::Joining { connection, candidate: request.candidate });
    }
}

impl Handler<OrderRequest> for Ownership {
    type Result = ();

    fn handle(&mut self, request: OrderRequest, _context: &mut Context<Self>) {
        self.orders.retain(|_, answer| !answer.is_closed());
        let id = self.next_id();
        self.orders.insert(id, request.answer);
        self.inputs.push(Input::Order { id, order: request.order });
    }
}

impl Handler<ReportWanted> for Ownership {
    type Result = ();

    fn handle(&mut self, wanted: ReportWanted, _context: &mut Context<Self>) {
        actix_rt::spawn(reports::send_report(self.node.clone(), wanted));
    }
}

impl Handler<TaskWanted> for Ownership {
    type Result = ();

    fn handle(&mut self, wanted: TaskWanted, _context: &mut Context<Self>) {
        actix_rt::spawn(tasks::run_for_peer(self.node.clone(), wanted));
    }
}

impl Handler<VerifyRequest> for Ownership {
    type Result = ();

    fn handle(&mut self, request: VerifyRequest, _context: &mut Context<Self>) {
        let id = self.next_id();
        self.verifications.insert(id, request.answer);
        self.inputs.push(Input::VerifyRanges { id, ranges: request.ranges.unwrap_or(0..u16::MAX) });
    }
}

impl MachineActor for Ownership {
    machine_accessors!(ownership::Ownership, timer: Input::Timer);

    fn flush(&mut self, context: &mut Context<Self>) {
        if !self.inputs.is_empty() {
            let inputs = std::mem::take(&mut self.inputs);
            self.step_all(inputs, context);
        }
    }

    fn perform(&mut self, effect: Effect, _context: &mut Context<Self>) {
        let actors = self.node.actors();
        match effect {
            Effect::Send { to, message } => {
                let _ = self.node.send(to, ControlMessage::Ownership(message));
            }
            Effect::SendToCommander { to, message } => {
                let _ = self.node.send(to, ControlMessage::Commander(message));
            }
            Effect::Propose { request, proposal } => {
                if let Some(election) = self.node.election() {
                    deliver(election, election::Input::Propose { request, proposal });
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
                if let Some(reply) = self.joins.remove(&connection) {
                    let _ = reply.send(answer);
                }
            }
            Effect::Ordered { id, result } => {
                if let Some(reply) = self.orders.remove(&id) {
                    let _ = reply.send(result);
                }
            }
            Effect::Park { range, epoch } => {
                deliver(&actors.stores[self.store_of(range)], store::Input::Park { range, epoch });
            }
            Effect::Seal { shard, epoch } => {
                deliver(&actors.stores[self.store_of(shard.first_range())], store::Input::Seal { shard, epoch });
            }
            Effect::SendShards { to, message } => {
                let _ = self.node.send(to, ControlMessage::Shards(message));
            }
            // A node that is about to exit must not be left as a range's last replica (G19).
            Effect::Vouch { .. } if self.node.is_closing() => {}
            Effect::Vouch { id, ranges } => {
                self.pending_vouches.insert(id, (0, Vec::new()));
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
                if let Some(reply) = self.verifications.remove(&id) {
                    let _ = reply.send(result);
                }
            }
            Effect::Moves { done, left } => {
                deliver(&actors.heartbeat, heartbeat::Input::Moves { done, left });
            }
            Effect::Forecast(forecast) => deliver(&actors.heartbeat, heartbeat::Input::Forecast(forecast)),
            Effect::Note(event) => self.node.observe_event(event),
            Effect::BeginAgain(reason) => self.node.exit(reason, Exit::Restart),
        }
    }
}
