//! Applies the changes to the definitions of the search indexes.

use std::sync::Arc;

use keyval_messages::events::Event;
use keyval_types::FeatureLevel;

use crate::dictionary::Dictionary;
use crate::indexes::{IndexChange, Indexes};

impl Dictionary {
    /// The definitions of the search indexes.
    #[inline]
    pub fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    pub(super) fn change_indexes(&mut self, change: &IndexChange) -> Result<Vec<Event>, String> {
        if !self.would_change_indexes(change)? {
            return Err("the change to the indexes is applied already".into());
        }
        Arc::make_mut(&mut self.indexes).apply(change);
        Ok(Vec::new())
    }

    /// Whether the change has an effect, or else why it is refused.
    pub fn would_change_indexes(&self, change: &IndexChange) -> Result<bool, String> {
        self.require_feature_level(FeatureLevel::SEARCH).map_err(|why| format!("ERR a search index {why}"))?;
        self.indexes.check(change, self.feature_level())
    }
}
