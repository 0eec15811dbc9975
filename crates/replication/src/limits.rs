//! The limits of a store, and their defaults.

use crate::archive::Archiving;
use keyval_messages::chain::MAX_COPIED_BYTES;
use keyval_types::Eviction;

/// A store's limits on memory, queues, transfers and the work done in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of recent writes that each range keeps, so that a returning replica can catch up without a full copy.
    pub backlog_bytes: usize,
    /// The number of recent writes that each range keeps.
    pub backlog_writes: usize,
    /// Bytes of writes not yet on all replicas, beyond which a head delays new writes.
    pub dirty_bytes: usize,
    /// Bytes of writes buffered for a joining replica during a full copy. Beyond this, the copy restarts.
    pub streaming_bytes: usize,
    /// Bytes of one chunk of a full copy, and of the writes in one `Forward` message. A single value may be larger.
    pub chunk_bytes: usize,
    /// The most unacknowledged messages (*parts*) of one range's full copy.
    pub parts_a_range: u32,
    /// The most unacknowledged full-copy messages to one node. Under-replicated ranges get the same number again. Messages that
    /// clients may be waiting for are exempt, and so is one message of each copy that has started.
    pub parts_a_joiner: u32,
    /// The most unacknowledged full-copy messages of one store, to all nodes together.
    pub parts_a_store: u32,
    /// Bytes per second for copying fully replicated ranges; under-replicated ones get more. None for no limit.
    pub moving: Option<u64>,
    /// Commands, and replies, that may wait in one range, so that a stalled range cannot fill the store's queues.
    pub waiting_a_range: usize,
    /// Commands and replies that may wait in the whole store.
    pub waiting: usize,
    /// Bytes of commands that may wait in the whole store.
    pub waiting_bytes: usize,
    /// Bytes of values that one step of the store may read for replies. Further commands that would copy values are refused as busy.
    pub read_a_step: usize,
    /// How many expired keys, expired fields or elements of deleted collections a range deletes in one step of the store.
    pub keys_a_step: usize,
    /// A collection is packed into its key's record while its elements take at most this many bytes.
    pub packed_bytes: usize,
    /// One worker's share of the bytes that keys and values may take, with the pages that hold them. The workers of a node pool
    /// their shares.
    pub memory: usize,
    /// The eviction policy, which applies when this node or another replica of a range reaches its memory limit.
    pub eviction: Eviction,
    /// How many keys of discarded keyspaces are freed in one step of the store.
    pub freed_a_step: usize,
    /// The keys, and bytes, that are hashed in one step when replicas are compared.
    pub counted_a_step: (usize, usize),
    /// Whether there is an archive, and whether replies wait for it.
    pub archiving: Archiving,
    /// Whether all nodes share that archive, so that it can restore a range that has lost all its replicas.
    pub shared: bool,
    /// Bytes not yet durable in the archive, beyond which writes wait for it.
    pub unarchived_bytes: usize,
    /// The size of the ring of a write-behind archive, a multiple of 4 KiB.
    pub ring_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            backlog_bytes: 8 << 20,
            backlog_writes: 10_000,
            dirty_bytes: 8 << 20,
            streaming_bytes: 64 << 20,
            chunk_bytes: 64 << 10,
            parts_a_range: 4,
            parts_a_joiner: 16,
            parts_a_store: 64,
            moving: Some(8 << 20),
            waiting_a_range: 8_192,
            waiting: 65_536,
            waiting_bytes: 64 << 20,
            read_a_step: 16 << 20,
            keys_a_step: 256,
            packed_bytes: MAX_COPIED_BYTES,
            memory: usize::MAX,
            eviction: Eviction::No,
            freed_a_step: 512,
            counted_a_step: (1_024, 256 << 10),
            archiving: Archiving::Off,
            shared: false,
            unarchived_bytes: 64 << 20,
            ring_bytes: 16 << 20,
        }
    }
}
