//! The modes and subscriptions that commands set on a connection or a node. Plain data, which the view holds.

use std::collections::BTreeSet;

use bytes::Bytes;

/// Which commands a pause holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseMode {
    /// Commands that may write.
    Write,
    /// All commands but those that an operator needs.
    All,
}

/// Whether a connection gets replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// Every command gets its reply.
    #[default]
    On,
    /// No command gets a reply.
    Off,
    /// The next command gets no reply.
    SkipNext,
    /// The running command gets no reply.
    Skipping,
}

impl ReplyMode {
    /// Advances to the next command. Returns whether the one that has just started gets its reply.
    #[inline]
    pub fn advance(&mut self) -> bool {
        let current = *self;
        match current {
            Self::SkipNext => *self = Self::Skipping,
            Self::Skipping => *self = Self::On,
            Self::On | Self::Off => {}
        }
        current == Self::On
    }
}

/// The numbers of a connection's subscriptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Subscriptions {
    /// Channels.
    pub channels: u32,
    /// Patterns.
    pub patterns: u32,
    /// Shard channels.
    pub shard_channels: u32,
}

/// The keys for which a client receives invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The keys that the client has read.
    #[default]
    Reads,
    /// The keys that the client has read after `CLIENT CACHING YES`.
    OptIn,
    /// The keys that the client has read, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with one of the client's prefixes.
    Broadcast,
}

/// The tracking state of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    /// Which keys are tracked.
    pub mode: Mode,
    /// The prefixes of [`Mode::Broadcast`].
    pub prefixes: BTreeSet<Bytes>,
    /// The client's own writes invalidate nothing for it.
    pub no_loop: bool,
    /// The client of this node that receives the invalidations instead.
    pub redirect: Option<u64>,
    /// Whether the client in `redirect` has disconnected.
    pub is_redirect_broken: bool,
    /// `CLIENT CACHING` has made an exception of the next command or transaction.
    pub is_exception: bool,
}
