//! Methods that keyval 0.4.0 exported. The server passes a [`CallContext`](super::CallContext) instead.

use keyval_types::FeatureLevel;

use super::Txn;
use crate::commands::Audience;
use crate::commands::scripting::Scripting;
use crate::keyspace::Hint;

impl<'a> Txn<'a> {
    /// Provides the stored scripts and the limits.
    #[deprecated(note = "pass it to `begin`")]
    pub fn set_scripting(&mut self, scripting: &'a Scripting) {
        self.scripting = Some(scripting);
    }

    /// Provides the counts that [`Txn::publish`] returns.
    #[deprecated(note = "pass it to `begin`")]
    pub fn set_audience(&mut self, audience: Option<&'a dyn Audience>) {
        self.audience = audience;
    }

    /// Makes every read raise the key's access frequency.
    #[deprecated(note = "pass it to `begin`")]
    pub fn count_reads(&mut self, counts_reads: bool) {
        self.counts_reads = counts_reads;
    }

    /// Makes reads leave the idle times and access frequencies of keys alone.
    #[deprecated(note = "pass it to `begin`")]
    pub fn set_no_touch(&mut self, is_no_touch: bool) {
        self.is_no_touch = is_no_touch;
    }

    /// Saves the search for a key that was prefetched. The key must belong to this keyspace's range.
    #[deprecated(note = "pass it to `begin`")]
    pub fn use_hint(&mut self, key: &'a [u8], hint: Hint) {
        self.prefetched = Some((key, hint));
    }

    /// Whether every node can store collections.
    #[deprecated(note = "every mesh that serves has data types")]
    pub fn has_data_types(&self) -> bool {
        self.options.level >= FeatureLevel::DATA_TYPES
    }
}
