//! Measures how slow this node's disk is (guard H9 in docs/internals/protocol.md).
//!
//! The time of a real sync depends on its size, and a node without ranges has none. So a slow sync
//! only starts *probes*: syncs of one block, once per failure timeout, until they are fast again.
//! Their mean time is reported as a health problem, and the commander compares the nodes.

use std::collections::VecDeque;
use std::time::Duration;

use keyval_messages::node::HealthProblem;
use keyval_types::{Instant, Timing};

use super::{Effect, Heartbeat};

/// The mean is taken over this many probes, and over two at least.
const SAMPLES: usize = 4;

/// A sync of this many failure timeouts makes a write that waits for it time out now and then.
const BLOCKING_TIMEOUTS: u32 = 2;

/// A probe that has not ended after this many heartbeat intervals is reported with its time so far.
const HANGING_BEATS: u32 = 50;

/// A sync that takes this long is slow, and must be reported as [`Input::SlowSync`](super::Input::SlowSync).
pub fn slow_sync_time(timing: &Timing) -> Duration {
    timing.heartbeat_interval()
}

/// What this node has measured of its disk.
#[derive(Debug, Default)]
pub(super) struct DiskMonitor {
    probing: Probing,
    /// The times of the latest probes, oldest first.
    samples: VecDeque<Duration>,
    /// The reported sync time. None while the disk is not slow.
    verdict: Option<Duration>,
    /// Whether clients' writes wait for this disk.
    writes_wait: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Probing {
    #[default]
    Off,
    /// Counts heartbeat intervals, so that a pause of the process is not blamed on its disk.
    Running(u32),
    DueAt(Instant),
}

impl DiskMonitor {
    pub fn on_slow_sync(&mut self, writes_wait: bool, effects: &mut Vec<Effect>) {
        self.writes_wait = writes_wait;
        if self.probing == Probing::Off {
            self.probe(effects);
        }
    }

    /// Starts the next probe if it is due, and notices one that hangs. Runs once per heartbeat interval.
    pub fn on_timer(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        match self.probing {
            Probing::DueAt(at) if at <= now => self.probe(effects),
            Probing::Running(HANGING_BEATS) => {
                self.verdict = self.verdict.max(Some(timing.heartbeat_interval() * HANGING_BEATS));
            }
            Probing::Running(beats) => self.probing = Probing::Running(beats + 1),
            Probing::Off | Probing::DueAt(_) => {}
        }
    }

    fn probe(&mut self, effects: &mut Vec<Effect>) {
        self.probing = Probing::Running(0);
        effects.push(Effect::ProbeDisk);
    }

    pub fn on_probed(&mut self, now: Instant, took: Duration, timing: &Timing) {
        if self.samples.len() == SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(took);
        let slow = slow_sync_time(timing);
        let mean = self.samples.iter().sum::<Duration>() / self.samples.len() as u32;
        if mean < slow / 2 {
            *self = Self::default();
            return;
        }
        let slow_samples = self.samples.iter().filter(|sample| **sample >= slow).count();
        // Each change of the report makes the commander review all ranges, so small ones are left out.
        self.verdict = match self.verdict {
            Some(reported) if reported.abs_diff(mean) < reported / 4 => Some(reported),
            Some(_) => Some(mean),
            None => (slow_samples >= 2).then_some(mean),
        };
        let pause = if self.samples.len() < 2 { Duration::ZERO } else { timing.failure_timeout };
        self.probing = Probing::DueAt(now + pause);
    }
}

impl Heartbeat {
    /// How long a sync takes on this node's disk, if that is slow, and otherwise zero.
    pub fn slow_sync(&self) -> Duration {
        self.disk.samples.back().copied().max(self.disk.verdict).unwrap_or_default()
    }

    pub(super) fn disk_problem(&self) -> Option<HealthProblem> {
        let dictionary = &self.published.as_ref()?.dictionary;
        let sync = self.disk.verdict?;
        let is_blocking = sync >= dictionary.settings.timing.failure_timeout * BLOCKING_TIMEOUTS;
        Some(HealthProblem::SlowDisk {
            sync_ms: u32::try_from(sync.as_millis()).unwrap_or(u32::MAX),
            blocks_writes: self.disk.writes_wait && is_blocking,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict in milliseconds after each of these probes, and whether probing goes on.
    fn verdicts(probes_ms: &[u64]) -> (Vec<Option<u128>>, bool) {
        let mut monitor = DiskMonitor::default();
        monitor.on_slow_sync(false, &mut Vec::new());
        let verdicts = probes_ms.iter().map(|ms| {
            monitor.on_probed(Instant(0), Duration::from_millis(*ms), &Timing::default());
            monitor.verdict.map(|sync| sync.as_millis())
        });
        (verdicts.collect(), monitor.probing != Probing::Off)
    }

    #[test]
    fn a_large_sync_on_a_sound_disk_costs_one_probe() {
        assert_eq!(verdicts(&[2]), (vec![None], false));
    }

    #[test]
    fn one_slow_probe_is_no_verdict() {
        assert_eq!(verdicts(&[900, 1, 1, 1, 1]), (vec![None; 5], false));
    }

    #[test]
    fn a_slow_disk_is_probed_until_it_has_recovered() {
        assert_eq!(verdicts(&[400, 400, 440]), (vec![None, Some(400), Some(400)], true));
        let (verdicts, is_probing) = verdicts(&[400, 400, 0, 0, 0, 0]);
        assert_eq!((verdicts[4], verdicts[5], is_probing), (Some(100), None, false));
    }
}
