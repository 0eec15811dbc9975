//! Tracks the requesters that wait for a store's outcomes, and delivers the outcomes to them.
//!
//! Outcomes are buffered and delivered together, so that a client that wrote to many ranges is woken once.

use std::cell::{Cell, RefCell};
use std::collections::hash_map::Entry;
use std::sync::Arc;

use actix::Recipient;
use keyval_messages::client::Reply;
use keyval_messages::node::NodeMessage;
use keyval_messages::request::{Outcome, RelayMessage};
use keyval_store::router::raw::RawCommands;
use keyval_store::store::Outcomes;
use keyval_types::NodeId;
use keyval_wire::frame::DATA_LIMIT;
use rustc_hash::FxHashMap;

use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::connections;
use crate::actors::state::outbox::{Outbox, SendError};
use crate::actors::store::batches::Runs;
use crate::actors::store::bundle::Execute;
use crate::actors::store::worker::Worker;

/// Who has sent a batch of requests to a store, and receives the outcomes.
#[derive(Clone, Debug)]
pub enum Requester {
    /// A router of this node.
    Router {
        /// The router's address.
        router: Arc<Recipient<Runs>>,
        /// The router's id for the batch.
        ticket: u64,
    },
    /// Another node, over the connection that brought the batch.
    Peer {
        /// The node that sent the batch.
        node: NodeId,
        /// The send queue of the connection on which the batch arrived.
        outbox: Arc<Outbox>,
        /// The peer's id for the batch.
        id: u64,
    },
}

/// What a worker's store or router has for one of its sessions.
#[derive(Debug)]
pub enum SessionInput {
    /// The outcomes of direct writes, with the position of the first.
    Outcomes { client: u64, from: u32, outcomes: Outcomes },
    /// Raw commands with their replies.
    Answered(Box<RawCommands>),
}

impl SessionInput {
    /// The id of the session's client.
    #[inline]
    pub fn client(&self) -> u64 {
        match self {
            Self::Outcomes { client, .. } => *client,
            Self::Answered(list) => list.session,
        }
    }
}

/// The tickets from here on are those of sessions. [`Waiting::next_ticket`] never gets so far.
const FIRST_SESSION_TICKET: u64 = 1 << 63;

/// The ticket under which the store reports the outcomes of a client's direct writes.
#[inline]
pub fn session_ticket(client: u64) -> u64 {
    FIRST_SESSION_TICKET + client
}

/// The client whose session has a ticket, if any.
#[inline]
pub fn session_of(ticket: u64) -> Option<u64> {
    ticket.checked_sub(FIRST_SESSION_TICKET)
}

/// A batch that has unanswered commands.
struct PendingBatch {
    waiter: Waiter,
    /// The number of unanswered commands.
    left: usize,
}

enum Waiter {
    Bundle(Box<Execute>),
    /// A router or peer, with the commands' positions in its original batch if that was split between stores.
    Requester(Requester, Option<Vec<u32>>),
}

/// Consecutive outcomes of a batch, with the position of the first.
pub type Run = (u32, Outcomes);

/// The unanswered batches of one store.
#[derive(Default)]
pub struct Waiting {
    /// The unanswered batches by ticket (id). This store chooses the tickets, so the fast hash need not resist collision attacks.
    batches: RefCell<FxHashMap<u64, PendingBatch>>,
    /// Outcomes that are not delivered yet, each with the ticket (id) of its batch.
    runs: RefCell<Vec<(u64, Run)>>,
    /// The last ticket (batch id) that was issued.
    last: Cell<u64>,
}

impl Waiting {
    /// Issues a new ticket: the id under which the store reports a batch's outcomes.
    pub fn next_ticket(&self) -> u64 {
        self.last.update(|last| last + 1);
        self.last.get()
    }

    /// Registers a requester's batch of `count` commands. `places` are their positions in the original batch, if that was split.
    pub fn register(&self, ticket: u64, requester: Requester, places: Option<Vec<u32>>, count: usize) {
        self.batches
            .borrow_mut()
            .insert(ticket, PendingBatch { waiter: Waiter::Requester(requester, places), left: count });
    }

    /// Keeps a bundle of commands until its `count` writes that wait for replication have their outcomes. Then it is sent back.
    pub fn register_bundle(&self, ticket: u64, bundle: Execute, count: usize) {
        self.batches
            .borrow_mut()
            .insert(ticket, PendingBatch { waiter: Waiter::Bundle(Box::new(bundle)), left: count });
    }

    /// Buffers outcomes until `answer_all`, merging those at consecutive positions of the same batch.
    pub fn buffer_outcomes(&self, ticket: u64, from: u32, outcomes: Outcomes) {
        let mut runs = self.runs.borrow_mut();
        match runs.last_mut() {
            Some((last, (place, run))) if *last == ticket && *place as usize + run.len() == from as usize => {
                run.extend(outcomes);
            }
            _ => runs.push((ticket, (from, outcomes))),
        }
    }

    /// Takes the outcomes of a batch instead of delivering them, if they are all there and need no mapping.
    pub fn take_complete(&self, ticket: u64) -> Option<Run> {
        let mut batches = self.batches.borrow_mut();
        let PendingBatch { waiter: Waiter::Requester(_, None), left } = batches.get(&ticket)? else { return None };
        let (_, run) = self.runs.borrow_mut().pop_if(|(last, (_, run))| *last == ticket && run.len() == *left)?;
        batches.remove(&ticket);
        Some(run)
    }

