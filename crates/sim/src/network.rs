//! A simulated TCP network, with one connection for each ordered pair of nodes and each lane (control, data or bulk traffic).
//!
//! Frames arrive in order, possibly late, and are lost only when their connection *breaks*, as on a TCP reset. Each side notices that
//! independently, after a delay. A *cut* is a partition in one direction. It holds frames in flight, as retransmission does: they
//! arrive late if the cut heals in time, and otherwise the connection breaks. A new connection needs both directions for its
//! handshake. A one-way cut leaves traffic in the other direction alone, which is harsher than most real networks.
//!
//! A node sends on the connection that it dialled, its *link*. It uses an accepted connection only for replies, and for peers whose
//! address it does not know yet. After a break it redials at once, and then with exponential backoff for as long as it wants the
//! link, as `actors::link` does in production. The network does not look inside frames: [`crate::world::World`] encodes and decodes
//! them.

mod holds;
mod partial;
mod types;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rand::Rng;

use super::clock::Time;
use keyval_messages::peer::{Lane, PeerRefusal};
use keyval_types::{Incarnation, NodeId};
pub(crate) use partial::LARGE_VALUE;
use partial::PathFaults;
pub use types::{
    Context, DialResult, Event, FramePayload, Host, Kind, NetworkConditions, Notification, Side, TO_CALLEE, TO_CALLER,
    between,
};

/// The most frames that may be in flight on a connection, or queued while it is being dialled. Further frames are dropped, and if
/// such a frame must arrive in order, the connection is reset.
pub const MAX_FRAMES: usize = 4096;

/// How many closed or reset connections the network remembers, because frames in flight on them may still arrive.
const MAX_BROKEN_CONNECTIONS: usize = 100;

/// How long a dial waits for a response.
const DIAL_TIMEOUT: Duration = Duration::from_millis(400);

/// The initial and maximum backoff after a failed dial.
const REDIAL_BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(800));

#[derive(Debug)]
struct Connection {
    lane: Lane,
    /// The process that dialled the connection, and the process that accepted it.
    ends: [Side; 2],
    /// The state of each direction, indexed by [`TO_CALLEE`] and [`TO_CALLER`].
    directions: [Direction; 2],
    broken: bool,
    /// How many keepalives the caller has sent.
    keepalives: u32,
    /// Whether the connection drops everything until it times out.
    is_stuck: bool,
}

#[derive(Debug, Default)]
struct Direction {
    /// The frames that were sent and have not arrived, oldest first.
    in_flight: VecDeque<FramePayload>,
    /// The latest scheduled arrival. Later frames arrive after it, which keeps them in order.
    last_arrival: Time,
    /// How many frames were due to arrive while this direction was partitioned or held, and must be rescheduled.
    held: usize,
    /// The id of the partition (cut) that blocks this direction, or 0 if there is none.
    cut: u64,
    /// Whether a scenario's `hold` command delays the frames in this direction.
    stopped: bool,
}

#[derive(Debug)]
enum State {
    Idle,
    Dialling {
        after_break: bool,
        /// Whether the connection attempt got no response and is waiting for its timeout.
        lost: bool,
    },
    Open(u64),
    Backoff,
}

#[derive(Debug)]
struct Link {
    host: Host,
    state: State,
    /// The id of the latest connection attempt. Events that carry another id are stale.
    attempt: u64,
    /// The number of consecutive failed dials, which sets the backoff.
    failures: u32,
    /// The frames to send once the dial succeeds.
    waiting: VecDeque<(FramePayload, Kind)>,
}

