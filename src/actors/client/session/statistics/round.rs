//! Times bundled commands. Each has the latency of its round, and is blamed for the time that its worker measured.
//!
//! The rest of the round's time went into queues and replication. One command is blamed for it: the first write, or else the first.

use bytes::BytesMut;
use keyval_commands::statistics::Excerpt;
use keyval_engine::commands::ArgList;
use keyval_engine::resp::borrow_arguments;
use keyval_types::Instant;

use super::{Measurement, Session, Summary, nanos_between};
use crate::actors::store::bundle::{Bundle, Cost};
use crate::actors::store::meter::Metered;

/// A command of a round.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub command: Metered,
    /// Its position and length in the round's input.
    pub start: u32,
    pub length: u32,
}

/// A round that has ended.
pub struct RoundTimes {
    input: BytesMut,
    latency_ns: u64,
    /// The position of the command that is blamed for `unexplained_ns`.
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

    /// The commands of the round.
    pub fn input(&self) -> &[u8] {
        &self.input
    }
}

impl Session {
    /// Counts a command whose reply came from bundles.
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
