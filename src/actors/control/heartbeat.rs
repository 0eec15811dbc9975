//! The actor around the heartbeat state machine. It also checks twice per failure timeout that the workers respond.
//!
//! The election and ownership actors need no such check: they share this thread, so if they hung, heartbeats would
//! stop. An unresponsive worker is reported in the heartbeats instead.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{AsyncContext, Context, Handler};
use keyval_control::heartbeat::{self, Effect, Input};
use keyval_control::{election, ownership};
use keyval_messages::node::{ControlMessage, HealthProblem};
use keyval_settings::ArchiveMode;
use keyval_store::{router, store};
use keyval_types::{FeatureLevel, Instant, NodeId, Timing, Version};

use super::archive_outage::ArchiveOutage;
use super::disk_probe;
use crate::actors::runtime::machine_actor::{Driver, MachineActor, Start};
use crate::actors::runtime::macros::{critical_actor, machine_accessors, step_on_input};
use crate::actors::runtime::mailbox::{deliver, offer};
use crate::actors::state::activity;
use crate::actors::state::large_transfers::MAX_ALLOWANCE;
use crate::actors::state::long_steps::StepWatch;
use crate::actors::state::messages::{HealthCheck, Healthy};
use crate::actors::state::node::Node;

/// A worker that takes this share of the failure timeout to reply to a health check is overloaded.
const OVERLOAD_DIVISOR: u32 = 10;

pub struct Heartbeat {
    node: Arc<Node>,
    driver: Driver<heartbeat::Heartbeat>,
    /// When each worker last replied to a health check.
    last_reply: Vec<Instant>,
    /// When each worker was sent the oldest health check that it has not replied to.
    unanswered_since: Vec<Option<Instant>>,
    /// Whether a worker has replied late since the data connections were last checked.
    has_replied_late: bool,
    step_watches: Vec<StepWatch>,
    /// This node's health as last reported to the state machine: the number of problems, whether a failed archive is among them,
    /// and whether commands fail.
    reported: (usize, bool, Vec<HealthProblem>),
    archive_outage: ArchiveOutage,
    /// Whether the mesh had search indexes at the last health check.
    has_indexes: bool,
}

impl Heartbeat {
    pub fn new(node: Arc<Node>, seed: u64) -> Self {
        let machine = heartbeat::Heartbeat::new(node.me.id, node.me.incarnation, seed).with_link_checks();
        let last_reply = vec![node.now().instant; node.workers];
        Self {
            step_watches: vec![StepWatch::default(); node.workers],
            unanswered_since: vec![None; node.workers],
            has_replied_late: false,
            node,
            driver: Driver::new(machine),
            last_reply,
            reported: (0, false, Vec::new()),
            archive_outage: ArchiveOutage::default(),
            has_indexes: false,
        }
    }

    fn update_observed(&self) {
        if let Some(adopted) = self.node.adopted() {
            self.node.observe(self.driver.machine().observed(&adopted));
        }
    }

    /// Publishes the nodes' clock offsets. A node with a skewed clock logs that itself. The commander logs it too, because its own
    /// clock may be the wrong one.
    fn update_clocks(&self, now: Instant) {
        let (known, clocks) = (self.node.health.clocks.get(), self.driver.machine().clocks(now));
        for (node, offset_ms) in clocks.skewed.iter().filter(|(node, _)| !known.skewed.contains_key(node)) {
            if self.node.is_commander() {
                tracing::warn!("{}", heartbeat::describe_skew(&self.node.name_of(*node), *offset_ms));
            }
        }
        self.node.health.clocks.set(clocks);
    }

    /// Tells the state machine how far the workers have indexed their replicas, by their last health checks.
    fn report_own_indexing(&mut self, context: &mut Context<Self>) {
        if let Some(lowest) = self.node.stats.iter().map(|stats| stats.indexed_version.load(Ordering::Relaxed)).min() {
            self.step(Input::Indexed(Version(lowest)), context);
        }
    }

    /// Passes on how far all nodes have indexed their replicas, for the status and for the moves of heads.
    fn publish_indexing(&mut self, now: Instant) {
        let machine = self.driver.machine();
        self.node.health.indexed_version.set(machine.mesh_indexed_version(now));
        let versions = machine.indexed_versions();
        let had_indexes = std::mem::replace(&mut self.has_indexes, !versions.is_empty());
        if had_indexes || self.has_indexes {
            deliver(&self.node.actors().ownership, ownership::Input::Indexed(versions));
        }
    }

