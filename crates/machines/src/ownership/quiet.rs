//! Which ranges need nothing, so that while a few move the commander does not look at all others again and again.
//!
//! What a range needs follows from its chain, from who should hold it, from the lives that are heard and, where its head was told
//! to park, from what members say. So once it needs nothing, that holds until one of these changes.

use std::sync::Arc;

use keyval_messages::ownership::Chain;
use keyval_types::{Incarnation, NodeId, RangeId};

#[derive(Debug, Default)]
pub(super) struct Quiet {
    /// The lives that were heard then.
    sound: Vec<(NodeId, Incarnation)>,
    /// Range by range, the record of its chain that needed nothing.
    chains: Vec<Option<Arc<Chain>>>,
}

impl Quiet {
    /// Another plan: all ranges are to be looked at.
    pub fn forget(&mut self) {
        self.chains.clear();
    }

    /// Before a look at so many ranges: what was found while other lives were heard counts no more, nor does it for heads that
    /// were told to park.
    pub fn begin(&mut self, ranges: usize, sound: &[(NodeId, Incarnation)], parking: impl Iterator<Item = RangeId>) {
        if self.sound != sound {
            self.sound = sound.to_vec();
            self.chains.clear();
        }
        self.chains.resize(ranges, None);
        parking.for_each(|range| self.chains[range.0 as usize] = None);
    }

    /// Whether this range, with this chain, is known to need nothing.
    pub fn covers(&self, range: RangeId, chain: &Arc<Chain>) -> bool {
        self.chains[range.0 as usize].as_ref().is_some_and(|known| Arc::ptr_eq(known, chain))
    }

    pub fn note(&mut self, range: RangeId, chain: &Arc<Chain>) {
        self.chains[range.0 as usize] = Some(Arc::clone(chain));
    }
}
