//! The slots of a primary, whose keys it answers for in whichever range they are.

use keyval_engine::commands::groups::GroupTable;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_types::{Address, Database, RangeId};

/// The slots of a primary.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct OwnSlots {
    /// The number of sharded ranges, and those of the node in order.
    sharded: usize,
    pub ranges: Vec<RangeId>,
}

impl OwnSlots {
    /// None if the primary has no slots.
    pub fn new(sharded: usize, ranges: &[RangeId]) -> Option<Self> {
        let ranges: Vec<RangeId> = ranges.iter().copied().filter(|range| usize::from(range.0) < sharded).collect();
        (!ranges.is_empty()).then_some(Self { sharded, ranges })
    }

    /// The ranges that may have keys of the slots, in order.
    pub fn ranges_with(&self, table: &GroupTable) -> Vec<RangeId> {
        self.ranges.iter().copied().chain(table.groups().iter().map(|group| group.range)).collect()
    }

    /// Whether an item of a scan's reply is a key of the slots.
    pub fn has(&self, item: &Reply) -> bool {
        matches!(item, Reply::Bulk(key) if self.ranges.binary_search(&RangeId::of_key(key, self.sharded)).is_ok())
    }

    /// The transaction that counts the keys of the slots.
    pub fn count_request(&self) -> RangeRequest {
        let count = RangeOperation::CountSlots(self.ranges.clone());
        RangeRequest::without_command(Address::Coordinator(Database::ZERO), count, false)
    }
}
