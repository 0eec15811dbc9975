//! Decides which worker serves which client connection.

use super::WorkerLoad;

/// Connections are moved in groups, called buckets. There are this many for each worker.
const BUCKETS_PER_WORKER: usize = 32;

/// One client waits for its replies, so a second thread would only slow it down.
const MIN_CONCURRENCY: f64 = 1.5;

/// Below this part of the threshold a worker counts as idle, so that noise does not choose among idle ones.
const IDLE: f64 = 0.1;

/// An active worker below this part of the threshold gets connections before another is activated.
const HAS_ROOM: f64 = 0.6;

/// Connections move only if the loads of two workers differ by this part of the threshold.
const MIN_DIFFERENCE: f64 = 0.25;

/// Two workers are merged if together they stay below this part of the threshold.
const FITS_ONE: f64 = 0.8;

/// For how many reviews in a row they must.
const CALM_REVIEWS: u32 = 10;

/// The number of equally busy clients that these command counts amount to. One client that sends
/// nearly all commands counts as one, however many others send a few.
pub fn concurrency(commands_by_client: impl Iterator<Item = u64>) -> f64 {
    let mut sum = 0.0;
    let mut squares = 0.0;
    for commands in commands_by_client {
        sum += commands as f64;
        squares += (commands as f64).powi(2);
    }
    if squares > 0.0 { sum * sum / squares } else { 0.0 }
}

/// The worker of each connection. A client's bucket is its id modulo the number of buckets, so the
/// plan covers new connections too.
#[derive(Debug)]
pub struct ConnectionPlan {
    /// The worker of each bucket.
    buckets: Vec<usize>,
    /// Which workers were saturated at the previous review.
    were_saturated: Vec<bool>,
    /// For how many reviews in a row the last active worker could have been merged into another.
    calm_reviews: u32,
}

impl ConnectionPlan {
    /// All connections on worker 0.
    pub fn on_first(workers: usize) -> Self {
        Self { buckets: vec![0; workers * BUCKETS_PER_WORKER], were_saturated: vec![false; workers], calm_reviews: 0 }
    }

    /// Connections on all workers in turn.
    pub fn on_all(workers: usize) -> Self {
        let buckets = (0..workers * BUCKETS_PER_WORKER).map(|bucket| bucket % workers).collect();
        Self { buckets, ..Self::on_first(workers) }
    }

    /// The worker of each bucket.
    pub fn buckets(&self) -> &[usize] {
        &self.buckets
    }

    /// Takes the load of every worker, and returns whether the plan has changed.
    pub fn review(&mut self, loads: &[WorkerLoad], threshold: f64) -> bool {
        assert_eq!(loads.len(), self.were_saturated.len(), "every worker has a load");
        let before = self.buckets.clone();
        let mut levels: Vec<f64> = loads.iter().map(|load| load.utilization / threshold).collect();
        for (worker, load) in loads.iter().enumerate() {
            let is_saturated = load.utilization >= threshold && load.concurrency >= MIN_CONCURRENCY;
            let was_saturated = std::mem::replace(&mut self.were_saturated[worker], is_saturated);
            if is_saturated && was_saturated {
                self.relieve(worker, &mut levels);
            }
        }
        self.merge_if_calm(&levels);
        self.buckets != before
    }

    fn is_active(&self, worker: usize) -> bool {
        self.buckets.contains(&worker)
    }

    /// Moves enough of a worker's buckets to level it with another worker. `levels` are the loads as
    /// parts of the threshold, and are updated with the expected effect.
    fn relieve(&mut self, source: usize, levels: &mut [f64]) {
        let level_of = |worker: usize| if levels[worker] < IDLE { 0.0 } else { levels[worker] };
        let by_level = |one: &usize, other: &usize| level_of(*one).total_cmp(&level_of(*other));
        let others = || (0..levels.len()).filter(|worker| *worker != source);
        let with_room = others().filter(|worker| self.is_active(*worker) && levels[*worker] < HAS_ROOM);
        let Some(target) = with_room.min_by(by_level).or_else(|| others().min_by(by_level)) else { return };
        let difference = levels[source] - level_of(target);
        if difference < MIN_DIFFERENCE {
            return;
        }
        let own: Vec<usize> = (0..self.buckets.len()).filter(|bucket| self.buckets[*bucket] == source).collect();
        let count = (own.len() as f64 * difference / 2.0 / levels[source]).ceil() as usize;
        // Evenly spaced, because the clients of a pool have consecutive ids.
        for step in 0..count {
            self.buckets[own[step * own.len() / count]] = target;
        }
        levels[source] -= difference / 2.0;
        levels[target] += difference / 2.0;
    }

