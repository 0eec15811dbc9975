//! Tells cluster clients when slots move: steps the `Announcer` on each dictionary change, and passes its notices to their sessions.

use std::sync::Arc;

use actix_rt::time::timeout;
use keyval_dispatch::topology::Announcer;
use keyval_dispatch::view::PortKind;

use crate::actors::state::client_signals::Signal;
use crate::actors::state::node::Node;

pub(super) async fn run(node: Arc<Node>) {
    let mut announcer = Announcer::default();
    loop {
        let (changed, now) = (node.changed(), node.now().instant);
        // A client fetches the slot map after a notice, so announce only a dictionary that this node already serves.
        for notice in node.adopted().map(|adopted| announcer.step(now, &adopted.dictionary)).unwrap_or_default() {
            for client in node.clients.of_port(PortKind::Cluster) {
                client.signals.send(Signal::Notice(notice.clone()));
            }
        }
        match announcer.deadline() {
            Some(deadline) => _ = timeout(deadline.since(now), changed).await,
            None => changed.await,
        }
    }
}
