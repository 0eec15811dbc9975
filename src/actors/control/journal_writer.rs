//! The thread that makes the Raft state machine's journal writes durable.
//!
//! It writes everything queued in one transaction with one sync, and acknowledges the highest write number. A slow disk
//! therefore delays only what depends on a write, and no heartbeat.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use actix::Recipient;
use keyval_control::election::Input;
use keyval_dispatch::statistics::LatencyEvent;
use keyval_messages::election::JournalWrite;
use keyval_storage::journal::{Journal, JournalError};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::actors::runtime::environment::Environment;
#[cfg(test)]
use crate::actors::runtime::environment::Simulated;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::node::Node;

/// The pause between attempts on a full or read-only disk.
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub struct JournalWriter {
    node: Arc<Node>,
    journal: Journal,
    queue: UnboundedReceiver<JournalWrite>,
    election: Recipient<Input>,
}

impl JournalWriter {
    /// Starts the writer and returns its queue. It runs until the queue is dropped or the disk fails.
    pub fn start(node: &Arc<Node>, journal: Journal, election: Recipient<Input>) -> UnboundedSender<JournalWrite> {
        let (sender, queue) = unbounded_channel();
        let writer = Self { node: node.clone(), journal, queue, election };
        match &node.environment {
            Environment::Real => {
                let thread = thread::Builder::new().name("disk".into()).stack_size(256 * 1024);
                thread.spawn(|| writer.run()).expect("a thread can be spawned at startup");
            }
            #[cfg(test)]
            Environment::Simulated(simulated) => drop(actix_rt::spawn(writer.run_simulated(simulated.clone()))),
        }
        sender
    }

    fn run(mut self) {
        while let Some(first) = self.queue.blocking_recv() {
            if !self.write(first) {
                return;
            }
        }
    }

    /// The writer's loop in simulation tests. Writes that are queued during the simulated sync latency become durable together with
    /// the first, or are lost with it.
    #[cfg(test)]
    async fn run_simulated(mut self, simulated: Arc<dyn Simulated>) {
        while let Some(first) = self.queue.recv().await {
            actix_rt::time::sleep(simulated.sync_latency()).await; // deliberate delay: the simulated latency
            if !self.write(first) {
                return;
            }
        }
    }

    /// Writes everything queued and reports to the election actor. Returns false if the disk has failed.
    fn write(&mut self, first: JournalWrite) -> bool {
        let mut batch = vec![first];
        batch.extend(std::iter::from_fn(|| self.queue.try_recv().ok()));
        let highest = batch.iter().map(|save| save.number).max().expect("the batch is not empty");
        let start = self.node.now().instant;
        let result = self.journal.write(&batch).or_else(|error| self.retry(error, &batch));
        self.node.health.record_sync(self.node.now().instant.since(start));
        self.node.activity.logs.record_latency(LatencyEvent::JournalSync, start, self.node.now());
        let failure = result.as_ref().err().map(ToString::to_string);
        deliver(&self.election, failure.map_or(Input::Persisted(highest), Input::DiskFailed));
        result.is_ok()
    }

    /// Retries while the disk is full or read-only, because exiting would lose the data in memory. Any other error is
    /// final, since the disk may have lost earlier writes.
    fn retry(&mut self, mut error: JournalError, batch: &[JournalWrite]) -> Result<(), JournalError> {
        let is_temporary =
            |error: &JournalError| matches!(error, JournalError::Full { .. } | JournalError::Permission { .. });
        if is_temporary(&error) {
            tracing::error!("{error}; until then this node cannot vote or follow changes to the mesh");
            self.node.health.journal_error.set(Some(error.to_string()));
        }
        while is_temporary(&error) {
            thread::sleep(RETRY_DELAY); // deliberate delay: before a retry
            match self.journal.reopen().and_then(|()| self.journal.write(batch)) {
                Ok(()) => {
                    tracing::info!("the journal is writable again");
                    self.node.health.journal_error.set(None);
                    return Ok(());
                }
                Err(next) => error = next,
            }
        }
        Err(error)
    }
}
