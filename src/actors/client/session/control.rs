//! The effects of `CLIENT KILL`, `CLIENT PAUSE` and `CLIENT REPLY` on a session.

use std::time::Duration;

use actix::{AsyncContext, Message};
use keyval_dispatch::client_control::{Action, ReplyMode};
use keyval_dispatch::resolve;
use keyval_messages::client::CommandArgsVec;
use keyval_types::Instant;

use super::Core;
use super::Session;
use super::actor::{Context, Handles};
use crate::actors::client::server_actions;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::client_waits::Wait;

/// How often a session whose command is held by `CLIENT PAUSE` checks whether the pause is over.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Retries the command held by `CLIENT PAUSE`. This is a message, not a callback, so that the session resumes reading afterwards.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct RetryHeld;

impl Core {
    /// Whether every command must go through [`Session::start`], and none may take a faster route.
    #[inline]
    pub(super) fn is_controlled(&self, now: Instant) -> bool {
        let state = &self.connection.state;
        state.reply_mode != ReplyMode::On
            || state.tracking.is_some()
            || state.no_touch
            || state.only_listens()
            || self.node.pubsub.is_monitored()
            || self.node.clients.pause.mode(now).is_some()
    }

    /// Drops the reply to the last command, for `CLIENT REPLY`. The arguments are the output's length and the batch's next position
    /// before that command started.
    pub(super) fn mute_since(&mut self, output_length: usize, place: u32) {
        self.output.buffer.truncate(output_length);
        self.pipeline.batch.mute_from(place);
        self.is_suspended_mute = !self.suspension.is_none();
    }
}

impl Session {
    /// Dispatches a command unless a pause holds it, and drops its reply if the client wants none.
    pub(super) fn start(&mut self, arguments: CommandArgsVec, now: Instant, context: &mut Context) {
        if self.is_paused(&arguments, now) {
            self.held_command = Some(arguments);
            self.core.node.clients.set_wait(&self.core.client, Some(Wait::Pause));
            context.run_later(PAUSE_CHECK_INTERVAL, |_, context| deliver(&context.address(), RetryHeld));
            return;
        }
        let output_length = self.core.output.buffer.len();
        let place = self.core.pipeline.batch.next_place();
        self.dispatch(arguments, context);
        if !self.core.connection.state.reply_mode.advance() {
            self.core.mute_since(output_length, place);
        }
    }

    fn is_paused(&self, arguments: &CommandArgsVec, now: Instant) -> bool {
        let Some(mode) = self.core.node.clients.pause.mode(now) else { return false };
        resolve(arguments)
            .is_ok_and(|spec| mode.holds(spec, spec.writes() || spec.name == "exec" && self.transaction.writes()))
    }
}

pub(super) fn perform(core: &Core, action: Action) {
    match action {
        Action::Acl(_) => unreachable!("these commands run alone, and a transaction refuses them"),
        Action::Kill(ids) => ids.into_iter().for_each(|id| core.node.kill_client(id)),
        // The commands whose replies wait for their actions go through `run_alone`, or through `exec_tail`.
        Action::Server(action) => {
            if let Some(pending) = server_actions::start(&core.node, core.connection.endpoint, action) {
                actix_rt::spawn(pending);
            }
        }
        // Within a transaction, the present counts are the reply.
        Action::Wait(_) => {}
        Action::Unblock(client, interruption) => core.node.unblock_client(client, interruption),
    }
}

impl Handles<RetryHeld> for Session {
    fn handle(&mut self, _: RetryHeld, context: &mut Context) {
        let Some(arguments) = self.held_command.take().filter(|_| !self.core.closing) else { return };
        if self.core.pipeline.is_done() {
            self.core.refresh_for_batch()
        } else {
            self.core.connection.refresh(&self.core.node)
        }
        self.start(arguments, self.core.node.now().instant, context);
        if self.held_command.is_none() {
            self.core.node.clients.end_pause(&self.core.client);
            self.core.advance();
            self.settle(context);
        }
    }
}
