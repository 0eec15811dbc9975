//! Carries bundles (`keyval_pipeline::Bundle`) between routers, workers and peer connections, and executes them on a worker.

use std::sync::Arc;

use actix::Message;
use keyval_engine::commands::Call;
use keyval_messages::batch::BatchMessage;
use keyval_messages::batch::BatchReplies;
use keyval_messages::client::Reply;
use keyval_messages::node::NodeMessage;
use keyval_pipeline::{Bundle, Meter};
use keyval_store::direct::{DirectCall, Execution};
use keyval_store::router::raw::RawInput;
use keyval_types::{Instant, Now};
use keyval_wire::frame::DATA_LIMIT;

use crate::actors::state::connections;
use crate::actors::state::outbox::{Outbox, SendError};
use crate::actors::store::waiting::reply_too_long;
use crate::actors::store::worker::Worker;

/// A bundle for a store actor to execute.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Execute {
    pub origin: Origin,
    pub bundle: Bundle,
}

/// Who sent a bundle, and so receives the replies.
#[derive(Debug)]
pub enum Origin {
    /// The router of this node's worker with this index.
    Router(usize),
    /// The send queue of the connection on which a peer's bundle arrived.
    Peer(Arc<Outbox>),
}

impl Execute {
    /// Executes the bundle on this thread's worker. `now` was read after it arrived. The replies are sent
    /// back once its writes are replicated, unless they travel with the write.
    pub fn execute(mut self, worker: &Worker, now: Now) {
        // Decline all commands of a peer whose send queue is backed up with replies that it has not read.
        if matches!(&self.origin, Origin::Peer(outbox) if !outbox.has_room_within(worker.node.settings.client.memory_limit))
        {
            return self.send_back(worker);
        }
        let ticket = worker.waiting.next_ticket();
        let mut store = worker.store();
        let waiting =
            self.bundle.execute((&mut store, &mut worker.pipelines.borrow_mut()), now, ticket, &mut Stopwatch(worker));
        worker.collect_tally(&mut store);
        if store.is_unsettled() {
            worker.settle_soon();
        }
        drop(store);
        if waiting > 0 {
            worker.waiting.register_bundle(ticket, self, waiting);
        } else {
            worker.announce_before_replies();
            self.send_back(worker);
        }
    }

    /// Sends the replies to the router or peer that sent the commands.
    pub fn send_back(self, worker: &Worker) {
        let replies = self.bundle.into_replies(&mut worker.pipelines.borrow_mut());
        match self.origin {
            Origin::Router(router) => worker.send_to_router(router, RawInput::Replies(None, replies)),
            Origin::Peer(outbox) => {
                // Copying large values into the frame takes time, so suspend the timeouts of the commands that wait for this node.
                worker.node.record_progress(replies.values.iter().map(|it| it.bulk_bytes().max(it.footprint())).sum());
                worker.count_send(&outbox);
                send_replies(&outbox, replies);
            }
        }
    }
}

/// Times the commands that are expensive enough.
struct Stopwatch<'a>(&'a Worker);

impl Meter for Stopwatch<'_> {
    type Start = Option<Instant>;

    #[inline]
    fn start(&mut self, call: Call<'_>) -> Option<Instant> {
        (!self.0.metered(call.command, call.args.len()).is_cheap).then(|| self.0.node.environment.instant())
    }

    #[inline]
    fn finish(&mut self, start: Option<Instant>, _: &DirectCall<'_>, _: Execution) -> u64 {
        let Some(start) = start else { return 0 };
        let end = self.0.node.environment.instant();
        self.0.activity().executions.note(start, end);
        end.0.saturating_sub(start.0)
    }
}

/// Sends replies to a peer, replacing one that is too long for a frame with an error. Any other failure means that the connection
/// is gone, and the peer then treats the outcome as unknown.
fn send_replies(outbox: &Outbox, replies: BatchReplies) {
    let may_fit = replies.values.iter().map(Reply::bulk_bytes).sum::<usize>() <= DATA_LIMIT;
    let message = NodeMessage::Batch(BatchMessage::Replies(replies));
    if may_fit && connections::push(outbox, &message) != Err(SendError::TooLong) {
        return;
    }
    // Only the last reply can be too long, because a bundle stops once its replies are large.
    if let NodeMessage::Batch(BatchMessage::Replies(mut replies)) = message
        && let Some(last) = replies.values.last_mut()
    {
        *last = reply_too_long();
        let _ = connections::push(outbox, &NodeMessage::Batch(BatchMessage::Replies(replies)));
    }
}
