//! Compares each node's wall clock with the commander's, because a head expires keys by its own clock. Only warnings depend on the
//! result.
//!
//! From feature level 7 a heartbeat carries its sender's wall clock. A delay in transit makes the sender look behind, so the
//! estimate is the largest difference within a window of uninterrupted heartbeats. Each node raises the event about its own clock.
//! The commander measures all nodes and names the skewed ones in its heartbeats, so that every node's status shows them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Effect, Heartbeat};
use keyval_messages::events::EventKind;
use keyval_messages::node::HeartbeatBody;
use keyval_types::{Instant, NodeId, Timing};

/// A clock counts as skewed beyond this offset from the commander's, or beyond two failure timeouts if that is more. The warning
/// clears once the offset falls to half that limit.
const MIN_SKEW: Duration = Duration::from_secs(1);

/// The commander's heartbeats list at most this many nodes with skewed clocks. If its own clock is wrong, all others look skewed.
const MAX_NAMED: usize = 8;

/// The estimate of a peer's clock offset is discarded after this many failure timeouts without a heartbeat from it.
const STALE_AFTER: u32 = 10;

/// How this node's wall clock and others compare with the commander's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clocks {
    /// By how many milliseconds this node's clock is ahead of the commander's. It is 0 on the commander, and None until measured.
    pub offset_ms: Option<i64>,
    /// The nodes whose clocks are skewed, with their offsets.
    pub skewed: BTreeMap<NodeId, i64>,
}

/// Describes a skewed clock, for events, logs and status.
pub fn describe_skew(name: &str, offset_ms: i64) -> String {
    let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
    format!("the clock of {name} is {:.1} s {direction} the commander's", offset_ms.unsigned_abs() as f64 / 1e3)
}

/// What is known of one peer's wall clock.
#[derive(Debug, Default)]
pub(super) struct PeerClock {
    last_sample: Instant,
    /// When the current sampling window began, and the largest clock offset (peer minus this node, in milliseconds) sampled in it.
    window: Option<(Instant, i64)>,
    /// By how many milliseconds the peer is ahead of this node.
    ahead_ms: Option<i64>,
    is_skewed: bool,
    /// The skewed clocks that the peer's last heartbeat named.
    named: Vec<(NodeId, i64)>,
}

impl PeerClock {
    fn sample(&mut self, now: Instant, ahead_ms: i64, timing: &Timing) {
        let timeout = timing.failure_timeout;
        match now.since(self.last_sample) {
            gap if gap > timeout * STALE_AFTER => *self = Self::default(),
            gap if gap > timeout => self.window = None,
            _ => {}
        }
        self.last_sample = now;
        let (began, largest) = self.window.map_or((now, ahead_ms), |(began, largest)| (began, largest.max(ahead_ms)));
        self.window = Some((began, largest));
        if now.since(began) >= timeout * 2 {
            let limit = MIN_SKEW.max(timeout * 2) / if self.is_skewed { 2 } else { 1 };
            self.is_skewed = Duration::from_millis(largest.unsigned_abs()) > limit;
            (self.ahead_ms, self.window) = (Some(largest), None);
        }
    }
}

impl Heartbeat {
    /// The offset of this node's wall clock from the commander's, and the nodes whose clocks are known to be skewed.
    pub fn clocks(&self, now: Instant) -> Clocks {
        if self.commander_since.is_some() {
            return Clocks { offset_ms: Some(0), skewed: self.skewed_clocks(now).into_iter().collect() };
        }
        let Some((_, commander)) = self.recent_peers(now).find(|(node, _)| Some(*node) == self.known_commander())
        else {
            return Clocks::default();
        };
        let offset_ms = commander.clock.ahead_ms.map(i64::saturating_neg);
        let others = commander.clock.named.iter().copied().filter(|(node, _)| *node != self.me);
        let own = offset_ms.filter(|_| commander.clock.is_skewed).map(|offset_ms| (self.me, offset_ms));
        Clocks { offset_ms, skewed: others.chain(own).collect() }
    }

    fn known_commander(&self) -> Option<NodeId> {
        self.published.as_ref()?.commander
    }

    /// The nodes with skewed clocks and their offsets, which the commander lists in its heartbeats. Empty on other nodes.
    pub(super) fn skewed_clocks(&self, now: Instant) -> Vec<(NodeId, i64)> {
        let skewed = self.recent_peers(now).filter(|(_, peer)| self.commander_since.is_some() && peer.clock.is_skewed);
        skewed.filter_map(|(node, peer)| Some((node, peer.clock.ahead_ms?))).take(MAX_NAMED).collect()
    }

    pub(super) fn compare_clock(
        &mut self,
        now: Instant,
        from: NodeId,
        heartbeat: &HeartbeatBody,
        effects: &mut Vec<Effect>,
    ) {
        let (Some(wall_ms), Some(timing)) = (heartbeat.wall_ms, self.timing()) else { return };
        let is_commander = self.known_commander() == Some(from);
        let clock = &mut self.peers.get_mut(&from).expect("the sender is a known peer").clock;
        clock.sample(now, wall_ms.wrapping_sub(self.wall_ms) as i64, &timing);
        clock.named = heartbeat.skewed_clocks.iter().copied().take(MAX_NAMED).collect();
        if let Some(ahead_ms) = clock.ahead_ms.filter(|_| is_commander && clock.is_skewed != self.is_clock_skewed) {
            self.is_clock_skewed = clock.is_skewed;
            self.report_own_clock(ahead_ms.saturating_neg(), effects);
        }
    }

    fn report_own_clock(&self, offset_ms: i64, effects: &mut Vec<Effect>) {
        let Some(published) = &self.published else { return };
        let name = published.dictionary.name_of(self.me);
        let (kind, text) = match self.is_clock_skewed {
            true => (EventKind::ClockSkew, describe_skew(&name, offset_ms)),
            false => (EventKind::Noticed, format!("the clock of {name} agrees with the commander's again")),
        };
        effects.push(Effect::Note(self.event(kind, Some(self.me), text)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one clock offset per heartbeat interval, and returns whether the clock counted as skewed at any time.
    fn feed(clock: &mut PeerClock, samples: impl IntoIterator<Item = i64>) -> bool {
        let timing = Timing::default();
        samples.into_iter().fold(false, |was_skewed, ahead_ms| {
            clock.sample(clock.last_sample + timing.heartbeat_interval(), ahead_ms, &timing);
            was_skewed || clock.is_skewed
        })
    }

    #[test]
    fn a_jump_in_either_direction_is_noticed_and_cleared() {
        for jump in [3_600_000, -3_600_000, i64::MIN] {
            let mut clock = PeerClock::default();
            assert!(!feed(&mut clock, [0; 25]));
            feed(&mut clock, [jump; 25]);
            assert_eq!((clock.is_skewed, clock.ahead_ms), (true, Some(jump)));
            feed(&mut clock, [-2; 25]);
            assert_eq!((clock.is_skewed, clock.ahead_ms), (false, Some(-2)));
        }
    }

    #[test]
    fn heartbeats_that_queued_up_during_a_pause_are_no_skew() {
        let (mut clock, resumed) = (PeerClock::default(), Instant(0) + Duration::from_secs(60));
        for delay_ms in (0..600).rev().map(|beat| beat * 100) {
            clock.sample(resumed, -delay_ms, &Timing::default());
            assert!(!clock.is_skewed);
        }
        assert!(!feed(&mut clock, [-1; 25]));
    }
}
