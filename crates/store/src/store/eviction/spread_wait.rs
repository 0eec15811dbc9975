//! Decides for how long a full node lets writes wait for the mesh to spread, before it evicts or
//! refuses them.
//!
//! The dictionary says what the spread is waiting for ([`Prospect`]). Every wait has a bound on this
//! node's own clock, so it also ends without a commander:
//!
//! - An absent drone is waited for from the start of its absence, however late the node fills up.
//! - The commander is waited for as long as chains keep changing, and a copy while it makes progress.
//! - All waits together have a budget, which ends a spread that begins again and again.
//!
//! A wait that has ended resumes when the drone returns or a chain changes.

use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_dictionary::spread::Prospect;
use keyval_types::{Instant, Version};

/// An absent drone is waited for `replication.repair_after`, within these bounds. The lower one is
/// at least this many failure timeouts, since a return takes a few.
const MIN_ABSENCE: Duration = Duration::from_secs(5);
const MAX_ABSENCE: Duration = Duration::from_secs(60);
const MIN_ABSENCE_TIMEOUTS: u32 = 5;

/// A spread has stalled after this many failure timeouts without progress. The commander pauses
/// for up to twenty between two attempts at a split.
const STALL_TIMEOUTS: u32 = 25;
/// The commander hears of a node's memory only once a second, whatever the failure timeout is.
const MIN_STALL: Duration = Duration::from_secs(10);

/// The budget is this many of the longest single waits, and the time to copy the node's data at
/// this rate.
const BUDGETED_WAITS: u32 = 4;
const MIN_BYTES_PER_SECOND: usize = 4 << 20;

/// How close a node is to the limits that spreading would relieve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fill {
    Low,
    /// Just below a limit, where eviction keeps a node.
    Near,
    /// At a limit, with this many bytes.
    Full(usize),
}

/// What becomes of the writes at a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The eviction policy applies.
    Enforce,
    /// They wait, and this node suspends their timeouts.
    Wait,
    /// They wait for a long copy, whose sender suspends their timeouts while it makes progress.
    WaitForCopy,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SpreadWait {
    outlook: Option<Outlook>,
    /// When this node first saw the present prospect.
    prospect_since: Instant,
    /// When the node was first full with the present outlook.
    full_since: Option<Instant>,
    /// The time of the last review, if writes have been waiting since.
    waiting_at: Option<Instant>,
    /// How long writes have waited since the node last had room.
    waited: Duration,
}

/// What a dictionary says of the spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Outlook {
    prospect: Prospect,
    /// The latest change of any chain.
    changed: Version,
    max_absence: Duration,
    max_stall: Duration,
}

impl Outlook {
    fn of(dictionary: &Dictionary) -> Option<Self> {
        let prospect = Prospect::of(dictionary)?;
        let timeout = dictionary.settings.timing.failure_timeout;
        let absence = dictionary.settings.repair_after.clamp(MIN_ABSENCE, MAX_ABSENCE);
        Some(Self {
            prospect,
            changed: dictionary.chains.iter().map(|chain| chain.changed).max()?,
            max_absence: absence.max(timeout * MIN_ABSENCE_TIMEOUTS),
            max_stall: MIN_STALL.max(timeout * STALL_TIMEOUTS),
        })
    }

    /// The longest that writes may wait in all, on a node with this many bytes.
    fn budget(&self, bytes: usize) -> Duration {
        let copying = Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64);
        self.max_absence.max(self.max_stall) * BUDGETED_WAITS + copying
    }
}

impl SpreadWait {
    pub fn adopt(&mut self, now: Instant, dictionary: &Dictionary) {
        self.set_outlook(now, Outlook::of(dictionary));
    }

    fn set_outlook(&mut self, now: Instant, outlook: Option<Outlook>) {
        let Some(new) = outlook else {
            *self = Self::default();
            return;
        };
        let old = self.outlook.replace(new);
        if old.is_none_or(|old| old.prospect != new.prospect) {
            self.prospect_since = now;
        }
        if old != outlook {
            self.full_since = None;
        }
    }

