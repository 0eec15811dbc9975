//! Counts for how many periods in a row something has held for one node.

use keyval_types::NodeId;

#[derive(Debug, Default)]
pub(super) struct Streak {
    node: Option<NodeId>,
    periods: u32,
}

impl Streak {
    /// Adds a period in which the condition held for this node, or for none.
    pub fn record(&mut self, node: Option<NodeId>) {
        self.periods = if node == self.node { self.periods.saturating_add(1) } else { 1 };
        self.node = node;
    }

    /// The node of the last period.
    pub fn node(&self) -> Option<NodeId> {
        self.node
    }

    /// The node, if the streak has at least this length.
    pub fn after(&self, periods: u32) -> Option<NodeId> {
        self.node.filter(|_| self.periods >= periods)
    }
}
