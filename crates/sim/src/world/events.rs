//! The event loop: what can be scheduled, and how the time advances from one event to the next.

use std::time::Duration;

use keyval_control::joining;
use keyval_messages::joining::JoinAnswer;
use keyval_store::router;
use keyval_store::store::Lookup;
use keyval_types::RangeId;

use super::{RequestOutcome, World};
use crate::checker::Fact;
use crate::client::pipelines::Pipeline;
use crate::clock::Time;
use crate::network::{self, Host, between};
use crate::node::{MachineId, Node, NodeInput};

/// How often the checkers get a snapshot of all nodes.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Every nth snapshot also checks archives and queue lengths, which change slowly.
const QUEUE_SAMPLE_PERIOD: u64 = 4;

/// Every nth snapshot also includes the digest of each replica, which reads all keys.
const DIGEST_SAMPLE_PERIOD: u64 = 40;

/// With every nth snapshot, the nodes report their loads.
const LOAD_SAMPLE_PERIOD: u64 = 20;

/// The most by which a simulated timer fires late.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(1);

/// A scheduled event. A `u64` after a `Host` is the id of the process that the event is meant for.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// An event of the network.
    Network(network::Event),
    /// The timer that a process set for this time fires.
    Wake(Host, u64, Time),
    /// A sync of the Raft journal completes.
    Synced(Host, u64),
    /// A sync of the archive completes.
    Archived(Host, u64),
    /// A process notices that a sync is slow.
    SlowSync(Host, u64),
    /// A probe of the disk completes, after this time.
    DiskProbed(Host, u64, Duration),
    /// A range has been loaded from the archive for a worker.
    Loaded(Host, u64, usize, RangeId),
    /// A worker's lookups in the shared archive complete.
    SharedLoaded(Host, u64, usize, Vec<Lookup>),
    /// A process's join request reaches the host at this address.
    JoinRequested(Host, u64, String, Host),
    /// A process receives the answer to its join request.
    JoinAnswered(Host, u64, String, Result<JoinAnswer, String>),
    /// The join request on this connection times out.
    JoinUnanswered(u64),
    /// The client or operator request with this id reaches a process.
    Submitted(Host, u64, u64),
    /// The outcome of the request with this id reaches its sender.
    Outcome(u64, RequestOutcome),
    /// The request with this id times out.
    TimedOut(u64),
    /// A background client sends its next request.
    Client(usize),
    /// The transfer client with this index sends its next command.
    Teller(usize),
    /// The producer of the job queue pushes an element.
    Producer,
    /// A consumer of the job queue starts a blocking pop, or the timer of its running pop fires.
    Consumer(usize),
    /// The next background round of pipelines starts.
    NextRound,
    /// One more round of pipelines starts.
    ExtraRound,
    /// The round with this id sends a pipeline.
    Pipeline(u64, Box<Pipeline>),
    /// The running backup performs its next action.
    Backup,
    /// A client lists the untouched keys.
    ListKeys,
    /// The clients of the search index act.
    Searcher,
    /// The client of the caches sends its next command, and their operator may change a memory rule.
    Pressure,
    /// A blocked client cancels the requests that still wait in its node's router. The last field is the client's id.
    Withdraw(Host, u64, u64),
    /// The checkers get a snapshot of all nodes.
    Sample,
    /// A process that exited in order to restart starts again.
    Restart(Host, u64),
    /// A process without a commander asks its join addresses whether it is still a member. The duration is the current backoff.
    CheckMembership(Host, u64, Duration),
    /// A stalled state machine resumes.
    Unstall(Host, u64, MachineId),
}

impl Event {
    fn listener(&self) -> Option<Host> {
        match self {
            Self::Network(event) => event.listener(),
            Self::Wake(host, ..)
            | Self::Synced(host, _)
            | Self::Archived(host, _)
            | Self::SlowSync(host, _)
            | Self::DiskProbed(host, ..)
            | Self::Loaded(host, ..)
            | Self::SharedLoaded(host, ..)
            | Self::JoinAnswered(host, ..)
            | Self::Submitted(host, ..)
            | Self::Withdraw(host, ..)
            | Self::CheckMembership(host, ..)
            | Self::Unstall(host, ..) => Some(*host),
            Self::JoinRequested(.., asked) => Some(*asked),
            Self::JoinUnanswered(_)
            | Self::Outcome(..)
            | Self::TimedOut(_)
            | Self::Client(_)
            | Self::Teller(_)
            | Self::NextRound
            | Self::ExtraRound
            | Self::Backup
            | Self::ListKeys
            | Self::Searcher
            | Self::Pressure
            | Self::Pipeline(..)
            | Self::Producer
            | Self::Consumer(_)
            | Self::Restart(..)
            | Self::Sample => None,
        }
    }
}

impl World {
    /// Advances the time by `span`, and runs all events until then.
    pub fn advance(&mut self, span: Duration) {
        let until = self.now() + span;
        while self.queue.next_at().is_some_and(|at| at <= until) {
            self.step();
        }
        self.queue.advance_to(until);
    }

    /// Advances the time until `holds` is true, for at most `within`. Returns whether it became true.
    pub fn until(&mut self, within: Duration, holds: impl FnMut(&mut Self) -> bool) -> bool {
        self.until_each(Duration::from_millis(1), within, holds)
    }

    /// Like [`World::until`], but evaluates the condition only once per `span`, for expensive conditions.
    pub fn until_each(&mut self, span: Duration, within: Duration, mut holds: impl FnMut(&mut Self) -> bool) -> bool {
        let until = self.now() + within;
        loop {
            if holds(self) {
                return true;
            }
            let next = (self.now() + span).min(until);
            if self.now() >= until {
                return false;
            }
            self.advance(next.since(self.now()));
        }
    }

