//! Dispatches a parsed command: the session answers it from the connection's state, or turns it into requests for ranges.

use actix::AsyncContext;
use bytes::Bytes;
use keyval_commands::connection::{self as connection_commands, Need};
use keyval_commands::server::runs_alone;
use keyval_commands::{Spec, Work, acl, admit, is_search, sentinel};
use keyval_engine::commands::scripting::time_reply;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_resp as resp;

use super::actor::Context;
use super::reply_cache::is_cached;
use super::{Later, Session};
use crate::actors::client::admin;
use crate::actors::client::slot_map_delay::SlotMapDelay;
use crate::actors::runtime::mailbox::deliver;

impl Session {
    /// Answers a command, or adds its requests to the batch.
    pub(super) fn dispatch(&mut self, arguments: CommandArgsVec, context: &mut Context) {
        self.follow_users(context);
        match admit(&self.connection.state, &arguments) {
            Ok(spec) => {
                self.begin_command(spec, &arguments);
                self.dispatch_admitted(spec, arguments, context);
                self.after_dispatch();
            }
            Err(reply) => self.on_not_admitted(arguments, reply, context),
        }
    }

    fn dispatch_admitted(&mut self, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context) {
        self.connection.command = spec.name;
        self.connection.follow_handshake(spec, &arguments[0]);
        let Some(arguments) = self.authorize(spec, arguments, context) else { return };
        let Some(arguments) = self.ask_for_other_clients(spec, arguments, context) else { return };
        if self.needs_census(spec, &arguments) {
            return self.take_census(arguments, context);
        }
        // Check that the mesh's feature level allows the command. The head checks this too, but one that runs an older release
        // would only report an unknown command.
        if let (Work::Data(_, command), Some(published)) = (spec.work, &self.connection.published)
            && let Err(refusal) = published.dictionary.check_command(command)
        {
            return self.refuse(&arguments, refusal);
        }
        let Some(arguments) = self.drop_flushed_indexes(spec, arguments, context) else { return };
        self.note_if_notable(spec, &arguments);
        let Some(arguments) = self.order_messages(spec, arguments, context) else { return };
        let arguments = match spec.work {
            Work::Data(_, command) if command.work.is_compound => self.prepare_script(command, arguments, context),
            _ => Some(arguments),
        };
        let Some(arguments) = arguments else { return };
        self.track_reads(spec, &arguments);
        if spec.name == "exec" {
            self.authorize_transaction();
        }
        if let Work::Data(_, command) = spec.work
            && let Some(timeout) = self.blocking_timeout(command, &arguments)
            && !self.transaction.queues(spec)
        {
            if self.has_departed() {
                self.closing = true;
                return self.reply(Reply::error("UNBLOCKED the client has closed the connection"));
            }
            return self.on_blocking(spec, arguments, timeout, context);
        }
        match spec.work {
            _ if self.transaction.queues(spec) => self.on_transaction(spec, arguments),
            Work::Transaction(_) => self.on_transaction(spec, arguments),
            Work::Data(..) | Work::Head(_) | Work::Walk(_) => self.on_data(spec, arguments),
            Work::Connection(_) if is_search(spec) => self.on_search(spec, arguments, context),
            Work::Connection(_) if acl::login_name(spec, &arguments).is_some() => {
                self.on_login(spec, arguments, context)
            }
            Work::Connection(_) if acl::runs_alone(spec) => self.on_acl(spec, arguments, context),
            Work::Mesh if admin::asks_to_write(&arguments) => {
                self.admit_mirror();
                self.reply(Reply::ok());
            }
            Work::Mesh => self.on_mesh(&arguments, context),
            Work::PubSub(command) => self.on_pubsub(command, arguments, context),
            Work::Scripting(handler) => self.on_scripting(handler, arguments, context),
            Work::Connection(_) if runs_alone(spec) => self.run_alone(spec, arguments, context),
            Work::Connection(_)
                if connection_commands::awaits_earlier_commands(spec) && !self.pipeline.batch.is_done() =>
            {
                self.pipeline.batch.defer(self.connection.protocol(), spec, arguments);
            }
            Work::Connection(_) | Work::Subcommands => self.on_connection(spec, &arguments, context),
        }
    }

    /// Refuses a command, unless it only lacks a login and `sentinel.open_discovery` allows it.
    #[cold]
    fn on_not_admitted(&mut self, mut arguments: CommandArgsVec, refusal: Reply, context: &mut Context) {
        let is_open = self.node.settings.sentinel.open_discovery && !self.connection.is_authenticated();
        if is_open {
            sentinel::narrow_subscription(&self.connection.state, &mut arguments);
        }
        let spec = is_open.then(|| sentinel::admit_unauthenticated(&self.connection.state, &arguments)).flatten();
        let Some(spec) = spec else {
            self.statistics.count_rejection(&arguments);
            return self.refuse(&arguments, refusal);
        };
        self.begin_command(spec, &arguments);
        self.connection.command = spec.name;
        match spec.work {
            Work::PubSub(command) => self.on_pubsub(command, arguments, context),
            _ => self.on_connection(spec, &arguments, context),
        }
        self.after_dispatch();
    }