/// The simulated network between all hosts.
#[derive(Debug, Default)]
pub struct Network {
    /// The delays and random connection resets of the network. Partitions are separate.
    pub weather: NetworkConditions,
    /// The state of each outgoing connection, by dialling host, peer and lane (control, data or bulk).
    links: BTreeMap<(Host, NodeId, Lane), Link>,
    /// The id of the newest incoming connection, by accepting host, peer and lane (control, data or bulk).
    accepted: BTreeMap<(Host, NodeId, Lane), u64>,
    /// All connections by id, including recently broken ones whose frames may still arrive.
    connections: BTreeMap<u64, Connection>,
    /// The id of each active one-way partition, by sender and receiver.
    cuts: BTreeMap<(Host, Host), u64>,
    /// The sender, receiver and lane (control, data or bulk) of the traffic that a scenario delays until it releases it.
    holds: BTreeSet<(Host, Host, Lane)>,
    /// What is wrong with each direction besides a partition, by sender and receiver.
    paths: BTreeMap<(Host, Host), PathFaults>,
    /// The last id given to a connection, a partition or a connection attempt.
    count: u64,
    /// The number of connections that were closed, reset or timed out so far.
    broken: u64,
    /// How many entries of `connections` are closed, and kept only for their frames in flight.
    retained_broken: usize,
}

impl Network {
    /// Whether a partition blocks the traffic from `from` to `to`.
    pub fn is_cut(&self, from: Host, to: Host) -> bool {
        self.cuts.contains_key(&(from, to))
    }

    /// How many connections were closed, reset or timed out so far.
    pub fn broken(&self) -> u64 {
        self.broken
    }

    /// Partitions the network in one direction. Frames from `from` to `to` stall, and their connections eventually time out.
    pub fn cut(&mut self, from: Host, to: Host, context: &mut Context<'_>) {
        self.count += 1;
        let cut = self.count;
        self.cuts.insert((from, to), cut);
        for (id, connection) in self.connections.iter_mut() {
            let Some(way) = connection.direction(from, to) else { continue };
            connection.directions[way].cut = cut;
            if connection.broken {
                continue;
            }
            let at = context.now + between(context.random, self.weather.patience);
            context.later.push((at, Event::Patience { connection: *id, way, cut }));
        }
    }

    /// Ends the partition from `from` to `to`, and delivers the frames that it held up.
    pub fn heal(&mut self, from: Host, to: Host, context: &mut Context<'_>) {
        self.paths.remove(&(from, to));
        if self.cuts.remove(&(from, to)).is_none() {
            return;
        }
        for (id, connection) in self.connections.iter_mut().filter(|(_, it)| !it.is_stuck) {
            let Some(way) = connection.direction(from, to) else { continue };
            connection.directions[way].cut = 0;
            let delay = self.weather.draw(context.random);
            connection.resume_delivery(*id, way, delay, context);
        }
    }

    /// Ends all partitions.
    pub fn heal_all(&mut self, context: &mut Context<'_>) {
        self.paths.clear();
        for (from, to) in self.cuts.keys().copied().collect::<Vec<_>>() {
            self.heal(from, to, context);
        }
    }

    /// Makes `from` keep an outgoing connection to `node` at host `to`, and redial until it connects.
    pub fn ensure_link(&mut self, from: Host, to: Host, node: NodeId, lane: Lane, context: &mut Context<'_>) {
        let link = self.links.entry((from, node, lane)).or_insert_with(|| Link::to(to));
        if link.host != to {
            link.host = to;
            link.failures = 0;
        } else if !matches!(link.state, State::Idle) {
            return;
        }
        if matches!(link.state, State::Idle | State::Backoff) {
            self.dial(from, (node, lane), false, context);
        }
    }

    /// Closes the outgoing connections of `from` to all nodes for which `is_kept` is false, and stops redialling them.
    pub fn retain_links(&mut self, from: Host, is_kept: impl Fn(NodeId) -> bool, context: &mut Context<'_>) {
        let ends = |(host, node, _): &&(Host, NodeId, Lane)| *host == from && !is_kept(*node);
        for key in self.links.keys().filter(ends).copied().collect::<Vec<_>>() {
            let Some(link) = self.links.remove(&key) else { continue };
            if let State::Open(id) = link.state {
                self.break_connection(id, Break::Closed, context);
            }
            let (_, peer, lane) = key;
            not_sent(from, peer, link.waiting, context);
            context.news.push(Notification::Down { host: from, peer, lane });
        }
    }

