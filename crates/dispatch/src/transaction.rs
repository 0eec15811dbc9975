//! `MULTI`, `EXEC` and `WATCH` on the side of the connection.
//!
//! [`Transaction`] queues commands and remembers the watched keys. `EXEC` turns the data commands into one request to the head of their
//! range, which runs them as one write, or to the coordinator if they span ranges. Queued connection commands run afterwards, and only if that write happened.
//!
//! - A command that is refused while queueing aborts the transaction, so that no part of it runs.
//! - No command starts before an earlier `WATCH` is answered. Otherwise a read could precede a `WATCH` that had to be resent.

mod exec;
mod queue;
mod table;
#[cfg(test)]
mod tests;
mod watches;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_engine::commands::scripting::Sha;
use keyval_engine::commands::transaction::watch_request;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::request::RangeRequest;
use keyval_types::{Database, RangeId};

use super::database::{Layout, Planner};
use super::errors;
use super::spec::{DEFAULTS, Flags, Spec, Work};
pub use super::work::Control;
use exec::LocalCommands;
pub use exec::Remainder;
use queue::Queue;
pub(super) use table::COMMANDS;
use watches::Watches;

/// Takes the place of a queued command that must not run. Its only argument is its error.
static WITHDRAWN: Spec = Spec {
    work: Work::Connection(|_, _, arguments| Reply::error(String::from_utf8_lossy(&arguments[0]).into_owned()).into()),
    ..DEFAULTS
};

/// What routes the commands of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Routing<'a> {
    /// The ranges of the selected database.
    pub layout: Layout,
    /// The dictionary that `layout` follows from, with the key groups. None while the node is joining.
    pub dictionary: Option<&'a Dictionary>,
    /// On the other ports, the keys of a transaction must share a slot.
    pub is_from_client_port: bool,
}

impl<'a> Routing<'a> {
    fn planner(&self) -> Planner<'a> {
        Planner::new(self.layout, self.dictionary)
    }
}

/// What the session does for a command.
#[derive(Debug)]
pub enum Step {
    /// Replies.
    Reply(Reply),
    /// Sends a request, whose reply is the client's.
    Forward(RangeRequest),
    /// Sends a request and passes its reply to [`Transaction::resume`], before it starts another command.
    Await(RangeRequest, Continuation),
    /// The same for several requests, whose replies are passed on as one array.
    AwaitAll(Vec<RangeRequest>, Continuation),
    /// Calls [`Transaction::resume`] with this reply at once.
    Resume(Reply, Continuation),
}

/// The rest of a command that waits for a head.
#[derive(Debug)]
pub struct Continuation(Rest);

/// Notes that the request with this index was rejected because its keys are moving.
pub fn note_relocated(continuation: &mut Continuation, index: u32) {
    if let Rest::Watch(_, relocated) = &mut continuation.0 {
        relocated.push(index);
    }
}

impl Continuation {
    /// Whether a queued command may wait for other nodes, so that the session must use [`Transaction::remainder`].
    pub fn may_wait(&self) -> bool {
        matches!(&self.0, Rest::Exec(local, _) if local.may_wait())
    }
}

#[derive(Debug)]
enum Rest {
    Watch(Vec<(RangeId, Vec<Bytes>)>, Vec<u32>),
    /// Holds the requests that release the watched keys, if a coordinator has to check those first.
    Exec(LocalCommands, Vec<RangeRequest>),
}

/// The transaction state of one connection.
#[derive(Debug, Default)]
pub struct Transaction {
    /// Present between `MULTI` and `EXEC`.
    queue: Option<Queue>,
    watches: Watches,
}

impl Transaction {
    /// Whether commands are being queued.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// The number of queued commands, if a transaction is open.
    pub fn queued(&self) -> Option<usize> {
        self.queue.as_ref().map(Queue::len)
    }

    /// The queued commands.
    pub fn commands(&self) -> impl Iterator<Item = (&Spec, &[Bytes])> {
        self.queue.iter().flat_map(|queue| &queue.commands).map(|(spec, arguments)| (*spec, &arguments[..]))
    }

    /// The queued commands that a head or a coordinator answers, each with its database. `database` is that of the connection.
    pub(crate) fn data_commands(&self, mut database: Database) -> impl Iterator<Item = (&Spec, Database)> {
        self.commands().filter_map(move |(spec, arguments)| {
            database = queue::selection(spec, arguments).unwrap_or(database);
            (!queue::is_local(spec)).then_some((spec, database))
        })
    }

    /// The database of the last queued `SELECT`.
    pub fn selected(&self) -> Option<Database> {
        self.queue.as_ref()?.selected
    }

    /// The source of a script that a queued `SCRIPT LOAD` will store. A later `EVALSHA` of the transaction needs it before then.
    pub fn queued_script(&self, sha: Sha) -> Option<Bytes> {
        self.queue.as_ref()?.scripts.get(&sha).cloned()
    }

