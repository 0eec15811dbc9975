//! Times the raw commands that were queued for other workers and nodes. Each one's latency is the whole
//! round trip, but the slow log charges it only the execution time that its worker measured.
//!
//! The rest of the round trip went into queues and replication. It is charged to the first command
//! that had to wait at its head, or else to the first write, or else to the first command.

use keyval_dispatch::statistics::{Excerpt, Outcome};
use keyval_engine::commands::DataCommand;
use keyval_messages::response::Response;
use keyval_store::router::raw::{RawCommand, RawCommands, RawReply};
use keyval_types::Instant;

use super::{Measurement, Statistics, Summary, nanos_between};
use crate::actors::store::worker::Worker;

impl Statistics {
    /// Counts a raw command that was never sent, because an earlier one has failed.
    #[cold]
    pub fn count_refused(&self, command: &'static DataCommand, arguments: u16) {
        self.worker.activity().count(self.worker.metered(command, arguments.into()).id, Outcome::Rejected, 1, 0);
    }

    /// Counts the commands of one stage, which have their replies. Their batch has begun at `began`.
    pub fn record_queued_lists(&self, lists: &[Box<RawCommands>], began: Instant) {
        // A direct write is tracked from its start, and counted with the other replies of its batch.
        let lists = || lists.iter().filter(|list| !list.were_direct);
        let commands = || lists().flat_map(|list| &list.commands);
        let metered = |command: &RawCommand| self.worker.metered(command.command, command.arguments.into());
        let is_costly = |command: &RawCommand| command.is_retried && !metered(command).is_cheap;
        let Some(culprit) = commands().min_by_key(|it| (!is_costly(it), !it.is_retried, !it.writes, it.place)) else {
            return;
        };
        let now = self.node.environment.instant();
        let latency_ns = nanos_between(began, now);
        let measured_ns = commands().fold(0, |sum: u64, command| sum.saturating_add(command.nanos));
        for list in lists() {
            let unexplained_ns = nanos_between(list.since, now).saturating_sub(measured_ns);
            // Such a pop starts over, and is counted then.
            for command in list.commands.iter().filter(|command| !command.is_unserved_pop()) {
                let waited_ns = if command.place == culprit.place { unexplained_ns } else { 0 };
                let measurement = Measurement {
                    command: metered(command),
                    request_bytes: command.length(),
                    reply: summary(command),
                    latency_ns,
                    blame_ns: Some(command.nanos.saturating_add(waited_ns)),
                };
                self.record(measurement, || Excerpt::logged(&list.arguments(command)));
            }
        }
    }
}

/// Counts raw commands whose connection has closed before their stage was answered.
pub fn count_unclaimed(worker: &Worker, list: &RawCommands) {
    let latency_ns = nanos_between(list.since, worker.now().instant);
    for command in list.commands.iter().filter(|_| !list.were_direct) {
        let id = worker.metered(command.command, command.arguments.into()).id;
        worker.activity().count(id, Outcome::Succeeded, 1, latency_ns);
    }
}

#[inline]
fn summary(command: &RawCommand) -> Summary {
    match command.reply.as_ref().expect("the list is answered") {
        RawReply::Kept => unreachable!("a direct command is counted when it runs"),
        RawReply::Encoded(bytes) => Summary::encoded(bytes.len()),
        RawReply::Value(Response::Reply(reply)) => Summary::of(reply),
        RawReply::Value(rejected) => Summary::of(&rejected.clone().into_reply()),
    }
}
