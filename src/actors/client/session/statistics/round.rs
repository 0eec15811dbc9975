//! Times the commands that were bundled and sent together to other workers and nodes. Each one's latency is the whole round trip,
//! but the slow log charges it only the execution time that its worker measured.
//!
//! The rest of the round trip went into queues and replication. It is charged to the first write, or else to the first command.

use bytes::BytesMut;
use keyval_commands::statistics::Excerpt;
use keyval_engine::commands::ArgList;
use keyval_engine::resp::borrow_arguments;
use keyval_types::Instant;

use super::{Measurement, Session, Summary, nanos_between};
use crate::actors::store::bundle::{Bundle, Cost};
use crate::actors::store::meter::Metered;

/// A command that was bundled for another worker or node, as the statistics need it.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub command: Metered,
    /// The command's byte offset in the input that was bundled.
    pub start: u32,
    pub length: u32,
}

/// The times of commands that were sent together to other workers and nodes, once their replies are back.
pub struct RoundTimes {
    input: BytesMut,
    latency_ns: u64,
    /// The byte offset of the command to which the slow log charges `unexplained_ns`, the time spent in queues and replication.
    culprit: u32,
    unexplained_ns: u64,
}

impl RoundTimes {
    pub fn new(
        input: BytesMut,
        (start, end): (Instant, Instant),
        returned: &[Option<Bundle>],
        first_write: Option<u32>,
    ) -> Self {
        let latency_ns = nanos_between(start, end);
        let answers = returned.iter().flatten().flat_map(|bundle| &bundle.answers);
        let measured = answers.fold(0_u64, |sum, (_, cost)| sum.saturating_add(cost.nanos));
        Self {
            input,
            latency_ns,
            culprit: first_write.unwrap_or(0),
            unexplained_ns: latency_ns.saturating_sub(measured),
        }
    }

    /// The raw bytes of all the commands that were sent together.
    pub fn input(&self) -> &[u8] {
        &self.input
    }
}

impl Session {
    /// Counts a command that was sent to a worker or node as part of a bundle.
    #[inline]
    pub(in super::super) fn record_bundled(&self, round: &RoundTimes, sent: Sent, reply: Summary, cost: Cost) {
        self.worker.activity().count_lookups(cost.lookups);
        let blame_ns =
            Some(cost.nanos.saturating_add(if sent.start == round.culprit { round.unexplained_ns } else { 0 }));
        let (command, request_bytes) = (sent.command, sent.length as usize);
        self.record(Measurement { command, request_bytes, reply, latency_ns: round.latency_ns, blame_ns }, || {
            let mut arguments = ArgList::new();
            borrow_arguments(&round.input[sent.start as usize..], usize::MAX, &mut arguments);
            Excerpt::logged(&arguments)
        });
    }
}
