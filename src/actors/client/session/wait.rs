//! Blocks `WAIT` and `WAITAOF` until enough replicas have the connection's writes, or have synced them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_dictionary::Published;
use keyval_dispatch::Spec;
use keyval_dispatch::blocking::{Interruption, unblocked};
use keyval_dispatch::client_control::Action;
use keyval_dispatch::replica_wait::{Counts, Wait};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::tasks::Task;
use keyval_types::{Incarnation, NodeId};
use tokio::sync::{mpsc, oneshot};

use super::Session;
use super::actor::Context;
use super::scripting::{Resume, Suspension};
use crate::actors::control::tasks;
use crate::actors::state::node::Node;

/// The pause before a node is asked again to sync, after it has failed to.
const RETRY_DELAY: Duration = Duration::from_millis(100);

type Process = (NodeId, Incarnation);

impl Session {
    /// Runs the command once the commands before it are answered.
    pub(super) fn on_wait(&mut self, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context) {
        let core = &mut self.core;
        if !core.pipeline.batch.is_done() {
            core.suspension = Suspension::AfterBatch(Box::new(arguments));
            return;
        }
        let view = core.connection.view(&core.node, spec);
        let asked = (&view, Some(core.connection.endpoint));
        let outcome = core.node.run_command(&mut core.connection.state, asked, spec, &arguments);
        let Some(Action::Wait(wait)) = outcome.action else { return core.reply(outcome.reply) };
        let (interrupt, interrupted) = oneshot::channel();
        self.blocking.begin_wait(interrupt, wait.timeout.is_some(), core);
        let node = core.node.clone();
        core.suspend(async move { Resume::Reply(wait_for(&node, wait, interrupted).await) }, context);
    }
}

async fn wait_for(node: &Arc<Node>, wait: Wait, interrupted: oneshot::Receiver<Interruption>) -> Reply {
    let mut counts = Counts::default();
    let timeout = async {
        match wait.timeout {
            Some(timeout) => sleep(timeout).await, // deliberate delay: the command's timeout
            None => std::future::pending().await,
        }
    };
    let error = tokio::select! {
        result = count_until_met(node, &wait, &mut counts) => result.err(),
        () = timeout => None,
        interruption = interrupted => (interruption == Ok(Interruption::Error)).then(unblocked),
    };
    error.unwrap_or_else(|| wait.reply(counts))
}

/// Keeps `counts` up to date until they are enough.
async fn count_until_met(node: &Arc<Node>, wait: &Wait, counts: &mut Counts) -> Result<(), Reply> {
    let (finish, mut finished) = mpsc::unbounded_channel();
    let mut asked: BTreeSet<Process> = BTreeSet::new();
    let mut synced: BTreeSet<Process> = BTreeSet::new();
    let mut first: Option<Arc<Published>> = None;
    loop {
        let changed = node.changed();
        if let Some(published) = node.observed() {
            wait.check_generations(first.get_or_insert_with(|| published.clone()), &published)?;
            *counts = wait.count(&published, |replica| synced.contains(&(replica.node, replica.incarnation)));
            if wait.is_met(*counts) {
                return Ok(());
            }
            for process in wait.archives_to_sync(&published).filter(|process| asked.insert(*process)) {
                actix_rt::spawn(sync(node.clone(), process, finish.clone()));
            }
        }
        tokio::select! {
            () = changed => {}
            Some((process, is_synced)) = finished.recv() => {
                if is_synced { synced.insert(process) } else { asked.remove(&process) };
            }
        }
    }
}

async fn sync(node: Arc<Node>, process: Process, finish: mpsc::UnboundedSender<(Process, bool)>) {
    let is_synced = tasks::run_on(&node, vec![process.0], Task::Save).await.is_ok();
    if !is_synced {
        sleep(RETRY_DELAY).await; // deliberate delay: before a retry
    }
    // The command may have ended meanwhile.
    let _ = finish.send((process, is_synced));
}