    /// Closes the connections of `host` with the incarnations that `is_over` reports as dead.
    pub fn close(&mut self, host: Host, is_over: impl Fn(NodeId, Incarnation) -> bool, context: &mut Context<'_>) {
        let ends = |it: &Connection| {
            let other = if it.ends[0].host == host { it.ends[1] } else { it.ends[0] };
            it.ends.iter().any(|end| end.host == host) && is_over(other.node, other.life)
        };
        let ids: Vec<u64> = self.connections.iter().filter(|(_, it)| ends(it)).map(|(id, _)| *id).collect();
        for id in ids {
            self.break_connection(id, Break::Closed, context);
        }
    }

    /// Ends the connections of a process that has exited. If `silently`, the host lost power and peers notice only by timeout.
    pub fn on_process_exit(&mut self, host: Host, silently: bool, context: &mut Context<'_>) {
        let how = if silently { Break::Silent } else { Break::Closed };
        let has_end = |it: &Connection| it.ends.iter().any(|end| end.host == host);
        let ids: Vec<u64> = self.connections.iter().filter(|(_, it)| has_end(it)).map(|(id, _)| *id).collect();
        for id in ids {
            self.break_connection(id, how, context);
        }
        self.links.retain(|(from, ..), _| *from != host);
        self.accepted.retain(|(to, ..), _| *to != host);
        // Drop the frames in flight to the dead process.
        for connection in self.connections.values_mut() {
            for way in [TO_CALLEE, TO_CALLER] {
                if connection.ends[1 - way].host == host {
                    connection.directions[way].in_flight.clear();
                }
            }
        }
    }

    /// Sends a frame on the outgoing connection for its lane (control, data or bulk), and dials if there is none. Frames are dropped
    /// during the backoff after a failed dial.
    pub fn send(
        &mut self,
        from: Host,
        to: (Host, NodeId),
        lane: Lane,
        frame: (FramePayload, Kind),
        context: &mut Context<'_>,
    ) {
        let link = self.links.entry((from, to.1, lane)).or_insert_with(|| Link::to(to.0));
        link.host = to.0;
        match link.state {
            State::Open(id) => self.transmit(id, TO_CALLEE, frame, context),
            State::Backoff => not_sent(from, to.1, [frame], context),
            State::Idle | State::Dialling { .. } => {
                if link.waiting.len() >= MAX_FRAMES || frame.1 == Kind::InOrder {
                    not_sent(from, to.1, [frame], context);
                } else {
                    link.waiting.push_back(frame);
                }
                if matches!(link.state, State::Idle) {
                    self.dial(from, (to.1, lane), false, context);
                }
            }
        }
    }

    /// Sends a frame on the connection that `to` has dialled, for a peer whose address is unknown. Drops it if there is no such
    /// connection.
    pub fn send_to_caller(
        &mut self,
        from: Host,
        to: NodeId,
        lane: Lane,
        frame: (FramePayload, Kind),
        context: &mut Context<'_>,
    ) {
        match self.accepted.get(&(from, to, lane)).copied() {
            Some(id) => self.transmit(id, TO_CALLER, frame, context),
            None => not_sent(from, to, [frame], context),
        }
    }

    /// Sends a reply on the connection of its request. Drops it if that connection is gone.
    pub fn send_back(&mut self, connection: u64, parcel: FramePayload, context: &mut Context<'_>) {
        self.transmit(connection, TO_CALLER, (parcel, Kind::InOrder), context);
    }