    /// Reports changes in this node's health to the state machine, and sends the next health checks to the workers.
    fn check_health(&mut self, context: &mut Context<Self>) {
        let now = self.node.now().instant;
        activity::sample(&self.node);
        self.update_observed();
        self.update_clocks(now);
        self.report_own_indexing(context);
        self.publish_indexing(now);
        let timing = self.node.timing();
        let timeout = timing.failure_timeout * 2;
        // The checks must already be frequent enough when a shorter failure timeout takes effect.
        let pace = self.node.published().map_or(timing, |published| published.dictionary.holder_timing());
        let interval = (pace.failure_timeout / 2).max(Duration::from_millis(100));
        self.report_long_steps(now, interval);
        self.check_disk(now, &timing, context);
        let archive_problem = self.node.archive_problem();
        // Give up ranges only for a failing local archive. Moving them does not help if all nodes share the same database.
        let is_disk_failing = archive_problem.is_some() && !self.node.me.shares;
        let has_failed = self.archive_outage.update(now, is_disk_failing, timing.voter_timeout());
        let mut service_problems = self.node.health.service_problems.get();
        service_problems.extend(self.node.holds_back_removal().then_some(HealthProblem::HasClients));
        if self.node.published().is_none_or(|it| it.dictionary.feature_level() < FeatureLevel::WAITING_REPORTS) {
            service_problems.retain(|problem| matches!(problem, HealthProblem::FailingCommands { .. }));
        }
        let stalled_workers: Vec<String> = self
            .last_reply
            .iter()
            .enumerate()
            .filter(|(_, at)| now.since(**at) > timeout)
            .map(|(worker, at)| format!("worker {worker} has not responded for {:.1} s", now.since(*at).as_secs_f32()))
            .collect();
        self.node.health.stalled_workers.set(stalled_workers.clone());
        let problems: Vec<HealthProblem> = stalled_workers
            .into_iter()
            .chain(archive_problem)
            .map(HealthProblem::Other)
            .chain(has_failed.then_some(HealthProblem::ArchiveFailed))
            .chain(self.node.health.journal_error.get().map(HealthProblem::Other))
            .chain(service_problems.clone())
            .collect();
        self.node.health.problems.set(heartbeat::all_problems(self.driver.machine(), &problems, now));
        // The problem descriptions contain durations that change at every check, so compare only how many there are.
        let summary = (problems.len(), has_failed, service_problems);
        if self.reported != summary {
            self.reported = summary;
            self.step(Input::Ailing(problems), context);
        }
        for (store, since) in self.node.actors().health_checks.iter().zip(&mut self.unanswered_since) {
            since.get_or_insert(now);
            offer(store, HealthCheck);
        }
        let streamed = self.node.stats.iter().map(|stats| stats.bytes_streamed.load(Ordering::Relaxed)).sum();
        self.step(Input::Streamed(streamed), context);
        context.run_later(interval, Self::check_health);
    }

    /// Tells the state machine of a slow sync, and publishes what it has measured of the disk.
    fn check_disk(&mut self, now: Instant, timing: &Timing, context: &mut Context<Self>) {
        if self.node.health.take_longest_sync(now) >= heartbeat::slow_sync_time(timing) {
            let writes_wait = self.node.settings.archive.mode == ArchiveMode::Through && !self.node.me.shares;
            self.step(Input::SlowSync { writes_wait }, context);
        }
        self.node.health.slow_sync.set(self.driver.machine().slow_sync());
    }

    /// Keeps the data connections to these peers in use, and tells the state machine which of theirs are silent.
    fn check_data(&mut self, peers: &[NodeId]) {
        let mut heard = Vec::new();
        let mut silent = Vec::new();
        for peer in peers.iter().copied() {
            let flow = self.node.data_flows.check(peer);
            heard.extend(flow.is_any_flowing.then_some(peer));
            silent.extend((!flow.are_all_flowing).then_some(peer));
        }
        self.node.connections.set_heard_peers(&heard);
        peers.iter().for_each(|peer| self.node.connections.keep_alive(*peer));

        let now = self.node.now().instant;
        let is_behind = self.unanswered_since.iter().flatten().any(|since| self.is_overload(now.since(*since)));
        let is_overloaded = std::mem::take(&mut self.has_replied_late) || is_behind;
        let used = self.node.connections.take_used_peers();
        deliver(&self.node.actors().heartbeat, Input::DataChecked { silent, used, is_overloaded });
    }

