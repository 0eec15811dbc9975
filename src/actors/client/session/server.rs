//! The session's part of the commands that [run alone](keyval_commands::server::runs_alone), such as `CONFIG SET` and `SAVE`.

use actix::Message;
use keyval_commands::Spec;
use keyval_commands::client_control::Action;
use keyval_commands::connection::CommandOutcome;
use keyval_messages::client::CommandArgsVec;

use super::Session;
use super::actor::{Context, Handles};
use super::scripting::{Resume, Suspension};
use crate::actors::client::server_actions;

/// The idle timeout has changed, so the session must set its deadline again.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct IdleTimeoutChanged;

impl Session {
    pub(super) fn run_alone(&mut self, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context) {
        if !self.pipeline.batch.is_done() {
            self.suspension = Suspension::AfterBatch(Box::new(arguments));
            return;
        }
        self.worker.count_now();
        let view = self.connection.view(&self.node, spec);
        let CommandOutcome { reply, action, .. } =
            self.node.clients.run(&mut self.connection.state, &view, spec, &arguments);
        let reply = self.adapt_reply(spec, reply);
        let Some(Action::Server(action)) = action else { return self.reply(reply) };
        match server_actions::start(&self.node, action) {
            Some(pending) => self.suspend(async { Resume::Reply(pending.await.err().unwrap_or(reply)) }, context),
            None => self.reply(reply),
        }
    }
}

impl Handles<IdleTimeoutChanged> for Session {
    fn handle(&mut self, _: IdleTimeoutChanged, _context: &mut Context) {
        // A connection that needs a login and has sent nothing keeps the deadline for its first command.
        let has_logged_in = self.connection.is_authenticated();
        let is_idle = self.is_answered() && self.input.is_empty() && self.output.is_empty();
        if has_logged_in || is_idle && !self.connection.command.is_empty() {
            self.set_timeout(self.progress_timeout());
        }
    }
}
