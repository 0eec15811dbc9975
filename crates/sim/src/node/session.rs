//! A client's connection to a simulated node. It drives the production pipeline as the session actor does, for commands that have all
//! arrived in one read. The connection ends with their replies.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use keyval_dictionary::Dictionary;
use keyval_dispatch::transaction::{Routing, Step, Transaction};
use keyval_dispatch::view::{ConnectionState, PortKind, View};
use keyval_dispatch::{self as commands, Layout, Plan, Planner, Planning, Reach, Route, Runs, Spec, Work};
use keyval_engine::commands::cross_range::Confinement;
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::request::RangeRequest;
use keyval_pipeline::{Context, Host, Observed, Ordering, Pipeline, Shards, Summary, Turn, WorkerState};
use keyval_resp::{self as resp, Limits, Parser, Protocol};
use keyval_store::direct::{ClientOptions, DirectTransaction};
use keyval_store::store::Store;
use keyval_types::{Address, Database, Instant, RangeId};

/// The reply to a blocking command that has not popped directly. Its client then drives the command's state machine.
pub(crate) const MUST_BLOCK: &str = "BLOCK the command has taken nothing";

/// The commands that a client sends at once on a new connection.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    /// Identifies the connection, also in the replies.
    pub id: u64,
    pub commands: Vec<Vec<Bytes>>,
    pub port: PortKind,
    pub ordering: Ordering,
    pub database: Database,
}

/// What a session needs of its node to dispatch a parsed command.
pub(super) struct Dispatch {
    pub view: View,
    pub layout: Layout,
    /// The dictionary by which commands are planned.
    pub dictionary: Option<Arc<Dictionary>>,
    pub confinement: Arc<Confinement>,
}

impl Dispatch {
    fn planning(&self) -> Planning<'_> {
        Planning { planner: self.planner(), reach: Reach::Mesh, runs: Runs::of(self.dictionary.as_deref()) }
    }

    fn planner(&self) -> Planner<'_> {
        Planner::new(self.layout, self.dictionary.as_deref())
    }

    /// Whether a script is expected to stay within its range.
    fn is_confined(&self, script: Args<'_>, locator: Locator<'_>) -> bool {
        if self.view.door == PortKind::Cluster {
            return keyval_dispatch::scripting::is_confined_on_cluster_port(script);
        }
        locator.is_packed() || self.confinement.is_confined(script, locator)
    }
}

/// A command that has run directly on a store, for the checkers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ran {
    pub range: RangeId,
    pub writes: bool,
    /// Present if the reply waits for replication: its position among the store's outcomes.
    pub place: Option<u32>,
}

#[derive(Debug)]
pub(super) struct Session {
    pub pipeline: Pipeline,
    pub client: ClientOptions,
    /// When a stale command is planned again.
    pub replan_at: Option<Instant>,
    /// Whether the connection's last command was a direct pop that has been lost.
    pub must_block: bool,
    state: ConnectionState,
    transaction: Transaction,
    parser: Parser,
    input: BytesMut,
    output: BytesMut,
    /// How many replies have been taken.
    answered: u32,
}

impl Session {
    pub fn new(Connection { id, commands, port, ordering, database }: Connection) -> Self {
        let mut input = BytesMut::new();
        for arguments in commands {
            resp::encode(&Reply::Array(arguments.into_iter().map(Reply::Bulk).collect()), Protocol::Resp2, &mut input);
        }
        let is_on_client_port = port == PortKind::Plain;
        let client =
            ClientOptions { protocol: Protocol::Resp3, replica_reads: is_on_client_port, database, is_on_client_port };
        let (pipeline, state) = (Pipeline::new(ordering), ConnectionState::new(id, false));
        let (transaction, parser) = (Transaction::default(), Parser::new(Limits::CLIENT));
        Self {
            pipeline,
            client,
            replan_at: None,
            must_block: false,
            state,
            transaction,
            parser,
            input,
            output: BytesMut::new(),
            answered: 0,
        }
    }

