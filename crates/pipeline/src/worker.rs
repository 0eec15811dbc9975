//! What the pipelines of one worker share: the numbers of their direct writes, and unused buffers.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use keyval_dictionary::Dictionary;
use keyval_store::direct::ClientOptions;
use keyval_store::exactly_once::{Numbers, Sender};
use keyval_store::router::raw::RawCommands;
use keyval_store::store::Config;
use keyval_types::{Instant, ShardId};

/// A worker keeps at most this many bytes of unused lists.
const MAX_SPARE_BYTES: usize = 2 << 20;

/// What the pipelines of one worker share.
#[derive(Debug)]
pub struct WorkerState {
    pub(crate) config: Config,
    pub(crate) sender: Sender,
    pub(crate) numbers: Numbers,
    /// The block from which the encoded replies of consecutive bundles are cut.
    pub(crate) reply_block: BytesMut,
    /// Emptied lists, so that an idle connection holds none and a busy one allocates none.
    #[expect(clippy::vec_box, reason = "the boxes themselves are reused")]
    spares: Vec<Box<RawCommands>>,
    spare_bytes: usize,
}

impl WorkerState {
    /// The state for the worker whose store has this configuration.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            sender: Sender::sessions(config.me, config.incarnation, config.worker),
            numbers: Numbers::default(),
            reply_block: BytesMut::new(),
            spares: Vec::new(),
            spare_bytes: 0,
        }
    }

    /// Takes a new value of `client.park`.
    pub fn set_park(&mut self, park: Duration) {
        self.config.park = park;
    }

    /// An empty list. A spare one keeps its dictionary, whose reference count would otherwise bounce
    /// between the cores.
    #[inline]
    pub(crate) fn new_list(
        &mut self,
        dictionary: &Arc<Dictionary>,
        shard: ShardId,
        client: ClientOptions,
        now: Instant,
    ) -> Box<RawCommands> {
        let Some(mut list) = self.spares.pop_if(|list| Arc::ptr_eq(&list.dictionary, dictionary)) else {
            self.spares.clear();
            self.spare_bytes = 0;
            return Box::new(RawCommands::new(dictionary.clone(), shard, client, now));
        };
        self.spare_bytes -= footprint(&list);
        list.shard = shard;
        list.client = client;
        list.since = now;
        list
    }

    /// Keeps a list that is no longer needed, if there is room.
    #[inline]
    pub(crate) fn recycle(&mut self, mut list: Box<RawCommands>) {
        list.clear();
        if self.spare_bytes + footprint(&list) <= MAX_SPARE_BYTES {
            self.spare_bytes += footprint(&list);
            self.spares.push(list);
        }
    }
}

#[inline]
fn footprint(list: &RawCommands) -> usize {
    size_of::<RawCommands>() + list.capacity()
}