    /// Whether a worker that takes this long to reply is overloaded. One that takes much longer hangs, which excuses nothing.
    fn is_overload(&self, delay: Duration) -> bool {
        (self.node.timing().failure_timeout / OVERLOAD_DIVISOR..MAX_ALLOWANCE).contains(&delay)
    }

    /// While a worker is busy with one long operation, it counts as responding, and the timeouts of the commands that wait
    /// for this node are extended.
    fn report_long_steps(&mut self, now: Instant, interval: Duration) {
        for ((watch, counter), last_reply) in
            self.step_watches.iter_mut().zip(&self.node.steps).zip(&mut self.last_reply)
        {
            if watch.is_in_long_step(counter, now) {
                *last_reply = now;
                self.node.transfers.record_long_step(now, interval);
            }
        }
    }
}

critical_actor!(Heartbeat, "heartbeat");
step_on_input!(Heartbeat, Input);

impl Handler<Start> for Heartbeat {
    type Result = ();

    fn handle(&mut self, _: Start, context: &mut Context<Self>) {
        self.arm_timer(context);
        self.check_health(context);
    }
}

impl Handler<Healthy> for Heartbeat {
    type Result = ();

    fn handle(&mut self, Healthy { worker }: Healthy, context: &mut Context<Self>) {
        let now = self.node.now().instant;
        self.last_reply[worker] = now;
        let delay = self.unanswered_since[worker].take().map(|since| now.since(since));
        self.has_replied_late |= delay.is_some_and(|delay| self.is_overload(delay));
        if self.has_indexes {
            self.report_own_indexing(context);
        }
    }
}

impl MachineActor for Heartbeat {
    machine_accessors!(heartbeat::Heartbeat, timer: Input::Timer);

    fn perform(&mut self, effect: Effect, _context: &mut Context<Self>) {
        let node = &self.node;
        let actors = node.actors();
        match effect {
            Effect::Send { to, message } => {
                let _ = node.send(to, ControlMessage::Heartbeat(message));
            }
            Effect::Confirm { ask } => {
                if let Some(election) = node.election() {
                    offer(election, election::Input::Confirm { ask });
                }
            }
            Effect::Adopt(adoption) => {
                for store in &actors.stores {
                    deliver(store, store::Input::Adopt(adoption.clone()));
                }
                for router in &actors.routers {
                    deliver(router, router::Input::Adopt(adoption.clone()));
                }
                node.adopt(&adoption, self.driver.machine().observed(&adoption.published));
                deliver(&actors.ownership, ownership::Input::Adopt(adoption));
            }
            Effect::Leases(leases) => {
                for store in &actors.stores {
                    deliver(store, store::Input::Leases(leases.clone()));
                }
                node.health.leases.set(leases);
            }
            Effect::Hears(nodes) => {
                self.update_observed();
                if let Some(election) = node.election() {
                    deliver(election, election::Input::Hears(nodes));
                }
            }
            Effect::Suspect { node, incarnation, evidence, gone, heard } => {
                deliver(&actors.ownership, ownership::Input::Suspect { node, incarnation, evidence, gone, heard });
            }
            Effect::Alive { node, incarnation, ailing } => {
                deliver(&actors.ownership, ownership::Input::Alive { node, incarnation, ailing });
            }
            Effect::Apart { by, about, lasting } => {
                deliver(&actors.ownership, ownership::Input::Apart { by, about, lasting });
            }
            Effect::Expired { node, incarnation, silent_for } => {
                deliver(&actors.ownership, ownership::Input::Expired { node, incarnation, silent_for });
            }
            Effect::Full(full) => {
                for store in &actors.stores {
                    deliver(store, store::Input::Full(full.clone()));
                }
                node.health.full.set(full);
            }
            Effect::Progress(progress) => node.health.progress.set(progress),
            Effect::Forecast(forecast) => node.health.forecast.set(forecast),
            Effect::CheckData(peers) => self.check_data(&peers),
            Effect::Doubts(node, peers) => deliver(&actors.ownership, ownership::Input::Doubts(node, peers)),
            Effect::ProbeDisk => disk_probe::start(node),
            Effect::SlowPeers(peers) => {
                for store in &actors.stores {
                    deliver(store, store::Input::SlowPeers(peers.clone()));
                }
            }
            Effect::Note(event) => node.observe_event(event),
        }
    }
}
