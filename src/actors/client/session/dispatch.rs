//! Dispatches a parsed command: the session answers it from the connection's state, or turns it into requests for ranges.

use actix::AsyncContext;
use bytes::Bytes;
use keyval_dispatch::connection::{self as connection_commands, Need};
use keyval_dispatch::server::runs_alone;
use keyval_dispatch::{Flags, Spec, Work, acl, admit, is_search, sentinel};
use keyval_engine::commands::scripting::time_reply;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_resp as resp;

use super::Core;
use super::ReplyCache;
use super::actor::Context;
use super::blocking;
use super::census;
use super::control;
use super::discovery;
use super::login;
use super::login::Login;
use super::notable;
use super::pubsub;
use super::redirects;
use super::reply_cache::is_cached;
use super::scripting;
use super::search;
use super::server;
use super::{Later, Session};
use crate::actors::client::admin;
use crate::actors::client::slot_map_delay::SlotMapDelay;
use crate::actors::runtime::mailbox::deliver;
use std::cell::RefCell;

impl Session {
    /// Answers a command, or adds its requests to the batch.
    pub(super) fn dispatch(&mut self, mut arguments: CommandArgsVec, context: &mut Context) {
        self.follow_users(context);
        redirects::adapt_script(&self.core, &mut arguments);
        match admit(&self.core.connection.state, &arguments) {
            Ok(spec) => {
                self.begin_command(spec, &arguments);
                self.dispatch_admitted(spec, arguments, context);
                self.after_dispatch();
            }
            Err(reply) => self.on_not_admitted(arguments, reply, context),
        }
    }

    fn dispatch_admitted(&mut self, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context) {
        self.core.connection.command = spec.name;
        self.core.connection.follow_handshake(spec, &arguments[0]);
        let Some(arguments) = self.authorize(spec, arguments, context) else { return };
        let is_misplaced = || self.transaction.is_open() && spec.flags.has(Flags::NO_MULTI);
        if !self.core.connection.is_on_client_port()
            && !is_misplaced()
            && let Some(refusal) = redirects::refusal(&self.core, spec, &arguments)
        {
            return self.refuse(&arguments, refusal);
        }
        let Some(arguments) = self.ask_for_other_clients(spec, arguments, context) else { return };
        if let Some(needs) = census::Needs::of(&self.core, &self.transaction, spec, &arguments) {
            return census::take(&mut self.core, needs, arguments, context);
        }
        // Check that the mesh's feature level allows the command. The head checks this too, but one that runs an older release
        // would only report an unknown command.
        if let (Work::Data(_, command), Some(published)) = (spec.work, &self.core.connection.published)
            && let Err(refusal) = published.dictionary.check_command(command)
        {
            return self.refuse(&arguments, refusal);
        }
        let Some(arguments) = search::drop_flushed_indexes(&mut self.core, &self.transaction, spec, arguments, context)
        else {
            return;
        };
        notable::note(&self.core, &self.transaction, spec, &arguments);
        let Some(arguments) = self.message_order.admit(&mut self.core, &self.transaction, spec, arguments, context)
        else {
            return;
        };
        let arguments = match spec.work {
            Work::Data(_, command) if command.work.is_compound => {
                scripting::prepare_script(&mut self.core, &self.transaction, command, arguments, context)
            }
            _ => Some(arguments),
        };
        let Some(arguments) = arguments else { return };
        self.listening.reads.track(&mut self.core, &self.transaction, spec, &arguments);
        if spec.name == "exec" {
            self.authorize_transaction();
        }
        if let Work::Data(_, command) = spec.work
            && let Some(timeout) = blocking::timeout_of(&self.core, command, &arguments)
            && !self.transaction.queues(spec)
        {
            if self.core.has_departed() {
                self.core.closing = true;
                return self.core.reply(Reply::error("UNBLOCKED the client has closed the connection"));
            }
            return self.blocking.start(&mut self.core, &mut self.listening, spec, arguments, timeout, context);
        }
        let filter = self.core.connection.restricted_user.as_ref().and_then(|user| {
            let filter = acl::KeyFilter::new(user, spec, self.core.connection.database(), &self.transaction)?;
            Some((self.core.pipeline.batch.next_place(), filter))
        });
        match spec.work {
            _ if self.transaction.queues(spec) => self.on_transaction(spec, arguments),
            Work::Transaction(_) => self.on_transaction(spec, arguments),
            Work::Data(..) | Work::Head(_) | Work::Walk(_) => self.on_data(spec, arguments),
            Work::Connection(_) if is_search(spec) => self.on_search(spec, arguments, context),
            Work::Connection(_) if acl::login_name(spec, &arguments).is_some() => {
                self.on_login(spec, arguments, context)
            }
            Work::Connection(_) if acl::runs_alone(spec) => login::run_acl(&mut self.core, spec, arguments, context),
            Work::Mesh if admin::asks_to_write(&arguments) => {
                self.login.admit_mirror();
                self.core.reply(Reply::ok());
            }
            Work::Mesh => on_mesh(&mut self.core, &self.login, &arguments, context),
            Work::PubSub(_) => self.listening.run(&mut self.core, &self.login, &self.input, spec, arguments, context),
            Work::Scripting(handler) => scripting::run(&mut self.core, handler, arguments, context),
            Work::Connection(_) if runs_alone(spec) => server::run_alone(&mut self.core, spec, arguments, context),
            Work::Connection(_) if connection_commands::awaits_earlier_commands(spec) => {
                self.on_wait(spec, arguments, context)
            }
            Work::Connection(_) | Work::Subcommands => self.on_connection(spec, &arguments, context),
        }
        if let Some((place, filter)) = filter {
            self.core.pipeline.batch.filter_keys(place, filter);
        }
    }

