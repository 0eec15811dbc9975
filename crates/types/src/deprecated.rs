//! Former names that earlier releases exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

use std::time::Duration;

use crate::{Address, Database, Eviction, RangeId, Timing};

impl Eviction {
    #[deprecated(note = "use `is_volatile`")]
    pub fn spares_lasting(self) -> bool {
        self.is_volatile()
    }
}

impl Database {
    /// The id to which a `Request` addresses a cross-range transaction that starts in this database. No range has it.
    #[deprecated(note = "the server no longer addresses its coordinator by a range")]
    pub fn spanning_range(self) -> RangeId {
        Address::Coordinator(self).to_released()
    }
}

impl RangeId {
    /// The database whose [`Database::spanning_range`] this is.
    #[deprecated(note = "the server no longer addresses its coordinator by a range")]
    pub fn spanned_database(self) -> Option<Database> {
        Address::from_released(self).coordinated_database()
    }
}

impl Timing {
    #[deprecated(note = "use `heartbeat_interval`")]
    pub fn beat(&self) -> Duration {
        self.heartbeat_interval()
    }

    #[deprecated(note = "use `voter_timeout`")]
    pub fn seat_timeout(&self) -> Duration {
        self.voter_timeout()
    }

    #[deprecated(note = "use `for_lease_holder`")]
    pub fn holder(&self, span: Duration) -> Duration {
        self.for_lease_holder(span)
    }

    #[deprecated(note = "use `for_grantor`")]
    pub fn giver(&self, span: Duration) -> Duration {
        self.for_grantor(span)
    }
}

#[deprecated(note = "use `prefetch`")]
pub mod near {
    use std::collections::VecDeque;

    use crate::prefetch;

    pub use crate::prefetch::rewind;

    #[deprecated(note = "use `prefetch::value`")]
    pub fn all<T: ?Sized>(value: &T) {
        prefetch::value(value)
    }

    #[deprecated(note = "use `prefetch::prefix`")]
    pub fn front<T: ?Sized>(value: &T, bytes: usize) {
        prefetch::prefix(value, bytes)
    }

    #[deprecated(note = "use `prefetch::after_end`")]
    pub fn behind(bytes: &[u8]) {
        prefetch::after_end(bytes)
    }

    #[deprecated(note = "use `prefetch::queue_front`")]
    pub fn first<T>(queue: &VecDeque<T>) {
        prefetch::queue_front(queue)
    }
}
