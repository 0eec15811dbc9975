//! The session's part of search: it starts an `FT.*` command once the earlier commands are answered, and drops the indexes for a flush.

use std::rc::Rc;

use bytes::Bytes;
use keyval_commands::{Spec, with_categories_of};
use keyval_control::indexes::IndexEdit;
use keyval_engine::commands::{Args, arg_list, flush};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_resp::Protocol;
use keyval_types::Database;

use super::Session;
use super::actor::Context;
use super::scripting::{Resume, Suspension};
use crate::actors::client::search::{Permissions, Searcher, definitions};

/// How much input is buffered during a search.
const MAX_WATCHED_BYTES: usize = 128 << 10;

impl Session {
    pub(super) fn on_search(&mut self, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context) {
        if !self.pipeline.batch.is_done() {
            self.suspension = Suspension::AfterBatch(Box::new(arguments));
            return;
        }
        let reply = self.start_search(spec, arguments);
        self.suspend(async { Resume::Reply(reply.await) }, context);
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
            node: self.node.clone(),
            router: self.router.clone(),
            client: self.client.id,
            database: self.connection.database(),
            protocol: match self.connection.protocol() {
                Protocol::Resp2 => keyval_search::Protocol::Resp2,
                Protocol::Resp3 => keyval_search::Protocol::Resp3,
            },
            user_name: Bytes::copy_from_slice(self.connection.state.user_name()),
            permissions: Permissions {
                user: self.login.user(),
                spec: with_categories_of(spec, self.node.settings.compatibility),
                first_argument: arguments.get(1).cloned(),
                database: self.connection.database(),
                log_denial: Rc::new(self.key_denial_logger()),
            },
        };
        // The future is large, and would be copied at each step of spawning it.
        Box::pin(async move { searcher.run(&arguments).await })
    }

    /// Whether to read the socket during a search, which is how the session notices that the client has gone. A long pipeline is
    /// left in the socket.
    #[inline]
    pub(super) fn watches_for_departure(&self) -> bool {
        self.queries.is_running() && self.read_ahead.held() < MAX_WATCHED_BYTES
    }

    pub(super) fn end_queries_if_departed(&mut self) {
        if self.output_lost {
            self.queries.end();
        } else if self.input_closed {
            self.queries.end_soon(self.node.now().instant);
        }
    }

    /// Returns the arguments if the command may start. As in Redis, a flush drops the indexes of its databases, which it does first.
    #[inline]
    pub(super) fn drop_flushed_indexes(
        &mut self,
        spec: &Spec,
        arguments: CommandArgsVec,
        context: &mut Context,
    ) -> Option<CommandArgsVec> {
        let is_flush =
            matches!(spec.name, "flushall" | "flushdb") && !self.transaction.is_open() && !self.has_caught_up;
        let Some(dictionary) = self.connection.dictionary().filter(|_| is_flush) else { return Some(arguments) };
        let is_flushed = |database: &Database| spec.name == "flushall" || *database == self.connection.database();
        let mut databases: Vec<_> =
            dictionary.indexes().iter().map(|(database, _)| database).filter(is_flushed).collect();
        databases.dedup();
        if databases.is_empty() || flush::check_options(Args(&arg_list(&arguments))).is_err() {
            return Some(arguments);
        }
        if !self.pipeline.batch.is_done() {
            self.suspension = Suspension::AfterBatch(Box::new(arguments));
            return None;
        }
        let node = self.node.clone();
        let dropped = async move {
            for database in databases {
                if let Err(error) = definitions::commit(&node, database, IndexEdit::DropAll).await {
                    return Resume::Reply(error);
                }
            }
            Resume::CaughtUp(arguments)
        };
        self.suspend(dropped, context);
        None
    }
}
