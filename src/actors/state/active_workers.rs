//! Which worker serves which client connection now. `client::balancer` changes that with the load.

use std::sync::atomic::{AtomicUsize, Ordering};

use keyval_control::workers::ConnectionPlan;
use keyval_settings::Settings;

pub struct ActiveWorkers {
    /// The part of a core from which a worker is saturated. None if all workers are always active.
    threshold: Option<f64>,
    /// The buckets of the latest [`ConnectionPlan`].
    buckets: Vec<AtomicUsize>,
}

impl ActiveWorkers {
    pub fn new(settings: &Settings, workers: usize) -> Self {
        let threshold = settings.node.activate_workers_at.fraction();
        let plan =
            if threshold.is_some() { ConnectionPlan::on_first(workers) } else { ConnectionPlan::on_all(workers) };
        Self { threshold, buckets: plan.buckets().iter().copied().map(AtomicUsize::new).collect() }
    }

    pub fn threshold(&self) -> Option<f64> {
        self.threshold
    }

    pub fn are_all_active(&self) -> bool {
        self.threshold.is_none()
    }

    /// The worker that should serve the client with this id.
    pub fn worker_for(&self, client: u64) -> usize {
        self.buckets[(client % self.buckets.len() as u64) as usize].load(Ordering::Relaxed)
    }

    /// How many workers may have connections. They are the first ones.
    pub fn with_connections(&self) -> usize {
        self.buckets.iter().map(|worker| worker.load(Ordering::Relaxed)).max().unwrap_or_default() + 1
    }

    pub fn adopt(&self, plan: &ConnectionPlan) {
        for (bucket, worker) in self.buckets.iter().zip(plan.buckets()) {
            bucket.store(*worker, Ordering::Relaxed);
        }
    }
}
