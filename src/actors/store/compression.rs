//! Drives a store's compression: paces its walk, and trains its codebooks on other threads.

use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_rt::task::{spawn_blocking, yield_now};
use actix_rt::time::sleep;
use keyval_store::store::Store;
use keyval_store::store::compression::{self, Training};

use crate::actors::store::worker::Worker;

/// With this variable set, a build for tests compresses every value after every write.
const TEST_VARIABLE: &str = "KEYVAL_TEST_COMPRESS_ALL";

pub(super) fn apply_test_variable(store: &mut Store) {
    if keyval_os::clock::CAN_RUN_FAST && std::env::var_os(TEST_VARIABLE).is_some() {
        compression::testing::compress_every_write(store);
    }
}

impl Worker {
    /// Called at each health check.
    pub fn tend_compression(self: &Rc<Self>) {
        if !self.is_compressing.get()
            && let Some(pause) = self.compress_some()
        {
            self.is_compressing.set(true);
            actix_rt::spawn(walk(Rc::downgrade(self), pause));
        }
        let bytes = compression::compressible_bytes(&self.store());
        self.node.stats[self.number].compressible_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    fn compress_some(self: &Rc<Self>) -> Option<Duration> {
        let now = self.now().instant;
        let pause = compression::advance(&mut self.store(), now);
        if let Some(training) = compression::take_training(&mut self.store(), now) {
            actix_rt::spawn(train(Rc::downgrade(self), training));
        }
        if self.store().is_unsettled() {
            self.settle_soon();
        }
        pause
    }
}

async fn walk(worker: Weak<Worker>, mut pause: Duration) {
    loop {
        if pause.is_zero() {
            yield_now().await;
        } else {
            sleep(pause).await; // deliberate delay: clients come first
        }
        let Some(worker) = worker.upgrade() else { return };
        match worker.compress_some() {
            Some(next) => pause = next,
            None => return worker.is_compressing.set(false),
        }
    }
}

async fn train(worker: Weak<Worker>, training: Training) {
    // The task fails only while the node shuts down.
    let Ok(trained) = spawn_blocking(move || training.run()).await else { return };
    let Some(worker) = worker.upgrade() else { return };
    let now = worker.now().instant;
    compression::finish_training(&mut worker.store(), now, trained);
    worker.tend_compression();
}
