//! The session's part of scripts: `SCRIPT`, `FUNCTION`, and finding the script of an `EVALSHA` or `FCALL`.
//!
//! A command that needs the commander suspends the session, because the commands after it may depend on it.

use std::future::Future;
use std::sync::Arc;

use actix::{AsyncContext, Message};
use keyval_dictionary::Dictionary;
use keyval_dispatch::blocking::Interruption;
use keyval_dispatch::errors;
use keyval_dispatch::scripting::{self, Catalog, Preparation, Step, kill_requests};
use keyval_engine::commands::DataCommand;
use keyval_messages::client::{CommandArgsVec, Reply};

use super::Core;
use super::Session;
use super::actor::{Context, Handles};
use crate::actors::client::router::Notify;
use crate::actors::client::script_orders;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;
use crate::actors::state::clients::Endpoint;
use crate::actors::state::node::Node;
use crate::actors::state::scripts::script_clock;
use keyval_dispatch::transaction::Transaction;

/// Why a session starts no further commands for now, if it is paused by one that has to wait.
#[derive(Debug, Default)]
pub(super) enum Suspension {
    #[default]
    None,
    /// This command is dispatched again when the commands before it are answered.
    AfterBatch(Box<CommandArgsVec>),
    /// The current command waits for background work, which ends with a `Resume` message, or it is a blocking command.
    Waiting,
}

impl Suspension {
    #[inline]
    pub fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }
}

/// Tells a session that the background work for its current command has finished, and how to go on.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) enum Resume {
    /// The command that the session waited for has finished with this reply.
    Reply(Reply),
    /// The wait (usually for this node to catch up with the commander) is over. The command is dispatched again, and waits no more.
    CaughtUp(CommandArgsVec),
    /// This command is dispatched again as if it were new.
    Again(CommandArgsVec),
}

impl Core {
    fn dictionary(&self) -> Option<Arc<Dictionary>> {
        self.connection.published.as_ref().map(|published| published.dictionary.clone())
    }

    fn catch_up(&mut self, arguments: CommandArgsVec, context: &mut Context) {
        let node = self.node.clone();
        let caught_up = async move {
            script_orders::catch_up(&node).await;
            Resume::CaughtUp(arguments)
        };
        self.suspend(caught_up, context);
    }

    pub(super) fn suspend(&mut self, work: impl Future<Output = Resume> + 'static, context: &mut Context) {
        self.suspension = Suspension::Waiting;
        let session = context.address();
        actix_rt::spawn(async move { deliver(&session, work.await) });
    }
}

impl Session {
    /// Starts the command that waited for all earlier commands to be answered, once they are. Returns whether there was one.
    pub(super) fn resume_scripting(&mut self, context: &mut Context) -> bool {
        if !matches!(self.core.suspension, Suspension::AfterBatch(_)) || !self.core.pipeline.batch.is_done() {
            return false;
        }
        if let Suspension::AfterBatch(arguments) = std::mem::take(&mut self.core.suspension) {
            self.core.refresh_for_batch();
            let output_length = self.core.output.buffer.len();
            let place = self.core.pipeline.batch.next_place();
            self.dispatch(*arguments, context);
            if self.core.is_suspended_mute {
                self.core.mute_since(output_length, place);
            }
            self.core.has_caught_up = false;
            self.core.advance();
        }
        true
    }
}

/// Looks up or caches the script that a command runs. Returns `None` if this node must first catch up with the commander's scripts.
pub(super) fn prepare_script(
    core: &mut Core,
    transaction: &Transaction,
    command: &DataCommand,
    mut arguments: CommandArgsVec,
    context: &mut Context,
) -> Option<CommandArgsVec> {
    let Some(dictionary) = core.dictionary() else { return Some(arguments) };
    let scripts = &*dictionary.scripts;
    let cached =
        |sha| transaction.queued_script(sha).or_else(|| lock(&core.node.scripts.uncommitted).reuse(sha, scripts));
    let redis_version = core.node.settings.redis_version();
    let catalog = Catalog { scripts, cached: &cached, clock: script_clock, redis_version };
    let preparation = catalog.prepare(command, &mut arguments, core.has_caught_up);
    match preparation {
        Preparation::None => {}
        Preparation::Cache(sha, source) => script_orders::cache(&core.node, sha, source, &dictionary.scripts),
        Preparation::CatchUp => {
            core.catch_up(arguments, context);
            return None;
        }
    }
    Some(arguments)
}

