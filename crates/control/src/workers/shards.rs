//! Decides how many workers a node wants for shards.
//!
//! The mesh uses the highest number that any drone wants. The number doubles, so that each shard
//! splits in two, until it reaches the node's workers.

use keyval_types::NodeId;

use super::WorkerLoad;
use keyval_dictionary::Dictionary;

/// For how many reviews in a row a worker with shards must be saturated. Its connections have left by then.
const BUSY_REVIEWS: u32 = 30;

/// The workers with shards must average this part of the threshold. One hot key saturates a worker
/// however many there are, and so does not go on doubling them.
const MIN_AVERAGE: f64 = 0.75;

/// Fewer workers are enough if they would average this part of the threshold.
const FITS: f64 = 0.5;

/// For how many reviews in a row they must be enough.
const CALM_REVIEWS: u32 = 600;

/// What the dictionary says about the workers for shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardWorkers {
    /// How many this node has asked for.
    own: usize,
    /// How many the mesh uses when it is spread.
    mesh: usize,
}

impl ShardWorkers {
    /// None if a node cannot ask for another number now. That includes the time in which replicas
    /// are copied, because that load passes.
    pub fn of(dictionary: &Dictionary, node: NodeId) -> Option<Self> {
        let is_copying = dictionary.shard_chains().any(|(_, chain)| chain.holders.iter().any(|it| !it.state.serves()));
        if is_copying {
            return None;
        }
        Some(Self { own: dictionary.workers_of(node)?.into(), mesh: dictionary.max_workers() })
    }
}

/// How long a node's load has called for more or fewer workers with shards.
#[derive(Debug, Default)]
pub struct ShardDemand {
    busy_reviews: u32,
    calm_reviews: u32,
    /// The most workers that any of the calm reviews needed.
    calm_need: usize,
}

impl ShardDemand {
    /// Takes the load of every worker. Returns the number of workers to ask for, if that changes.
    pub fn review(&mut self, current: Option<ShardWorkers>, loads: &[WorkerLoad], threshold: f64) -> Option<u16> {
        let Some(current) = current else {
            *self = Self::default();
            return None;
        };
        let total = loads.iter().map(|load| load.utilization).sum::<f64>() / threshold;
        let in_use = current.mesh.min(loads.len());
        let is_saturated = loads[..in_use].iter().any(|load| load.utilization >= threshold);
        let is_busy = is_saturated && total >= MIN_AVERAGE * in_use as f64;
        self.busy_reviews = if is_busy { self.busy_reviews.saturating_add(1) } else { 0 };

        let need = ((total / FITS).ceil() as usize).next_power_of_two();
        let is_calm = need < current.own;
        self.calm_reviews = if is_calm { self.calm_reviews + 1 } else { 0 };
        self.calm_need = if is_calm { self.calm_need.max(need) } else { 0 };

        let wanted = if self.busy_reviews >= BUSY_REVIEWS {
            (in_use * 2).min(loads.len())
        } else if self.calm_reviews >= CALM_REVIEWS {
            self.calm_need
        } else {
            return None;
        };
        *self = Self::default();
        (wanted != current.own).then_some(wanted as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKERS: usize = 7;

    /// The only drone of a mesh.
    struct Node {
        demand: ShardDemand,
        workers: usize,
    }

    impl Node {
        fn with(workers: usize) -> Self {
            Self { demand: ShardDemand::default(), workers }
        }

        /// Spreads `even` cores over the workers with shards, and adds `hot` to the first. Returns
        /// the numbers of workers that the node asks for.
        fn run(&mut self, even: f64, hot: f64, seconds: u32) -> Vec<u16> {
            let mut asked = Vec::new();
            for _ in 0..seconds {
                let mut loads = [WorkerLoad::default(); WORKERS];
                loads[..self.workers].iter_mut().for_each(|load| load.utilization = even / self.workers as f64);
                loads[0].utilization += hot;
                loads.iter_mut().for_each(|load| load.utilization = load.utilization.min(1.0));
                let current = ShardWorkers { own: self.workers, mesh: self.workers };
                if let Some(wanted) = self.demand.review(Some(current), &loads, 0.75) {
                    self.workers = wanted.into();
                    asked.push(wanted);
                }
            }
            asked
        }
    }

    #[test]
    fn a_lasting_load_doubles_the_workers_until_none_is_saturated() {
        assert_eq!(Node::with(1).run(0.7, 0.0, 2_000), [0; 0]);
        assert_eq!(Node::with(1).run(0.8, 0.0, 2_000), [2]);
        assert_eq!(Node::with(1).run(2.0, 0.0, 2_000), [2, 4]);
        assert_eq!(Node::with(1).run(20.0, 0.0, 2_000), [2, 4, 7]);
    }

    #[test]
    fn bursts_change_nothing() {
        let mut node = Node::with(1);
        for _ in 0..20 {
            assert!(node.run(1.0, 0.0, BUSY_REVIEWS - 1).is_empty() && node.run(0.1, 0.0, 1).is_empty());
        }
    }

    #[test]
    fn a_hot_key_does_not_activate_every_worker() {
        assert_eq!(Node::with(1).run(0.05, 1.0, 2_000), [2]);
    }

    #[test]
    fn the_workers_fall_to_what_the_busiest_second_of_ten_minutes_needed() {
        let mut node = Node::with(WORKERS);
        assert!(node.run(0.1, 0.0, 300).is_empty() && node.run(0.6, 0.0, 1).is_empty());
        assert_eq!(node.run(0.1, 0.0, 299), [2]);
        assert_eq!(node.run(0.1, 0.0, 2_000), [1]);
    }
}
