//! The session's part of `MONITOR`: becoming a monitor, and showing commands to the monitors.
//!
//! While any client runs `MONITOR`, all commands go through `dispatch`, so the fast paths need not support it.

use bytes::Bytes;
use keyval_broker::Scope;
use keyval_commands::statistics::monitor_line;
use keyval_commands::{Flags, Spec};

use super::Session;
use super::actor::Context;

impl Session {
    /// Runs `MONITOR`. As in Valkey, repeating the command gets no reply.
    pub(super) fn start_monitoring(&mut self, context: &mut Context) {
        if std::mem::replace(&mut self.connection.state.is_monitor, true) {
            return;
        }
        let sees_mesh = self.connection.forwards() && self.connection.published.is_some();
        let (now, scope) = (self.node.now().instant, if sees_mesh { Scope::Mesh } else { Scope::Node });
        self.register();
        self.node.pubsub.with(|broker, effects| broker.add_monitor(now, self.client.id, scope, effects));
        self.await_confirmation(context);
    }

    /// The `MONITOR` lines for a command. Administrative commands have none, and `EXEC` follows its queued commands.
    #[inline]
    pub(super) fn monitor_lines(&self, spec: &Spec, arguments: &[Bytes]) -> Vec<Bytes> {
        if !self.node.pubsub.is_monitored() {
            return Vec::new();
        }
        let queued = self.transaction.commands().filter(|_| spec.name == "exec");
        let shown = queued.chain([(spec, arguments)]).filter(|(spec, _)| !spec.flags.has(Flags::ADMIN));
        let (wall_ms, database) = (self.node.now().wall_ms, self.connection.database());
        shown.map(|(_, arguments)| monitor_line(wall_ms, database, self.client.from, arguments)).collect()
    }
}
