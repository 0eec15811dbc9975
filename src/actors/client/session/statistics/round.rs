//! Times the commands that were bundled and sent together to other workers and nodes. Each one's latency is the whole round trip,
//! but the slow log charges it only the execution time that its worker measured.
//!
//! The rest of the round trip went into queues and replication. It is charged to the first write, or else to the first command.

use keyval_commands::statistics::Excerpt;
use keyval_engine::commands::ArgList;
use keyval_pipeline::{Cost, Replies, Sent};
use keyval_resp::borrow_arguments;
use keyval_types::Instant;

use super::{Measurement, Statistics, Summary, nanos_between};

/// The times of commands that were sent together to other workers and nodes, once their replies are back.
#[derive(Clone, Copy)]
pub struct RoundTimes {
    latency_ns: u64,
    /// The byte offset of the command to which the slow log charges `unexplained_ns`, the time spent in queues and replication.
    culprit: u32,
    unexplained_ns: u64,
}

impl Statistics {
    pub fn round_times(&self, replies: &Replies, now: Instant) -> RoundTimes {
        let latency_ns = nanos_between(replies.started_at(), now);
        let culprit = replies.commands().find(|sent| sent.command.writes()).map_or(0, |sent| sent.start);
        RoundTimes { latency_ns, culprit, unexplained_ns: latency_ns.saturating_sub(replies.measured_nanos()) }
    }

    /// Counts a bundled command that has its reply.
    #[inline]
    pub fn record_bundled(&self, (replies, times): (&Replies, RoundTimes), sent: Sent, reply: Summary, cost: Cost) {
        self.worker.activity().count_lookups(cost.lookups);
        let blame_ns =
            Some(cost.nanos.saturating_add(if sent.start == times.culprit { times.unexplained_ns } else { 0 }));
        let (command, request_bytes) = (self.worker.metered(sent.command, sent.arguments.into()), sent.length as usize);
        let measurement = Measurement { command, request_bytes, reply, latency_ns: times.latency_ns, blame_ns };
        self.record(measurement, || Excerpt::logged(&arguments(replies, sent)));
    }

    /// Goes on timing a bundled command that is sent again, until the reply at `place` of the batch arrives.
    pub fn track_resent(&mut self, replies: &Replies, sent: Sent, place: u32) {
        let command = self.worker.metered(sent.command, sent.arguments.into());
        self.track_write((command, &arguments(replies, sent), sent.length as usize), place, replies.started_at(), 0);
    }

    /// Counts the bundled commands of a connection that has closed before their replies.
    pub fn record_abandoned_round(&self, replies: &Replies, now: Instant) {
        let times = self.round_times(replies, now);
        for sent in replies.commands() {
            self.record_bundled((replies, times), sent, Summary::encoded(0), Cost::default());
        }
    }
}

fn arguments(replies: &Replies, sent: Sent) -> ArgList<'_> {
    let mut arguments = ArgList::new();
    borrow_arguments(replies.bytes_of(sent), usize::MAX, &mut arguments);
    arguments
}
