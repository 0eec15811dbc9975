//! The session's part of the commands that [run alone](keyval_dispatch::server::runs_alone), such as `CONFIG SET` and `SAVE`.

use actix::Message;
use keyval_dispatch::Spec;
use keyval_dispatch::client_control::Action;
use keyval_dispatch::connection::CommandOutcome;
use keyval_messages::client::CommandArgsVec;

use super::Core;
use super::Session;
use super::actor::{Context, Handles};
use super::discovery;
use super::scripting::{Resume, Suspension};
use crate::actors::client::server_actions;

/// The idle timeout has changed, so the session must set its deadline again.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct IdleTimeoutChanged;

pub(super) fn run_alone(core: &mut Core, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context) {
    if !core.pipeline.batch.is_done() {
        core.suspension = Suspension::AfterBatch(Box::new(arguments));
        return;
    }
    core.worker.count_now();
    let view = core.connection.view(&core.node, spec);
    let endpoint = core.connection.endpoint;
    let CommandOutcome { reply, action, .. } =
        core.node.run_command(&mut core.connection.state, (&view, Some(endpoint)), spec, &arguments);
    let reply = discovery::adapt_reply(core, spec, reply);
    let Some(Action::Server(action)) = action else { return core.reply(reply) };
    match server_actions::start(&core.node, endpoint, action) {
        Some(pending) => core.suspend(async { Resume::Reply(pending.await.err().unwrap_or(reply)) }, context),
        None => core.reply(reply),
    }
}

impl Handles<IdleTimeoutChanged> for Session {
    fn handle(&mut self, _: IdleTimeoutChanged, _context: &mut Context) {
        // A connection that needs a login and has sent nothing keeps the deadline for its first command.
        let has_logged_in = self.core.connection.is_authenticated();
        let is_idle = self.core.is_answered() && self.input.is_empty() && self.core.output.buffer.is_empty();
        if has_logged_in || is_idle && !self.core.connection.command.is_empty() {
            self.core.set_timeout(self.progress_timeout());
        }
    }
}