    /// Whether commands are left that have not started.
    pub fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// Starts as many commands as the pipeline takes. Returns those that have run directly.
    pub fn start(
        &mut self,
        turn: &mut Turn,
        (store, worker): (&mut Store, &mut WorkerState),
        node: &Dispatch,
    ) -> Vec<Ran> {
        let mut host = Observer { node, ran: Vec::new() };
        loop {
            if !self.transaction.is_open() && self.has_input() {
                let context =
                    &mut Context { store, worker, client: self.client, output: &mut self.output, host: &mut host };
                let consumed = self.pipeline.start(&self.input, turn, context);
                self.input.advance(consumed);
            }
            if !self.has_input() || !self.pipeline.has_room_for_request(&self.output) || self.pipeline.batch.is_sealed()
            {
                return host.ran;
            }
            let arguments = self.parser.next(&mut self.input).ok().flatten().expect("a client sends whole commands");
            turn.commands += 1;
            self.dispatch(arguments, node);
        }
    }

    pub fn replan(&mut self, node: &Dispatch, worker: &WorkerState) {
        self.pipeline.replan(node.planning(), node.view.now.instant, worker);
    }

    /// The replies that are known by now, each with the position of its command.
    pub fn take_replies(&mut self) -> Vec<(u32, Reply)> {
        let batch = &mut self.pipeline.batch;
        batch.on_input_buffered();
        batch.write(&mut self.output, usize::MAX, |_| {});
        if let Some((continuation, reply)) = batch.take_intercepted() {
            let reply =
                self.transaction.resume(continuation, reply, |_, _| unsupported("connection commands in MULTI"));
            batch.finish_intercepted(self.client.protocol, reply);
            batch.write(&mut self.output, usize::MAX, |_| {});
        }
        if self.pipeline.is_done() && std::mem::take(&mut self.must_block) {
            self.reply(Reply::error(MUST_BLOCK));
        }
        let mut replies = Vec::new();
        while let Some(reply) = resp::decode(&mut self.output).expect("a node writes valid replies") {
            replies.push((self.answered, reply));
            self.answered += 1;
        }
        replies
    }

    /// The requests that end watches, or fetch keys that could not be watched.
    pub fn take_releases(&mut self) -> Vec<RangeRequest> {
        self.transaction.take_releases()
    }

    fn reply(&mut self, reply: Reply) {
        self.pipeline.batch.reply(reply, self.client.protocol, &mut self.output, |_| {});
    }

    fn dispatch(&mut self, arguments: CommandArgsVec, node: &Dispatch) {
        let spec = match commands::admit(&self.state, &arguments) {
            Ok(spec) => spec,
            Err(refusal) => {
                let reply = self.transaction.refuse(&arguments, refusal);
                return self.reply(reply);
            }
        };
        if self.transaction.queues(spec) || matches!(spec.work, Work::Transaction(_)) {
            return self.on_transaction(spec, arguments, node);
        }
        if Call::new(Args(&arg_list(&arguments))).is_some_and(Call::may_block) {
            return self.reply(Reply::error(MUST_BLOCK));
        }
        let (planner, protocol, seed) = (node.planner(), self.client.protocol, node.view.now.instant.0);
        if planner.may_become_stale(spec) {
            let added = self.pipeline.batch.add_whole(protocol, (spec, arguments), node.planning(), seed);
            return added.unwrap_or_else(|reply| self.reply(reply));
        }
        match self.for_several_ranges(spec, &arguments, node) {
            Some(request) if request.spans_shard => return self.add_request(request, node),
            Some(request) if spec.name == "mget" && self.client.is_on_client_port => {
                return self.pipeline.batch.add_to_series(protocol, request);
            }
            _ => {}
        }
        match planner.plan_command(spec, arguments.clone(), Reach::Mesh) {
            Ok(Plan::One(request)) => self.add_request(request, node),
            Ok(Plan::Many(requests, merge)) => self.pipeline.batch.add_multi_range(protocol, requests, merge),
            Ok(Plan::Connection) => {
                let ran = commands::connection::run(&mut self.state, &node.view, spec, &arguments);
                self.reply(ran.reply);
            }
            Ok(Plan::Mesh) => self.reply(unsupported("operator commands")),
            Ok(Plan::Walk(walk)) => self.pipeline.batch.walk(protocol, walk, seed),
            Err(reply) => self.reply(reply),
        }
    }

