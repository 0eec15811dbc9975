//! What the client port tells each client about the kind of server (`client.discovery`).

use actix::AsyncContext;
use keyval_dispatch::view::PortKind;
use keyval_dispatch::{Spec, libraries, sentinel};
use keyval_messages::client::Reply;
use keyval_settings::Discovery;

use super::Core;
use super::Later;
use super::actor::Context;
use crate::actors::client::sentinel::announce_first_use;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::sentinel::discovery_state;

/// The cluster port answers every client alike.
fn discovery(core: &Core) -> Discovery {
    if core.connection.port() == PortKind::Plain { core.node.settings.client.discovery } else { Discovery::All }
}

fn is_probe(core: &Core, spec: &Spec) -> bool {
    let state = &core.connection.state;
    let is_go_redis = libraries::is_go_redis_probe(state, spec, core.connection.opens_in_lower_case);
    sentinel::is_probe(state, spec) || is_go_redis
}

/// The reply that this client gets instead of the command's own, if any.
pub(super) fn overriding_reply(core: &Core, spec: &Spec) -> Option<Reply> {
    match discovery(core) {
        Discovery::Off => sentinel::standalone_refusal(spec),
        Discovery::Auto if is_probe(core, spec) => sentinel::standalone_refusal(spec),
        Discovery::Auto if spec.name == "role" => {
            let state = discovery_state(&core.node)?;
            sentinel::replica_role(&state, core.node.me.id)
        }
        Discovery::Auto | Discovery::All => None,
    }
}

/// Adapts a command's own reply to what the client's handshake has shown.
pub(super) fn adapt_reply(core: &Core, spec: &Spec, reply: Reply) -> Reply {
    if discovery(core) == Discovery::Auto { core.connection.handshake.adapt(spec, reply) } else { reply }
}

/// Replies with a list of replicas. The first list of a mesh waits until the nodes know that it has Sentinel clients, because only
/// then does their `ROLE` agree with the list.
pub(super) fn reply_with_replicas(core: &mut Core, reply: Reply, context: &mut Context) {
    let has_replicas = matches!(&reply, Reply::Array(replicas) if !replicas.is_empty());
    let state = discovery_state(&core.node).filter(|_| has_replicas && discovery(core) == Discovery::Auto);
    let Some(change) = state.and_then(|state| sentinel::first_use(&state)) else { return core.reply(reply) };
    let place = core.pipeline.batch.add_pending(core.connection.protocol());
    let session = context.address();
    let node = core.node.clone();
    actix_rt::spawn(async move {
        announce_first_use(&node, change).await;
        deliver(&session, Later { place, reply });
    });
}
