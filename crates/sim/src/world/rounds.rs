//! Divides the cross-range transactions of the transfer clients (tellers) into *rounds*: batches that each use fresh keys.
//!
//! That keeps lists and histories short. It also confines a loss of data, which may tear a transaction: a round ends as soon as
//! one of its ranges has lost acknowledged writes, and its clients' later outcomes are ignored. Any other round ends with one
//! read of all accounts and one of all lists, which start after its last write has ended.

use std::time::Duration;

use bytes::Bytes;
use keyval_types::Generation;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::tellers::Work;
use super::{Requester, World};
use crate::checker::Fact;
use crate::client::lists::{LISTS, ListTask};
use crate::client::mirrors::MirrorTask;
use crate::client::relocations::Relocation;
use crate::client::teller::{FIRST_UNTAGGED_ROUND, Keys, Method, Task};
use crate::clock::Time;
use crate::network::Host;

/// After this many transactions on one set of keys (a round), clients only read them, and then move on to fresh keys.
const TASKS: u64 = 120;

const MAX_PIPELINED: usize = 4;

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
    /// The keys that only one task uses, of the previous round and of this one.
    private_keys: [Vec<String>; 2],
}

impl Round {
    /// The round's number and a new id for a task.
    fn next_name(&mut self) -> (u64, u64) {
        self.started += 1;
        (self.number, self.started)
    }

    /// A new key in a random one of the round's ranges.
    fn private_key(&mut self, random: &mut ChaCha8Rng) -> String {
        let (keys, tags) = (&mut self.private_keys[1], Keys::TAGS.len());
        let key = Keys::Round(self.number).key("private", keys.len() * tags + random.gen_range(0..tags));
        keys.push(key.clone());
        key
    }

    fn draw(&mut self, now: Time, methods: &[Method], random: &mut ChaCha8Rng) -> Work {
        let name = self.next_name();
        match random.gen_range(0..20) {
            0..5 => Work::Bank(Task::draw(Keys::Round(self.number), methods, random)),
            5..8 => Work::Mirrors(MirrorTask::draw(name, now, random)),
            8 => Work::Relocation(Relocation::draw(&[(); 2].map(|()| self.private_key(random)), random)),
            9 => Work::Lists(ListTask::read_by_copy(name, now, random.gen_range(0..LISTS), &self.private_key(random))),
            10 | 11 => {
                let count = random.gen_range(2..=MAX_PIPELINED);
                Work::Pipeline((0..count).map(|_| ListTask::draw(self.next_name(), now, true, random)).collect())
            }
            _ => Work::Lists(ListTask::draw(name, now, true, random)),
        }
    }
}

/// Which round (batch with its own keys) a client's transaction belongs to, and whether it writes or is a final read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Assignment {
    round: u64,
    writes: bool,
    is_final_audit: bool,
}

impl World {
    /// Draws a client's next cross-range transaction: a random one, or a final read once the current keys get no more writes. With
    /// `read_back`, it is a plain read of that list.
    pub(super) fn assign(&mut self, methods: &[Method], read_back: Option<usize>) -> (Work, Assignment) {
        self.end_round_after_loss();
        let (now, round, random) = (self.queue.now(), &mut self.round, &mut self.random);
        let may_write = round.started < TASKS;
        let is_final_audit = !may_write && round.writers == 0 && read_back.is_none();
        let work = match read_back {
            Some(list) => Work::Lists(ListTask::read(round.next_name(), now, list)),
            None if may_write => round.draw(now, methods, random),
            None if !is_final_audit => Work::Lists(ListTask::draw(round.next_name(), now, false, random)),
            None if round.has_audited_accounts => Work::Lists(ListTask::audit(round.next_name(), now)),
            None => Work::Bank(Task::audit(Keys::Round(round.number))),
        };
        let assignment = Assignment { round: round.number, writes: work.writes(), is_final_audit };
        round.writers += usize::from(assignment.writes);
        for task in work.list_tasks() {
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
            _ => self.start_round(),
        }
        true
    }

    fn end_round_after_loss(&mut self) {
        if self.intact_round().is_none() {
            self.start_round();
        }
    }

    /// The number of the current round, unless a loss of data may have torn its transactions.
    pub(super) fn intact_round(&self) -> Option<u64> {
        let Round { number, generation, .. } = self.round;
        (generation == self.round_generation(number) && !self.groups.is_in_doubt()).then_some(number)
    }

    /// The sum of the generations of the ranges that a round may use. A key without a hash tag may be in any.
    fn round_generation(&self, round: u64) -> Generation {
        match round < FIRST_UNTAGGED_ROUND {
            true => self.generation_of(&Keys::TAGS),
            false => Generation(self.key_map().ranges().map(|range| self.generation(range).0).sum()),
        }
    }

    /// Moves the clients on to fresh keys (a new round). Deletes the keys of the last two rounds, since the previous deletion may
    /// have failed.
    fn start_round(&mut self) {
        let Round { number: last, private_keys: [older, newer], .. } = std::mem::take(&mut self.round);
        let (generation, private_keys) = (self.round_generation(last + 1), [newer.clone(), Vec::new()]);
        self.round = Round { number: last + 1, generation, private_keys, ..Round::default() };
        let keys = (last.saturating_sub(1)..=last).flat_map(|round| Keys::Round(round).all()).chain(older).chain(newer);
        let command = std::iter::once("DEL".to_owned()).chain(keys).map(Bytes::from).collect();
        let at = Host(self.random.gen_range(0..self.places.len()));
        self.send_command(at, command, Requester::Nobody, DELETION_TIMEOUT);
    }

    /// The sum of the generations of these keys' ranges. It rises whenever one of them loses acknowledged writes.
    pub(super) fn generation_of(&self, keys: &[&str]) -> Generation {
        Generation(keys.iter().map(|key| self.generation(self.key_map().range_of(key.as_bytes())).0).sum())
    }
}
