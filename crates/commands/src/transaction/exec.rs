//! Plans an `EXEC`: finds the one range that runs it, and joins the replies of that range and of the connection commands.

use bytes::Bytes;
use keyval_engine::commands::transaction::exec_request;
use keyval_messages::client::{Reply, Request, WordList};
use keyval_types::RangeId;

use super::queue::{Queue, is_local};
use super::watches::Watches;
use super::{Continuation, Rest, Routing, Step};
use crate::spec::{Spec, Work};
use crate::{errors, keys};

/// Once the replies of a transaction's connection commands take this much memory, the remaining ones are refused.
const MAX_LOCAL_REPLY_BYTES: usize = 64 << 20;

/// The connection commands of a transaction, each with its index among all its commands.
#[derive(Debug, Default)]
pub(super) struct LocalCommands(Vec<(usize, &'static Spec, WordList)>);

/// Takes the watched keys if it sends them to their head.
pub(super) fn plan(queue: Queue, watches: &mut Watches, routing: &Routing<'_>) -> Result<Step, Reply> {
    if queue.is_aborted {
        return Err(Reply::error("EXECABORT Transaction discarded because of previous errors."));
    }
    routing.require_feature_level("exec").map_err(|cause| Reply::error(errors::exec_aborted_by(&cause)))?;
    let (range, routing_key) = locate(&queue, watches, routing)?;
    if watches.has_failed() {
        return Err(Reply::NullArray);
    }
    let (mut local, mut remote, mut write) = (LocalCommands::default(), Vec::new(), false);
    for (index, (spec, arguments)) in queue.commands.into_iter().enumerate() {
        if is_local(spec) {
            local.0.push((index, spec, arguments));
        } else {
            write |= spec.writes();
            remote.push(arguments);
        }
    }
    let watched = watches.take().remove(&range).unwrap_or_default();
    if remote.is_empty() && watched.is_empty() {
        return Ok(Step::Resume(Reply::Array(Vec::new()), Continuation(Rest::Exec(local))));
    }
    let request = Request { range, words: exec_request(routing_key, watched, remote), write, session: 0 };
    Ok(if local.0.is_empty() { Step::Forward(request) } else { Step::Await(request, Continuation(Rest::Exec(local))) })
}

/// The range of all keys that the transaction names or watches, and the first of those keys.
fn locate(queue: &Queue, watches: &Watches, routing: &Routing<'_>) -> Result<(RangeId, Bytes), Reply> {
    let named = || queue.commands.iter().flat_map(|(spec, arguments)| keys(spec, arguments));
    let all = || named().chain(watches.keys().map(|(_, key)| key));
    let range = routing.key_map.shared_range(all())?;
    if watches.keys().any(|(watched_range, _)| *watched_range != range) {
        return Err(Reply::error("EXECABORT Transaction discarded because of: a watched key is in another database"));
    }
    Ok((range, all().next().cloned().unwrap_or_default()))
}

impl LocalCommands {
    /// Runs the commands if the head has run the others, and returns all replies in order.
    pub fn finish(self, from_head: Reply, mut run: impl FnMut(&'static Spec, &[Bytes]) -> Reply) -> Reply {
        let Reply::Array(remote) = from_head else { return from_head };
        let (mut remote, mut replies, mut bytes) = (remote.into_iter(), Vec::new(), 0);
        for (index, spec, arguments) in self.0 {
            replies.extend(remote.by_ref().take(index - replies.len()));
            let reply = match spec.work {
                Work::Transaction(_) => Reply::ok(),
                _ if bytes > MAX_LOCAL_REPLY_BYTES => Reply::error("ERR the reply is too long; split the transaction"),
                _ => run(spec, &arguments),
            };
            bytes += reply.footprint();
            replies.push(reply);
        }
        replies.extend(remote);
        Reply::Array(replies)
    }
}
