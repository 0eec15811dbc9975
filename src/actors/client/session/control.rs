//! The effects of `CLIENT KILL`, `CLIENT PAUSE` and `CLIENT REPLY` on a session.

use std::time::Duration;

use actix::{AsyncContext, Message};
use keyval_commands::client_control::{Action, ReplyMode};
use keyval_commands::resolve;
use keyval_messages::client::CommandArgsVec;
use keyval_types::Instant;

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

impl Session {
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

    /// Dispatches a command unless a pause holds it, and drops its reply if the client wants none.
    pub(super) fn start(&mut self, arguments: CommandArgsVec, now: Instant, context: &mut Context) {
        if self.is_paused(&arguments, now) {
            self.held_command = Some(arguments);
            self.node.clients.set_wait(&self.client, Some(Wait::Pause));
            context.run_later(PAUSE_CHECK_INTERVAL, |_, context| deliver(&context.address(), RetryHeld));
            return;
        }
        let (output_length, place) = (self.output.len(), self.pipeline.batch.next_place());
        self.dispatch(arguments, context);
        if !self.connection.state.reply_mode.advance() {
            self.mute_since(output_length, place);
        }
    }

    /// Drops the reply to the last command, for `CLIENT REPLY`. The arguments are the output's length and the batch's next position
    /// before that command started.
    pub(super) fn mute_since(&mut self, output_length: usize, place: u32) {
        self.output.truncate(output_length);
        self.pipeline.batch.mute_from(place);
        self.is_suspended_mute = !self.suspension.is_none();
    }

    fn is_paused(&self, arguments: &CommandArgsVec, now: Instant) -> bool {
        let Some(mode) = self.node.clients.pause.mode(now) else { return false };
        resolve(arguments)
            .is_ok_and(|spec| mode.holds(spec, spec.writes() || spec.name == "exec" && self.transaction.writes()))
    }

    pub(super) fn perform(&self, action: Action) {
        match action {
            Action::Acl(_) => unreachable!("these commands run alone, and a transaction refuses them"),
            Action::Kill(ids) => ids.into_iter().for_each(|id| self.node.kill_client(id)),
            Action::Pause(length, mode) => self.node.clients.pause.begin(self.node.now().instant, length, mode),
            // Nothing needs to be awaited: commands whose replies wait go through `run_alone`, or through `exec_tail`.
            Action::Server(action) => drop(server_actions::start(&self.node, action)),
            Action::Unpause => self.node.clients.pause.end(),
            Action::Unblock(client, interruption) => self.node.unblock_client(client, interruption),
        }
    }
}

impl Handles<RetryHeld> for Session {
    fn handle(&mut self, _: RetryHeld, context: &mut Context) {
        let Some(arguments) = self.held_command.take().filter(|_| !self.closing) else { return };
        if self.pipeline.is_done() {
            self.refresh_for_batch()
        } else {
            self.connection.refresh(&self.node)
        }
        self.start(arguments, self.node.now().instant, context);
        if self.held_command.is_none() {
            self.node.clients.end_pause(&self.client);
            self.advance();
            self.settle(context);
        }
    }
}
