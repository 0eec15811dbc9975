//! What the client port tells each client about the kind of server (`client.discovery`).

use actix::AsyncContext;
use keyval_commands::view::PortKind;
use keyval_commands::{Spec, libraries, sentinel};
use keyval_control::compatibility::Compatibility;
use keyval_messages::client::Reply;
use keyval_settings::Discovery;

use super::actor::Context;
use super::{Later, Session};
use crate::actors::client::sentinel::announce_first_use;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::sentinel::discovery_state;

impl Session {
    /// The cluster port answers every client alike.
    fn discovery(&self) -> Discovery {
        if self.connection.port == PortKind::Plain { self.node.settings.client_discovery } else { Discovery::All }
    }

    /// A program that has found a cluster here may have named its keys for one, so older meshes go on answering go-redis.
    fn is_probe(&self, spec: &Spec) -> bool {
        let state = &self.connection.state;
        let refuses_go_redis = self.node.settings.compatibility >= Compatibility::V0_4;
        let is_go_redis = libraries::is_go_redis_probe(state, spec, self.connection.opens_in_lower_case);
        sentinel::is_probe(state, spec) || refuses_go_redis && is_go_redis
    }

    /// The reply that this client gets instead of the command's own, if any.
    pub(super) fn discovery_override(&self, spec: &Spec) -> Option<Reply> {
        match self.discovery() {
            Discovery::Off => sentinel::standalone_refusal(spec),
            Discovery::Auto if self.is_probe(spec) => sentinel::standalone_refusal(spec),
            Discovery::Auto if spec.name == "role" => {
                let state = discovery_state(&self.node)?;
                sentinel::replica_role(&state, self.node.me.id)
            }
            Discovery::Auto | Discovery::All => None,
        }
    }

    /// Adapts a command's own reply to what the client's handshake has shown.
    pub(super) fn adapt_reply(&self, spec: &Spec, reply: Reply) -> Reply {
        if self.discovery() == Discovery::Auto { self.connection.handshake.adapt(spec, reply) } else { reply }
    }

    /// Replies with a list of replicas. The first list of a mesh waits until the nodes know that it has Sentinel clients, because only
    /// then does their `ROLE` agree with the list.
    pub(super) fn reply_with_replicas(&mut self, reply: Reply, context: &mut Context) {
        let has_replicas = matches!(&reply, Reply::Array(replicas) if !replicas.is_empty());
        let state = discovery_state(&self.node).filter(|_| has_replicas && self.discovery() == Discovery::Auto);
        let Some(change) = state.and_then(|state| sentinel::first_use(&state)) else { return self.reply(reply) };
        let place = self.pipeline.batch.add_pending(self.connection.protocol());
        let (session, node) = (context.address(), self.node.clone());
        actix_rt::spawn(async move {
            announce_first_use(&node, change).await;
            deliver(&session, Later { place, reply });
        });
    }
}
