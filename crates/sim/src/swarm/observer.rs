//! The clients of an episode with a sick node, and the rules that they check:
//!
//! - `served_meanwhile`: if the other nodes can hold the copies, their clients succeed within ten
//!   failure timeouts, whatever one node and its links do. Slow disks add fifteen syncs to that.
//! - `honest_health`: a node on which all commands have failed for that long fails its health check.
//!   One on which all have succeeded promptly for that long passes it.

use std::time::Duration;

use bytes::Bytes;
use keyval_control::service::{LongestWait, Outcomes, ServiceMonitor};
use keyval_messages::client::Reply;
use keyval_types::{Instant, RangeId};
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::recovery;
use crate::clock::Time;
use crate::network::Host;
use crate::world::{RequestOutcome, Requester, World};

/// The limit of both rules, in failure timeouts and in syncs. An election, the removal of a replica
/// and a repair take a few syncs each.
const SERVED_WITHIN_TIMEOUTS: u32 = 10;
const SERVED_WITHIN_SYNCS: u32 = 15;

/// The health check may lag behind the clients for this many failure timeouts, because the commands
/// under way must end first.
const RECOVERY_TIMEOUTS: u32 = 5;

/// Each node has this many clients during an episode, which write one key each.
const CLIENTS: usize = 6;

/// How long a client waits for a reply.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);

/// The times from which the limits of the rules follow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub timeout: Duration,
    /// The longest sync of a slow disk. Zero if there is none.
    pub sync: Duration,
}

impl Bounds {
    /// What slow disks add to the time within which a client succeeds.
    pub fn for_disks(self) -> Duration {
        self.sync * SERVED_WITHIN_SYNCS
    }
}

/// The clients of one node, and the reads with which the node checks its own health.
pub(super) struct Observer {
    pub host: Host,
    /// Whether a link of this node may lose messages, or be too slow for a lease. These few clients
    /// may then succeed although others would fail, with other keys or longer values.
    pub has_faulty_link: bool,
    clients: Vec<Writer>,
    totals: Outcomes,
    monitor: ServiceMonitor,
    next_reads: Instant,
    /// The ids and ranges of the monitor's unanswered reads.
    reads: Vec<(u64, RangeId)>,
    /// When the node last failed its health check, or did not run.
    last_unhealthy: Time,
    /// When it last passed.
    last_healthy: Time,
    /// When a write last failed, or was overdue.
    last_trouble: Time,
    /// When some client last had fewer than two failures in a row.
    last_hopeful: Time,
}

/// A client that writes one key again and again.
struct Writer {
    key: String,
    request: Option<u64>,
    /// When the request was sent, by the node's clock.
    sent_at: Instant,
    last_success: Time,
    failures_in_a_row: u32,
    last_outcome: Option<RequestOutcome>,
}

