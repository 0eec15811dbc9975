//! Counts and times each of a session's commands exactly once, whichever route it takes.
//!
//! A command has two times. Its *latency* is how long the node took to have its reply, and goes into the histograms. Its *blame* is
//! the part of that which it may have caused, and goes into the slow log. They differ when commands of a pipeline wait together.
//!
//! - `run` records the commands that run on this worker's store and reply at once.
//! - `round` records the commands that were queued for other workers and nodes, when their replies are back.
//! - `in_flight` records the commands that go through `dispatch`, and this worker's writes that wait for replication.

mod exec;
mod in_flight;
mod round;
mod run;

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use keyval_dictionary::incidents::Sample;
use keyval_dispatch::libraries::LOADER_NAME;
use keyval_dispatch::statistics::{CommandId, LatencyEvent, LogEntry, Outcome, ReplyKind};
use keyval_dispatch::view::PortKind;
use keyval_dispatch::{keys, lookup, resolve};
use keyval_messages::activity::escape;
use keyval_pipeline::Summary;
use keyval_types::{Database, Instant};

use crate::actors::state::activity::{SLOW_NS, Untraced};
use crate::actors::state::clients::Client;
use crate::actors::state::node::Node;
use crate::actors::store::meter::Metered;
use crate::actors::store::worker::Worker;

use in_flight::InFlight;
pub(super) use round::count_unclaimed;
pub(super) use run::Run;

/// A longer key or client name is cut off in an incident.
const MAX_NAME_CHARS: usize = 64;

/// The statistics of one session's commands.
pub(super) struct Statistics {
    node: Arc<Node>,
    worker: Rc<Worker>,
    /// The client's address and name, for the slow log.
    client: SocketAddr,
    client_name: String,
    is_on_cluster_port: bool,
    /// The client's database, for the traces of slow commands.
    database: Database,
    /// Timing data of the commands that have no reply yet. `None` if there are no such commands.
    in_flight: Option<Box<InFlight>>,
}

/// The part of [`Statistics`] that moves to another worker with its session.
#[derive(Default)]
pub(super) struct ClientStatistics {
    client_name: String,
    database: Database,
    in_flight: Option<Box<InFlight>>,
}

/// The sizes and times of one finished command, for the statistics and the slow log.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    command: Metered,
    request_bytes: usize,
    reply: Summary,
    latency_ns: u64,
    /// The part of the latency that the command itself may have caused, for the slow log. `None` keeps it out of that log.
    blame_ns: Option<u64>,
}

#[inline]
fn nanos_between(start: Instant, end: Instant) -> u64 {
    end.0.saturating_sub(start.0)
}

impl Statistics {
    pub fn new(node: Arc<Node>, worker: Rc<Worker>, client: &Client, so_far: ClientStatistics) -> Self {
        let ClientStatistics { client_name, database, in_flight } = so_far;
        let is_on_cluster_port = client.endpoint.kind() == PortKind::Cluster;
        Self { node, worker, client: client.from, client_name, is_on_cluster_port, database, in_flight }
    }

    pub fn take_client(&mut self) -> ClientStatistics {
        let client_name = std::mem::take(&mut self.client_name);
        ClientStatistics { client_name, database: self.database, in_flight: self.in_flight.take() }
    }

    pub fn set_client(&mut self, name: &str, database: Database) {
        name.clone_into(&mut self.client_name);
        self.database = database;
    }

    /// Counts a command. `arguments` is called only if the command may have to be logged.
    #[inline(always)]
    fn record(&self, measurement: Measurement, arguments: impl Fn() -> Vec<Bytes>) {
        let Measurement { command, request_bytes, reply, latency_ns, blame_ns } = measurement;
        let outcome = reply.kind.outcome(command.id, latency_ns);
        self.count(command.id, outcome, 1, latency_ns);
        if outcome != Outcome::Succeeded {
            self.sample_failure(reply.kind, &arguments);
        }
        let logs = &self.node.activity.logs;
        let is_notable =
            blame_ns.is_some_and(|nanos| logs.is_slow(nanos)) || logs.is_large(request_bytes.max(reply.bytes));
        if is_notable && outcome != Outcome::Rejected {
            self.log_command(measurement, arguments());
        }
    }

    #[inline(always)]
    fn count(&self, id: CommandId, outcome: Outcome, calls: u64, nanos: u64) {
        let activity = self.worker.activity();
        activity.count(id, outcome, calls, nanos);
        if self.is_on_cluster_port && outcome != Outcome::Rejected && self.client_name != LOADER_NAME {
            activity.count_on_cluster_port(id, calls);
        }
    }

    #[cold]
    fn log_command(&self, measurement: Measurement, arguments: Vec<Bytes>) {
        let Measurement { command, request_bytes, reply, blame_ns, .. } = measurement;
        let (client, client_name) = (self.client.to_string(), self.client_name.clone());
        let entry = LogEntry { at_ms: self.node.now().wall_ms, value: 0, arguments, client, client_name };
        let event = if command.is_cheap { LatencyEvent::FastCommand } else { LatencyEvent::Command };
        let activity = &self.node.activity;
        let id = activity.logs.record_command(&entry, event, blame_ns, [request_bytes, reply.bytes]);
        let Some(nanos) = blame_ns else { return };
        let duration_us = nanos / 1000;
        if nanos >= SLOW_NS {
            activity.samples.add_slow(command.is_cheap, || Sample { duration_us, ..self.sample(&entry.arguments) });
        }
        if let Some(id) = id {
            let entry = LogEntry { value: duration_us, ..entry };
            let ended = self.node.now().instant;
            activity.traces.offer(Untraced { id, entry, database: self.database, ended, is_cheap: command.is_cheap });
        }
    }

    #[cold]
    fn sample_failure(&self, kind: ReplyKind, arguments: &dyn Fn() -> Vec<Bytes>) {
        let samples = &self.node.activity.samples;
        if kind != ReplyKind::Misrouted && samples.wants_failure() {
            samples.add_failure(self.sample(&arguments()), kind == ReplyKind::Refusal);
        }
    }

    /// Describes a command of this client for an incident.
    pub fn sample(&self, arguments: &[Bytes]) -> Sample {
        let shortened = |name: &[u8]| escape(name).chars().take(MAX_NAME_CHARS).collect::<String>();
        let spec = resolve(arguments).ok();
        let host = self.client.ip().to_canonical();
        Sample {
            command: spec.or_else(|| lookup(arguments.first()?)).map_or("unknown", |spec| spec.name).to_owned(),
            key: spec.and_then(|spec| keys(spec, arguments).next()).map(|key| shortened(key)),
            client: format!("{host} {}", shortened(self.client_name.as_bytes())).trim_end().to_owned(),
            duration_us: 0,
        }
    }

    /// Counts a command that was rejected before it ran, for example for its arity. Unknown commands are not counted.
    pub fn count_rejection(&self, arguments: &[Bytes]) {
        let spec = arguments.first().and_then(|name| lookup(name)).and_then(|spec| match arguments.get(1) {
            Some(name) if !spec.subcommands.is_empty() => spec.subcommand(name),
            _ => Some(spec),
        });
        if let Some(spec) = spec {
            self.worker.activity().count(self.worker.metered(spec, 0).id, Outcome::Rejected, 1, 0);
        }
    }
}
