//! Former names and types that releases exported. Each forwards to the current one, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

mod direct;
pub mod store_io;

pub use keyval_routing::deprecated as router;

pub mod chain {
    use keyval_messages::client::CommandArgs;
    use keyval_messages::ownership::Chain;
    use keyval_messages::request::{RangeOperation, RangeRequest};
    use keyval_types::{Incarnation, NodeId, RangeId};
    use keyval_wire::legacy::requests::encode_request;

    use crate::chain::{FULL_LEVEL, RemovedKeys, ReplicaSnapshot, TransferCounters, position_in};

    pub use super::direct::{Told, Written};

    pub fn key_count_request() -> CommandArgs {
        encode_request(RangeRequest::without_command(RangeId(0), RangeOperation::KeyCount, false)).words
    }

    #[deprecated(note = "use `position_in`")]
    pub fn place_in(chain: &Chain, node: NodeId, incarnation: Incarnation) -> Option<usize> {
        position_in(chain, node, incarnation)
    }

    #[deprecated(note = "use `FULL_LEVEL`")]
    pub const FULL: u16 = FULL_LEVEL;

    #[deprecated(note = "use `RemovedKeys`")]
    pub type Gone = RemovedKeys;

    #[deprecated(note = "use `ReplicaSnapshot`")]
    pub type Inspect = ReplicaSnapshot;

    #[deprecated(note = "use `TransferCounters`")]
    pub type Transfers = TransferCounters;
}

#[deprecated(note = "use `router`")]
pub mod door {
    use crate::router::Router;

    pub use super::router::{Effect, Input};
    pub use crate::router::Config;

    #[deprecated(note = "use `router::Router`")]
    pub type Door = Router;
}

pub mod store {
    use std::time::Duration;

    use keyval_engine::commands::KeyMap;
    use keyval_engine::keyspace::Keyspace;
    use keyval_messages::archive::ArchivedCopy;
    use keyval_messages::chain::ChainFrame;
    use keyval_types::{Now, RangeId};

    use crate::chain::RemovedKeys;
    use crate::store::{KeyLocation, PREFETCH_GROUP, Store};

    pub use super::chain::{FULL, Gone, Inspect, Transfers};
    pub use super::direct::{Group, Told, Written};

    #[deprecated(note = "use `PREFETCH_GROUP`")]
    pub const GROUP: usize = PREFETCH_GROUP;

    #[deprecated(note = "use `KeyLocation`")]
    pub type Way = KeyLocation;

    impl Store {
        #[deprecated(note = "use `may_reply`")]
        pub fn answers(&self, range: RangeId, now: Now) -> bool {
            self.may_reply(range, now)
        }

        #[deprecated(note = "use `serves_replica_reads`")]
        pub fn is_read(&self, range: RangeId, now: Now) -> bool {
            self.serves_replica_reads(range, now)
        }

        #[deprecated(note = "use `removed_keys`")]
        pub fn gone(&self) -> RemovedKeys {
            self.removed_keys()
        }

        #[deprecated(note = "use `used_bytes`")]
        pub fn held(&self) -> usize {
            self.used_bytes()
        }

        #[deprecated(note = "use `expect_archived`")]
        pub fn expect(&mut self, ranges: impl Iterator<Item = RangeId>) {
            self.expect_archived(ranges)
        }

        #[deprecated(note = "use `install_archived`")]
        pub fn recall(&mut self, range: RangeId, archived: ArchivedCopy, keyspace: Keyspace) {
            self.install_archived(range, archived, keyspace)
        }

        #[deprecated(note = "use `locate`")]
        pub fn way(&self, key: &[u8], writes: bool) -> Option<KeyLocation> {
            self.locate(key, writes)
        }

        #[deprecated(note = "use `locate_with`")]
        pub fn way_by(&self, map: KeyMap, key: &[u8], writes: bool) -> Option<KeyLocation> {
            self.locate_with(map, key, writes)
        }

        #[deprecated(note = "use `prefetch`")]
        pub fn approach(&self, ways: &mut [KeyLocation]) {
            self.prefetch(ways)
        }

        #[deprecated(note = "frames need no prefetching")]
        pub fn approach_frames(&self, _: &[ChainFrame]) {}

        #[deprecated(note = "frames need no prefetching")]
        pub fn prefetch_frames(&self, _: &[ChainFrame]) {}

        #[deprecated(note = "use `write_timeout`")]
        pub fn patience(&self) -> Duration {
            self.write_timeout()
        }
    }
}
