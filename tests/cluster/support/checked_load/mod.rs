//! Runs the clients of `keyval-lab chaos` against a test's mesh, and fails the test on any violation. `flood` writes at full speed.

mod flood;

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyval_chaos::history;
use keyval_chaos::verdict::Verdict;
use keyval_chaos::workload::{Load, Workload};
use keyval_client::{ConnectOptions, SlotMap};
use keyval_sim::clock::Time;

use crate::mesh::{Mesh, until};
pub use flood::{Flood, missing};
pub use history::Gap;

/// How long a writer waits for a reply.
const PATIENCE: Duration = Duration::from_millis(300);

/// The pause between two operations of a client. It keeps the load constant, but leaves a small machine CPU time for repairs.
const PACE: Duration = Duration::from_millis(5);

/// The number of readers. Each cycles through its share of the keys.
const READERS: usize = 4;

/// The number of workloads that this process has started.
static WORKLOADS: AtomicUsize = AtomicUsize::new(0);

/// Routes keys to the cluster ports of a mesh.
fn route(mesh: &Mesh) -> SlotMap {
    let addresses = mesh.nodes.iter().map(|node| node.cluster.clone()).collect();
    SlotMap::new(addresses, ConnectOptions { password: None, patience: PATIENCE })
}

/// Clients that write and read continuously, and record their history.
pub struct CheckedLoad(Workload);

impl CheckedLoad {
    /// Starts one writer for each of `keys` keys, and waits until each has had a write acknowledged.
    pub fn start(mesh: &Mesh, keys: usize) -> Self {
        // Each workload has its own keys, because a value left by an earlier one would look like a value that was never written.
        let prefix = format!("load:{}", WORKLOADS.fetch_add(1, Ordering::Relaxed));
        let ttl = Duration::from_secs(3600);
        let load = Load { prefix, registers: keys, readers: READERS.min(keys), counters: 0, pace: PACE, ttl };
        let started = Self(Workload::start(route(mesh), &load));
        started.until_written_after(Time(0));
        started
    }

    /// Waits until every key has had a write acknowledged after `at`.
    pub fn until_written_after(&self, at: Time) {
        until("every key takes writes", Duration::from_secs(60), || self.unwritten_after(at).is_empty());
    }

    /// Stops the clients and returns their history.
    pub fn finish(self) -> Account {
        Account(self.0.finish())
    }
}

impl Deref for CheckedLoad {
    type Target = Workload;

    fn deref(&self) -> &Workload {
        &self.0
    }
}

/// The recorded history of all operations.
pub struct Account(history::History);

impl Account {
    /// The longest time without an acknowledged write to some key, among the gaps that had not ended before `after`.
    pub fn longest_gap(&self, after: Time) -> Gap {
        self.0.longest_gap(after).expect("every key is written more than once")
    }

    /// Panics if the history has a violation.
    pub fn check(&self) {
        let findings = Verdict::of(&self.0).findings;
        let reports = findings.iter().map(|finding| {
            let excerpt: Vec<String> = finding.excerpt.iter().map(|operation| format!("\n  {operation}")).collect();
            format!("{}: {}: {}{}", finding.rule.label(), finding.key, finding.what, excerpt.concat())
        });
        let reports: Vec<String> = reports.collect();
        assert!(reports.is_empty(), "{} findings:\n{}", reports.len(), reports.join("\n"));
    }
}

impl Deref for Account {
    type Target = history::History;

    fn deref(&self) -> &history::History {
        &self.0
    }
}
