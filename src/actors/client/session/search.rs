//! The session's part of search: it starts an `FT.*` command once the earlier commands are answered, and drops the indexes for a flush.

use std::rc::Rc;

use bytes::Bytes;
use keyval_dictionary::indexes::IndexEdit;
use keyval_dispatch::Spec;
use keyval_dispatch::libraries::reads_search_arrays;
use keyval_engine::commands::{Args, arg_list, flush};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_resp::Protocol;
use keyval_types::Database;

use super::Core;
use super::Session;
use super::actor::Context;
use super::login;
use super::scripting::{Resume, Suspension};
use crate::actors::client::search::{Permissions, Searcher, definitions};
use keyval_dispatch::transaction::Transaction;

/// How much input is buffered during a search.
const MAX_WATCHED_BYTES: usize = 128 << 10;

impl Session {
    pub(super) fn on_search(&mut self, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context) {
        if !self.core.pipeline.batch.is_done() {
            self.core.suspension = Suspension::AfterBatch(Box::new(arguments));
            return;
        }
        let reply = self.start_search(spec, arguments);
        self.core.suspend(async { Resume::Reply(reply.await) }, context);
    }

    /// The reply to a search command.
    pub(super) fn start_search(
        &mut self,
        spec: &'static Spec,
        arguments: CommandArgsVec,
    ) -> impl Future<Output = Reply> + use<> {
        let deadline = self.queries.start();
        self.end_queries_if_departed();
        let searcher = Searcher {
            deadline,
            node: self.core.node.clone(),
            router: self.core.router.clone(),
            client: self.core.client.id,
            database: self.core.connection.database(),
            protocol: self.search_protocol(),
            user_name: Bytes::copy_from_slice(self.core.connection.state.user_name()),
            permissions: Permissions {
                user: self.login.user(),
                spec,
                first_argument: arguments.get(1).cloned(),
                database: self.core.connection.database(),
                log_denial: Rc::new(login::key_denial_logger(&self.core)),
            },
        };
        // The future is large, and would be copied at each step of spawning it.
        Box::pin(async move { searcher.run(&arguments).await })
    }

    /// The shape of the search replies that the client reads.
    fn search_protocol(&self) -> keyval_search::Protocol {
        let connection = &self.core.connection;
        let gets_arrays = reads_search_arrays(&connection.state);
        match connection.protocol() {
            Protocol::Resp3 if !gets_arrays => keyval_search::Protocol::Resp3,
            Protocol::Resp2 | Protocol::Resp3 => keyval_search::Protocol::Resp2,
        }
    }

    /// Whether to read the socket during a search, which is how the session notices that the client has gone. A long pipeline is
    /// left in the socket.
    #[inline]
    pub(super) fn watches_for_departure(&self) -> bool {
        self.queries.is_running() && self.input.read_ahead_bytes() < MAX_WATCHED_BYTES
    }

    pub(super) fn end_queries_if_departed(&mut self) {
        if self.core.output.is_lost() {
            self.queries.end();
        } else if self.core.input_closed {
            self.queries.end_soon(self.core.node.now().instant);
        }
    }
}

/// Returns the arguments if the command may start. As in Redis, a flush drops the indexes of its databases, which it does first.
#[inline]
pub(super) fn drop_flushed_indexes(
    core: &mut Core,
    transaction: &Transaction,
    spec: &Spec,
    arguments: CommandArgsVec,
    context: &mut Context,
) -> Option<CommandArgsVec> {
    let is_flush = matches!(spec.name, "flushall" | "flushdb") && !transaction.is_open() && !core.has_caught_up;
    let Some(dictionary) = core.connection.dictionary().filter(|_| is_flush) else { return Some(arguments) };
    let is_flushed = |database: &Database| spec.name == "flushall" || *database == core.connection.database();
    let mut databases: Vec<_> = dictionary.indexes().iter().map(|(database, _)| database).filter(is_flushed).collect();
    databases.dedup();
    if databases.is_empty() || flush::check_options(Args(&arg_list(&arguments))).is_err() {
        return Some(arguments);
    }
    if !core.pipeline.batch.is_done() {
        core.suspension = Suspension::AfterBatch(Box::new(arguments));
        return None;
    }
    let node = core.node.clone();
    let dropped = async move {
        for database in databases {
            if let Err(error) = definitions::commit(&node, database, IndexEdit::DropAll).await {
                return Resume::Reply(error);
            }
        }
        Resume::CaughtUp(arguments)
    };
    core.suspend(dropped, context);
    None
}
