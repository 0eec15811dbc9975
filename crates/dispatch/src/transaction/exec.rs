//! Plans an `EXEC`: finds the range that runs it or leaves it to the coordinator, and joins the replies of the data commands and of the connection commands.

use bytes::Bytes;
use keyval_engine::commands::transaction::exec_request;
use keyval_engine::commands::{Args, Call, arg_list, cross_range};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::request::RangeRequest;
use keyval_types::{Address, RangeId};

use super::queue::{Queue, is_local, may_wait, selection};
use super::watches::{Watches, releases};
use super::{Continuation, Rest, Routing, Step};
use crate::plan::only_range;
use crate::spec::{Route, Spec, Work, keys};

/// Once the replies of a transaction's connection commands take this much memory, the remaining ones are refused.
const MAX_LOCAL_REPLY_BYTES: usize = 64 << 20;

/// The connection commands of a transaction, each with its index among all its commands.
#[derive(Debug, Default)]
pub(super) struct LocalCommands(Vec<(usize, &'static Spec, CommandArgsVec)>);

/// Takes the watched keys if it sends them to their head.
pub(super) fn plan(queue: Queue, watches: &mut Watches, routing: &Routing<'_>) -> Result<Step, Reply> {
    if queue.is_aborted {
        return Err(Reply::error("EXECABORT Transaction discarded because of previous errors."));
    }
    let to = destination(&queue, watches, routing)?;
    let routing_key = all_keys(&queue, watches).next().cloned().unwrap_or_default();
    let spans = to.range().is_none();
    if watches.has_failed() {
        return Err(Reply::NullArray);
    }
    let (mut local, mut remote, mut write) = (LocalCommands::default(), Vec::new(), false);
    for (index, (spec, arguments)) in queue.commands.into_iter().enumerate() {
        if is_local(spec) {
            // The coordinator needs to know the database of the commands after it.
            remote.extend((spans && selection(spec, &arguments).is_some()).then(|| arguments.clone()));
            local.0.push((index, spec, arguments));
        } else {
            write |= spec.writes();
            remote.push(arguments);
        }
    }
    let range = to.id();
    if spans {
        let watched = watches.take();
        let keys =
            watched.iter().flat_map(|(range, keys)| keys.iter().map(|(key, token)| (*range, key.clone(), *token)));
        let request = RangeRequest::command(to, cross_range::exec_request(keys.collect(), remote), write);
        // A shard's head may take it in place of a coordinator, and then the pipeline can go on behind it.
        if routing.dictionary.is_some() && local.0.is_empty() && watched.is_empty() {
            return Ok(Step::Forward(request));
        }
        return Ok(Step::Await(request, Continuation(Rest::Exec(local, releases(watched)))));
    }
    let watched = watches.take().remove(&range).unwrap_or_default();
    if remote.is_empty() && watched.is_empty() {
        return Ok(Step::Resume(Reply::Array(Vec::new()), Continuation(Rest::Exec(local, Vec::new()))));
    }
    let request = RangeRequest::command(to, exec_request(routing_key, watched, remote), write);
    Ok(if local.0.is_empty() {
        Step::Forward(request)
    } else {
        Step::Await(request, Continuation(Rest::Exec(local, Vec::new())))
    })
}

/// Where `EXEC` goes.
pub(super) fn destination(queue: &Queue, watches: &Watches, routing: &Routing<'_>) -> Result<Address, Reply> {
    if routing.is_from_client_port {
        Ok(choose_address(queue, watches, routing))
    } else {
        locate(queue, watches, routing)
    }
}

/// The range that can run the whole transaction by itself, or else the coordinator.
fn choose_address(queue: &Queue, watches: &Watches, routing: &Routing<'_>) -> Address {
    let layout = routing.layout;
    let coordinator = Address::Coordinator(routing.layout.database);
    let planner = routing.planner();
    let range_of = |(spec, arguments): &(&Spec, CommandArgsVec)| match spec.work {
        _ if spec.name == "flushall" => Some(coordinator),
        Work::Data(_, command) => planner.address_for(Call { command, args: Args(&arg_list(arguments)) }),
        Work::Walk(_) => (!layout.map.is_pinned()).then_some(coordinator),
        _ => selection(spec, arguments).filter(|database| *database != layout.database).map(|_| coordinator),
    };
    let watched = watches.keys().map(|(range, _)| Address::Range(*range));
    let mut addresses = queue.commands.iter().filter_map(range_of).chain(watched);
    // Commands without keys run in the range of the others, which must therefore be one of this database.
    let Address::Range(first) = addresses.next().unwrap_or(RangeId(layout.map.ids().start).into()) else {
        return coordinator;
    };
    let is_group = || planner.locator().groups().is_some_and(|table| table.of_range(first).is_some());
    let is_own = layout.map.ids().contains(&first.0) || is_group();
    if is_own && addresses.all(|to| to == Address::Range(first)) { first.into() } else { coordinator }
}

/// The keys that the transaction names or watches.
fn all_keys<'a>(queue: &'a Queue, watches: &'a Watches) -> impl Iterator<Item = &'a Bytes> {
    let named = queue.commands.iter().flat_map(|(spec, arguments)| keys(spec, arguments));
    named.chain(watches.keys().map(|(_, key)| key))
}

/// The range of a transaction whose keys must share a slot. Key groups and commands on all keys need a coordinator.
fn locate(queue: &Queue, watches: &Watches, routing: &Routing<'_>) -> Result<Address, Reply> {
    let (range, planner) = (routing.layout.map.shared_range(all_keys(queue, watches))?, routing.planner());
    let has_groups = planner.version() > 0 && all_keys(queue, watches).next().is_some();
    let is_foreign = |watched: RangeId| match has_groups {
        true => planner.database_of(watched) != routing.layout.database,
        false => watched != range,
    };
    if watches.keys().any(|(watched, _)| is_foreign(*watched)) {
        return Err(Reply::error("EXECABORT Transaction discarded because of: a watched key is in another database"));
    }
    let is_on_all_keys = |spec: &Spec| match spec.work {
        Work::Data(Route::Every(_) | Route::Scan, _) | Work::Walk(_) => {
            spec.name == "flushall" || !routing.layout.map.is_pinned()
        }
        _ => false,
    };
    if queue.commands.iter().any(|(spec, _)| is_on_all_keys(spec)) {
        return Ok(Address::Coordinator(routing.layout.database));
    }
    if !has_groups {
        return Ok(range.into());
    }
    let ranges = all_keys(queue, watches).map(|key| planner.locator().range_of(key));
    let shared = only_range(ranges.chain(watches.keys().map(|(watched, _)| *watched)));
    Ok(shared.map_or(Address::Coordinator(routing.layout.database), Address::Range))
}

impl LocalCommands {
    pub fn may_wait(&self) -> bool {
        self.0.iter().any(|(_, spec, _)| may_wait(spec))
    }

    /// The rest of the transaction if the head has run the other commands, or else the reply to `EXEC`.
    pub fn remainder(self, from_head: Reply) -> Result<Remainder, Reply> {
        let Reply::Array(remote) = from_head else { return Err(from_head) };
        Ok(Remainder { local: self.0.into_iter(), remote: remote.into_iter(), replies: Vec::new(), bytes: 0 })
    }
}

/// The connection commands that are left of a transaction whose data commands have run, and the replies so far.
#[derive(Debug)]
pub struct Remainder {
    local: std::vec::IntoIter<(usize, &'static Spec, CommandArgsVec)>,
    remote: std::vec::IntoIter<Reply>,
    replies: Vec<Reply>,
    /// The memory of the replies to connection commands.
    bytes: usize,
}

impl Remainder {
    /// The next command to run. Its reply must be passed to [`Remainder::answer`] before this is called again.
    pub fn next_command(&mut self) -> Option<(&'static Spec, CommandArgsVec)> {
        loop {
            let (index, spec, arguments) = self.local.next()?;
            let missing = index - self.replies.len();
            self.replies.extend(self.remote.by_ref().take(missing));
            let reply = match spec.work {
                Work::Transaction(_) => Reply::ok(),
                _ if self.bytes > MAX_LOCAL_REPLY_BYTES => {
                    Reply::error("ERR the reply is too long; split the transaction")
                }
                _ => return Some((spec, arguments)),
            };
            self.answer(reply);
        }
    }

    /// The index of the current command among all those of the transaction.
    pub fn index(&self) -> usize {
        self.replies.len()
    }

    /// Records the reply to the current command.
    pub fn answer(&mut self, reply: Reply) {
        self.bytes += reply.footprint();
        self.replies.push(reply);
    }

    /// All replies in order, once no command is left.
    pub fn finish(mut self) -> Vec<Reply> {
        self.replies.extend(self.remote);
        self.replies
    }
}