    /// Hands the buckets of the last active worker to an earlier one that has long had room for them.
    fn merge_if_calm(&mut self, levels: &[f64]) {
        let last = self.buckets.iter().copied().max().unwrap_or_default();
        let mut earlier = (0..last).filter(|worker| *worker == 0 || self.is_active(*worker));
        let target = earlier.find(|worker| levels[*worker] + levels[last] < FITS_ONE);
        let Some(target) = target else {
            self.calm_reviews = 0;
            return;
        };
        self.calm_reviews = self.calm_reviews.saturating_add(1);
        if self.calm_reviews >= CALM_REVIEWS {
            self.buckets.iter_mut().filter(|worker| **worker == last).for_each(|worker| *worker = target);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLD: f64 = 0.75;
    const WORKERS: usize = 16;

    /// The cores that the connections need, and those that the shard on worker 0 needs.
    #[derive(Clone, Copy)]
    struct Demand {
        connections: f64,
        shard: f64,
        concurrency: f64,
    }

    const fn crowd(connections: f64, shard: f64) -> Demand {
        Demand { connections, shard, concurrency: 50.0 }
    }

    fn loads(plan: &ConnectionPlan, demand: Demand) -> Vec<WorkerLoad> {
        let load = |worker: usize| {
            let share = plan.buckets.iter().filter(|it| **it == worker).count() as f64 / plan.buckets.len() as f64;
            let cores = demand.connections * share + if worker == 0 { demand.shard } else { 0.0 };
            WorkerLoad { utilization: cores.min(1.0), concurrency: if share > 0.0 { demand.concurrency } else { 0.0 } }
        };
        (0..WORKERS).map(load).collect()
    }

    /// Returns how often the plan has changed.
    fn run(plan: &mut ConnectionPlan, demand: Demand, seconds: usize) -> usize {
        (0..seconds).filter(|_| plan.review(&loads(plan, demand), THRESHOLD)).count()
    }

    fn active(plan: &ConnectionPlan) -> Vec<usize> {
        (0..WORKERS).filter(|worker| plan.is_active(*worker)).collect()
    }

    #[test]
    fn a_worker_keeps_its_connections_until_it_is_saturated_for_two_reviews() {
        let mut plan = ConnectionPlan::on_first(WORKERS);
        assert_eq!(run(&mut plan, crowd(0.5, 0.2), 100), 0);
        for _ in 0..20 {
            assert_eq!(run(&mut plan, crowd(0.8, 0.2), 1) + run(&mut plan, crowd(0.1, 0.1), 1), 0, "a burst");
        }
        assert_eq!(run(&mut plan, crowd(0.8, 0.2), 2), 1);
        assert_eq!(active(&plan), [0, 1]);
        assert_eq!(plan.buckets[..4], [1, 0, 1, 0], "even a small pool is halved");
    }

    #[test]
    fn a_steady_load_gets_a_steady_plan_with_few_workers_and_none_saturated() {
        for cores in [0.8, 1.0, 1.5, 2.0, 3.0, 5.0, 8.0] {
            let mut plan = ConnectionPlan::on_first(WORKERS);
            run(&mut plan, crowd(cores, 0.4), 60);
            assert_eq!(run(&mut plan, crowd(cores, 0.4), 300), 0, "{cores} cores");
            assert!(loads(&plan, crowd(cores, 0.4)).iter().all(|load| load.utilization < THRESHOLD), "{cores} cores");
            assert!(active(&plan).len() as f64 <= 1.0 + 3.0 * cores, "{:?} for {cores} cores", active(&plan));
        }
    }

    #[test]
    fn a_shard_that_needs_its_whole_worker_gets_it() {
        let mut plan = ConnectionPlan::on_first(WORKERS);
        run(&mut plan, crowd(0.3, 0.9), 30);
        assert_eq!(active(&plan), [1]);
        assert_eq!(run(&mut plan, crowd(0.3, 0.9), 300), 0);
    }

    #[test]
    fn all_connections_return_once_the_load_has_gone() {
        let mut plan = ConnectionPlan::on_first(WORKERS);
        run(&mut plan, crowd(6.0, 0.9), 60);
        assert!(active(&plan).len() > 8);
        assert_eq!(run(&mut plan, crowd(0.2, 0.1), CALM_REVIEWS as usize - 1), 0);
        run(&mut plan, crowd(0.2, 0.1), WORKERS);
        assert_eq!(active(&plan), [0]);
    }

    #[test]
    fn a_bulk_load_by_one_client_stays_on_one_worker() {
        let one_among_many = concurrency(std::iter::once(200_000).chain(std::iter::repeat_n(10, 1_000)));
        let mut plan = ConnectionPlan::on_first(WORKERS);
        assert_eq!(run(&mut plan, Demand { concurrency: one_among_many, ..crowd(0.6, 0.4) }, 100), 0);
        assert_eq!(concurrency([500, 0, 500].into_iter()), 2.0);
        assert_eq!(concurrency([0].into_iter()), 0.0);
    }

    #[test]
    fn nothing_moves_between_workers_that_are_all_saturated() {
        let mut plan = ConnectionPlan::on_all(WORKERS);
        assert_eq!(run(&mut plan, crowd(40.0, 1.0), 100), 0);
    }
}