    /// Lets `revise` change each queued command, given its database. A command for which it returns an error reply gets that reply
    /// instead of running. `database` is that of the connection.
    pub fn revise(
        &mut self,
        mut database: Database,
        mut revise: impl FnMut(&'static Spec, &mut CommandArgsVec, Database) -> Result<(), Reply>,
    ) {
        for command in self.queue.iter_mut().flat_map(|queue| &mut queue.commands) {
            if let Err(Reply::Error(text)) = revise(command.0, &mut command.1, database) {
                *command = (&WITHDRAWN, std::iter::once(Bytes::from(text.into_owned())).collect());
            }
            database = queue::selection(command.0, &command.1).unwrap_or(database);
        }
    }

    /// Whether a queued command may write.
    pub fn writes(&self) -> bool {
        self.queue.iter().flat_map(|queue| &queue.commands).any(|(spec, _)| spec.writes())
    }

    /// The range whose head would run the open transaction. None if a coordinator would, or if its keys do not allow either.
    pub fn range(&self, routing: &Routing<'_>) -> Option<RangeId> {
        exec::destination(self.queue.as_ref()?, &self.watches, routing).ok()?.range()
    }

    /// The number of watched keys.
    pub fn watched(&self) -> usize {
        self.watches.len()
    }

    /// About how many bytes of memory the queued commands and the watched keys take.
    #[inline]
    pub fn memory(&self) -> usize {
        self.queue.as_ref().map_or(0, Queue::memory) + self.watches.memory()
    }

    /// Whether an open transaction takes this command. `QUIT` and `RESET` are never queued.
    #[inline]
    pub fn queues(&self, spec: &Spec) -> bool {
        self.is_open() && !matches!(spec.name, "quit" | "reset")
    }

    /// Handles a transaction command, or one that the transaction [queues](Self::queues).
    pub fn step(&mut self, spec: &'static Spec, arguments: CommandArgsVec, routing: &Routing<'_>) -> Step {
        let result = match (spec.work, &mut self.queue) {
            (_, Some(_)) if spec.flags.has(Flags::NO_MULTI) => Err(errors::not_in_transaction(spec.name)),
            (Work::Transaction(Control::Exec), _) => Ok(self.exec(routing)),
            (Work::Transaction(Control::Discard), Some(_)) => Ok(self.discard()),
            (_, Some(queue)) => {
                queue.push(spec, arguments, routing).map(|()| Step::Reply(Reply::Simple("QUEUED".into())))
            }
            (Work::Transaction(Control::Multi), None) => {
                self.queue = Some(Queue::default());
                Ok(Step::Reply(Reply::ok()))
            }
            (Work::Transaction(Control::Watch), None) => self.watch(&arguments[1..], routing),
            (Work::Transaction(Control::Unwatch), None) => Ok(self.discard()),
            (_, None) => Err(Reply::error("ERR DISCARD without MULTI")),
        };
        result.unwrap_or_else(|error| Step::Reply(self.refuse(&[], error)))
    }

    /// Records that a command was refused before it could be queued. Returns the reply.
    pub fn refuse(&mut self, arguments: &[Bytes], error: Reply) -> Reply {
        if arguments.first().is_some_and(|name| name.eq_ignore_ascii_case(b"EXEC")) {
            self.reset();
            return Reply::error(errors::exec_aborted_by(&error));
        }
        if let Some(queue) = &mut self.queue {
            queue.abort();
        }
        error
    }

    /// Finishes a command with the head's reply. `run` executes a connection command.
    pub fn resume(
        &mut self,
        continuation: Continuation,
        reply: Reply,
        mut run: impl FnMut(&'static Spec, &[Bytes]) -> Reply,
    ) -> Reply {
        let mut remainder = match self.remainder(continuation, reply) {
            Ok(remainder) => remainder,
            Err(reply) => return reply,
        };
        while let Some((spec, arguments)) = remainder.next_command() {
            remainder.answer(run(spec, &arguments));
        }
        Reply::Array(remainder.finish())
    }

    /// Like [`Transaction::resume`], but leaves the connection commands to the caller.
    ///
    /// # Errors
    /// The client's reply, if no command is to run.
    pub fn remainder(&mut self, continuation: Continuation, reply: Reply) -> Result<Remainder, Reply> {
        match continuation.0 {
            Rest::Watch(ranges, relocated) => Err(self.watches.record_all(ranges, &relocated, reply)),
            Rest::Exec(local, releases) => {
                self.watches.add_releases(releases);
                local.remainder(reply)
            }
        }
    }

    /// Discards the queue and stops watching, for `RESET` and at the end of the connection.
    pub fn reset(&mut self) {
        self.queue = None;
        self.watches.release();
    }

    /// The requests that tell heads of keys that are no longer watched, or fetch keys that could not be watched. Their order and replies do not matter.
    pub fn take_releases(&mut self) -> Vec<RangeRequest> {
        self.watches.take_releases()
    }

    fn discard(&mut self) -> Step {
        self.reset();
        Step::Reply(Reply::ok())
    }

    fn watch(&mut self, keys: &[Bytes], routing: &Routing<'_>) -> Result<Step, Reply> {
        if !routing.is_from_client_port {
            routing.layout.map.shared_range(keys)?;
        }
        let ranges = self.watches.unwatched(routing.planner().locator(), keys)?;
        let request =
            |(range, keys): &(RangeId, Vec<Bytes>)| RangeRequest::command(*range, watch_request(keys.clone()), false);
        let mut requests: Vec<RangeRequest> = ranges.iter().map(request).collect();
        Ok(match requests.len() {
            0 => Step::Reply(Reply::ok()),
            1 => Step::Await(requests.remove(0), Continuation(Rest::Watch(ranges, Vec::new()))),
            _ => Step::AwaitAll(requests, Continuation(Rest::Watch(ranges, Vec::new()))),
        })
    }

    fn exec(&mut self, routing: &Routing<'_>) -> Step {
        let Some(queue) = self.queue.take() else { return Step::Reply(Reply::error("ERR EXEC without MULTI")) };
        let step = exec::plan(queue, &mut self.watches, routing).unwrap_or_else(Step::Reply);
        self.watches.release();
        step
    }
}
