//! Tells cluster clients when slots move: steps the `Announcer` on each dictionary change, and passes its notices to every worker.

use std::sync::Arc;

use actix::Recipient;
use actix_rt::time::timeout;
use keyval_commands::topology::Announcer;

use crate::actors::client::session::Announce;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::node::Node;

pub(super) async fn run(node: Arc<Node>, gateways: Vec<Recipient<Announce>>) {
    let mut announcer = Announcer::default();
    loop {
        let (changed, now) = (node.changed(), node.now().instant);
        // A client fetches the slot map after a notice, so announce only a dictionary that this node already serves.
        for notice in node.adopted().map(|adopted| announcer.step(now, &adopted.dictionary)).unwrap_or_default() {
            gateways.iter().for_each(|gateway| deliver(gateway, Announce(notice.clone())));
        }
        match announcer.deadline() {
            Some(deadline) => _ = timeout(deadline.since(now), changed).await,
            None => changed.await,
        }
    }
}
