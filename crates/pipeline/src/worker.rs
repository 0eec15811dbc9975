//! What the pipelines of one worker share: the cached routes, and the numbers of their writes.

use std::time::Duration;

use keyval_control::dictionary::Dictionary;
use keyval_engine::commands::groups::Locator;
use keyval_machines::exactly_once::{Numbers, Sender};
use keyval_machines::store::{Config, Store};
use keyval_types::RangeId;

use crate::bundle::first_command;
use crate::host::Client;
use crate::routes::Routes;
use crate::spares::Spares;

/// What the pipelines of one worker share.
#[derive(Debug)]
pub struct WorkerState {
    /// The worker's index on its node.
    pub(crate) number: usize,
    pub(crate) workers: usize,
    /// How long after its first send a lost write is sent again (`client.park`).
    pub(crate) park: Duration,
    pub(crate) routes: Routes,
    pub(crate) sender: Sender,
    pub(crate) numbers: Numbers,
    pub(crate) spares: Spares,
}

impl WorkerState {
    /// The state for the worker whose store has this configuration.
    pub fn new(Config { me, incarnation, worker, workers, park }: Config) -> Self {
        let (routes, sender) = (Routes::new(me, workers), Sender::sessions(me, incarnation, worker));
        Self { number: worker, workers, park, routes, sender, numbers: Numbers::default(), spares: Spares::default() }
    }

    /// Takes a new value of `client.park`.
    pub fn set_park(&mut self, park: Duration) {
        self.park = park;
    }

    /// Whether another worker or node serves a key. The store would decline its command, but only after loading a range that is
    /// rarely in the CPU cache.
    #[inline]
    pub fn is_key_elsewhere(&mut self, store: &Store, locator: Locator<'_>, key: &[u8]) -> bool {
        self.is_elsewhere(store, || Some(locator.range_of(key)))
    }

    /// The same for the command at the front of `input`.
    pub(crate) fn is_command_elsewhere(&mut self, store: &Store, client: Client, input: &[u8]) -> bool {
        self.is_elsewhere(store, || Some(first_command(input, client.locator(store)?)?.0))
    }

    /// Whether no other worker of this node has a shard.
    #[inline]
    pub(crate) fn has_all_shards(&self, dictionary: &Dictionary) -> bool {
        self.number == 0 && dictionary.workers_with_shards(self.workers) == 1
    }

    /// `range` is not called if this is the only worker of the mesh that has shards.
    #[inline]
    fn is_elsewhere(&mut self, store: &Store, range: impl FnOnce() -> Option<RangeId>) -> bool {
        let dictionary =
            store.dictionary().filter(|dictionary| dictionary.roster.len() > 1 || !self.has_all_shards(dictionary));
        let Some((dictionary, range)) = dictionary.and_then(|it| Some((it, range()?))) else { return false };
        self.routes.adopt(dictionary);
        let route = self.routes.of(range, dictionary);
        route.replica.is_none() && route.head.is_some_and(|head| usize::from(head) != self.number)
    }
}
