//! Delivers the lines of `MONITOR`.

use bytes::Bytes;
use keyval_messages::node::BrokerMessage;
use keyval_messages::pubsub::{Announcement, Topic};
use keyval_types::Instant;

use super::{Broker, Effect, Listeners, Push, Scope};

impl Broker {
    /// Starts `MONITOR` for a client, and pushes `OK` ahead of the first line.
    pub fn add_monitor(&mut self, now: Instant, client: u64, scope: Scope, effects: &mut Vec<Effect>) {
        effects.push(Effect::Push(client, Push::Monitor(Bytes::from_static(b"OK"))));
        // If the mesh-wide subscription exceeds a limit, the client still sees this node's commands.
        if scope == Scope::Node || self.subscribe(now, client, (Topic::Monitor, &[Bytes::new()]), effects).is_err() {
            self.node_monitors.insert(client);
        }
    }

    /// Whether any client of the mesh wants to see this node's commands.
    pub fn has_monitors(&self) -> bool {
        !self.node_monitors.is_empty() || self.mesh_monitors().is_some()
    }

    /// Sends the line for one of this node's commands to all monitors.
    pub fn show_command(&self, line: &Bytes, effects: &mut Vec<Effect>) {
        effects.extend(self.node_monitors.iter().map(|client| Effect::Push(*client, Push::Monitor(line.clone()))));
        self.push_to_mesh_monitors(line, effects);
        let message = || BrokerMessage::Announce(vec![Announcement::Command(line.clone())]);
        let nodes = self.mesh_monitors().into_iter().flat_map(|monitors| monitors.nodes.keys());
        effects.extend(nodes.map(|node| Effect::Respond(*node, message())));
    }

    pub(super) fn push_to_mesh_monitors(&self, line: &Bytes, effects: &mut Vec<Effect>) {
        let clients = self.mesh_monitors().into_iter().flat_map(|monitors| &*monitors.clients);
        effects.extend(clients.map(|client| Effect::Push(*client, Push::Monitor(line.clone()))));
    }

    pub(super) fn mesh_monitors(&self) -> Option<&Listeners> {
        self.listeners[Topic::Monitor as usize].values().next()
    }
}
