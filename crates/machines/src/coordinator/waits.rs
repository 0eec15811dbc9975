//! Blocking commands whose keys lie in several ranges.
//!
//! The session sends the coordinator the requests that it would send a head. Each try of the command (`ATTEMPT`) is a transaction.
//! If that finds nothing to take, the blocked client joins the wait queues of all its ranges, and the first to wake it starts the
//! next try. A head checks the client's keys when it joins, so a write between the try and the join is not missed.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::blocking::{BlockingReply, BlockingRequest, WaiterId};
use keyval_engine::commands::cross_range::{Part, blocking_parts};
use keyval_engine::commands::{Args, Call, arg_list, errors};
use keyval_messages::client::{CommandArgs, Reply, Request};
use keyval_types::RangeId;

use super::Coordinator;
use super::links::{Purpose, has_code};
use super::pipeline::Origin;

/// How many arguments precede the blocking command in an `ATTEMPT` request: the name, a key, the client's id and the try's number.
const ATTEMPT_HEADER: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Wait {
    /// The blocking command that is being tried, kept for joining the wait queues if it finds nothing.
    request: Option<Request>,
    /// The command's keys, split by range. Empty until the client first joins the wait queues.
    parts: Vec<Part>,
    /// Whether the session has been told that its client is queued, so that it will send `LEAVE` when it stops waiting.
    has_joined: bool,
    joining: Option<Joining>,
    /// The ranges whose head is holding an `AWAIT` (a long-poll request) for this client.
    awaited: BTreeSet<RangeId>,
    /// Where to answer the session's own pending `AWAIT`, once any range wakes the client.
    listener: Option<Origin>,
    is_woken: bool,
}

/// A blocking command that has found nothing to take, while the heads of its ranges add the client to their wait queues (`JOIN`).
#[derive(Debug)]
struct Joining {
    origin: Origin,
    outstanding: usize,
    /// For `XREAD`, the ID after which each stream is read.
    ids: Vec<Bytes>,
    error: Option<Reply>,
}

fn request(range: RangeId, words: CommandArgs) -> Request {
    Request { range, words, write: false, session: 0 }
}

impl Coordinator {
    pub(super) fn on_blocking(
        &mut self,
        waiter: WaiterId,
        blocking: BlockingRequest<'_>,
        origin: Origin,
        whole: Request,
    ) {
        match blocking {
            BlockingRequest::Attempt(..) => {
                let command = Request { words: whole.words[ATTEMPT_HEADER..].iter().cloned().collect(), ..whole };
                self.waits.entry(waiter).or_default().request = Some(command.clone());
                self.begin_attempt(command, origin, waiter);
            }
            BlockingRequest::Await(hold) => self.on_await(waiter, hold, origin),
            BlockingRequest::Leave => {
                self.leave(waiter);
                self.complete(origin, Reply::ok());
            }
            // The session asks for a lost result. None is stored here, and the transaction has already tried for as long as it
            // could to learn its outcome.
            BlockingRequest::Recall(_) => self.complete(origin, BlockingReply::Forgotten.into()),
            BlockingRequest::Join(_) => self.complete(origin, errors::syntax()),
        }
    }

    /// Handles the result of trying a blocking command: queues the client in all its ranges if there was nothing to take, or else
    /// replies.
    pub(super) fn on_attempted(&mut self, waiter: WaiterId, origin: Origin, reply: Reply) {
        let is_empty = matches!(reply, Reply::Null | Reply::NullArray);
        if !is_empty || !self.join(waiter, origin) {
            self.end_attempt(waiter, origin, reply);
        }
    }

    /// Replies to a try of a blocking command without queueing the client. A client that is queued already stays so only after a
    /// temporary error, because its session will then retry and leave by itself.
    fn end_attempt(&mut self, waiter: WaiterId, origin: Origin, reply: Reply) {
        let is_transient =
            (has_code(&reply, "TRYAGAIN") || has_code(&reply, "CLUSTERDOWN")) && reply != errors::database_moved();
        if !is_transient || self.waits.get(&waiter).is_some_and(|wait| !wait.has_joined) {
            self.leave(waiter);
        }
        self.complete(origin, reply);
    }

    /// Adds the blocked client to the wait queue of every range of its command (`JOIN`). Returns false if the client has left.
    fn join(&mut self, waiter: WaiterId, origin: Origin) -> bool {
        let Some((wait, dictionary)) = self.waits.get_mut(&waiter).zip(self.links.dictionary.as_ref()) else {
            return false;
        };
        let Some(command) = wait.request.take() else { return false };
        let args = arg_list(&command.words);
        let Some((call, database)) = Call::new(Args(&args)).zip(command.range.spanned_database()) else { return false };
        wait.parts = blocking_parts(call, dictionary.key_map(database));
        let id_count = if call.command.name == "xread" { call.keys().count() } else { 0 };
        let ids = command.words[args.len() - id_count..].to_vec();
        wait.joining = Some(Joining { origin, outstanding: wait.parts.len(), ids, error: None });
        wait.is_woken = false;
        let requests = wait.parts.iter().map(|part| request(part.range, waiter.join(&part.arguments))).collect();
        self.links.submit(Purpose::Join(waiter), requests);
        true
    }

    pub(super) fn on_joined(&mut self, waiter: WaiterId, range: RangeId, reply: BlockingReply) {
        let Some(wait) = self.waits.get_mut(&waiter) else { return };
        let Some(joining) = &mut wait.joining else { return };
        match reply {
            BlockingReply::Blocked(ids) => {
                let numbers = wait.parts.iter().filter(|part| part.range == range).flat_map(|part| &part.key_numbers);
                for (number, id) in numbers.zip(ids) {
                    joining.ids.get_mut(*number).into_iter().for_each(|known| *known = id.clone());
                }
            }
            other => joining.error = Some(other.into()),
        }
        joining.outstanding -= 1;
        match wait.joining.take_if(|joining| joining.outstanding == 0) {
            None => {}
            Some(Joining { origin, error: Some(error), .. }) => self.end_attempt(waiter, origin, error),
            Some(Joining { origin, ids, .. }) => {
                wait.has_joined = true;
                self.complete(origin, BlockingReply::Blocked(ids).into());
            }
        }
    }

    fn on_await(&mut self, waiter: WaiterId, hold: Duration, origin: Origin) {
        let Some(wait) = self.waits.get_mut(&waiter).filter(|wait| !wait.is_woken && wait.listener.is_none()) else {
            return self.complete(origin, BlockingReply::Woken.into());
        };
        wait.listener = Some(origin);
        let unawaited = wait.parts.iter().filter(|part| wait.awaited.insert(part.range));
        let requests = unawaited.map(|part| request(part.range, waiter.wait(hold))).collect();
        self.links.submit(Purpose::Await(waiter), requests);
    }

    pub(super) fn on_awaited(&mut self, waiter: WaiterId, range: RangeId, reply: BlockingReply) {
        let Some(wait) = self.waits.get_mut(&waiter) else { return };
        wait.awaited.remove(&range);
        wait.is_woken |= reply == BlockingReply::Woken;
        if let Some(origin) = wait.listener.take() {
            self.complete(origin, reply.into());
        }
    }

    fn leave(&mut self, waiter: WaiterId) {
        let Some(Wait { parts, joining, listener, .. }) = self.waits.remove(&waiter) else { return };
        self.links.submit(Purpose::Ignored, parts.iter().map(|part| request(part.range, waiter.leave())).collect());
        for origin in listener.into_iter().chain(joining.map(|joining| joining.origin)) {
            self.complete(origin, errors::try_again());
        }
    }
}
