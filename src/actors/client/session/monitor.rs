//! The session's part of `MONITOR`: becoming a monitor, and showing commands to the monitors.
//!
//! While any client runs `MONITOR`, all commands go through `dispatch`, so the fast paths need not support it.

use bytes::Bytes;
use keyval_broker::Scope;
use keyval_dispatch::statistics::monitor_line;
use keyval_dispatch::{Flags, Spec};

use super::Core;
use super::actor::Context;
use super::pubsub::Listening;
use keyval_dispatch::transaction::Transaction;

impl Listening {
    /// Runs `MONITOR`. As in Valkey, repeating the command gets no reply.
    pub(super) fn start_monitoring(&mut self, core: &mut Core, context: &mut Context) {
        if std::mem::replace(&mut core.connection.state.is_monitor, true) {
            return;
        }
        let sees_mesh = core.connection.is_on_client_port() && core.connection.published.is_some();
        let now = core.node.now().instant;
        let scope = if sees_mesh { Scope::Mesh } else { Scope::Node };
        self.register(core);
        core.node.pubsub.with(|broker, effects| broker.add_monitor(now, core.client.id, scope, effects));
        self.await_confirmation(core, context);
    }
}

/// The `MONITOR` lines for a command. Administrative commands have none, and `EXEC` follows its queued commands.
#[inline]
pub(super) fn lines(core: &Core, transaction: &Transaction, spec: &Spec, arguments: &[Bytes]) -> Vec<Bytes> {
    if !core.node.pubsub.is_monitored() {
        return Vec::new();
    }
    let queued = transaction.commands().filter(|_| spec.name == "exec");
    let shown = queued.chain([(spec, arguments)]).filter(|(spec, _)| !spec.flags.has(Flags::ADMIN));
    let wall_ms = core.node.now().wall_ms;
    let database = core.connection.database();
    shown.map(|(_, arguments)| monitor_line(wall_ms, database, core.client.from, arguments)).collect()
}
