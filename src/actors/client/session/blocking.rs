//! Drives the connection's [`BlockingCommand`]. The session is suspended meanwhile, and reads only to notice that the client has gone.

use std::time::Duration;

use actix::{Addr, AsyncContext, Message, SpawnHandle};
use keyval_dispatch::blocking::{BlockingCommand, Config, Effect, Input, Interruption, WaiterId};
use keyval_dispatch::precedence;
use keyval_dispatch::{Flags, Plan, Spec, errors, keys};
use keyval_engine::commands::{Args, Call, DataCommand, arg_list};
use keyval_messages::client::{CommandArgs, CommandArgsVec, Reply};
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Response;
use keyval_store::{Machine, router};
use keyval_types::{FeatureLevel, Instant};
use tokio::sync::oneshot;

use super::Core;
use super::Session;
use super::actor::{Context, Handles};
use super::pubsub::Listening;
use super::scripting::Suspension;
use crate::actors::client::router::{Router, SubmitBlocking};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::client_waits::{Wait, key_hash};

/// A session's state for blocking commands.
#[derive(Default)]
pub(super) struct Blocking {
    command: Option<Box<BlockingCommand>>,
    timer: Option<(Instant, SpawnHandle)>,
    next_attempt: u64,
    /// What the latest command waits for, if it blocks.
    wait: Option<Wait>,
    /// The router of the running command, if the session has moved to another worker since that began.
    earlier_router: Option<Addr<Router>>,
    /// Ends the `WAIT` or `WAITAOF` that is blocked.
    replica_wait: Option<oneshot::Sender<Interruption>>,
}

impl Blocking {
    #[inline]
    pub fn is_running(&self) -> bool {
        self.command.is_some()
    }

    /// Whether the client is in a blocking command, a `WAIT` or a `WAITAOF`.
    #[inline]
    pub fn is_blocked(&self) -> bool {
        self.is_running() || self.replica_wait.is_some()
    }

    /// Marks the client as blocked in a `WAIT` or a `WAITAOF`.
    pub(super) fn begin_wait(&mut self, interrupt: oneshot::Sender<Interruption>, has_timeout: bool, core: &Core) {
        self.replica_wait = Some(interrupt);
        core.node
            .clients
            .set_wait(&core.client, Some(Wait::Keys { hashes: Vec::new(), has_timeout, needs_keys: false }));
    }

    /// Ends a `WAIT` or a `WAITAOF`, unless it has ended already.
    pub(super) fn end_wait(&mut self, interruption: Interruption, core: &Core) {
        if let Some(interrupt) = self.replica_wait.take() {
            let _ = interrupt.send(interruption);
            core.node.clients.set_wait(&core.client, None);
        }
    }

    /// Whether an attempt may have run, and its reply is still to come.
    pub fn is_in_doubt(&self) -> bool {
        self.command.as_ref().is_some_and(|command| command.is_in_doubt())
    }

    /// Lets the running command go on with this router after the session has moved. Its timer ends with the session's actor.
    pub fn prepare_move(&mut self, router: &Addr<Router>) {
        self.timer = None;
        if self.is_running() {
            self.earlier_router.get_or_insert_with(|| router.clone());
        }
    }

    /// Starts a blocking command, once the commands before it are answered.
    pub(super) fn start(
        &mut self,
        core: &mut Core,
        listening: &mut Listening,
        spec: &Spec,
        arguments: CommandArgsVec,
        timeout: Duration,
        context: &mut Context,
    ) {
        if !core.pipeline.batch.is_done() {
            core.suspension = Suspension::AfterBatch(Box::new(arguments));
            return;
        }
        if core.pipeline.batch.refuses(precedence(spec)) {
            return core.reply(errors::behind_refused());
        }
        let hashes = keys(spec, &arguments).map(|key| key_hash(core.connection.database(), key)).collect();
        self.wait = Some(Wait::Keys { hashes, has_timeout: !timeout.is_zero(), needs_keys: spec.name == "xreadgroup" });
        let layout = core.connection.layout(&core.node);
        core.connection.note_use_of(layout.map);
        let request = match core.connection.planner(&core.node).plan_command(spec, arguments, core.connection.reach()) {
            Ok(Plan::One(RangeRequest { to, words, write, .. })) => RangeRequest::command(to, words, write),
            Ok(plan) => unreachable!("a blocking command has one range: {plan:?}"),
            Err(reply) => return core.reply(reply),
        };
        let incarnation = core.node.me.incarnation;
        let first_attempt = self.next_attempt;
        let id = WaiterId { incarnation, client: core.client.id, first_attempt };
        let level = core.node.published().map_or(FeatureLevel::OLDEST_LIVE, |it| it.dictionary.feature_level());
        let database = core.connection.database();
        let config = Config { id, request, database, level, timeout, park: core.node.settings.park() };
        self.command = Some(Box::new(BlockingCommand::new(config, core.node.now().instant)));
        core.suspension = Suspension::Waiting;
        self.step(core, listening, Input::Timer, context);
        self.interrupt_if_closing(core, listening, context);
    }

    /// If the connection is closing, ends its blocking command. There is no reply, unless a request in flight still returns a result.
    #[inline]
    pub(super) fn interrupt_if_closing(&mut self, core: &mut Core, listening: &mut Listening, context: &mut Context) {
        if core.closing {
            self.cancel(core, listening, context);
        }
    }

    /// Ends the blocking command and the connection, unless a request in flight still returns a result.
    pub(super) fn cancel(&mut self, core: &mut Core, listening: &mut Listening, context: &mut Context) {
        self.step(core, listening, Input::Interrupt(Interruption::Close), context);
    }

