//! Manual control of connections for scenarios and targeted faults: holding back the traffic of one lane (control, data or bulk) in one direction, and
//! resetting connections.
//!
//! A hold models a slow network, not a partition. Connections do not time out, new ones can be opened, and held frames arrive in order
//! on release, even if their connection was closed in the meantime.

use std::time::Duration;

use super::{Break, Connection, Context, Event, Host, Network};
use keyval_messages::peer::Lane;

impl Network {
    /// Delays all frames from `from` to `to` on one connection lane (control, data or bulk) until `release` is called.
    pub fn hold(&mut self, from: Host, to: Host, lane: Lane) {
        self.holds.insert((from, to, lane));
        for connection in self.connections.values_mut().filter(|it| it.lane == lane) {
            let Some(way) = connection.direction(from, to) else { continue };
            connection.directions[way].stopped = true;
        }
    }

    /// Exempts future connections from the holds from `from` to `to`, so that their frames overtake the delayed ones.
    pub(crate) fn exempt_new_connections(&mut self, from: Host, to: Host) {
        self.holds.retain(|held| (held.0, held.1) != (from, to));
    }

    /// Delivers the frames from `from` to `to` that `hold` has delayed, and stops delaying them.
    pub fn release(&mut self, from: Host, to: Host, context: &mut Context<'_>) {
        self.exempt_new_connections(from, to);
        for (id, connection) in self.connections.iter_mut() {
            let Some(way) = connection.direction(from, to) else { continue };
            if std::mem::take(&mut connection.directions[way].stopped) {
                let delay = self.weather.draw(context.random);
                connection.resume_delivery(*id, way, delay, context);
            }
        }
    }

    /// Delivers all frames that `hold` has delayed between any hosts, and stops delaying them.
    pub fn release_all(&mut self, context: &mut Context<'_>) {
        while let Some((from, to, _)) = self.holds.first().copied() {
            self.release(from, to, context);
        }
    }

    /// Resets all connections between two hosts. Both sides redial.
    pub fn reset(&mut self, one: Host, other: Host, context: &mut Context<'_>) {
        let joins = |it: &Connection| it.direction(one, other).is_some();
        let ids: Vec<u64> = self.connections.iter().filter(|(_, it)| joins(it)).map(|(id, _)| *id).collect();
        for id in ids {
            self.break_connection(id, Break::Closed, context);
        }
    }
}

impl Connection {
    /// Schedules the arrival of delayed frames, unless a partition or a scenario's `hold` still blocks them.
    pub(super) fn resume_delivery(&mut self, id: u64, way: usize, delay: Duration, context: &mut Context<'_>) {
        let to = self.ends[1 - way].host;
        let kept = &mut self.directions[way];
        if kept.cut != 0 || kept.stopped {
            return;
        }
        let mut at = context.now + delay;
        for _ in 0..std::mem::take(&mut kept.held) {
            context.later.push((at, Event::Arrive { to, connection: id, way }));
            at = at + Duration::from_micros(1);
        }
        kept.last_arrival = kept.last_arrival.max(at);
    }
}
