//! Sends Sentinel clients to the node that heads most of the traffic.
//!
//! Heads follow clients and these clients follow heads, so the two rules could chase each other. They do not:
//!
//! - A range whose head is about to move counts for no node. So the heads move first, and clients reconnect only if a head cannot come.
//! - A switch brings the new primary more commands, which can only draw further heads to it. So it remains the choice.
//! - The primary stays if it heads more of its own clients' commands than the other node does.

use keyval_types::{NodeId, RangeId};

use super::room::attracts_heads;
use super::streak::Streak;
use super::traffic::{PERIODS_PER_MINUTE, Rates, Traffic};
use keyval_dictionary::Dictionary;

/// The periods for which a node must head a clear majority of the commands.
const WAIT: u32 = PERIODS_PER_MINUTE;

/// The same soon after a switch, because each one makes all Sentinel clients reconnect.
const LONG_WAIT: u32 = 15 * PERIODS_PER_MINUTE;

/// The periods after a switch for which the longer wait applies.
const HOLD_DOWN: u32 = 60 * PERIODS_PER_MINUTE;

#[derive(Debug, Default)]
pub(super) struct PrimaryChoice {
    challenger: Streak,
    /// What is left of [`HOLD_DOWN`].
    hold_down: u32,
    /// The primary of the last period.
    last: Option<NodeId>,
}

impl PrimaryChoice {
    /// Ends a period, and returns the next primary if it should change. `leaving` has the ranges whose heads are about to move.
    pub fn review(
        &mut self,
        dictionary: &Dictionary,
        traffic: &Traffic,
        leaving: &[RangeId],
        primary: Option<NodeId>,
    ) -> Option<NodeId> {
        // A switch after a failure, or on an operator's order, counts like one of this rule.
        let has_switched = self.last.zip(primary).is_some_and(|(last, primary)| last != primary);
        self.last = primary.or(self.last);
        self.hold_down = if has_switched { HOLD_DOWN } else { self.hold_down.saturating_sub(1) };
        self.challenger.record(primary.and_then(|primary| better_primary(dictionary, traffic, leaving, primary)));
        let next = self.challenger.after(if self.hold_down > 0 { LONG_WAIT } else { WAIT })?;
        *self = Self { challenger: Streak::default(), hold_down: HOLD_DOWN, last: Some(next) };
        Some(next)
    }
}

fn better_primary(dictionary: &Dictionary, traffic: &Traffic, leaving: &[RangeId], primary: NodeId) -> Option<NodeId> {
    // By head: all commands, and those that the primary has received for pinned and group ranges.
    let (mut all, mut of_primary) = (traffic.sharded.clone(), Rates::default());
    for (range, rates) in &traffic.ranges {
        let head = dictionary.head_of(*range).map(|head| head.node.id).filter(|_| !leaving.contains(range));
        // A head that moves is credited to the primary, which keeps it in the total and never causes a switch.
        all.add(head.unwrap_or(primary), rates.total());
        of_primary.add(head.unwrap_or(primary), rates.of(primary));
    }
    let is_worse = |node: NodeId| of_primary.is_busy() && of_primary.of(node) < of_primary.of(primary);
    all.majority().filter(|node| *node != primary && !is_worse(*node) && attracts_heads(dictionary, *node))
}
