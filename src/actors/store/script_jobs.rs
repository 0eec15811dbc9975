//! Runs each long script on a thread of its own, so that the worker goes on serving its other ranges and its clients.

use std::sync::Arc;
use std::sync::mpsc::{self, SendError};
use std::thread;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_engine::commands::scripting::THREAD_STACK_BYTES;
use keyval_store::large_transfers::LARGE_TRANSFER_BYTES;
use keyval_store::store::{Input, ScriptJob};
use tokio::sync::oneshot;

use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::node::Node;
use crate::actors::store::worker::Worker;

/// How often a running script marks the node as busy, which suspends command timeouts for over a second each time.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

impl Worker {
    /// Starts a thread for each long script that the store has queued.
    #[inline]
    pub(super) fn start_script_jobs(&self) {
        while let Some(job) = self.next_script_job() {
            let (node, store) = (self.node.clone(), self.stores[self.number].clone());
            let number = self.number;
            actix_rt::spawn(async move {
                let started = node.now().instant;
                let job = run(node.clone(), job).await;
                node.activity.workers[number].executions.note(started, node.now().instant);
                deliver(&store, Input::ScriptFinished(Box::new(job)));
            });
        }
    }

    fn next_script_job(&self) -> Option<ScriptJob> {
        self.store().take_script_job()
    }
}

async fn run(node: Arc<Node>, job: ScriptJob) -> ScriptJob {
    // The job owns this node's only copy of the range's keys, so send it to the thread only after spawning has succeeded.
    let ((start, started), (finish, mut finished)) = (mpsc::channel::<ScriptJob>(), oneshot::channel());
    let budget = node.clients.buffers.budget.clone();
    let spawned = thread::Builder::new().name("script".into()).stack_size(THREAD_STACK_BYTES).spawn(move || {
        if let Ok(mut job) = started.recv() {
            keyval_meter::attach(&budget);
            job.run();
            let _ = finish.send(job);
        }
    });
    if let Err(SendError(mut job)) = start.send(job) {
        tracing::warn!(error = ?spawned.err(), "refused a long script: no thread could be started");
        job.refuse();
        return job;
    }
    loop {
        // Like a large value, the script suspends the deadlines of the commands that wait for this node.
        node.record_progress(LARGE_TRANSFER_BYTES);
        if let Ok(job) = timeout(PROGRESS_INTERVAL, &mut finished).await {
            return job.expect("a script thread does not panic");
        }
    }
}
