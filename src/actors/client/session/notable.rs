//! Records who has sent a command that operators will ask about: a flush or a pause.

use bytes::Bytes;
use keyval_commands::Spec;
use keyval_messages::activity::escape;

use super::Session;

impl Session {
    /// Call it for each command that has been authorized.
    #[inline]
    pub(super) fn note_if_notable(&self, spec: &Spec, arguments: &[Bytes]) {
        match spec.name {
            "flushall" | "flushdb" => self.note_flush(spec),
            "client|pause" | "mesh|pause" => self.node.activity.samples.set_pauser(self.statistics.sample(arguments)),
            _ => {}
        }
    }

    #[cold]
    fn note_flush(&self, spec: &Spec) {
        let database = self.transaction.selected().unwrap_or(self.connection.database());
        let verb = if self.transaction.is_open() { "queued" } else { "sent" };
        let name = Some(&self.connection.state.name).filter(|name| !name.is_empty());
        let name = name.map(|name| format!(" named {}", escape(name.as_bytes()))).unwrap_or_default();
        let identity = format!("{name}, as user {}", escape(self.connection.state.user_name()));
        let address = self.client.from;
        self.node.observe_flush(
            &format!("the client {address}{identity}, {verb}"),
            &format!("{}{identity}", address.ip()),
            (spec.name == "flushdb").then_some(database),
        );
    }
}