    /// Like [`World::until`], but evaluates the condition after every event and stops right there.
    pub fn until_event(&mut self, within: Duration, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let until = self.now() + within;
        while !holds(self) {
            if self.queue.next_at().is_none_or(|at| at > until) {
                self.queue.advance_to(until);
                return false;
            }
            self.step();
        }
        true
    }

    /// Runs the next event, or queues it if its process is paused.
    fn step(&mut self) {
        let Some(event) = self.queue.pop() else { return };
        let listener = event.listener();
        if let Some(place) = listener.map(|host| &mut self.places[host.0]).filter(|place| place.is_paused()) {
            place.stash(event);
            return;
        }
        // Delivering a frame already rearms the receiver's timer.
        let is_frame = matches!(event, Event::Network(network::Event::Arrive { .. }));
        self.perform(event);
        if let Some(host) = listener.filter(|_| !is_frame) {
            self.arm_timer(host);
        }
    }

    pub(super) fn perform(&mut self, event: Event) {
        match event {
            Event::Network(event) => self.on_network(event),
            Event::Wake(host, process, at) => self.on_wake(host, process, at),
            Event::Synced(host, process) => self.on_synced(host, process),
            Event::Archived(host, process) => self.on_archived(host, process),
            Event::SlowSync(host, process) => self.on_slow_sync(host, process),
            Event::DiskProbed(host, process, took) => self.on_disk_probed(host, process, took),
            Event::Loaded(host, process, worker, range) => self.on_loaded(host, process, worker, range),
            Event::SharedLoaded(host, process, worker, lookups) => {
                self.on_shared_loaded(host, process, worker, &lookups)
            }
            Event::JoinRequested(host, process, address, asked) => {
                self.on_join_requested(host, process, address, asked)
            }
            Event::JoinAnswered(host, process, address, answer) => {
                self.record(b'J', host, process);
                let input = joining::Input::Answered { address, answer };
                self.deliver_to(host, process, NodeInput::Joining(input));
            }
            Event::JoinUnanswered(connection) => self.on_join_unanswered(connection),
            Event::Submitted(host, process, ask) => self.on_submitted(host, process, ask),
            Event::Outcome(ask, told) => self.on_outcome(ask, told),
            Event::TimedOut(ask) => self.on_outcome(ask, RequestOutcome::Nothing),
            Event::Client(client) => self.on_client(client),
            Event::Teller(teller) => self.on_teller(teller),
            Event::NextRound => self.on_next_round(),
            Event::ExtraRound => self.on_extra_round(),
            Event::Pipeline(round, pipeline) => self.on_pipeline_due(round, *pipeline),
            Event::Backup => self.on_backup(),
            Event::Searcher => self.on_searcher(),
            Event::ListKeys => self.on_list_keys(),
            Event::Pressure => self.on_pressure(),
            Event::Producer => self.on_producer(),
            Event::Consumer(consumer) => self.on_consumer(consumer),
            Event::Withdraw(host, process, session) => {
                self.deliver_to(host, process, NodeInput::Router(router::Input::Withdraw(session)))
            }
            Event::Sample => self.on_sample(),
            Event::CheckMembership(host, process, pause) => self.on_check_membership(host, process, pause),
            Event::Restart(host, process) => {
                if self.places[host.0].process == process && self.places[host.0].node.is_none() {
                    self.start(host);
                }
            }
            Event::Unstall(host, process, room) => {
                let now = self.read(host);
                if let Some(node) = self.process(host, process) {
                    let mut out = Vec::new();
                    node.resume(room, now, &mut out);
                    self.apply_effects(host, out);
                }
            }
        }
    }

    fn on_sample(&mut self) {
        self.later(SAMPLE_INTERVAL, Event::Sample);
        self.samples += 1;
        let views = match self.samples {
            count if count.is_multiple_of(DIGEST_SAMPLE_PERIOD) => self.views_with_digests(),
            count => self.views(count.is_multiple_of(QUEUE_SAMPLE_PERIOD)),
        };
        self.checkers.observe(self.queue.now(), &Fact::Sample(&views));
        if self.samples.is_multiple_of(DIGEST_SAMPLE_PERIOD) {
            self.show_replicas();
        }
        if self.samples.is_multiple_of(QUEUE_SAMPLE_PERIOD) {
            (0..self.places.len()).for_each(|place| self.show_archive(Host(place)));
            self.sample_groups();
            self.sample_affinities();
            self.check_scope_growth();
        }
        if self.reports_loads && self.samples.is_multiple_of(LOAD_SAMPLE_PERIOD) {
            self.report_loads();
        }
    }

    fn on_wake(&mut self, host: Host, process: u64, at: Time) {
        let place = &mut self.places[host.0];
        if place.process != process || place.wake != Some(at) {
            return;
        }
        place.wake = None;
        self.record(b'W', host, process);
        let now = self.read(host);
        let mut out = std::mem::take(&mut self.out_buffer);
        if let Some(node) = &mut self.places[host.0].node {
            node.fire_timers(now, &mut out);
        }
        self.apply_effects(host, out);
    }

    /// Schedules a process's timer for its next deadline.
    pub(super) fn arm_timer(&mut self, host: Host) {
        let now = self.now();
        let place = &mut self.places[host.0];
        let Some(deadline) = place.node.as_ref().and_then(Node::deadline) else { return };
        let due = place.clock.when(deadline, now);
        // Keep the scheduled timer if it fires no later than a new one might.
        if place.wake.is_some_and(|at| at <= due + MAX_TIMER_DELAY) {
            return;
        }
        let at = due + between(&mut self.random, (Duration::ZERO, MAX_TIMER_DELAY));
        place.wake = Some(at);
        let process = place.process;
        self.queue.push(at, &mut self.random, Event::Wake(host, process, at));
    }
}
