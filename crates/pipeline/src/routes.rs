//! Finds where a pipeline sends the raw commands for a range: to a worker of this node, or to another node.
//!
//! A route is a guess from the dictionary. The store that receives the command decides whether it may run it.

use std::sync::Arc;

use keyval_control::dictionary::Dictionary;
use keyval_messages::ownership::Replica;
use keyval_types::{Incarnation, NodeId, RangeId, Version};

use crate::resending::Routing;

/// The worker or node to which a pipeline sends raw commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A worker of this node.
    Worker(usize),
    /// Another node.
    Peer(Peer),
}

/// The head of a range on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The node's id.
    pub node: NodeId,
    /// The process that the dictionary lists for the node.
    pub incarnation: Incarnation,
}

/// The dictionary by which a driver plans a parsed command. `of_batch` is that of the worker's store when the batch began, and decides
/// where keys belong. The node's `latest` one knows more of heads and ranges, and serves if it has the same key groups.
#[inline]
pub fn planning_dictionary<'a>(
    latest: &'a Arc<Dictionary>,
    of_batch: Option<&'a Arc<Dictionary>>,
) -> &'a Arc<Dictionary> {
    of_batch.filter(|of_batch| of_batch.groups().version() != latest.groups().version()).unwrap_or(latest)
}

/// Where the commands of one range can run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Route {
    /// The index of the range's head in `Routes::destinations`. `None` if commands for the head must go through the router.
    pub head: Option<u16>,
    /// The number of this node's worker that holds a replica of the range, if that replica is not the head and may serve reads.
    pub replica: Option<u16>,
}

/// Caches the destination of each range for one dictionary version. It takes far less of the CPU cache than the dictionary's chains.
#[derive(Debug)]
pub(crate) struct Routes {
    me: NodeId,
    workers: usize,
    version: Version,
    /// None before the first dictionary.
    routing: Option<Arc<Routing>>,
    by_range: Vec<Option<Route>>,
    /// This node's workers, indexed by their numbers, followed by the peers that head a range in `by_range`.
    destinations: Vec<Destination>,
}

impl Routes {
    pub fn new(me: NodeId, workers: usize) -> Self {
        let destinations = (0..workers).map(Destination::Worker).collect();
        Self { me, workers, version: Version(0), routing: None, by_range: Vec::new(), destinations }
    }

    /// Clears the cached routes if the dictionary's version has changed.
    #[inline]
    pub fn adopt(&mut self, dictionary: &Arc<Dictionary>) {
        if self.version != dictionary.version || self.routing.is_none() {
            (self.version, self.routing) = (dictionary.version, Some(Arc::new(Routing::new(dictionary))));
            self.by_range.clear();
            self.by_range.resize(dictionary.chains.len(), None);
            self.destinations.truncate(self.workers);
        }
    }

    #[inline]
    pub fn version(&self) -> Version {
        self.version
    }

    /// The dictionary that was last passed to `adopt`.
    #[inline]
    pub fn routing(&self) -> &Arc<Routing> {
        self.routing.as_ref().expect("commands are routed by a dictionary")
    }

    /// Where the commands for a range can run. `dictionary` must be the one last passed to `adopt`.
    #[inline]
    pub fn of(&mut self, range: RangeId, dictionary: &Dictionary) -> Route {
        match self.by_range.get(usize::from(range.0)) {
            Some(Some(route)) => *route,
            Some(None) => self.compute(range, dictionary),
            None => Route::default(),
        }
    }

    #[inline]
    pub fn destination(&self, index: u16) -> Destination {
        self.destinations[usize::from(index)]
    }

    #[cold]
    fn compute(&mut self, range: RangeId, dictionary: &Dictionary) -> Route {
        let chain = dictionary.chain(range);
        let worker = dictionary.worker_of(range, self.workers) as u16;
        let serves_here = |replica: &Replica| replica.node == self.me && replica.state.serves();
        let is_readable = dictionary.settings.read_any.is_some() && chain.holders.iter().skip(1).any(serves_here);
        let head = chain.head().and_then(|head| match head.node == self.me {
            true => Some(worker),
            false => self.index_of_peer(head, dictionary),
        });
        *self.by_range[usize::from(range.0)].insert(Route { head, replica: is_readable.then_some(worker) })
    }

    fn index_of_peer(&mut self, head: &Replica, dictionary: &Dictionary) -> Option<u16> {
        let Replica { node, incarnation, .. } = *head;
        if dictionary.is_dead(node, incarnation) {
            return None;
        }
        let peer = Destination::Peer(Peer { node, incarnation });
        let index = self.destinations.iter().position(|known| *known == peer).unwrap_or_else(|| {
            self.destinations.push(peer);
            self.destinations.len() - 1
        });
        u16::try_from(index).ok()
    }
}
