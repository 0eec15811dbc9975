//! Counts the commands of a transaction. They run in one step, so they share the time of `EXEC`.
//!
//! If the transaction has expensive commands, only those share the time. If `EXEC` is slow but no single share is, the slow log
//! shows `EXEC` itself.

use std::sync::LazyLock;

use bytes::Bytes;
use keyval_dispatch::statistics::{Excerpt, Outcome, request_bytes};
use keyval_dispatch::transaction::Transaction;
use keyval_dispatch::{Spec, lookup};
use keyval_engine::commands::signal::error_text;
use keyval_messages::client::Reply;
use keyval_store::direct::DirectTransaction;
use keyval_types::Instant;
use smallvec::SmallVec;

use super::{Measurement, Statistics, Summary, nanos_between};
use crate::actors::store::meter::Metered;
use crate::actors::store::worker::Worker;

pub(super) const EXEC_REQUEST_BYTES: usize = b"*1\r\n$4\r\nEXEC\r\n".len();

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

    /// The command, and its length in the input.
    pub fn sized(&self) -> (Metered, usize) {
        (self.command, self.request_bytes)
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
    /// Counts a transaction that has run whole on this worker's store and replied at once.
    pub fn record_direct_exec(
        &self,
        transaction: DirectTransaction<'_>,
        reply: &Reply,
        (started, ended): (Instant, Instant),
    ) {
        let (command, nanos) = (self.count_direct_multi(), nanos_between(started, ended));
        let Reply::Array(replies) = reply else { unreachable!("a direct transaction that fails becomes a request") };
        let sizes: SmallVec<[(Metered, usize); 8]> = transaction
            .queued()
            .map(|(call, bytes)| (self.worker.metered(call.command, call.args.len()), bytes))
            .collect();
        let logged = |index: usize| {
            transaction.queued().nth(index).map(|(call, _)| Excerpt::logged(call.args.0)).unwrap_or_default()
        };
        let blame_ns = self.record_queued(sizes.iter().copied(), replies, (nanos, Some(nanos)), logged);
        let reply = Summary::of(reply);
        let measurement =
            Measurement { command, request_bytes: EXEC_REQUEST_BYTES, reply, latency_ns: nanos, blame_ns };
        self.record(measurement, || vec![Bytes::from_static(b"EXEC")]);
    }

    /// Counts the `MULTI` of a direct transaction, and returns its `EXEC`.
    pub(super) fn count_direct_multi(&self) -> Metered {
        static SPECS: LazyLock<[&Spec; 2]> =
            LazyLock::new(|| ["multi", "exec"].map(|name| lookup(name.as_bytes()).expect("it is in the table")));
        let [multi, exec] = *SPECS;
        self.worker.activity().count(self.worker.metered(multi, 1).id, Outcome::Succeeded, 1, 0);
        self.worker.metered(exec, 1)
    }

    /// Counts the commands that `EXEC` has run, and divides its latency and its slow-log time (`blame_ns`) among them. Returns the
    /// slow-log time of `EXEC` itself, which is `None` if the shares are slow enough to be logged in its place. `arguments` gives those of
    /// the command at an index, for the logs.
    pub(super) fn record_queued(
        &self,
        queued: impl ExactSizeIterator<Item = (Metered, usize)> + Clone,
        replies: &[Reply],
        (latency_ns, blame_ns): (u64, Option<u64>),
        arguments: impl Fn(usize) -> Vec<Bytes>,
    ) -> Option<u64> {
        let costly = queued.clone().filter(|(command, _)| !command.is_cheap).count();
        let sharers = if costly > 0 { costly } else { queued.len().max(1) } as u64;
        for (index, ((command, request_bytes), reply)) in queued.zip(replies).enumerate() {
            if let Some(text) = error_text(reply) {
                self.node.clients.record_error(text);
            }
            let share = |nanos: u64| if costly > 0 && command.is_cheap { 0 } else { nanos / sharers };
            let measurement = Measurement {
                command,
                request_bytes,
                reply: Summary::of(reply),
                latency_ns: share(latency_ns),
                blame_ns: blame_ns.map(share),
            };
            self.record(measurement, || arguments(index));
        }
        blame_ns.filter(|blame_ns| !self.node.activity.logs.is_slow(blame_ns / sharers))
    }
}