    /// Must be repeated soon while writes wait. `busy_until` is until when any node has suspended
    /// timeouts, which the sender of a copy does with each part.
    pub fn review(&mut self, now: Instant, fill: Fill, busy_until: Instant) -> Verdict {
        if let Some(last) = self.waiting_at.take() {
            self.waited += now.since(last);
        }
        if fill == Fill::Low {
            self.waited = Duration::ZERO;
            self.full_since = None;
        }
        let (Some(outlook), Fill::Full(bytes)) = (self.outlook, fill) else { return Verdict::Enforce };
        let stalls_at = *self.full_since.get_or_insert(now) + outlook.max_stall;
        let verdict = match outlook.prospect {
            _ if self.waited >= outlook.budget(bytes) => Verdict::Enforce,
            Prospect::Drone if now < self.prospect_since + outlook.max_absence => Verdict::Wait,
            Prospect::Commander | Prospect::Copy if now < stalls_at => Verdict::Wait,
            Prospect::Copy if now < busy_until + outlook.max_stall => Verdict::WaitForCopy,
            Prospect::Drone | Prospect::Commander | Prospect::Copy => Verdict::Enforce,
        };
        self.waiting_at = (verdict != Verdict::Enforce).then_some(now);
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: Fill = Fill::Full(400 << 20);

    /// A node that waits 15 s for a drone and 10 s for progress. Its budget is 160 s.
    #[derive(Default)]
    struct Node {
        wait: SpreadWait,
        now: Instant,
        changed: Version,
        is_copy_progressing: bool,
    }

    impl Node {
        /// Adopts a dictionary in which a chain has changed.
        fn adopt(&mut self, prospect: Prospect) {
            self.changed = self.changed.next();
            let outlook = Outlook {
                prospect,
                changed: self.changed,
                max_absence: Duration::from_secs(15),
                max_stall: Duration::from_secs(10),
            };
            self.wait.set_outlook(self.now, Some(outlook));
        }

        /// Lets some seconds pass, and returns in how many of them writes have waited.
        fn waits_in(&mut self, seconds: usize, fill: Fill) -> usize {
            let mut busy_until = Instant(0);
            let mut waits = 0;
            for _ in 0..seconds {
                let verdict = self.wait.review(self.now, fill, busy_until);
                waits += usize::from(verdict != Verdict::Enforce);
                self.now = self.now + Duration::from_secs(1);
                if verdict == Verdict::Wait || self.is_copy_progressing {
                    busy_until = self.now;
                }
            }
            waits
        }
    }

    #[test]
    fn a_drone_is_waited_for_from_the_start_of_its_absence_and_again_when_it_is_back() {
        let mut node = Node::default();
        node.adopt(Prospect::Drone);
        assert_eq!(node.waits_in(5, Fill::Low), 0);
        node.adopt(Prospect::Drone);
        assert_eq!(node.waits_in(1_000, FULL), 10);
        node.adopt(Prospect::Commander);
        assert_eq!(node.waits_in(5, FULL), 5);
        node.wait.set_outlook(node.now, None);
        assert_eq!(node.waits_in(5, FULL), 0);
    }

    #[test]
    fn a_spread_that_does_not_come_is_waited_for_only_once() {
        let mut node = Node::default();
        node.adopt(Prospect::Commander);
        assert_eq!(node.waits_in(1_000, Fill::Low), 0);
        assert_eq!(node.waits_in(100, FULL), 10);
        node.waits_in(100, Fill::Near);
        assert_eq!(node.waits_in(100, FULL), 0, "eviction does not begin another wait");
        node.waits_in(1, Fill::Low);
        assert_eq!(node.waits_in(100, FULL), 10);
    }

    #[test]
    fn a_copy_is_waited_for_while_it_makes_progress() {
        let mut node = Node::default();
        node.adopt(Prospect::Copy);
        assert_eq!(node.waits_in(100, FULL), 20, "the node's own suspension counts only once");
        node.adopt(Prospect::Copy);
        node.is_copy_progressing = true;
        assert_eq!(node.waits_in(1_000, FULL), 140, "the rest of the budget");
    }

    #[test]
    fn a_drone_that_keeps_crashing_uses_up_the_budget() {
        let mut node = Node::default();
        let mut waits = 0;
        for prospect in [Prospect::Commander, Prospect::Copy, Prospect::Drone].repeat(100) {
            node.adopt(prospect);
            waits += node.waits_in(3, FULL);
        }
        assert_eq!(waits, 160);
    }
}
