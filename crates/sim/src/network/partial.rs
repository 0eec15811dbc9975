//! Faults that leave a path half working: delay, the loss of large packets, and a connection that a
//! firewall has forgotten.
//!
//! TCP delivers in order, so a connection that loses one packet for good is *stuck* until its sender
//! gives it up.

use std::time::Duration;

use keyval_messages::peer::Lane;
use keyval_types::NodeId;

use super::{Context, Event, Host, Network, State, TO_CALLEE};
use crate::clock::Time;

/// A connection counts as flowing once it has had this many keepalives, as in production.
const FIRST_KEEPALIVES: u32 = 2;

/// A value that stands for one of many megabytes.
pub(crate) const LARGE_VALUE: &[u8] = b"a very large value";

/// What is wrong with the path from one host to another.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PathFaults {
    pub delay: Duration,
    /// If the path drops large packets: how long a connection that sends one takes to time out.
    pub drops_large: Option<Duration>,
    /// For how long a frame with [`LARGE_VALUE`] occupies its connection.
    pub transfer_time: Duration,
}

impl Network {
    /// Delays everything from one host to another, until the path is healed.
    pub(crate) fn slow_down(&mut self, from: Host, to: Host, delay: Duration) {
        self.paths.entry((from, to)).or_default().delay = delay;
    }

    /// Drops the large packets from one host to another, until the path is healed.
    pub(crate) fn drop_large_packets(&mut self, from: Host, to: Host, timeout: Duration) {
        self.paths.entry((from, to)).or_default().drops_large = Some(timeout);
    }

    /// Limits the bandwidth from one host to another, until the path is healed.
    pub(crate) fn slow_down_large_values(&mut self, from: Host, to: Host, transfer_time: Duration) {
        self.paths.entry((from, to)).or_default().transfer_time = transfer_time;
    }

    /// Notes that one end of a connection is about to send [`LARGE_VALUE`].
    pub(crate) fn before_large_value(&mut self, id: u64, way: usize, now: Time) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Some(path) = self.paths.get(&(connection.ends[way].host, connection.ends[1 - way].host)) {
            let direction = &mut connection.directions[way];
            direction.last_arrival = direction.last_arrival.max(now) + path.transfer_time;
        }
    }

    /// Whether any path has such a fault.
    pub(crate) fn has_path_faults(&self) -> bool {
        !self.paths.is_empty()
    }

    pub(super) fn added_delay(&self, from: Host, to: Host) -> Duration {
        self.paths.get(&(from, to)).map_or(Duration::ZERO, |path| path.delay)
    }

    /// The open connection that `from` has dialled.
    pub(crate) fn link_connection(&self, from: Host, to: NodeId, lane: Lane) -> Option<u64> {
        match self.links.get(&(from, to, lane))?.state {
            State::Open(id) => Some(id),
            _ => None,
        }
    }

    /// Notes that one end of a connection is about to send a large frame.
    pub(crate) fn before_large_frame(&mut self, id: u64, way: usize, context: &mut Context<'_>) {
        let Some(connection) = self.connections.get(&id) else { return };
        let path = self.paths.get(&(connection.ends[way].host, connection.ends[1 - way].host));
        if let Some(timeout) = path.and_then(|path| path.drops_large) {
            self.make_stuck(id, timeout, context);
        }
    }

    /// Lets a connection drop everything, and break after `timeout`.
    pub(crate) fn make_stuck(&mut self, id: u64, timeout: Duration, context: &mut Context<'_>) {
        let Some(connection) = self.connections.get_mut(&id).filter(|it| !it.broken && !it.is_stuck) else { return };
        self.count += 1;
        connection.is_stuck = true;
        connection.directions.iter_mut().for_each(|direction| direction.cut = self.count);
        context
            .later
            .push((context.now + timeout, Event::Patience { connection: id, way: TO_CALLEE, cut: self.count }));
    }

    /// Sends a padded keepalive on a data connection. Returns the host that now counts the
    /// connection as flowing, if any. Keepalives take no time here, which saves an event for each.
    pub(crate) fn keep_alive(&mut self, from: Host, to: NodeId, context: &mut Context<'_>) -> Option<Host> {
        let id = self.link_connection(from, to, Lane::Data)?;
        self.before_large_frame(id, TO_CALLEE, context);
        let connection = self.connections.get_mut(&id)?;
        connection.keepalives += 1;
        let is_open = !connection.broken && connection.directions[TO_CALLEE].cut == 0;
        (is_open && connection.keepalives > FIRST_KEEPALIVES).then_some(connection.ends[1].host)
    }
}
