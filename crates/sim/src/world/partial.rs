//! Injects the faults of `network::partial`, and applies them to the messages between nodes.

use std::time::Duration;

use bytes::BytesMut;
use keyval_messages::node::NodeMessage;
use keyval_messages::peer::Lane;
use keyval_messages::request::RangeRequest;
use keyval_types::NodeId;
use keyval_wire::envelope;

use super::requests::Payload;
use super::{Requester, World};
use crate::network::{Host, LARGE_VALUE};

/// The largest frame that passes a path which drops large packets.
const MAX_SMALL_BYTES: usize = 1_400;

impl World {
    /// Delays everything from one host to another, until [`World::heal`].
    pub(crate) fn slow_down(&mut self, from: Host, to: Host, delay: Duration) {
        self.record(b'S', from, to.0 as u64);
        self.log_link(from, to, &format!("takes {delay:?} longer to reach"));
        self.network.slow_down(from, to, delay);
    }

    /// Drops the large packets from one host to another, until [`World::heal`].
    pub(crate) fn drop_large_packets(&mut self, from: Host, to: Host) {
        self.record(b'M', from, to.0 as u64);
        self.log_link(from, to, "loses its large packets to");
        self.network.drop_large_packets(from, to, self.stuck_timeout());
    }

    /// Drops everything on the connection of this lane that `from` has dialled, as a firewall does
    /// that has forgotten it.
    pub(crate) fn forget_connection(&mut self, from: Host, to: Host, lane: Lane) {
        let peer = self.places[to.0].node.as_ref().map(|node| node.me().0);
        let Some(id) = peer.and_then(|peer| self.network.link_connection(from, peer, lane)) else { return };
        self.record(b'K', from, id);
        self.log_link(from, to, &format!("has a forgotten connection for {lane:?} to"));
        let timeout = self.stuck_timeout();
        self.on_network_change(|network, context| network.make_stuck(id, timeout, context));
    }

    /// A node gives up a stuck connection after a little less than a failure timeout.
    fn stuck_timeout(&self) -> Duration {
        self.current_settings().timing.failure_timeout * 9 / 10
    }

    pub(super) fn keep_alive(&mut self, from: Host, to: NodeId) {
        let mut receiver = None;
        self.on_network_change(|network, context| receiver = network.keep_alive(from, to, context));
        let sender = self.places[from.0].node.as_ref().map(|node| node.me().0);
        if let (Some(sender), Some(node)) = (sender, receiver.and_then(|host| self.places[host.0].node.as_mut())) {
            node.on_keepalive(sender);
        }
    }

    /// Lets a message stall its connection, if it is too large for the path.
    pub(super) fn check_size(&mut self, connection: Option<u64>, way: usize, message: &NodeMessage) {
        let Some(id) = connection.filter(|_| self.network.has_path_faults()) else { return };
        let mut bytes = BytesMut::new();
        envelope::push(message, &mut bytes).expect("no message is longer than its lane allows");
        if bytes.windows(LARGE_VALUE.len()).any(|window| window == LARGE_VALUE) {
            self.network.before_large_value(id, way, self.queue.now());
        }
        if bytes.len() > MAX_SMALL_BYTES {
            self.on_network_change(|network, context| network.before_large_frame(id, way, context));
        }
    }

    /// Hands a request to a host's router. Returns its id for [`World::take_outcome`].
    pub(crate) fn send_request(&mut self, host: Host, request: RangeRequest, timeout: Duration) -> u64 {
        self.submit(host, Payload::Requests(vec![request]), Requester::Story, timeout)
    }
}
