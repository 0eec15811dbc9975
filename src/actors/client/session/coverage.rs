//! The keys for which a cluster port or a replica port answers, in commands that name none.

use std::sync::Arc;

use keyval_dictionary::Dictionary;
use keyval_dispatch::Reach;
use keyval_types::{NodeId, RangeId, Version};

/// What one endpoint covers in one version of the dictionary.
#[derive(Clone, Default)]
pub(super) struct Coverage {
    pub version: Version,
    /// The ranges of the endpoint's primary, in order.
    pub ranges: Arc<Vec<RangeId>>,
    pub has_all_ranges: bool,
    losses: u64,
}

impl Coverage {
    pub fn of(dictionary: &Dictionary, primary: NodeId) -> Self {
        let ranges = dictionary.ranges_of_primary(primary);
        Self {
            version: dictionary.version,
            has_all_ranges: ranges.len() == dictionary.chains.len(),
            ranges: Arc::new(ranges),
            losses: dictionary.slot_losses(primary),
        }
    }

    pub fn reach(&self) -> Reach<'_> {
        Reach::Node { ranges: &self.ranges, losses: self.losses }
    }
}
