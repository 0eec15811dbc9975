//! The types that the simulated network exchanges with the rest of the simulator.

use std::time::Duration;

use bytes::BytesMut;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use crate::clock::Time;
use keyval_messages::node::NodeMessage;
use keyval_messages::peer::{Lane, PeerRefusal};
use keyval_types::{Incarnation, NodeId};

/// The index of a simulated host, counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Host(pub usize);

/// One end of a connection: a process on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Side {
    /// The host of the process.
    pub host: Host,
    /// The node that the process runs as.
    pub node: NodeId,
    /// The node's incarnation.
    pub life: Incarnation,
}

/// The delays and random connection resets of the simulated network. Partitions are separate.
#[derive(Clone, Copy, Debug)]
pub struct NetworkConditions {
    /// The minimum and the usual maximum delay of a frame.
    pub delay: (Duration, Duration),
    /// How many frames in 10,000 get an extra delay.
    pub late: u32,
    /// The maximum extra delay of the few frames that are late.
    pub late_by: Duration,
    /// How many frames in a million cause a reset of their connection.
    pub breaks: u32,
    /// The minimum and maximum time until a partitioned connection with frames in flight times out.
    pub patience: (Duration, Duration),
}

impl Default for NetworkConditions {
    fn default() -> Self {
        Self {
            delay: (Duration::from_micros(50), Duration::from_micros(300)),
            late: 10,
            late_by: Duration::from_millis(5),
            breaks: 0,
            patience: (Duration::from_millis(800), Duration::from_secs(3)),
        }
    }
}

/// A scheduled event of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A frame reaches its receiver.
    Arrive {
        /// The host at which the frame arrives.
        to: Host,
        /// The id of the connection that carries the frame.
        connection: u64,
        /// The direction: [`TO_CALLEE`] or [`TO_CALLER`].
        way: usize,
    },
    /// One end notices that its connection was closed, reset or has timed out.
    Notice {
        /// The host that notices the end of the connection.
        host: Host,
        /// The id of the connection that has ended.
        connection: u64,
        /// The process that dialled the connection, and the process that accepted it.
        ends: [Side; 2],
        /// Whether the connection carried control, data or bulk traffic.
        lane: Lane,
    },
    /// A connection attempt completes or times out.
    Dialled {
        /// The host that is dialling.
        from: Host,
        /// The node that is dialled, and the connection lane (control, data or bulk).
        link: (NodeId, Lane),
        /// The id of the connection attempt. The event is stale if a later attempt has started.
        attempt: u64,
        /// Whether the attempt has timed out.
        timed_out: bool,
    },
    /// The backoff after a failed dial has ended.
    Redial {
        /// The host that dials again.
        from: Host,
        /// The node to dial, and the connection lane (control, data or bulk).
        link: (NodeId, Lane),
        /// The id of the connection attempt that failed. The event is stale if a later attempt has started.
        attempt: u64,
    },
    /// A connection that is blocked by a partition times out, if it has frames in flight.
    Patience {
        /// The id of the connection that may time out.
        connection: u64,
        /// The direction that the partition blocks: `TO_CALLEE` or `TO_CALLER`.
        way: usize,
        /// The id of the partition. The event is stale if that partition has healed.
        cut: u64,
    },
}

impl Event {
    /// The host whose process handles this event, which waits while the process is paused. None if only the network is involved.
    pub fn listener(&self) -> Option<Host> {
        match *self {
            Self::Arrive { to, .. } => Some(to),
            Self::Notice { host, .. } => Some(host),
            Self::Dialled { from, .. } | Self::Redial { from, .. } => Some(from),
            Self::Patience { .. } => None,
        }
    }
}

/// The payload of a frame. Only a sample of the messages is also encoded, which tests the codec without dominating the run time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FramePayload {
    /// The encoded frame. Empty for most messages, because only a sample of them is run through the codec.
    pub bytes: BytesMut,
    /// The message as a value, which is delivered whether or not it was also encoded.
    pub said: Option<Box<NodeMessage>>,
}