    /// Delivers all buffered outcomes to the routers and peers that wait for them.
    pub fn answer_all(&self, worker: &Worker) {
        let mut runs = self.runs.borrow_mut();
        if runs.is_empty() {
            return;
        }
        runs.sort_unstable_by_key(|(ticket, (from, _))| (*ticket, *from));
        for batch in runs.chunk_by_mut(|(one, _), (next, _)| one == next) {
            self.answer(worker, batch);
        }
        // Clear the list rather than replace it, to keep its allocation.
        runs.clear();
    }

    /// Delivers the buffered outcomes of one batch, and forgets the batch once all its commands are answered.
    fn answer(&self, worker: &Worker, runs: &mut [(u64, Run)]) {
        let mut all = self.batches.borrow_mut();
        let Entry::Occupied(mut entry) = all.entry(runs[0].0) else { return };
        let PendingBatch { waiter, left } = entry.get_mut();
        *left = left.saturating_sub(runs.iter().map(|(_, (_, outcomes))| outcomes.len()).sum());
        if let Waiter::Requester(Requester::Peer { .. }, _) = waiter {
            // Copying large replies into the frame takes time. Report their size as progress, so that the nodes that forwarded commands to
            // this one extend their timeouts.
            worker.node.record_progress(runs.iter().flat_map(|(_, (_, outcomes))| outcomes).map(reply_bytes).sum());
        }
        let runs = runs.iter_mut().map(|(_, run)| std::mem::take(run));
        match waiter {
            Waiter::Bundle(sent) => for_each_outcome(runs, |place, outcome| sent.bundle.on_outcome(place, outcome)),
            Waiter::Requester(requester, None) => requester.answer(runs),
            Waiter::Requester(requester, Some(places)) => {
                requester.answer(runs.flat_map(|(from, outcomes)| spread(places, from, outcomes)));
            }
        }
        if *left == 0
            && let Waiter::Bundle(bundle) = entry.remove().waiter
        {
            bundle.send_back(worker);
        }
    }
}

fn reply_bytes(outcome: &Outcome) -> usize {
    if let Outcome::Replied(reply) = outcome { reply.bulk_bytes().max(reply.footprint()) } else { 0 }
}

fn for_each_outcome(runs: impl Iterator<Item = Run>, mut each: impl FnMut(u32, Outcome)) {
    for (from, outcomes) in runs {
        (from..).zip(outcomes).for_each(|(place, outcome)| each(place, outcome));
    }
}

/// Maps the outcomes of one part of a split batch back to their positions in the original batch.
fn spread(places: &[u32], from: u32, outcomes: Outcomes) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for (place, outcome) in places[from as usize..].iter().zip(outcomes) {
        match runs.last_mut() {
            Some((from, run)) if *from as usize + run.len() == *place as usize => run.push(outcome),
            _ => runs.push((*place, [outcome].into())),
        }
    }
    runs
}

impl Requester {
    /// Sends outcomes to whoever submitted the batch.
    pub fn answer(&self, runs: impl IntoIterator<Item = Run>) {
        match self {
            Self::Router { router, ticket } => {
                deliver(&**router, Runs { ticket: *ticket, runs: runs.into_iter().collect() })
            }
            Self::Peer { outbox, id, .. } => {
                runs.into_iter().for_each(|(from, outcomes)| send_to_peer(outbox, *id, from, outcomes.into_vec()));
            }
        }
    }
}

pub(super) fn reply_too_long() -> Reply {
    Reply::error("ERR the reply is too long to forward between nodes; send the command to the head of the key")
}

/// Sends outcomes to a peer, split over several messages if they are too long for one.
fn send_to_peer(outbox: &Outbox, id: u64, from: u32, outcomes: Vec<Outcome>) {
    let weight = |outcome: &Outcome| if let Outcome::Replied(reply) = outcome { reply.bulk_bytes() } else { 0 };
    let may_fit = outcomes.iter().map(weight).sum::<usize>() <= DATA_LIMIT;
    let message = NodeMessage::Relay(RelayMessage::Carried { id, from, outcomes });
    // Only an oversized message needs handling. After any other error the connection is gone, and the peer reports `UNCERTAIN`.
    if may_fit && connections::push(outbox, &message) != Err(SendError::TooLong) {
        return;
    }
    let NodeMessage::Relay(RelayMessage::Carried { mut outcomes, .. }) = message else { return };
    let half = outcomes.len() / 2;
    if half == 0 {
        outcomes = vec![Outcome::Replied(reply_too_long())];
    }
    let rest = outcomes.split_off(half.max(1));
    send_to_peer(outbox, id, from, outcomes);
    if !rest.is_empty() {
        send_to_peer(outbox, id, from + half as u32, rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_of_a_split_batch_map_to_their_original_positions() {
        let outcome = |n: i64| Outcome::Replied(Reply::Integer(n));
        let runs = spread(&[0, 2, 3, 7], 1, vec![outcome(2), outcome(3), outcome(7)].into());
        assert_eq!(runs, vec![(2, vec![outcome(2), outcome(3)].into()), (7, [outcome(7)].into())]);
    }
}