impl Observer {
    pub fn new(world: &World, host: Host, random: &mut ChaCha8Rng) -> Self {
        let now = world.clock(host).instant;
        let writer = |_| Writer {
            key: format!("sick:{}", random.r#gen::<u16>()),
            request: None,
            sent_at: now,
            last_success: world.now(),
            failures_in_a_row: 0,
            last_outcome: None,
        };
        let clients = (0..CLIENTS).map(writer).collect();
        Self {
            host,
            has_faulty_link: false,
            clients,
            totals: Outcomes::default(),
            monitor: ServiceMonitor::new(now),
            next_reads: now,
            reads: Vec::new(),
            last_unhealthy: world.now(),
            last_healthy: world.now(),
            last_trouble: world.now(),
            last_hopeful: world.now(),
        }
    }

    /// Collects the outcomes that have arrived. Returns whether no write is left.
    pub fn is_idle(&mut self, world: &mut World) -> bool {
        for client in &mut self.clients {
            let Some((at, outcome)) = client.request.and_then(|id| world.take_outcome(id)) else { continue };
            if matches!(outcome, RequestOutcome::Reply(Reply::Simple(_))) {
                client.last_success = at;
                client.failures_in_a_row = 0;
                self.totals.served += 1;
            } else {
                client.failures_in_a_row += 1;
                self.totals.failed += 1;
            }
            client.request = None;
            client.last_outcome = Some(outcome);
        }
        self.clients.iter().all(|client| client.request.is_none())
    }

    pub fn poll(&mut self, world: &mut World, timeout: Duration) {
        self.is_idle(world);
        for client in &mut self.clients {
            if client.request.is_none() && world.now().since(client.last_success) >= timeout / 2 {
                let command = ["SET", &client.key, "value"].map(|word| Bytes::copy_from_slice(word.as_bytes()));
                client.request = Some(world.send_command(self.host, command.into(), Requester::Story, PATIENCE));
                client.sent_at = world.clock(self.host).instant;
            }
        }
        let now = world.clock(self.host).instant;
        self.reads.retain(|(id, range)| {
            let Some((_, outcome)) = world.take_outcome(*id) else { return true };
            self.monitor.on_read(now, *range, matches!(outcome, RequestOutcome::Reply(Reply::Array(_))));
            false
        });
        let place = &world.places[self.host.0];
        let known =
            place.node.as_ref().and_then(|node| node.known()).filter(|_| place.runs() && now >= self.next_reads);
        let Some(published) = known.cloned() else { return };
        self.next_reads = now + timeout;
        self.monitor.on_outcomes(now, self.totals, &published.dictionary.settings.timing);
        let since = self.clients.iter().filter(|client| client.request.is_some()).map(|client| client.sent_at).min();
        let longest = since.map(|since| LongestWait { since, is_mesh_busy: false });
        self.monitor.on_wait(now, longest, &published.dictionary.settings.timing);
        for request in self.monitor.next_reads(&published.dictionary) {
            let range = request.range();
            self.reads.push((world.send_request(self.host, request, PATIENCE), range));
        }
    }

    /// Why the node fails its health check. Empty if it passes.
    fn health_obstacles(&self, world: &World) -> Vec<String> {
        let place = &world.places[self.host.0];
        match place.node.as_ref().filter(|_| place.runs()) {
            Some(node) => node.health_obstacles(world.clock(self.host).instant, &self.monitor),
            None => vec!["it does not run".into()],
        }
    }

    pub fn check(&mut self, world: &mut World, bounds: Bounds, must_be_served: bool) {
        let now = world.now();
        let obstacles = self.health_obstacles(world);
        if obstacles.is_empty() {
            self.last_healthy = now;
        } else {
            self.last_unhealthy = now;
        }
        self.check_false_alarm(world, bounds, &obstacles);

        // One failure, or a wait as long as two, may be that of a failover.
        let local_time = world.clock(self.host).instant;
        let longest_wait = Duration::from_secs(3).max(bounds.timeout * 4);
        let has_waited = |client: &Writer| client.request.is_some() && local_time.since(client.sent_at) > longest_wait;
        if self.clients.iter().any(|client| client.failures_in_a_row < 2 && !has_waited(client)) {
            self.last_hopeful = now;
        }

        let limit = bounds.timeout * SERVED_WITHIN_TIMEOUTS + bounds.for_disks();
        let is_starved = |client: &&Writer| now.since(client.last_success) > limit;
        let Some(starved) = self.clients.iter().find(is_starved) else { return };
        let name = &world.places[self.host.0].name;
        let what = format!("no write of {} on {name} succeeds; the last got {:?}", starved.key, starved.last_outcome);
        // The monitor reads the clients' totals once per failure timeout, so it sees each of the two failures that much later.
        let keeps_failing = now.since(self.last_hopeful) > bounds.timeout * 2;
        let serves_nobody =
            keeps_failing && self.clients.iter().all(|client| is_starved(&client)) && recovery::can_write(world);
        if must_be_served {
            world.checkers.violate(now, "served_meanwhile", what);
        } else if serves_nobody && now.since(self.last_unhealthy) > bounds.timeout * RECOVERY_TIMEOUTS {
            world.checkers.violate(now, "honest_health", format!("{what}, and yet the node passes its health check"));
        }
    }

    /// Checks that a node which serves all its clients promptly passes its health check.
    fn check_false_alarm(&mut self, world: &mut World, Bounds { timeout, sync }: Bounds, obstacles: &[String]) {
        let now = world.now();
        // A client pauses for half a failure timeout after a success, and a write may wait for two syncs.
        let is_prompt =
            |client: &Writer| client.failures_in_a_row == 0 && now.since(client.last_success) <= timeout + sync * 2;
        if !self.clients.iter().all(is_prompt) || self.has_faulty_link {
            self.last_trouble = now;
        }
        let has_served = now.since(self.last_trouble) > timeout * SERVED_WITHIN_TIMEOUTS + sync * 2;
        if has_served && now.since(self.last_healthy) > timeout * RECOVERY_TIMEOUTS {
            let name = &world.places[self.host.0].name;
            let what = format!("all writes on {name} succeed, and yet it fails its health check: {obstacles:?}");
            world.checkers.violate(now, "honest_health", what);
        }
    }
}