/// Runs a subcommand of `SCRIPT` or `FUNCTION`.
pub(super) fn run(core: &mut Core, handler: scripting::Handler, arguments: CommandArgsVec, context: &mut Context) {
    let Some(dictionary) = core.dictionary() else { return core.reply(errors::joining()) };
    if !core.pipeline.batch.is_done() {
        // Wait for the earlier commands, so that `SCRIPT FLUSH`, for example, does not remove a script that they need.
        core.suspension = Suspension::AfterBatch(Box::new(arguments));
        return;
    }
    match with_catalog(&core.node, &dictionary, |catalog| handler(catalog, &arguments)) {
        Ok(Step::ReplyIfCurrent(_)) if !core.has_caught_up => core.catch_up(arguments, context),
        Ok(Step::Reply(reply) | Step::ReplyIfCurrent(reply)) | Err(reply) => core.reply(reply),
        Ok(Step::Change(change, reply)) => {
            let committed = script_orders::commit_for(core.node.clone(), core.connection.endpoint, change);
            core.suspend(async move { Resume::Reply(committed.await.err().unwrap_or(reply)) }, context);
        }
        Ok(Step::Kill) => {
            let (requests, merge) = kill_requests(dictionary.chains.len());
            // No request would reach this node's own scripts if it heads no range.
            if core.node.scripts.long_scripts.kill() {
                deliver(&core.router, Notify { client: core.client.id, requests });
                return core.reply(Reply::ok());
            }
            core.pipeline.batch.add_multi_range(core.connection.protocol(), requests, merge);
        }
    }
}

impl Handles<Resume> for Session {
    fn handle(&mut self, resume: Resume, _context: &mut Context) {
        self.core.suspension = Suspension::None;
        self.blocking.end_wait(Interruption::Timeout, &self.core);
        match &resume {
            Resume::Reply(reply) => self.core.statistics.end_command(Some(reply)),
            Resume::Again(_) | Resume::CaughtUp(_) => self.core.statistics.forget_command(),
        }
        match resume {
            Resume::Reply(_) if self.core.is_suspended_mute => self.core.is_suspended_mute = false,
            Resume::Reply(reply) => self.core.reply(reply),
            Resume::Again(arguments) => self.core.suspension = Suspension::AfterBatch(Box::new(arguments)),
            // Dispatch again only after the earlier commands are answered, because the router takes one batch per session at a time.
            Resume::CaughtUp(arguments) => {
                self.core.has_caught_up = true;
                self.core.suspension = Suspension::AfterBatch(Box::new(arguments));
            }
        }
        self.core.answered = true;
    }
}

/// Runs a subcommand of `SCRIPT` or `FUNCTION` that was queued in a transaction.
pub(super) async fn run_queued(
    node: Arc<Node>,
    endpoint: Endpoint,
    handler: scripting::Handler,
    arguments: CommandArgsVec,
) -> Reply {
    let mut is_current = false;
    loop {
        let Some(observed) = node.observed() else { return errors::joining() };
        let step = with_catalog(&node, &observed.dictionary, |catalog| handler(catalog, &arguments));
        match step {
            Ok(Step::ReplyIfCurrent(_)) if !is_current => script_orders::catch_up(&node).await,
            Ok(Step::Reply(reply) | Step::ReplyIfCurrent(reply)) | Err(reply) => return reply,
            Ok(Step::Change(change, reply)) => {
                return script_orders::commit_for(node, endpoint, change).await.err().unwrap_or(reply);
            }
            // In Valkey, no script can be running during a transaction.
            Ok(Step::Kill) => return Reply::error("NOTBUSY No scripts in execution right now."),
        }
        is_current = true;
    }
}

fn with_catalog<T>(node: &Node, dictionary: &Dictionary, work: impl FnOnce(&Catalog<'_>) -> T) -> T {
    let scripts = &*dictionary.scripts;
    let cached = |sha| lock(&node.scripts.uncommitted).get(sha, scripts);
    let catalog =
        Catalog { scripts, cached: &cached, clock: script_clock, redis_version: node.settings.redis_version() };
    work(&catalog)
}
