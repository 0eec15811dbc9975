//! Dispatches a parsed command: the session answers it from the connection's state, or turns it into requests for ranges.

use std::sync::Arc;

use actix::{AsyncContext, Context};
use bytes::Bytes;
use keyval_commands::acl;
use keyval_commands::connection::{self as connection_commands, Need};
use keyval_commands::errors;
use keyval_commands::sentinel;
use keyval_commands::server::runs_alone;
use keyval_commands::view::{ConnectionState, Identity, NodeStats, PortKind, View, headed_ranges};
use keyval_commands::{Flags, KeyMap, Layout, Plan, Reach, Route, Spec, Work, admit, plan_in};
use keyval_engine::commands::cross_range::{may_be_oversized, may_escape};
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_engine::resp::{self, Limits, Protocol};
use keyval_machines::election::Published;
use keyval_messages::client::{CommandArgsVec, Reply, Request};
use keyval_settings::Settings;
use keyval_types::{Database, NodeId, RangeId, Version};

use super::reply_cache::is_cached;
use super::{Later, Session};
use crate::actors::client::admin;
use crate::actors::client::slot_map_delay::SlotMapDelay;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;
use crate::actors::state::clients::Client;
use crate::actors::state::info;
use crate::actors::state::node::Node;
use crate::actors::state::sentinel::discovery_state;

/// The state of a connection that commands depend on.
#[derive(Clone)]
pub struct Connection {
    pub(super) state: ConnectionState,
    port: PortKind,
    /// The mesh's state when this batch began.
    pub(super) published: Option<Arc<Published>>,
    /// A dictionary version and the ranges that this node headed in it. On the cluster port, commands without keys cover only those.
    headed: (Version, Vec<RangeId>),
    /// One more than the highest range id that this connection's commands have needed for a pinned database, that is, a database that
    /// lives in one range. It lets `FLUSHALL` cover ranges that are still being created, and so are not in the dictionary yet.
    ranges_in_use: u16,
    /// The name of the last command, for `CLIENT LIST`. Empty before the first.
    pub(super) command: &'static str,
}

impl Connection {
    /// A new connection, which has not authenticated.
    pub fn new(client: &Client) -> Self {
        let state = ConnectionState::new(client.id, true);
        Self {
            state,
            port: client.port,
            published: None,
            headed: (Version(0), Vec::new()),
            ranges_in_use: 0,
            command: "",
        }
    }

    /// Updates the connection's snapshot of the mesh's state.
    pub fn refresh(&mut self, node: &Node) {
        self.published = node.observed();
    }

    /// Updates what `CLIENT LIST` shows.
    pub fn record_activity(&self, client: &Client, wall_ms: u64) {
        client.record_activity(wall_ms, &self.state, self.command);
    }

    /// The RESP version in which replies are encoded.
    pub fn protocol(&self) -> Protocol {
        self.state.protocol
    }

    /// The size limits on the client's commands, which are tighter before it has authenticated.
    pub fn limits(&self) -> Limits {
        if self.state.authenticated { Limits::CLIENT } else { Limits::UNAUTHENTICATED }
    }

    /// Whether the client has authenticated, or need not.
    pub fn is_authenticated(&self) -> bool {
        self.state.authenticated
    }

    /// Whether commands for other nodes are forwarded, rather than answered with `MOVED`.
    pub fn forwards(&self) -> bool {
        self.port == PortKind::Plain
    }

    /// Whether a replica other than the head may serve this client's reads. A cluster client must opt in with `READONLY`, because it
    /// learns of a new head only from `MOVED`.
    pub fn accepts_replica_reads(&self) -> bool {
        // A client with `CLIENT TRACKING` reads from the head. A write that began before the key was tracked sends no invalidation,
        // and another replica may not have that write yet.
        (self.forwards() || self.state.readonly) && self.state.tracking.is_none()
    }

    pub(super) fn view(&self, node: &Node, spec: &Spec) -> View {
        let need = connection_commands::need(spec);
        View {
            me: if need == Some(Need::Settings) { Arc::new(self.identity(node)) } else { node.identity.clone() },
            published: if sentinel::is_discovery(spec) { discovery_state(node) } else { self.published.clone() },
            door: self.port,
            now: node.now(),
            clients: match need {
                Some(Need::Clients) => node.clients.list(..),
                Some(Need::Client) => node.clients.list(self.state.id..=self.state.id),
                _ => Vec::new(),
            },
            facts: need.filter(|need| !matches!(need, Need::Clients | Need::Client)).map(|need| self.facts(node, need)),
        }
    }

    fn facts(&self, node: &Node, need: Need) -> Arc<NodeStats> {
        let mut facts = info::facts_since_reset(node, need);
        if let (Need::Statistics, Some(published)) = (need, &self.published) {
            lock(&node.activity.key_counts).apply(&mut facts, published, self.only_head(node));
        }
        Arc::new(facts)
    }

