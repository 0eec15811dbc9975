//! Reports the progress of rebalancing to operators. No decision depends on it.
//!
//! The `ownership` state machine counts the ranges that are moved and still to move, and each node's heartbeats carry the bytes
//! that it has streamed. The commander combines these into a rate and an estimate, and sends the result in its own heartbeats.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Effect, Heartbeat};
use keyval_messages::events::EventKind;
use keyval_messages::heartbeat::Progress;
use keyval_types::{Instant, NodeId};

/// The transfer rate is averaged over this window.
const RATE_WINDOW: Duration = Duration::from_secs(5);

/// The interval between progress events during a rebalancing. A rebalancing that ends sooner raises none.
const EVENT_INTERVAL: Duration = Duration::from_secs(10);

/// The commander's record of a rebalancing in progress.
#[derive(Debug)]
pub(super) struct Rebalancing {
    began: Instant,
    done: u32,
    left: u32,
    /// The mesh's total of streamed bytes when the rebalancing began.
    streamed_before: u64,
    /// Samples of the mesh's total of streamed bytes, covering about `RATE_WINDOW`.
    samples: VecDeque<(Instant, u64)>,
    /// When the next progress event is due.
    next_event: Instant,
}

impl Rebalancing {
    fn begin(now: Instant, streamed: u64) -> Self {
        Self {
            began: now,
            done: 0,
            left: 0,
            streamed_before: streamed,
            samples: VecDeque::from([(now, streamed)]),
            next_event: now + EVENT_INTERVAL,
        }
    }

    /// Records the mesh's current total of `streamed` bytes, and computes the progress of the rebalancing.
    fn progress(&mut self, now: Instant, streamed: u64) -> Progress {
        self.samples.push_back((now, streamed));
        while self.samples.get(1).is_some_and(|(at, _)| now.since(*at) >= RATE_WINDOW) {
            self.samples.pop_front();
        }
        let (since, then) = self.samples[0];
        let span = now.since(since).as_secs_f64();
        let rate = if span > 0.0 { (streamed.saturating_sub(then)) as f64 / span } else { 0.0 };
        let elapsed = now.since(self.began).as_secs_f64();
        let remaining = (self.done > 0).then(|| elapsed * f64::from(self.left) / f64::from(self.done));
        Progress {
            done: self.done,
            left: self.left,
            bytes: streamed.saturating_sub(self.streamed_before),
            rate: rate as u64,
            remaining_s: remaining.map(|seconds| seconds.ceil() as u32),
        }
    }
}

impl Heartbeat {
    /// Records how many ranges are moved and still to move, as `ownership` counts them. Ignored unless this node is commander.
    pub(super) fn on_moves(&mut self, now: Instant, done: u32, left: u32, effects: &mut Vec<Effect>) {
        if self.commander_since.is_none() {
            return;
        }
        let streamed = self.mesh_streamed;
        let rebalancing = self.rebalancing.get_or_insert_with(|| Rebalancing::begin(now, streamed));
        (rebalancing.done, rebalancing.left) = (done, left);
        if left > 0 {
            return;
        }
        let (progress, began, was_announced) = (
            rebalancing.progress(now, streamed),
            rebalancing.began,
            rebalancing.next_event > rebalancing.began + EVENT_INTERVAL,
        );
        self.rebalancing = None;
        if was_announced {
            let took = now.since(began).as_secs_f64();
            let text = format!("all moves have finished: {}, in {took:.1}s", progress.describe_moved());
            effects.push(Effect::Note(self.event(EventKind::Noticed, None, text)));
        }
        self.publish_progress(None, effects);
    }

    /// Recomputes the progress of a rebalancing on the commander. Runs once per heartbeat interval.
    pub(super) fn update_progress(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let streamed = self.mesh_streamed;
        let Some(rebalancing) = &mut self.rebalancing else { return };
        let progress = rebalancing.progress(now, streamed);
        if now >= rebalancing.next_event {
            rebalancing.next_event = now + EVENT_INTERVAL;
            effects.push(Effect::Note(self.event(EventKind::Noticed, None, progress.describe())));
        }
        self.publish_progress(Some(progress), effects);
    }

    /// Records the total bytes that this process has streamed to joining replicas.
    pub(super) fn on_streamed(&mut self, bytes: u64) {
        self.mesh_streamed += bytes.saturating_sub(self.streamed);
        self.streamed = bytes;
    }

    /// Records the bytes that a peer has streamed to joining replicas and, if it is the commander, the rebalancing progress that it
    /// reports. Bytes streamed before the peer's first heartbeat do not count.
    pub(super) fn on_peer_progress(
        &mut self,
        from: NodeId,
        streamed: u64,
        progress: Option<Progress>,
        effects: &mut Vec<Effect>,
    ) {
        let peer = self.peers.get_mut(&from).expect("the sender is a known peer");
        self.mesh_streamed += streamed.saturating_sub(peer.streamed.unwrap_or(streamed));
        peer.streamed = Some(streamed);
        let commander = self.published.as_ref().and_then(|published| published.commander);
        if self.commander_since.is_none() && commander == Some(from) {
            self.publish_progress(progress, effects);
        }
    }

    /// Clears the rebalancing progress when the commander changes, because the new one counts from zero.
    pub(super) fn forget_progress(&mut self, effects: &mut Vec<Effect>) {
        self.rebalancing = None;
        // Forget each peer's total of streamed bytes. It is stale if the peer has not been sending heartbeats to this node, and
        // what the peer streamed meanwhile must not count as new progress.
        self.peers.values_mut().for_each(|peer| peer.streamed = None);
        self.publish_progress(None, effects);
    }

    fn publish_progress(&mut self, progress: Option<Progress>, effects: &mut Vec<Effect>) {
        if self.progress != progress {
            self.progress = progress;
            effects.push(Effect::Progress(progress));
        }
    }
}