    /// Handles a network event that is due. `greet` runs the handshake of a dial.
    pub fn on_event(
        &mut self,
        event: Event,
        greet: impl FnOnce(Host, (Host, NodeId), Lane) -> DialResult,
        context: &mut Context<'_>,
    ) {
        match event {
            Event::Arrive { to, connection, way } => self.on_arrive(to, connection, way, context),
            Event::Notice { host, connection, ends, lane } => {
                self.on_break_noticed(host, connection, ends, lane, context)
            }
            Event::Patience { connection, way, cut } => self.on_cut_timeout(connection, way, cut, context),
            Event::Redial { from, link, attempt } => {
                let known = self.links.get(&(from, link.0, link.1));
                if known.is_some_and(|it| it.attempt == attempt && matches!(it.state, State::Backoff)) {
                    self.dial(from, link, false, context);
                }
            }
            Event::Dialled { from, link, attempt, timed_out } => {
                self.on_dialled(from, link, attempt, timed_out, greet, context);
            }
        }
    }

    fn on_arrive(&mut self, to: Host, id: u64, way: usize, context: &mut Context<'_>) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.directions[way].cut != 0 || connection.directions[way].stopped {
            connection.directions[way].held += 1;
            return;
        }
        let parcel = connection.directions[way].in_flight.pop_front();
        assert!(parcel.is_some() || connection.broken, "one frame for each arrival");
        let Some(parcel) = parcel else { return };
        let (from, lane) = (connection.ends[way], connection.lane);
        context.news.push(Notification::Frame { to, from, connection: id, lane, parcel });
    }

    fn on_cut_timeout(&mut self, id: u64, way: usize, cut: u64, context: &mut Context<'_>) {
        let waits = |it: &&Connection| !it.broken && (it.is_stuck || it.directions[way].cut == cut);
        let Some(connection) = self.connections.get(&id).filter(waits) else { return };
        // Like TCP, do not time out an idle connection during a partition. Check again later.
        if connection.directions[way].in_flight.is_empty() && !connection.is_stuck {
            let at = context.now + between(context.random, self.weather.patience);
            context.later.push((at, Event::Patience { connection: id, way, cut }));
            return;
        }
        // The end that has timed out knows it at once. The other may have to time out too.
        let Connection { ends, lane, .. } = *connection;
        context.later.push((context.now, Event::Notice { host: ends[way].host, connection: id, ends, lane }));
        self.break_connection(id, Break::Closed, context);
    }

    fn on_break_noticed(&mut self, host: Host, id: u64, ends: [Side; 2], lane: Lane, context: &mut Context<'_>) {
        let [caller, called] = ends;
        if host != caller.host {
            // Ignore the end of this connection if a newer one from the same peer has replaced it.
            let key = (called.host, caller.node, lane);
            if self.accepted.get(&key) == Some(&id) {
                self.accepted.remove(&key);
                context.news.push(Notification::HungUp { host: called.host, caller, lane });
            }
            return;
        }
        let Some(link) = self.links.get_mut(&(host, called.node, lane)) else { return };
        if matches!(link.state, State::Open(open) if open == id) {
            link.state = State::Idle;
            context.news.push(Notification::Down { host, peer: called.node, lane });
            self.dial(host, (called.node, lane), true, context);
        }
    }

    fn on_dialled(
        &mut self,
        from: Host,
        link: (NodeId, Lane),
        attempt: u64,
        timed_out: bool,
        greet: impl FnOnce(Host, (Host, NodeId), Lane) -> DialResult,
        context: &mut Context<'_>,
    ) {
        let Some(known) = self.links.get(&(from, link.0, link.1)).filter(|it| it.attempt == attempt) else { return };
        let State::Dialling { after_break, .. } = known.state else { return };
        let to = known.host;
        if timed_out {
            return self.on_dial_failed(from, link, (after_break, false, None), context);
        }
        let blocked = self.is_cut(from, to) || self.is_cut(to, from);
        match if blocked { DialResult::Silent } else { greet(from, (to, link.0), link.1) } {
            DialResult::Welcome(caller, called) => self.open(caller, called, link.1, context),
            DialResult::Refused(refusal) => {
                self.on_dial_failed(from, link, (after_break, refusal.is_none(), refusal), context)
            }
            DialResult::Silent => {
                let known = self.links.get_mut(&(from, link.0, link.1)).expect("a dialled link exists");
                known.state = State::Dialling { after_break, lost: true };
                let event = Event::Dialled { from, link, attempt, timed_out: true };
                context.later.push((context.now + DIAL_TIMEOUT, event));
            }
        }
    }

    fn open(&mut self, caller: Side, called: Side, lane: Lane, context: &mut Context<'_>) {
        // A caller that dials again has abandoned its old connection. Frames in flight there may still arrive, even after frames on
        // the new one.
        if let Some(old) = self.accepted.get(&(called.host, caller.node, lane)).copied() {
            self.break_connection(old, Break::Closed, context);
        }
        self.count += 1;
        let id = self.count;
        let way = |from: Side, to: Side| {
            let stopped = self.holds.contains(&(from.host, to.host, lane));
            Direction { last_arrival: context.now, stopped, ..Direction::default() }
        };
        let directions = [way(caller, called), way(called, caller)];
        self.connections.insert(
            id,
            Connection { lane, ends: [caller, called], directions, broken: false, keepalives: 0, is_stuck: false },
        );
        self.accepted.insert((called.host, caller.node, lane), id);
        context.news.push(Notification::Called { host: called.host, caller, lane });
        context.news.push(Notification::Up { host: caller.host, peer: called.node, lane });
        let link = self.links.get_mut(&(caller.host, called.node, lane)).expect("a dialled link exists");
        link.state = State::Open(id);
        link.failures = 0;
        for frame in std::mem::take(&mut link.waiting) {
            self.transmit(id, TO_CALLEE, frame, context);
        }
        // The peer that just connected is evidently up, so dial it back now instead of waiting for a backoff or timeout.
        for lane in [Lane::Control, Lane::Data, Lane::Bulk] {
            match self.links.get(&(called.host, caller.node, lane)).map(|link| &link.state) {
                Some(State::Backoff) => self.dial(called.host, (caller.node, lane), false, context),
                Some(State::Dialling { after_break, lost: true }) => {
                    self.dial(called.host, (caller.node, lane), *after_break, context);
                }
                _ => {}
            }
        }
    }

    fn on_dial_failed(
        &mut self,
        from: Host,
        link: (NodeId, Lane),
        (after_break, port_closed, refusal): (bool, bool, Option<PeerRefusal>),
        context: &mut Context<'_>,
    ) {
        let known = self.links.get_mut(&(from, link.0, link.1)).expect("a dialled link exists");
        known.state = State::Backoff;
        known.failures += 1;
        let waiting = std::mem::take(&mut known.waiting);
        let pause = (REDIAL_BACKOFF.0 * 2u32.saturating_pow(known.failures - 1)).min(REDIAL_BACKOFF.1);
        let at = context.now + pause + between(context.random, (Duration::ZERO, pause / 4));
        context.later.push((at, Event::Redial { from, link, attempt: known.attempt }));
        let (peer, lane) = link;
        context.news.push(Notification::Unreached { host: from, peer, lane, after_break, port_closed, refusal });
        not_sent(from, peer, waiting, context);
    }

    fn dial(&mut self, from: Host, link: (NodeId, Lane), after_break: bool, context: &mut Context<'_>) {
        // Attempt ids are unique across the whole network, so a leftover event never matches an outgoing connection that was
        // created later.
        self.count += 1;
        let attempt = self.count;
        let known = self.links.get_mut(&(from, link.0, link.1)).expect("only existing links are dialled");
        known.state = State::Dialling { after_break, lost: false };
        known.attempt = attempt;
        // The handshake takes two round trips.
        let to = known.host;
        let added = 2 * (self.added_delay(from, to) + self.added_delay(to, from));
        let at = context.now + 4 * self.weather.draw(context.random) + added;
        context.later.push((at, Event::Dialled { from, link, attempt, timed_out: false }));
    }

    fn transmit(&mut self, id: u64, way: usize, frame: (FramePayload, Kind), context: &mut Context<'_>) {
        let delay = self.weather.draw(context.random);
        // A frame is lost silently if its connection is dead and the sender has not noticed yet.
        let Some(connection) = self.connections.get_mut(&id).filter(|it| !it.broken) else { return };
        let (from, to) = (connection.ends[way], connection.ends[1 - way]);
        let delay = delay + self.paths.get(&(from.host, to.host)).map_or(Duration::ZERO, |path| path.delay);
        let on = &mut connection.directions[way];
        if on.in_flight.len() >= MAX_FRAMES {
            match frame.1 {
                Kind::InOrder => self.break_connection(id, Break::Closed, context),
                Kind::Word | Kind::Carry(_) => not_sent(from.host, to.node, [frame], context),
            }
            return;
        }
        on.in_flight.push_back(frame.0);
        let at = (context.now + delay).max(on.last_arrival + Duration::from_nanos(1));
        on.last_arrival = at;
        context.later.push((at, Event::Arrive { to: to.host, connection: id, way }));
        if self.weather.breaks > 0 && context.random.gen_range(0..1_000_000) < self.weather.breaks {
            self.break_connection(id, Break::Closed, context);
        }
    }

    /// Ends a connection. A prefix of its frames may still arrive: the kernel flushes the buffers of an exited process, while a
    /// reset discards them.
    fn break_connection(&mut self, id: u64, how: Break, context: &mut Context<'_>) {
        let Some(connection) = self.connections.get_mut(&id).filter(|it| !it.broken) else { return };
        self.broken += 1;
        connection.broken = true;
        let (ends, lane) = (connection.ends, connection.lane);
        let mut last = context.now;
        for way in &mut connection.directions {
            let left = match how {
                Break::Closed if way.stopped => way.in_flight.len(),
                Break::Closed if way.cut == 0 && context.random.gen_ratio(1, 2) => way.in_flight.len(),
                Break::Closed if way.cut == 0 => context.random.gen_range(0..=way.in_flight.len()),
                _ => 0,
            };
            way.in_flight.truncate(left);
            last = last.max(way.last_arrival);
        }
        for (host, other) in [(ends[0].host, ends[1].host), (ends[1].host, ends[0].host)] {
            let is_notified = matches!(how, Break::Closed) && !self.is_cut(other, host);
            let after = match is_notified {
                true => between(context.random, (Duration::from_micros(20), Duration::from_millis(3))),
                false => between(context.random, self.weather.patience),
            };
            let at = (context.now + after).max(last);
            context.later.push((at, Event::Notice { host, connection: id, ends, lane }));
        }
        self.forget_broken();
    }

    fn forget_broken(&mut self) {
        self.retained_broken += 1;
        if self.retained_broken > 2 * MAX_BROKEN_CONNECTIONS {
            let mut broken: Vec<u64> = self.connections.iter().filter(|(_, it)| it.broken).map(|(id, _)| *id).collect();
            broken.truncate(broken.len().saturating_sub(MAX_BROKEN_CONNECTIONS));
            self.retained_broken -= broken.len();
            broken.into_iter().for_each(|id| drop(self.connections.remove(&id)));
        }
    }
}

impl Link {
    fn to(host: Host) -> Self {
        Self { host, state: State::Idle, attempt: 0, failures: 0, waiting: VecDeque::new() }
    }
}

impl Connection {
    fn direction(&self, from: Host, to: Host) -> Option<usize> {
        [TO_CALLEE, TO_CALLER].into_iter().find(|way| (self.ends[*way].host, self.ends[1 - way].host) == (from, to))
    }
}

#[derive(Clone, Copy, Debug)]
enum Break {
    Closed,
    Silent,
}

fn not_sent(
    host: Host,
    peer: NodeId,
    frames: impl IntoIterator<Item = (FramePayload, Kind)>,
    context: &mut Context<'_>,
) {
    let carry = |(_, kind)| if let Kind::Carry(id) = kind { Some(id) } else { None };
    let carries: Vec<u64> = frames.into_iter().filter_map(carry).collect();
    if !carries.is_empty() {
        context.news.push(Notification::NotSent { host, peer, carries });
    }
}
