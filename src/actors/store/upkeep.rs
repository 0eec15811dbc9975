//! A worker's part in what the memory guard decides: dropping old writes, limiting the data, and
//! defragmenting in paced steps.

use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_os::allocator::with_compact_allocations;
use keyval_store::store::upkeep::{self, Defragmentation};

use crate::actors::store::worker::Worker;

/// A step moves this much, which takes about a quarter of a millisecond.
const STEP_BYTES: usize = 512 << 10;
const STEP_PAUSE: Duration = Duration::from_millis(3);
const TIGHT_STEP_PAUSE: Duration = Duration::from_millis(1);

impl Worker {
    /// Called at each health check.
    pub fn tend_memory(self: &Rc<Self>) {
        let verdict = self.node.resident.verdict();
        let now = self.now();
        if let Some(published) = self.node.published()
            && upkeep::set_container_limit(&mut self.store(), self.node.settings.container_share())
        {
            self.configure_limits(&published.dictionary);
            upkeep::apply_limits(&mut self.store(), now);
            self.settle_soon();
        }
        upkeep::tend(&mut self.store(), now, verdict.is_tight);
        self.perform([]);
        if upkeep::limit_data(&mut self.store(), now, verdict.data_limit.unwrap_or(usize::MAX)) {
            self.settle_soon();
        }
        if self.defragmentation_pass.replace(verdict.pass) == verdict.pass {
            return;
        }
        if verdict.is_pass_forced || self.is_active_defrag_on() {
            actix_rt::spawn(defragment(Rc::downgrade(self)));
        } else {
            self.node.resident.defragmenting.fetch_sub(1, Ordering::AcqRel);
        }
    }

    fn is_active_defrag_on(&self) -> bool {
        self.node.published().is_some_and(|published| {
            published.dictionary.config.remembered.get("activedefrag").is_none_or(|value| value == "yes")
        })
    }
}

async fn defragment(worker: Weak<Worker>) {
    let mut pass = Defragmentation::default();
    while let Some(worker) = worker.upgrade() {
        let resident = &worker.node.resident;
        if with_compact_allocations(|| pass.step(&mut worker.store(), STEP_BYTES)) {
            resident.completed_passes.fetch_add(1, Ordering::Relaxed);
            resident.defragmenting.fetch_sub(1, Ordering::AcqRel);
            return;
        }
        let pause = if resident.verdict().is_tight { TIGHT_STEP_PAUSE } else { STEP_PAUSE };
        drop(worker);
        sleep(pause).await; // deliberate delay: clients come first
    }
}