/// A notification from the network to a process.
#[derive(Clone, Debug, PartialEq)]
pub enum Notification {
    /// A frame has arrived.
    Frame {
        /// The host at which the frame has arrived.
        to: Host,
        /// The process that sent the frame.
        from: Side,
        /// The id of the connection, on which replies can be sent.
        connection: u64,
        /// Whether the connection carries control, data or bulk traffic.
        lane: Lane,
        /// The message in the frame.
        parcel: FramePayload,
    },
    /// An outgoing connection has been established.
    Up {
        /// The host that dialled the connection.
        host: Host,
        /// The node at the other end.
        peer: NodeId,
        /// Whether the connection carries control, data or bulk traffic.
        lane: Lane,
    },
    /// An outgoing connection was closed, reset or has timed out.
    Down {
        /// The host that had dialled the connection.
        host: Host,
        /// The node at the other end.
        peer: NodeId,
        /// Whether the connection carried control, data or bulk traffic.
        lane: Lane,
    },
    /// An incoming connection has passed its handshake.
    Called {
        /// The host that accepted the connection.
        host: Host,
        /// The process that dialled.
        caller: Side,
        /// Whether the connection carries control, data or bulk traffic.
        lane: Lane,
    },
    /// The newest incoming connection from a peer was closed, reset or has timed out.
    HungUp {
        /// The host that had accepted the connection.
        host: Host,
        /// The process that had dialled.
        caller: Side,
        /// Whether the connection carried control, data or bulk traffic.
        lane: Lane,
    },
    /// An attempt to connect to a peer has failed.
    Unreached {
        /// The host that dialled.
        host: Host,
        /// The node that was dialled.
        peer: NodeId,
        /// Whether the connection was meant for control, data or bulk traffic.
        lane: Lane,
        /// Whether this was the first attempt to reconnect after an established connection was lost.
        after_break: bool,
        /// Whether the connection was refused because no process listens.
        port_closed: bool,
        /// The peer's reason, if it rejected the handshake.
        refusal: Option<PeerRefusal>,
    },
    /// Batches of forwarded client commands were dropped before any of their bytes were sent.
    NotSent {
        /// The host that tried to forward the commands.
        host: Host,
        /// The node to which the commands should have been forwarded.
        peer: NodeId,
        /// The ids of the dropped batches of commands.
        carries: Vec<u64>,
    },
}

/// The result of an attempt to connect to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialResult {
    /// The handshake succeeded between this caller and this callee.
    Welcome(Side, Side),
    /// One side rejected the handshake for this reason. None if no process listens.
    Refused(Option<PeerRefusal>),
    /// There was no response, because the process is paused or unreachable.
    Silent,
}

/// How the network treats a frame that it cannot send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A control message, which may be dropped.
    Word,
    /// A batch of client commands, with its id. The sender is notified if the batch was never sent.
    Carry(u64),
    /// A frame that is lost only together with its connection, and is never queued for a later one.
    InOrder,
}

/// The time, output buffers and randomness for one operation on the network.
#[derive(Debug)]
pub struct Context<'a> {
    /// The current simulation time, free of any node's clock drift.
    pub now: Time,
    /// Collects the events to schedule.
    pub later: &'a mut Vec<(Time, Event)>,
    /// Collects the notifications to deliver now, in order.
    pub news: &'a mut Vec<Notification>,
    /// The run's random generator.
    pub random: &'a mut ChaCha8Rng,
}

/// The index of a connection's direction from the side that dialled to the side that accepted.
pub const TO_CALLEE: usize = 0;

/// The index of a connection's direction from the side that accepted to the side that dialled.
pub const TO_CALLER: usize = 1;

impl NetworkConditions {
    /// Draws the delay of a frame.
    pub fn draw(&self, random: &mut ChaCha8Rng) -> Duration {
        let usual = between(random, self.delay);
        match self.late > 0 && random.gen_range(0..10_000) < self.late {
            true => usual + between(random, (Duration::ZERO, self.late_by)),
            false => usual,
        }
    }
}

/// A random duration within inclusive bounds.
pub fn between(random: &mut ChaCha8Rng, bounds: (Duration, Duration)) -> Duration {
    let (low, high) = (bounds.0.as_nanos() as u64, bounds.1.as_nanos() as u64);
    Duration::from_nanos(random.gen_range(low..=high.max(low)))
}
