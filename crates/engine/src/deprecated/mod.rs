//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

pub mod commands;

pub mod keyspace {
    use keyval_messages::chain::IntervalDigest;

    use crate::keyspace::{
        Amount, CURSOR_BITS, DiscardedKeyspace, Entry, KeyChunk, KeyPrefetch, Keyspace, Sample, ScanStep,
    };

    #[deprecated(note = "use `KeyPrefetch`")]
    pub type Approach<'a> = KeyPrefetch<'a>;

    #[deprecated(note = "use `DiscardedKeyspace`")]
    pub type Remains = DiscardedKeyspace;

    #[deprecated(note = "use `CURSOR_BITS`")]
    pub const PLACE_BITS: u32 = CURSOR_BITS;

    #[deprecated(note = "use `ScanStep`")]
    pub type Scanned<'a> = ScanStep<'a>;

    #[deprecated(note = "use `KeyChunk`")]
    pub type Portion = KeyChunk;

    impl<'a> KeyPrefetch<'a> {
        #[deprecated(note = "use `run`")]
        pub fn go(group: &mut [Option<Self>]) {
            Self::run(group)
        }
    }

    impl Amount {
        #[deprecated(note = "use `is_positive`")]
        pub fn is_any(self) -> bool {
            self.is_positive()
        }
    }

    impl DiscardedKeyspace {
        #[deprecated(note = "use `remaining`")]
        pub fn left(&self) -> Amount {
            self.remaining()
        }
    }

    impl<'a> Entry<'a> {
        #[deprecated(note = "use `is_expired`")]
        pub fn is_over(&self, wall_ms: u64) -> bool {
            self.is_expired(wall_ms)
        }
    }

    impl Keyspace {
        #[deprecated(note = "use `bounded_contents`")]
        pub fn some_contents(&self, from: u64, keys: usize, bytes: usize) -> (IntervalDigest, Option<u64>) {
            self.bounded_contents(from, keys, bytes)
        }

        #[deprecated(note = "use `sample_expiring`")]
        pub fn sample_ending(&self, from: u64, count: usize) -> Vec<Sample<'_>> {
            self.sample_expiring(from, count)
        }
    }
}
