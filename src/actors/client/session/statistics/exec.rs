//! Counts the commands of a transaction. They run in one step, so they share the time of `EXEC`.
//!
//! If the transaction has expensive commands, only those share the time. If `EXEC` is slow but no single share is, the slow log
//! shows `EXEC` itself.

use bytes::Bytes;
use keyval_commands::statistics::{Excerpt, request_bytes};
use keyval_commands::transaction::Transaction;
use keyval_machines::direct::DirectTransaction;
use keyval_messages::client::Reply;

use super::{Measurement, Statistics, Summary};
use crate::actors::store::meter::Metered;
use crate::actors::store::worker::Worker;

pub(super) struct Queued {
    command: Metered,
    request_bytes: usize,
    excerpt: Excerpt,
}

impl Queued {
    pub fn all(transaction: &Transaction, worker: &Worker, excerpts: &mut Vec<u8>) -> Box<[Self]> {
        let commands = transaction.commands().map(|(spec, arguments)| Self {
            command: worker.metered(spec, arguments.len()),
            request_bytes: request_bytes(arguments),
            excerpt: Excerpt::new(arguments, excerpts),
        });
        commands.collect()
    }

    pub fn to_logged(&self, excerpts: &[u8]) -> Vec<Bytes> {
        self.excerpt.to_logged(excerpts)
    }

    pub fn of_direct(transaction: DirectTransaction<'_>, worker: &Worker, excerpts: &mut Vec<u8>) -> Box<[Self]> {
        let commands = transaction.queued().map(|(call, request_bytes)| Self {
            command: worker.metered(call.command, call.args.len()),
            request_bytes,
            excerpt: Excerpt::new(call.args.0, excerpts),
        });
        commands.collect()
    }
}

impl Statistics {
    /// Counts the commands that `EXEC` has run, and divides its latency and its slow-log time (`blame_ns`) among them. Returns the
    /// slow-log time of `EXEC` itself, which is `None` if the shares are slow enough to be logged in its place.
    pub(super) fn record_queued(
        &self,
        queued: &[Queued],
        replies: &[Reply],
        (latency_ns, blame_ns): (u64, Option<u64>),
        excerpts: &[u8],
    ) -> Option<u64> {
        let costly = queued.iter().filter(|queued| !queued.command.is_cheap).count();
        let sharers = if costly > 0 { costly } else { queued.len().max(1) } as u64;
        for (Queued { command, request_bytes, excerpt }, reply) in queued.iter().zip(replies) {
            if let Reply::Error(text) = reply {
                self.node.clients.record_error(text);
            }
            let share = |nanos: u64| if costly > 0 && command.is_cheap { 0 } else { nanos / sharers };
            let measurement = Measurement {
                command: *command,
                request_bytes: *request_bytes,
                reply: Summary::of(reply),
                latency_ns: share(latency_ns),
                blame_ns: blame_ns.map(share),
            };
            self.record(measurement, || excerpt.to_logged(excerpts));
        }
        blame_ns.filter(|blame_ns| !self.node.activity.logs.is_slow(blame_ns / sharers))
    }
}