    /// Refuses a command, unless it only lacks a login and `sentinel.open_discovery` allows it.
    #[cold]
    fn on_not_admitted(&mut self, mut arguments: CommandArgsVec, refusal: Reply, context: &mut Context) {
        let is_open = self.core.node.settings.sentinel.open_discovery && !self.core.connection.is_authenticated();
        if is_open {
            sentinel::narrow_subscription(&self.core.connection.state, &mut arguments);
        }
        let spec = is_open.then(|| sentinel::admit_unauthenticated(&self.core.connection.state, &arguments)).flatten();
        let Some(spec) = spec else {
            self.core.statistics.count_rejection(&arguments);
            return self.refuse(&arguments, refusal);
        };
        self.begin_command(spec, &arguments);
        self.core.connection.command = spec.name;
        match spec.work {
            Work::PubSub(_) => self.listening.run(&mut self.core, &self.login, &self.input, spec, arguments, context),
            _ => self.on_connection(spec, &arguments, context),
        }
        self.after_dispatch();
    }

    fn on_connection(&mut self, spec: &'static Spec, arguments: &[Bytes], context: &mut Context) {
        if is_cached(spec.name, arguments.len()) && discovery::overriding_reply(&self.core, spec).is_none() {
            return on_cached(&mut self.core, &self.reply_cache, spec, arguments, context);
        }
        if spec.name == "reset" {
            self.reset_transaction();
            self.listening.stop(&mut self.core);
        }
        let reply = self.run_locally(spec, arguments);
        if spec.name == "reset" {
            self.login.switch_user(&mut self.core);
        }
        if sentinel::lists_replicas(spec) {
            return discovery::reply_with_replicas(&mut self.core, reply, context);
        }
        self.core.reply(reply);
    }

    /// Runs a connection command, and returns its reply.
    pub(super) fn run_locally(&mut self, spec: &'static Spec, arguments: &[Bytes]) -> Reply {
        // A `View` has only milliseconds, so its time could precede the one that an earlier script has seen.
        if spec.name == "time" {
            return time_reply(self.core.node.environment.wall_us());
        }
        if let Some(reply) = pubsub::query(&self.core, spec, arguments) {
            return reply;
        }
        if let Some(reply) = discovery::overriding_reply(&self.core, spec) {
            return reply;
        }
        match connection_commands::need(spec) {
            Some(Need::Facts | Need::Statistics) => self.core.worker.count_now(),
            Some(Need::Client | Need::Clients) => {
                self.core.connection.record_activity(&self.core.client, self.core.node.now().wall_ms)
            }
            _ => {}
        }
        if sentinel::counts_as_use(&self.core.connection.state, spec) {
            self.core.node.sentinel.record(arguments.get(2));
        }
        let view = self.core.connection.view(&self.core.node, spec);
        let asked = (&view, Some(self.core.connection.endpoint));
        let ran = self.core.node.run_command(&mut self.core.connection.state, asked, spec, arguments);
        self.core.statistics.set_client(&self.core.connection.state.name, self.core.connection.database());
        self.core.closing |= ran.close;
        ran.action.into_iter().for_each(|action| control::perform(&self.core, action));
        self.input.set_limits(self.core.connection.limits());
        let reply = self.other_clients.complete(&self.core, spec, arguments, ran.reply);
        discovery::adapt_reply(&self.core, spec, reply)
    }

    /// Runs the command that waited for the replies before it, if those are written. Returns whether there was one.
    pub(super) fn run_deferred(&mut self) -> bool {
        self.core.pipeline.batch.is_deferred_due() && self.release_exec_tail()
    }
}

/// Answers `COMMAND` or a slot map request from the reply cache. Just after a head has failed, the slot map is delayed, because
/// clients ask at that very moment and would be sent to the failed node again.
fn on_cached(
    core: &mut Core,
    reply_cache: &RefCell<ReplyCache>,
    spec: &'static Spec,
    arguments: &[Bytes],
    context: &mut Context,
) {
    let protocol = core.connection.protocol();
    let is_map = spec.name.starts_with("cluster|");
    if is_map && let Some(hold) = SlotMapDelay::of(&core.node) {
        let place = core.pipeline.batch.add_pending(protocol);
        let session = context.address();
        let node = core.node.clone();
        let arguments = arguments.to_vec();
        let mut connection = core.connection.clone();
        actix_rt::spawn(async move {
            hold.wait(&node).await;
            connection.refresh(&node);
            let view = connection.view(&node, spec);
            let reply = connection_commands::run(&mut connection.state, &view, spec, &arguments).reply;
            deliver(&session, Later { place, reply });
        });
        return;
    }
    let Core { connection, node, .. } = core;
    let key = (spec.name, connection.endpoint, protocol);
    let published = connection.published.clone();
    let bytes = reply_cache.borrow_mut().reply(key, published.as_ref(), || {
        let view = connection.view(node, spec);
        let ran = connection_commands::run(&mut connection.state, &view, spec, arguments);
        resp::encode_flat(&ran.reply, protocol)
    });
    core.pipeline.batch.encoded(bytes, 0);
}

/// Runs a `MESH` command. Queries are answered locally, and changes wait for the commander.
fn on_mesh(core: &mut Core, login: &Login, arguments: &[Bytes], context: &mut Context) {
    let protocol = core.connection.protocol();
    match admin::mesh(&core.node, &login.user(), arguments) {
        admin::Answer::Now(reply) => core.reply(reply),
        admin::Answer::Later(answer) => {
            let place = core.pipeline.batch.add_pending(protocol);
            let session = context.address();
            actix_rt::spawn(async move {
                let reply: Reply = answer.await;
                deliver(&session, Later { place, reply });
            });
        }
    }
}
