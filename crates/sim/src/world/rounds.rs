//! Divides the cross-range transactions of the transfer clients (tellers) into *rounds*: batches that each use fresh keys.
//!
//! That keeps lists and histories short. It also confines a loss of data, which may tear a transaction: a round ends as soon as
//! one of its ranges has lost acknowledged writes, and its clients' later outcomes are ignored. Any other round ends with one
//! read of all accounts and one of all lists, which start after its last write has ended.

use std::time::Duration;

use bytes::Bytes;
use keyval_types::Generation;
use rand::Rng;

use super::tellers::Work;
use super::{Requester, World};
use crate::checker::Fact;
use crate::client::lists::ListTask;
use crate::client::teller::{Keys, Method, Task};
use crate::network::Host;

/// After this many transactions on one set of keys (a round), clients only read them, and then move on to fresh keys.
const TASKS: u64 = 80;

const DELETION_TIMEOUT: Duration = Duration::from_secs(4);

/// The state of a round: a batch of cross-range transactions that works on its own fresh keys.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub number: u64,
    /// The sum of the generations of the keys' ranges when the round began. A different sum means that a range has lost data.
    generation: Generation,
    started: u64,
    /// How many running transactions may write. The final reads of the keys start only when this is zero.
    writers: usize,
    has_audited_accounts: bool,
}

/// Which round (batch with its own keys) a client's transaction belongs to, and whether it writes or is a final read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Assignment {
    round: u64,
    writes: bool,
    is_final_audit: bool,
}

impl World {
    /// Draws a client's next cross-range transaction: a random one, or a final read once the current keys get no more writes.
    pub(super) fn assign(&mut self, methods: &[Method]) -> (Work, Assignment) {
        self.end_round_after_loss();
        let (now, round, random) = (self.queue.now(), &mut self.round, &mut self.random);
        round.started += 1;
        let (name, keys, may_write) =
            ((round.number, round.started), Keys::Round(round.number), round.started <= TASKS);
        let is_final_audit = !may_write && round.writers == 0;
        let work = match is_final_audit {
            true if round.has_audited_accounts => Work::Lists(ListTask::audit(name, now)),
            true => Work::Bank(Task::audit(keys)),
            false if may_write && random.gen_ratio(1, 3) => Work::Bank(Task::draw(keys, methods, random)),
            false => Work::Lists(ListTask::draw(name, now, may_write, random)),
        };
        let assignment = Assignment { round: round.number, writes: work.writes(), is_final_audit };
        round.writers += usize::from(assignment.writes);
        if let Work::Lists(task) = &work {
            self.checkers.observe(now, &Fact::ListTransaction(&task.transaction));
        }
        (work, assignment)
    }

    /// Records the end of a transaction. Returns false if clients have since moved on to fresh keys, so that its result must be
    /// ignored.
    pub(super) fn complete_assignment(&mut self, assignment: Assignment, work: &Work, has_succeeded: bool) -> bool {
        self.end_round_after_loss();
        if assignment.round != self.round.number {
            return false;
        }
        self.round.writers -= usize::from(assignment.writes);
        match work {
            _ if !(assignment.is_final_audit && has_succeeded) => {}
            Work::Bank(_) => self.round.has_audited_accounts = true,
            Work::Lists(_) => self.start_round(),
        }
        true
    }

    fn end_round_after_loss(&mut self) {
        if self.round.generation != self.generation_of(&Keys::TAGS) {
            self.start_round();
        }
    }

    /// Moves the clients on to fresh keys (a new round). Deletes the keys of the last two rounds, since the previous deletion may
    /// have failed.
    fn start_round(&mut self) {
        let last = self.round.number;
        self.round = Round { number: last + 1, generation: self.generation_of(&Keys::TAGS), ..Round::default() };
        let keys = (last.saturating_sub(1)..=last).flat_map(|round| Keys::Round(round).all());
        let command = std::iter::once("DEL".to_owned()).chain(keys).map(Bytes::from).collect();
        let at = Host(self.random.gen_range(0..self.places.len()));
        self.send_command(at, command, Requester::Nobody, DELETION_TIMEOUT);
    }

    /// The sum of the generations of these keys' ranges. It rises whenever one of them loses acknowledged writes.
    pub(super) fn generation_of(&self, keys: &[&str]) -> Generation {
        Generation(keys.iter().map(|key| self.generation(self.key_map().range_of(key.as_bytes())).0).sum())
    }
}