    /// The arguments of the blocking command that is running, if any.
    pub(super) fn arguments(&self) -> Option<CommandArgs> {
        self.command.as_ref().map(|command| command.arguments().clone())
    }

    /// Ends the blocking command with an error, unless a request in flight still returns a result.
    pub(super) fn deny(&mut self, core: &mut Core, listening: &mut Listening, error: Reply, context: &mut Context) {
        if let Some(command) = &mut self.command {
            command.set_error(error);
        }
        self.step(core, listening, Input::Interrupt(Interruption::Error), context);
    }

    /// Removes the blocking command from the head's queue of waiters, because the session has stopped.
    pub(super) fn abandon(&mut self, core: &mut Core, listening: &mut Listening) {
        self.end_wait(Interruption::Close, core);
        let Some(command) = self.command.take() else { return };
        core.node.clients.set_wait(&core.client, None);
        command.on_close().into_iter().for_each(|effect| self.perform(core, listening, command.id(), effect));
    }

    pub(super) fn on_answer(
        &mut self,
        core: &mut Core,
        listening: &mut Listening,
        id: WaiterId,
        reply: Response,
        context: &mut Context,
    ) {
        if self.command.as_ref().is_some_and(|command| command.id() == id) {
            self.step(core, listening, Input::Reply(reply), context);
        }
    }

    pub(super) fn on_unblock(
        &mut self,
        core: &mut Core,
        listening: &mut Listening,
        interruption: Interruption,
        context: &mut Context,
    ) {
        if self.command.as_ref().is_none_or(|command| command.is_blocked()) {
            self.step(core, listening, Input::Interrupt(interruption), context);
        }
    }

    fn step(&mut self, core: &mut Core, listening: &mut Listening, input: Input, context: &mut Context) {
        if let Input::Interrupt(interruption) = input {
            self.end_wait(interruption, core);
        }
        let Some(command) = &mut self.command else { return };
        let (id, was_blocked, mut effects) = (command.id(), command.is_blocked(), Vec::new());
        let attempt = command.next_attempt();
        command.step(core.node.now(), input, &mut effects);
        self.next_attempt = command.next_attempt();
        if command.is_blocked() != was_blocked {
            core.node.clients.set_wait(&core.client, self.wait.clone().filter(|_| !was_blocked));
            core.statistics.note_blocked(!was_blocked);
        }
        if self.next_attempt != attempt {
            listening.reads.track_attempt(core);
        }
        // Pushes are held during an attempt, and nothing else writes them if the client stays blocked.
        core.answered |= core.client.pushes.bytes() > 0 && !core.output.is_draining;
        effects.into_iter().for_each(|effect| self.perform(core, listening, id, effect));
        self.arm_timer(core, context);
    }

    fn perform(&mut self, core: &mut Core, listening: &mut Listening, id: WaiterId, effect: Effect) {
        let router = self.earlier_router.as_ref().unwrap_or(&core.router);
        // `deliver` ignores the mailbox capacity, but a client queues at most one request, plus the `Leave` of its previous command.
        match effect {
            Effect::Send(request) => {
                deliver(router, SubmitBlocking { request, reply_to: Some((core.client.clone(), id)) })
            }
            Effect::Notify(request) => deliver(router, SubmitBlocking { request, reply_to: None }),
            Effect::Withdraw => deliver(router, router::Input::Withdraw(core.client.id)),
            Effect::Finish(reply) => {
                self.earlier_router = None;
                (self.command, core.suspension, core.answered) = (None, Suspension::None, true);
                core.node.clients.set_wait(&core.client, None);
                core.closing |= reply.is_none();
                core.statistics.end_command(reply.as_ref());
                let is_mute = std::mem::take(&mut core.is_suspended_mute);
                match reply.filter(|_| !is_mute) {
                    Some(reply) if core.connection.state.tracking.is_some() => {
                        listening.reply_after_invalidations(core, reply)
                    }
                    Some(reply) => core.reply(reply),
                    None => {}
                }
            }
        }
    }

    pub(super) fn arm_timer(&mut self, core: &mut Core, context: &mut Context) {
        let deadline = self.command.as_ref().and_then(|command| command.deadline());
        if let Some((_, handle)) = self.timer.take_if(|(at, _)| Some(*at) != deadline) {
            context.cancel_future(handle);
        }
        if let (None, Some(at)) = (self.timer, deadline) {
            let delay = at.since(core.node.now().instant);
            self.timer = Some((at, context.run_later(delay, |_, context| deliver(&context.address(), Tick))));
        }
    }
}

/// The blocking command's timer has fired. This is a message, not a callback, so that the session resumes reading afterwards.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Tick;

/// The timeout of a data command, if it may block.
#[inline]
pub(super) fn timeout_of(core: &Core, command: &'static DataCommand, arguments: &CommandArgsVec) -> Option<Duration> {
    let timeout = || Call { command, args: Args(&arg_list(arguments)) }.timeout(core.node.now().wall_ms);
    command.flags.has(Flags::BLOCKING).then(timeout).flatten()
}

impl Handles<Tick> for Session {
    fn handle(&mut self, _: Tick, context: &mut Context) {
        // The timer may have fired a little before the deadline, and must then be armed again.
        if let Some((_, handle)) = self.blocking.timer.take() {
            context.cancel_future(handle);
        }
        self.blocking.step(&mut self.core, &mut self.listening, Input::Timer, context);
    }
}
