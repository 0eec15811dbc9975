//! Drives the backup scheduler: sends its changes to the commander, and starts and stops the thread that takes a backup.

use std::future::pending;
use std::sync::Arc;

use actix::Addr;
use actix_rt::time::sleep;
use keyval_control::backups::{Effect, Input, Scheduler};
use keyval_dictionary::backups::BackupChange;
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::Role;
use keyval_settings::BackupSettings;
use keyval_store::Machine;
use keyval_types::Instant;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::shutdown::order;
use super::{backup_check, backup_log};
use crate::actors::client::gateway::{self, Gateway};
use crate::actors::state::node::Node;
use crate::backup_job::{self, Cancellation, Ending, Request};

/// The node's backup thread. There is at most one, so attempts that hang or panic do not pile up.
enum Job {
    Idle,
    /// The thread has not ended yet, though it may have been cancelled.
    Running(Cancellation),
    Panicked,
}

struct Runner {
    node: Arc<Node>,
    gateways: Vec<Addr<Gateway>>,
    settings: BackupSettings,
    job: Job,
    endings: UnboundedSender<Ending>,
}

/// Runs until the node closes its client ports. An attempt that this cuts short is repeated by the next runner.
pub async fn run(node: Arc<Node>, gateways: Vec<Addr<Gateway>>) {
    discard_staged(&node).await;
    let mut scheduler = Scheduler::new((node.me.id, node.me.incarnation), None);
    scheduler.set_first_at_once(node.settings.backup.first_at_once);
    let (endings, mut ended) = mpsc::unbounded_channel();
    let (wanted_log, log_settings) = watch::channel(None);
    actix_rt::spawn(backup_log::run(node.clone(), gateways.clone(), log_settings));
    let (backup_to_check, checked_backup) = watch::channel(None);
    let (replacements, mut replaced) = mpsc::unbounded_channel();
    actix_rt::spawn(backup_check::run(node.clone(), gateways.clone(), checked_backup, replacements));
    let settings = node.settings.backup.clone();
    let mut runner = Runner { node: node.clone(), gateways, settings, job: Job::Idle, endings };
    let mut input = Input::Timer;
    while !node.is_closing() {
        let changed = node.changed();
        let mesh =
            node.published().map(|it| Input::Mesh { dictionary: it.dictionary.clone(), commander: it.commander });
        if let Some(published) = node.published() {
            runner.settings = node.settings.with_overrides_of(&published.dictionary).backup.clone();
        }
        // A witness is sized for no data, and often shares the drones' settings.
        let plan = runner.settings.plan().filter(|_| node.me.role == Role::Drone);
        let has_plan = plan.is_some();
        scheduler.set_plan(plan);
        let mut effects = Vec::new();
        for input in mesh.into_iter().chain([input]) {
            scheduler.step(node.now(), input, &mut effects);
        }
        let wanted = (has_plan && scheduler.is_runner()).then(|| runner.settings.clone());
        wanted_log.send_if_modified(|current| std::mem::replace(current, wanted.clone()) != wanted);
        let last = scheduler.backup_to_check().cloned();
        backup_to_check.send_if_modified(|current| std::mem::replace(current, last.clone()) != last);
        let mut refusal = None;
        for effect in effects {
            refusal = runner.perform(effect).await.or(refusal);
        }
        input = match refusal {
            Some(refusal) => refusal,
            None => tokio::select! {
                biased;
                Some(ending) = ended.recv() => runner.on_ending(ending),
                Some(location) = replaced.recv() => Input::Replace(location),
                () = changed => Input::Timer,
                () = reach(&node, scheduler.deadline()) => Input::Timer,
            },
        };
    }
    runner.cancel();
}

/// Deletes the partial backup that an earlier process may have left, because this node may never make another attempt.
async fn discard_staged(node: &Node) {
    let folder = backup_job::staging_folder(&node.settings.node.data_dir);
    if folder.exists() {
        let _ = spawn_blocking(move || std::fs::remove_dir_all(folder)).await;
    }
}

async fn reach(node: &Node, deadline: Option<Instant>) {
    let Some(deadline) = deadline else { return pending().await };
    sleep(deadline.since(node.now().instant)).await; // deliberate delay: until the scheduler's deadline
}

impl Runner {
    /// Returns the failure of an attempt that could not start.
    async fn perform(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Propose(change) => self.propose(&change).await,
            Effect::Take { number, scheduled_ms } => {
                return self.take(number, scheduled_ms).err().map(|why| Input::Finished { number, result: Err(why) });
            }
            Effect::Cancel => self.cancel(),
        }
        None
    }

    async fn propose(&self, change: &BackupChange) {
        if let BackupChange::Fail { failure, .. } = change {
            tracing::warn!("the scheduled backup failed on {}: {}", failure.node, failure.error);
        }
        if let Err(why) = order(&self.node, MeshOrder::Backups(change.clone())).await {
            tracing::debug!("the state of the scheduled backups is not committed yet: {why}");
        }
    }

    fn take(&mut self, number: u64, scheduled_ms: u64) -> Result<(), String> {
        match self.job {
            Job::Idle => {}
            Job::Running(_) => {
                return Err("an earlier attempt on this node has not ended; does the target hang?".into());
            }
            Job::Panicked => return Err("an earlier attempt hit an internal error; restart this node".into()),
        }
        let (Some(plan), Some(published)) = (self.settings.plan(), self.node.published()) else {
            return Err("this node has no backup.schedule".into());
        };
        let (node, gateways, dictionary) = (self.node.clone(), self.gateways.clone(), &published.dictionary);
        let name = dictionary.name_of(node.me.id);
        let request = Request {
            number,
            scheduled_ms,
            plan,
            retention: backup_job::retention(&self.settings),
            mesh: dictionary.mesh,
            data_dir: node.settings.node.data_dir.clone(),
            foreign: dictionary.backups().last().filter(|last| last.node != name).cloned(),
            connect: Arc::new(move || gateway::connect_internal(&node, &gateways)),
        };
        tracing::info!("starting a scheduled backup to {}", request.plan.target);
        let started = backup_job::start(request, self.endings.clone());
        self.job = Job::Running(started.map_err(|error| format!("cannot start a thread: {error}"))?);
        Ok(())
    }

    fn on_ending(&mut self, Ending { number, result, has_panicked }: Ending) -> Input {
        self.job = if has_panicked { Job::Panicked } else { Job::Idle };
        Input::Finished { number, result }
    }

    fn cancel(&self) {
        if let Job::Running(cancellation) = &self.job {
            cancellation.cancel();
        }
    }
}