    /// This node's id on the cluster port, where commands without keys cover only the ranges that it heads. `None` on the client port.
    pub(super) fn only_head(&self, node: &Node) -> Option<NodeId> {
        (!self.forwards()).then_some(node.me.id)
    }

    /// The node's identity, with the mesh-wide settings in place of its own.
    fn identity(&self, node: &Node) -> Identity {
        let mut identity = (*node.identity).clone();
        identity
            .settings
            .extend(node.effective_settings().entries().into_iter().map(|(key, value)| (key.into(), value)));
        identity.settings.extend(node.script_limits().parameters().map(|(name, value)| (name.into(), value)));
        if let Some(published) = &self.published {
            let of_mesh = Settings::mesh_entries(&published.dictionary.settings).into_iter();
            identity.settings.extend(of_mesh.map(|(key, value)| (key.to_owned(), value)));
        }
        identity
    }

    pub(super) fn layout(&self, node: &Node) -> Layout {
        let layout = match &self.published {
            Some(published) => Layout::of(&published.dictionary, self.database()),
            None => {
                Layout::assumed(node.settings.mesh.ranges.into(), node.settings.databases.pin_zero, self.database())
            }
        };
        Layout { total: layout.total.max(self.ranges_in_use.into()), ..layout }
    }

    /// Records that this connection uses the ranges in `map`, so that its `FLUSHALL` covers them even while they are being created.
    pub(super) fn note_use_of(&mut self, map: KeyMap) {
        if map.is_pinned() && self.published.is_some() {
            self.ranges_in_use = self.ranges_in_use.max(map.ids().end);
        }
    }

    /// The database that the client chose with `SELECT`.
    #[inline]
    pub(super) fn database(&self) -> Database {
        self.state.database
    }

    /// Updates the list of ranges that this node heads, if the dictionary has changed.
    fn count_headed(&mut self, node: &Node) {
        let Some(published) = &self.published else { return };
        let version = published.dictionary.version;
        if self.headed.0 != version {
            self.headed = (version, headed_ranges(published, node.me.id));
        }
    }
}

impl Session {
    /// Answers a command, or adds its requests to the batch.
    pub(super) fn dispatch(&mut self, arguments: CommandArgsVec, context: &mut Context<Self>) {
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

    fn dispatch_admitted(&mut self, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context<Self>) {
        self.connection.command = spec.name;
        let Some(arguments) = self.authorize(spec, arguments, context) else { return };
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
        let arguments = match spec.work {
            Work::Data(_, command) if command.work.is_compound => self.prepare_script(command, arguments, context),
            _ => Some(arguments),
        };
        let Some(arguments) = arguments else { return };
        if spec.name == "exec" {
            self.authorize_transaction();
        }
        self.track_reads(spec, &arguments);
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
            Work::Data(route, _) | Work::Head(route) => {
                let may_lack_keys = spec.flags.has(Flags::NO_MANDATORY_KEYS);
                self.on_data(spec, may_lack_keys || matches!(route, Route::Every(_) | Route::Scan), arguments);
            }
            Work::Walk(_) => self.on_data(spec, true, arguments),
            Work::Connection(_) if acl::login_name(spec, &arguments).is_some() => {
                self.on_login(spec, arguments, context)
            }
            Work::Connection(_) if acl::runs_alone(spec) => self.on_acl(spec, arguments, context),
            Work::Mesh => self.on_mesh(&arguments, context),
            Work::PubSub(command) => self.on_pubsub(spec, command, arguments, context),
            Work::Scripting(handler) => self.on_scripting(spec, handler, arguments, context),
            Work::Connection(_) if runs_alone(spec) => self.run_alone(spec, arguments, context),
            Work::Connection(_) if connection_commands::awaits_earlier_commands(spec) && !self.batch.is_done() => {
                self.batch.defer(self.connection.protocol(), spec, arguments);
            }
            Work::Connection(_) | Work::Subcommands => self.on_connection(spec, &arguments, context),
        }
    }

    /// Refuses a command, unless it only lacks a login and `sentinel.open_discovery` allows it.
    #[cold]
    fn on_not_admitted(&mut self, arguments: CommandArgsVec, refusal: Reply, context: &mut Context<Self>) {
        let is_open = self.node.settings.sentinel.open_discovery && !self.connection.is_authenticated();
        let spec = is_open.then(|| sentinel::admit_unauthenticated(&self.connection.state, &arguments)).flatten();
        let Some(spec) = spec else {
            self.count_rejection(&arguments);
            return self.refuse(&arguments, refusal);
        };
        self.begin_command(spec, &arguments);
        self.connection.command = spec.name;
        match spec.work {
            Work::PubSub(command) => self.on_pubsub(spec, command, arguments, context),
            _ => self.on_connection(spec, &arguments, context),
        }
        self.after_dispatch();
    }

