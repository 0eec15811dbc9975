//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.

#![allow(deprecated, missing_docs)]

use crate::SlotMap;

impl SlotMap {
    #[deprecated(note = "use `address_of`")]
    pub fn door(&self, slot: u16) -> (u64, Option<String>) {
        self.address_of(slot)
    }
}
