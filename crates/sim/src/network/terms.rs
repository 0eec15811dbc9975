//! What the network and its world say to each other, and the words for it.

use std::time::Duration;

use bytes::BytesMut;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use crate::clock::Time;
use keyval_messages::peer::{Lane, PeerMessage, PeerRefusal};
use keyval_types::{Incarnation, NodeId};

/// One place where a node may run, counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Host(pub usize);

/// One life of a node at its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Side {
    /// Where.
    pub host: Host,
    /// Who.
    pub node: NodeId,
    /// In which life.
    pub life: Incarnation,
}

/// How the network behaves when nothing is cut.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    /// A frame takes at least and usually at most this long.
    pub delay: (Duration, Duration),
    /// Of 10,000 frames so many are late...
    pub late: u32,
    /// ...by up to this much.
    pub late_by: Duration,
    /// Of a million frames so many break their connection.
    pub breaks: u32,
    /// For how long a cut connection with frames under way lasts, at least and at most.
    pub patience: (Duration, Duration),
}

impl Default for Weather {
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

/// What the network has to be told when its time has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A frame is at its receiver.
    Arrive {
        /// The receiver.
        to: Host,
        /// On which connection.
        connection: u64,
        /// Which way: [`THERE`] or [`BACK`].
        way: usize,
    },
    /// Somebody learns that a connection is broken.
    Notice {
        /// Who.
        host: Host,
        /// Which connection.
        connection: u64,
        /// Who had dialled, and who was dialled.
        ends: [Side; 2],
        /// What it carried.
        lane: Lane,
    },
    /// A dialling is answered, or not.
    Dialled {
        /// Who dialled.
        from: Host,
        /// Which link.
        link: (NodeId, Lane),
        /// Which attempt of it.
        attempt: u64,
        /// Whether this is the end of waiting in vain.
        timed_out: bool,
    },
    /// A pause after a failed dialling is over.
    Redial {
        /// Who dials.
        from: Host,
        /// Which link.
        link: (NodeId, Lane),
        /// After which attempt.
        attempt: u64,
    },
    /// A cut connection has waited for long enough.
    Patience {
        /// Which connection.
        connection: u64,
        /// Which way.
        way: usize,
        /// The cut it waits for.
        cut: u64,
    },
}

impl Event {
    /// Whose process has to be awake to hear this; nobody's if it happens in between.
    pub fn listener(&self) -> Option<Host> {
        match *self {
            Self::Arrive { to, .. } => Some(to),
            Self::Notice { host, .. } => Some(host),
            Self::Dialled { from, .. } | Self::Redial { from, .. } => Some(from),
            Self::Patience { .. } => None,
        }
    }
}

/// What is carried: a message, and for some of them the bytes of its frame, so that the codec is tried and most of the time is not spent there.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Parcel {
    /// As a connection would carry them, or nothing.
    pub bytes: BytesMut,
    /// What they say.
    pub said: Option<Box<PeerMessage>>,
}

/// What the network tells.
#[derive(Clone, Debug, PartialEq)]
pub enum News {
    /// A frame has come.
    Frame {
        /// To whom.
        to: Host,
        /// From whom.
        from: Side,
        /// On which connection; answers may go back on it.
        connection: u64,
        /// On which lane.
        lane: Lane,
        /// What.
        parcel: Parcel,
    },
    /// A link of this node is there.
    Up {
        /// For whom.
        host: Host,
        /// With whom.
        peer: NodeId,
        /// For what.
        lane: Lane,
    },
    /// A link of this node broke.
    Down {
        /// For whom.
        host: Host,
        /// With whom.
        peer: NodeId,
        /// For what.
        lane: Lane,
    },
    /// Another node has dialled, and was welcomed.
    Called {
        /// For whom.
        host: Host,
        /// Who.
        caller: Side,
        /// For what.
        lane: Lane,
    },
    /// The newest connection that another node had dialled broke.
    HungUp {
        /// For whom.
        host: Host,
        /// Who had dialled.
        caller: Side,
        /// For what.
        lane: Lane,
    },
    /// A dialling failed.
    Unreached {
        /// Who dialled.
        host: Host,
        /// Whom.
        peer: NodeId,
        /// For what.
        lane: Lane,
        /// Whether it was the one right after a break.
        after_break: bool,
        /// Whether the host answered that nothing listens.
        port_closed: bool,
        /// What the other side said, if it refused to speak.
        refusal: Option<PeerRefusal>,
    },
    /// Clients' commands could not be handed to a connection: nothing of them has left.
    NotSent {
        /// Whose.
        host: Host,
        /// To whom.
        peer: NodeId,
        /// The sender's names for the batches.
        carries: Vec<u64>,
    },
}

/// What becomes of a dialling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// The handshake succeeded: who called, and who was called.
    Welcome(Side, Side),
    /// Nobody listens there, or one side will not have the other.
    Refused(Option<PeerRefusal>),
    /// No answer: the process does not run on, or its machine is gone.
    Silent,
}

/// What a frame is, as far as its loss is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// May be lost: a word of the control plane.
    Word,
    /// Clients' commands, by the number of their batch: given back if none of their bytes has left.
    Carry(u64),
    /// Lost only with its connection, and not kept for another.
    InOrder,
}

/// Where the network puts what is to come, and draws its luck.
#[derive(Debug)]
pub struct Context<'a> {
    /// The true time.
    pub now: Time,
    /// Events to come.
    pub later: &'a mut Vec<(Time, Event)>,
    /// What to tell now, in order.
    pub news: &'a mut Vec<News>,
    /// The seed.
    pub random: &'a mut ChaCha8Rng,
}

/// From the node that dialled.
pub const THERE: usize = 0;

/// To the node that dialled.
pub const BACK: usize = 1;

impl Weather {
    /// How long a frame takes.
    pub fn draw(&self, random: &mut ChaCha8Rng) -> Duration {
        let usual = between(random, self.delay);
        match self.late > 0 && random.gen_range(0..10_000) < self.late {
            true => usual + between(random, (Duration::ZERO, self.late_by)),
            false => usual,
        }
    }
}

/// A span drawn between two, both included.
pub fn between(random: &mut ChaCha8Rng, bounds: (Duration, Duration)) -> Duration {
    let (low, high) = (bounds.0.as_nanos() as u64, bounds.1.as_nanos() as u64);
    Duration::from_nanos(random.gen_range(low..=high.max(low)))
}
