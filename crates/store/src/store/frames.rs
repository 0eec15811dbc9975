//! Takes the replication frames that arrive together, and leaves one step to settle their shards.
//!
//! One read often brings frames for several shards, or several for a replica that lags. Each shard
//! is then settled once, and acknowledges all its new writes with one message.

use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_types::{Incarnation, NodeId, Now};

use super::{Effect, Input, Store};
use crate::Machine;

impl Store {
    /// Like a step with [`Input::Peer`], but may leave the range unsettled. The caller must step the store after the last frame, at
    /// least with [`Input::Timer`]. Each range then acknowledges all its new writes at once.
    #[inline]
    pub fn take_frame(
        &mut self,
        now: Now,
        (from, incarnation): (NodeId, Incarnation),
        frame: ChainFrame,
        effects: &mut Vec<Effect>,
    ) {
        if matches!(frame.message, ChainMessage::Forward { .. } | ChainMessage::Ack { .. })
            && self.pending_joins.is_empty()
        {
            return self.on_frame(now, (from, incarnation), frame, effects);
        }
        // Any other message finds its range settled, so that what it sends follows the writes that arrived before it.
        if !self.touched.is_empty() {
            self.step(now, Input::Timer, effects);
        }
        self.step(now, Input::Peer { from, incarnation, frame }, effects);
    }

    #[inline]
    pub(super) fn on_frame(
        &mut self,
        now: Now,
        (from, incarnation): (NodeId, Incarnation),
        frame: ChainFrame,
        effects: &mut Vec<Effect>,
    ) {
        let range = frame.range;
        self.with(now, range, effects, |replica, ctx| replica.on_frame(from, incarnation, frame, ctx));
    }
}