    fn on_transaction(&mut self, spec: &'static Spec, arguments: CommandArgsVec, node: &Dispatch) {
        let routing = Routing {
            layout: node.layout,
            dictionary: node.dictionary.as_deref(),
            is_from_client_port: self.client.is_on_client_port,
        };
        let (batch, protocol) = (&mut self.pipeline.batch, self.client.protocol);
        match self.transaction.step(spec, arguments, &routing) {
            Step::Reply(reply) => self.reply(reply),
            Step::Forward(request) => self.add_request(request, node),
            Step::AwaitAll(requests, continuation) => batch.intercept_all(protocol, requests, continuation),
            Step::Await(request, continuation) => {
                let request = self.address(request, node);
                self.pipeline.batch.intercept(protocol, request, continuation);
            }
            Step::Resume(reply, continuation) => {
                let reply =
                    self.transaction.resume(continuation, reply, |_, _| unsupported("connection commands in MULTI"));
                self.reply(reply);
            }
        }
    }

    /// The request for `MGET`, `MSET` or their like, if the keys are in several ranges.
    fn for_several_ranges(&self, spec: &Spec, arguments: &CommandArgsVec, node: &Dispatch) -> Option<RangeRequest> {
        let locator = node.planner().locator();
        let mut ranges = commands::keys(spec, arguments).map(|key| locator.range_of(key));
        let first = ranges.next().filter(|_| matches!(spec.work, Work::Data(Route::Split(_), _)))?;
        let spanning = || {
            RangeRequest::command(Address::Coordinator(self.client.database), arguments.clone().into(), spec.writes())
        };
        ranges.any(|range| range != first).then(|| self.address(spanning(), node))
    }

    fn address(&self, request: RangeRequest, node: &Dispatch) -> RangeRequest {
        let Some(dictionary) = node.dictionary.as_deref().filter(|_| self.client.is_on_client_port) else {
            return request;
        };
        let shards = Shards { dictionary, database: self.client.database, confinement: &node.confinement };
        shards.address(request, self.pipeline.batch.open_shard())
    }

    fn add_request(&mut self, request: RangeRequest, node: &Dispatch) {
        let request = self.address(request, node);
        let locator = node.planner().locator();
        let is_confined = |script: &RangeRequest| node.is_confined(Args(&arg_list(&script.words)), locator);
        self.pipeline.batch.add_request(self.client.protocol, request, (self.client.database, locator), is_confined);
    }
}

fn unsupported(what: &str) -> Reply {
    Reply::error(format!("ERR the simulator does not run {what}"))
}

/// Allows every command, and lists those that run directly.
struct Observer<'a> {
    node: &'a Dispatch,
    ran: Vec<Ran>,
}

impl Host for Observer<'_> {
    type Group<'a> = ();
    type Command = ();

    fn allows(&self, _: Call<'_>) -> bool {
        true
    }

    fn allows_transactions(&self) -> bool {
        true
    }

    fn answers_for(&self, _: RangeId, _: bool, _: &Dictionary) -> bool {
        true
    }

    fn keeps_message_order(&self, _: Call<'_>, _: RangeId, _: &Dictionary) -> bool {
        true
    }

    fn knows_script(&self, call: Call<'_>, locator: Locator<'_>, _: &Dictionary) -> bool {
        self.node.is_confined(call.args, locator)
    }

    fn begin_group<'a>(&mut self) -> Self::Group<'a> {}

    fn before(&mut self, _: Call<'_>, (): &mut ()) {}

    fn replied<'a>(&mut self, ((), call, _): Observed<'a, ()>, _: Summary, (): &mut Self::Group<'a>) {
        self.ran.push(Ran { range: call.range(), writes: call.call.command.writes(), place: None });
    }

    fn waits(&mut self, ((), call, _): Observed<'_, ()>, place: u32, (): &mut ()) {
        self.ran.push(Ran { range: call.range(), writes: true, place: Some(place) });
    }

    fn end_group(&mut self, (): &mut ()) {}

    fn transaction(&mut self, ran: DirectTransaction<'_>, place: u32, reply: Option<&Reply>, (): &mut ()) {
        self.ran.push(Ran { range: ran.exec.range(), writes: true, place: reply.is_none().then_some(place) });
    }

    fn on_error(&self, _: &str) {}
}