    fn on_connection(&mut self, spec: &'static Spec, arguments: &[Bytes], context: &mut Context<Self>) {
        if is_cached(spec.name, arguments.len()) {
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
        self.reply(reply);
    }

    /// Runs a connection command, and returns its reply.
    pub(super) fn run_locally(&mut self, spec: &'static Spec, arguments: &[Bytes]) -> Reply {
        if let Work::PubSub(command) = spec.work
            && let Some(reply) = self.query_pubsub(command, arguments)
        {
            return reply;
        }
        if matches!(connection_commands::need(spec), Some(Need::Facts | Need::Statistics)) {
            self.worker.count_now();
        }
        if sentinel::is_discovery(spec) {
            self.node.sentinel.record(arguments.get(2));
        }
        let view = self.connection.view(&self.node, spec);
        let ran = connection_commands::run(&mut self.connection.state, &view, spec, arguments);
        self.closing |= ran.close;
        ran.action.into_iter().for_each(|action| self.perform(action));
        self.parser.set_limits(self.connection.limits());
        ran.reply
    }

    /// Runs the command that waited for the replies before it, if those are written. Returns whether there was one.
    pub(super) fn run_deferred(&mut self) -> bool {
        let Some((place, spec, arguments)) = self.batch.take_deferred() else { return false };
        self.connection.refresh(&self.node);
        let view = self.connection.view(&self.node, spec);
        let ran = connection_commands::run(&mut self.connection.state, &view, spec, &arguments);
        self.batch.answer_later(place, ran.reply);
        true
    }

    /// Answers `COMMAND` or a slot map request from the reply cache. Just after a head has failed, the slot map is delayed, because
    /// clients ask at that very moment and would be sent to the failed node again.
    fn on_cached(&mut self, spec: &'static Spec, arguments: &[Bytes], context: &mut Context<Self>) {
        let protocol = self.connection.protocol();
        let is_map = spec.name.starts_with("cluster|");
        if is_map && let Some(hold) = SlotMapDelay::of(&self.node) {
            let place = self.batch.add_pending(protocol);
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
        self.batch.encoded(bytes, 0);
    }

    fn on_data(&mut self, spec: &'static Spec, covers_all_ranges: bool, mut arguments: CommandArgsVec) {
        self.mark_script(spec, &mut arguments);
        let layout = self.connection.layout(&self.node);
        self.connection.note_use_of(layout.map);
        if self.is_for_series(spec, &arguments, layout) {
            return self.add_to_series(spec, arguments, layout);
        }
        if self.connection.port == PortKind::Cluster && covers_all_ranges {
            if self.connection.published.is_none() {
                return self.reply(errors::joining());
            }
            self.connection.count_headed(&self.node);
        }
        let reach = match self.connection.port {
            PortKind::Plain => Reach::Mesh,
            PortKind::Cluster => Reach::Node(&self.connection.headed.1),
        };
        let protocol = self.connection.protocol();
        match plan_in(spec, arguments, layout, reach) {
            Ok(Plan::One(request)) => self.add_request(request),
            Ok(Plan::Many(requests, merge)) => self.batch.add_multi_range(protocol, requests, merge),
            Ok(Plan::Walk(walk)) => {
                let seed = self.node.now().instant.0 ^ (self.worker.waiting.next_ticket() << 32);
                self.batch.walk(protocol, walk, seed);
            }
            Ok(Plan::Connection | Plan::Mesh) => unreachable!("what concerns no range was seen to before"),
            Err(reply) => self.reply(reply),
        }
    }

    /// Adds a single-request command to the batch. If it may touch keys of any range, later commands wait until it has finished.
    pub(super) fn add_request(&mut self, request: Request) {
        let is_barrier = request.range.spanned_database().is_some()
            || may_be_oversized(&request.words)
            || may_escape(&request.words) && !self.is_confined(Args(&arg_list(&request.words)));
        self.batch.add_single_range(self.connection.protocol(), request);
        if is_barrier {
            self.batch.seal();
        }
    }

    /// Whether a script is expected to use only the keys of its range. Its earlier runs show that only if the client keeps keys together,
    /// in a pinned database or by a hash tag. Otherwise they may have stayed in their range by chance.
    pub(super) fn is_confined(&self, script: Args<'_>) -> bool {
        let has_tag = || Call::new(script).and_then(Call::first_key).is_some_and(|key| key.contains(&b'{'));
        !self.connection.forwards()
            || self.node.scripts.confinement.is_confined(script)
                && (has_tag() || self.connection.layout(&self.node).map.is_pinned())
    }

    /// Runs a `MESH` command. Queries are answered locally, and changes wait for the commander.
    fn on_mesh(&mut self, arguments: &[Bytes], context: &mut Context<Self>) {
        let protocol = self.connection.protocol();
        match admin::mesh(&self.node, arguments) {
            admin::Answer::Now(reply) => self.reply(reply),
            admin::Answer::Later(answer) => {
                let place = self.batch.add_pending(protocol);
                let session = context.address();
                actix_rt::spawn(async move {
                    let reply: Reply = answer.await;
                    deliver(&session, Later { place, reply });
                });
            }
        }
    }
}