    fn on_connection(&mut self, spec: &'static Spec, arguments: &[Bytes], context: &mut Context) {
        if is_cached(spec.name, arguments.len()) && self.discovery_override(spec).is_none() {
            return self.on_cached(spec, arguments, context);
        }
        if spec.name == "reset" {
            self.reset_transaction();
            self.stop_listening();
        }
        let reply = self.run_locally(spec, arguments);
        if spec.name == "reset" {
            self.switch_user();
        }
        if sentinel::lists_replicas(spec) {
            return self.reply_with_replicas(reply, context);
        }
        self.reply(reply);
    }

    /// Runs a connection command, and returns its reply.
    pub(super) fn run_locally(&mut self, spec: &'static Spec, arguments: &[Bytes]) -> Reply {
        // A `View` has only milliseconds, so its time could precede the one that an earlier script has seen.
        if spec.name == "time" {
            return time_reply(self.node.environment.wall_us());
        }
        if let Work::PubSub(command) = spec.work
            && let Some(reply) = self.query_pubsub(command, arguments)
        {
            return reply;
        }
        if let Some(reply) = self.discovery_override(spec) {
            return reply;
        }
        match connection_commands::need(spec) {
            Some(Need::Facts | Need::Statistics) => self.worker.count_now(),
            Some(Need::Client | Need::Clients) => {
                self.connection.record_activity(&self.client, self.node.now().wall_ms)
            }
            _ => {}
        }
        if sentinel::counts_as_use(&self.connection.state, spec) {
            self.node.sentinel.record(arguments.get(2));
        }
        let view = self.connection.view(&self.node, spec);
        let ran = self.node.clients.run(&mut self.connection.state, &view, spec, arguments);
        self.statistics.set_client(&self.connection.state.name, self.connection.database());
        self.closing |= ran.close;
        ran.action.into_iter().for_each(|action| self.perform(action));
        self.parser.set_limits(self.connection.limits());
        let reply = self.add_other_clients(spec, arguments, ran.reply);
        self.adapt_reply(spec, reply)
    }

    /// Runs the command that waited for the replies before it, if those are written. Returns whether there was one.
    pub(super) fn run_deferred(&mut self) -> bool {
        let Some((place, spec, arguments)) = self.pipeline.batch.take_deferred() else { return false };
        if spec.name == "exec" {
            return self.release_exec_tail();
        }
        self.connection.refresh(&self.node);
        let view = self.connection.view(&self.node, spec);
        let ran = connection_commands::run(&mut self.connection.state, &view, spec, &arguments);
        self.pipeline.batch.answer_later(place, ran.reply);
        true
    }

    /// Answers `COMMAND` or a slot map request from the reply cache. Just after a head has failed, the slot map is delayed, because
    /// clients ask at that very moment and would be sent to the failed node again.
    fn on_cached(&mut self, spec: &'static Spec, arguments: &[Bytes], context: &mut Context) {
        let protocol = self.connection.protocol();
        let is_map = spec.name.starts_with("cluster|");
        if is_map && let Some(hold) = SlotMapDelay::of(&self.node) {
            let place = self.pipeline.batch.add_pending(protocol);
            let (session, node, arguments) = (context.address(), self.node.clone(), arguments.to_vec());
            let mut connection = self.connection.clone();
            actix_rt::spawn(async move {
                hold.wait(&node).await;
                connection.refresh(&node);
                let view = connection.view(&node, spec);
                let reply = connection_commands::run(&mut connection.state, &view, spec, &arguments).reply;
                deliver(&session, Later { place, reply });
            });
            return;
        }
        let Self { connection, node, reply_cache, .. } = self;
        let key = (spec.name, connection.port, connection.state.readonly, protocol);
        let published = connection.published.clone();
        let bytes = reply_cache.borrow_mut().reply(key, published.as_ref(), || {
            let view = connection.view(node, spec);
            let ran = connection_commands::run(&mut connection.state, &view, spec, arguments);
            resp::encode_flat(&ran.reply, protocol)
        });
        self.pipeline.batch.encoded(bytes, 0);
    }

    /// Runs a `MESH` command. Queries are answered locally, and changes wait for the commander.
    fn on_mesh(&mut self, arguments: &[Bytes], context: &mut Context) {
        let protocol = self.connection.protocol();
        match admin::mesh(&self.node, &self.login.user(), arguments) {
            admin::Answer::Now(reply) => self.reply(reply),
            admin::Answer::Later(answer) => {
                let place = self.pipeline.batch.add_pending(protocol);
                let session = context.address();
                actix_rt::spawn(async move {
                    let reply: Reply = answer.await;
                    deliver(&session, Later { place, reply });
                });
            }
        }
    }
}
