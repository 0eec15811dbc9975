//! Measures how busy one worker and its clients are. It runs on that worker's thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_control::workers::{WorkerLoad, concurrency};
use keyval_types::Instant;

use crate::actors::runtime::environment::Environment;
use crate::actors::state::clients::Client;

/// The totals at the previous measurement.
pub(super) struct LoadMeter {
    at: Instant,
    cpu_us: u64,
    /// The worker's clients by id, each with the number of commands that it had sent.
    clients: BTreeMap<u64, (Arc<Client>, u64)>,
}

impl LoadMeter {
    pub fn new(environment: &Environment) -> Self {
        Self { at: environment.instant(), cpu_us: environment.thread_cpu_us(), clients: BTreeMap::new() }
    }

    pub fn add_client(&mut self, client: &Arc<Client>) {
        self.clients.insert(client.id, (client.clone(), client.meter.commands()));
    }

    pub fn remove_client(&mut self, id: u64) {
        self.clients.remove(&id);
    }

    /// The load since the previous call.
    pub fn measure(&mut self, environment: &Environment) -> WorkerLoad {
        let now = environment.instant();
        let cpu_us = environment.thread_cpu_us();
        let elapsed_us = now.since(self.at).as_micros().max(1);
        let utilization = cpu_us.saturating_sub(self.cpu_us) as f64 / elapsed_us as f64;
        self.at = now;
        self.cpu_us = cpu_us;
        let commands_by_client = self.clients.values_mut().map(|(client, counted)| {
            let total = client.meter.commands();
            total - std::mem::replace(counted, total)
        });
        WorkerLoad { utilization, concurrency: concurrency(commands_by_client) }
    }
}
