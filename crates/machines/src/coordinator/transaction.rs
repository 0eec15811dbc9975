//! One cross-range transaction, from its first attempt to its reply.
//!
//! ```text
//!           ┌─ nothing changed ─> Validating ───────────────────────────────┐
//! Running ──┤                                                               ├─> reply
//!           └─> Preparing ─> Committing ─┬──────────────────────────────────┤
//!                                        └─ outcome unknown ─> InDoubt ─────┘
//! ```
//!
//! - An attempt that has lost a lock or cannot reach a head is aborted, and the transaction restarts with its old priority.
//! - Once `Commit` is sent, only the *primary* range, which stores the commit record, can tell that the attempt has failed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyval_engine::commands::cross_range::{Failure, Layout, may_escape};
use keyval_engine::commands::errors;
use keyval_engine::commands::scripting::{MAX_SCRIPT_TIME, Scripting};
use keyval_engine::commands::transaction::MAX_TRANSACTION_BYTES;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::{Reply, Request};
use keyval_messages::cross_range::{
    AttemptId, Ending, LockToken, ParticipantReply, ParticipantRequest, Report, Step, StepResult,
};
use keyval_types::{FeatureLevel, Instant, RangeId};

use super::links::{Links, Purpose, has_code};
use super::program::{Job, Program, Progress, Suspension};
use crate::chain::DECISION_LIFETIME;
use crate::dictionary::Dictionary;

/// A transaction that has to restart more often is refused.
const MAX_RESTARTS: u32 = 100;

/// A transaction goes on trying to reach its heads for this many times `client.park`.
const PATIENCE_PARKS: u32 = 4;

/// The pause before a transaction is tried again, unless it only lost a lock, in which case it restarts at once.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// How long a script yields after it has used up its time slice.
const SCRIPT_PAUSE: Duration = Duration::from_micros(100);

/// The most that one round trip to the heads counts toward a transaction's time limit, so that a failover does not use it up.
const MAX_CHARGE_PER_ROUND: Duration = Duration::from_millis(500);

/// For this many restarts, a script's overlong time slice is blamed on the host's load rather than on the script.
const SLOW_SLICE_RESTARTS: u32 = 3;

/// How long after `Commit` a missing commit record proves that the transaction aborted (guard T14 in docs/protocol.md). A head
/// keeps such a record for longer, even with clock drift.
const DOUBT_WINDOW: Duration = Duration::from_secs(30);
const _: () = assert!(DOUBT_WINDOW.as_secs() * 3 / 2 <= DECISION_LIFETIME.as_secs());

/// The kind of request, sent by a transaction to the heads, that a reply belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Round {
    Run,
    Renew,
    /// `Validate` for a read-only transaction, or else `Prepare`. Both check that a range still holds the locks.
    Confirm,
    Commit,
    Status,
}

/// The result of a finished transaction.
#[derive(Debug)]
pub(super) struct Outcome {
    pub reply: Reply,
    pub report: Report,
    /// If the transaction has committed: its attempt, the range with its commit record, and the ranges that have yet to apply its
    /// changes.
    pub committed: Option<(AttemptId, RangeId, Vec<RangeId>)>,
}

#[derive(Debug)]
pub(super) struct Transaction {
    number: u64,
    request: Request,
    has_script: bool,
    priority: u64,
    started: Instant,
    /// Since when the transaction has been waiting for the node's first dictionary, or for paused writes to resume.
    stalled_since: Option<Instant>,
    is_cancelled: bool,
    report: Report,
    attempt: Option<Attempt>,
    /// When to try the transaction again, resume its script, or ask whether it has committed.
    wake_at: Option<Instant>,
    outcome: Option<Outcome>,
}

#[derive(Debug)]
struct Attempt {
    id: AttemptId,
    /// The deadline for running the transaction's commands. Time spent waiting for locks or for a failover extends it.
    run_until: Instant,
    /// When the coroutine that runs the transaction's commands was last resumed.
    resumed_at: Instant,
    renew_at: Instant,
    /// The ranges that have not answered their last request to renew the locks. They get no other, so that a slow head is not flooded.
    renewing: BTreeSet<RangeId>,
    participants: BTreeMap<RangeId, Participant>,
    /// How many replies to the last batch of requests to the heads are still missing.
    outstanding: usize,
    /// The total size of the replies to the last batch of requests so far.
    received_bytes: usize,
    /// The first range that ran a `PUBLISH` of this transaction, and so holds messages to send at the commit.
    publisher: Option<RangeId>,
    phase: Phase,
}

#[derive(Debug, Default)]
struct Participant {
    /// Proof of the locks held in this range. None before the range's first reply, and once it has validated or prepared.
    token: Option<LockToken>,
    writes: bool,
    /// The results of the commands last sent to this range, until the coroutine takes them.
    results: Option<Vec<StepResult>>,
}

#[derive(Debug)]
enum Phase {
    Running(Program),
    Validating(Reply),
    Preparing(Reply, RangeId),
    /// `Commit` was sent to this range at this time. The client gets this reply if it succeeds.
    Committing(Reply, RangeId, Instant),
}

impl Transaction {
    pub fn new(number: u64, request: Request, links: &mut Links) -> Self {
        Self {
            number,
            has_script: may_escape(&request.words),
            request,
            priority: links.next_priority(),
            started: links.now.instant,
            stalled_since: None,
            is_cancelled: false,
            report: Report::default(),
            attempt: None,
            wake_at: None,
            outcome: None,
        }
    }

    pub fn has_script(&self) -> bool {
        self.has_script
    }

    /// The session id of the client that sent the transaction.
    pub fn session(&self) -> u64 {
        self.request.session
    }

    pub fn attempt(&self) -> Option<AttemptId> {
        self.attempt.as_ref().map(|attempt| attempt.id)
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.attempt.as_ref().map(|attempt| attempt.renew_at).into_iter().chain(self.wake_at).min()
    }

    pub fn take_outcome(&mut self) -> Option<Outcome> {
        self.outcome.take()
    }

    /// Starts a new attempt at the transaction, or waits if there is no dictionary yet or writes are paused.
    pub fn start(&mut self, links: &mut Links) {
        let now = links.now.instant;
        let dictionary = match links.dictionary.clone() {
            None => return self.stall(errors::joining(), links),
            Some(known) if known.paused.is_some() && self.request.write => return self.stall(paused(), links),
            Some(known) if known.feature_level() < FeatureLevel::CROSS_RANGE => {
                return self.fail(errors::cross_slot_with_advice(), links);
            }
            Some(known) => known,
        };
        let Some(program) = Program::new(self.job(&dictionary, links), &mut links.stacks) else {
            return self.fail(errors::busy(), links);
        };
        self.stalled_since = None;
        self.attempt = Some(Attempt {
            id: links.next_attempt(),
            run_until: now + MAX_SCRIPT_TIME,
            resumed_at: now,
            renew_at: now + 2 * links.timing().heartbeat_interval(),
            renewing: BTreeSet::new(),
            participants: BTreeMap::new(),
            outstanding: 0,
            received_bytes: 0,
            publisher: None,
            phase: Phase::Running(program),
        });
        self.resume(links);
    }

    fn job(&self, dictionary: &Dictionary, links: &Links) -> Job {
        let events = Some(dictionary.config.keyspace_events).filter(|events| events.is_enabled()).unwrap_or_default();
        let (sharded, pin_zero) = (dictionary.sharded_ranges(), dictionary.settings.pin_zero);
        let can_retry = self.report.restarts < SLOW_SLICE_RESTARTS;
        Job {
            words: self.request.words.clone(),
            database: self.request.range.spanned_database().unwrap_or_default(),
            has_script: self.has_script,
            layout: Layout { sharded, total: dictionary.chains.len(), pin_zero, events },
            now: links.now,
            scripting: Scripting::on_coordinator(dictionary.scripts.clone(), links.config.clock, can_retry)
                .with_users(Some(dictionary.users.clone())),
        }
    }

    /// Schedules another try to start the transaction, or fails it with `error` once it has waited for `client.park`.
    fn stall(&mut self, error: Reply, links: &mut Links) {
        let now = links.now.instant;
        if now >= *self.stalled_since.get_or_insert(now) + links.park() {
            return self.fail(error, links);
        }
        self.wake_at = Some(now + RETRY_PAUSE);
    }

    /// Ends the transaction without effect, unless it may have committed.
    pub fn cancel(&mut self, links: &mut Links) {
        self.is_cancelled = true;
        if !matches!(self.attempt, Some(Attempt { phase: Phase::Committing(..), .. })) {
            self.fail(errors::try_again(), links);
        }
    }

    pub fn on_timer(&mut self, links: &mut Links) {
        let now = links.now.instant;
        if let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.renew_at <= now) {
            attempt.renew_at = now + 2 * links.timing().heartbeat_interval();
            let locked = attempt.participants.iter().filter(|(_, participant)| participant.token.is_some());
            let due = locked.filter(|(range, _)| attempt.renewing.insert(**range));
            let renewals = due.map(|(range, _)| (*range, ParticipantRequest::Renew(attempt.id)));
            links.send(Purpose::Attempt { transaction: self.number, id: attempt.id, phase: Round::Renew }, renewals);
        }
        if self.wake_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        match self.attempt {
            None => self.start(links),
            Some(Attempt { phase: Phase::Committing(_, primary, _), .. }) => self.ask_for_decision(primary, links),
            Some(_) => self.resume(links),
        }
    }

    /// Takes a head's reply, or the router's error, for the current attempt.
    pub fn on_reply(
        &mut self,
        round: Round,
        range: RangeId,
        (reply, bytes): (Result<ParticipantReply, Reply>, usize),
        links: &mut Links,
    ) {
        let attempt = self.attempt.as_mut().expect("the reply is for the current attempt");
        attempt.received_bytes += bytes;
        let is_running = matches!(attempt.phase, Phase::Running(_));
        match (round, reply) {
            (Round::Renew, Ok(ParticipantReply::Lost)) if is_running => self.restart_at_once(links),
            (Round::Renew, _) => _ = attempt.renewing.remove(&range),
            (Round::Commit | Round::Status, reply) => self.on_decision(round, reply, links),
            // Each head limits only the size of its own reply, so the total over all ranges is checked here.
            (Round::Run, _) if attempt.received_bytes > MAX_TRANSACTION_BYTES => {
                self.on_failure(Ok(ParticipantReply::Refused(too_much_read())), links);
            }
            (Round::Run, Ok(ParticipantReply::Ran { token, results, writes, clock, waited })) => {
                links.observe_clock(clock);
                attempt.participants.insert(range, Participant { token: Some(token), writes, results: Some(results) });
                attempt.run_until = attempt.run_until + waited.unwrap_or_default();
                self.report.waits += u32::from(waited.is_some());
                self.report.waited += waited.unwrap_or_default();
                self.count_reply(links);
            }
            (Round::Confirm, Ok(ParticipantReply::Done)) => {
                attempt.participants.entry(range).or_default().token = None;
                self.count_reply(links);
            }
            (Round::Confirm, Err(_)) if planted::is(Bug::PrepareUnconfirmed) => self.count_reply(links),
            (_, reply) => self.on_failure(reply, links),
        }
    }

    /// Counts a head's reply, and advances the transaction once all heads that were asked have replied.
    fn count_reply(&mut self, links: &mut Links) {
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        attempt.outstanding -= 1;
        match &mut attempt.phase {
            _ if attempt.outstanding > 0 => {}
            Phase::Running(_) => self.resume(links),
            Phase::Validating(reply) => {
                let reply = std::mem::replace(reply, Reply::Null);
                self.finish(reply, Ending::Committed, None);
            }
            Phase::Preparing(..) | Phase::Committing(..) => self.commit(links),
        }
    }

    /// Resumes the coroutine that runs the transaction's commands, with the results that the heads have returned.
    fn resume(&mut self, links: &mut Links) {
        let now = links.now.instant;
        let Some(Attempt { phase: Phase::Running(program), participants, run_until, resumed_at, .. }) =
            &mut self.attempt
        else {
            unreachable!("only a running attempt is resumed");
        };
        // A round trip beyond `MAX_CHARGE_PER_ROUND` has waited for a failover or a frozen node, so the excess extends the time limit.
        let delay = now.since(std::mem::replace(resumed_at, now));
        *run_until = *run_until + delay.saturating_sub(MAX_CHARGE_PER_ROUND);
        if now >= *run_until {
            return self.fail(too_slow(), links);
        }
        match program.resume(participants.values_mut().filter_map(|it| it.results.take()).collect()) {
            Progress::Suspended(Suspension::Steps(steps)) => self.send_steps(steps, links),
            Progress::Suspended(Suspension::Pause) => self.wake_at = Some(now + SCRIPT_PAUSE),
            Progress::Finished(Ok(reply)) => self.confirm(reply, links),
            Progress::Finished(Err(Failure::Retry(error))) => self.restart_later(error, links),
            Progress::Finished(Err(Failure::Refused(reply))) => self.fail(reply, links),
            Progress::Finished(Err(Failure::Abandoned)) => unreachable!("only a retired program is abandoned"),
        }
    }

    fn send_steps(&mut self, steps: Vec<(RangeId, Vec<Step>)>, links: &mut Links) {
        let (attempt, priority) = (self.attempt.as_mut().expect("an attempt is under way"), self.priority);
        let request = |(range, steps): (RangeId, Vec<Step>)| {
            attempt.publisher = attempt.publisher.or(steps.iter().any(publishes).then_some(range));
            let token = attempt.participants.entry(range).or_default().token;
            (range, ParticipantRequest::Run { id: attempt.id, priority, token, steps })
        };
        let requests = steps.into_iter().map(request).collect();
        self.send_round(Round::Run, requests, links);
    }

    fn send_round(&mut self, phase: Round, requests: Vec<(RangeId, ParticipantRequest)>, links: &mut Links) {
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        (attempt.outstanding, attempt.received_bytes) = (requests.len(), 0);
        links.send(Purpose::Attempt { transaction: self.number, id: attempt.id, phase }, requests);
    }

    /// Starts the commit once all commands have run. A read-only transaction asks every range to validate its locks (guard T4).
    /// Otherwise one written range is chosen to store the commit record, and all others are asked to prepare (guard T6).
    fn confirm(&mut self, reply: Reply, links: &mut Links) {
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        let writers = attempt.participants.iter().filter(|(_, it)| it.writes && self.request.write);
        // Prefer the range with the published messages as the primary one: it commits before the client gets its reply, so those
        // messages precede the client's later ones.
        let primary = writers.map(|(range, _)| *range).min_by_key(|range| Some(*range) != attempt.publisher);
        let id = attempt.id;
        let others = attempt.participants.iter().filter(|(range, _)| Some(**range) != primary);
        let request = |(range, participant): (&RangeId, &Participant)| {
            let token = participant.token.expect("every participant has run its steps");
            let validate = ParticipantRequest::Validate(id, token);
            (*range, primary.map_or(validate, |primary| ParticipantRequest::Prepare { id, token, primary }))
        };
        let requests: Vec<_> = others.map(request).collect();
        let phase = match primary {
            Some(primary) => Phase::Preparing(reply, primary),
            None => Phase::Validating(reply),
        };
        if let Phase::Running(program) = std::mem::replace(&mut attempt.phase, phase) {
            program.retire(&mut links.stacks);
        }
        let is_confirmed = requests.is_empty() || primary.is_none() && planted::is(Bug::ReadUnvalidated);
        self.send_round(Round::Confirm, requests, links);
        if let Some(attempt) = self.attempt.as_mut().filter(|_| is_confirmed) {
            attempt.outstanding = 1;
            self.count_reply(links);
        }
    }

    /// Sends `Commit` to the primary range, which stores the commit record, once every other range has prepared (guard T7).
    fn commit(&mut self, links: &mut Links) {
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        let Phase::Preparing(reply, primary) = &mut attempt.phase else {
            unreachable!("a commit follows the prepares")
        };
        let (primary, reply) = (*primary, std::mem::replace(reply, Reply::Null));
        attempt.phase = Phase::Committing(reply, primary, links.now.instant);
        let token = attempt.participants[&primary].token.expect("the primary range has run its steps");
        let request = ParticipantRequest::Commit { id: attempt.id, token, others: attempt.others(primary) };
        self.send_round(Round::Commit, vec![(primary, request)], links);
    }

    /// Handles the reply to `Commit`, or to the `Status` query that follows a `Commit` with an unknown outcome (guard T8).
    fn on_decision(&mut self, round: Round, answer: Result<ParticipantReply, Reply>, links: &mut Links) {
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        let Phase::Committing(reply, primary, sent) = &mut attempt.phase else { unreachable!("a commit was sent") };
        let (primary, age) = (*primary, links.now.instant.since(*sent));
        let is_refusal = |error: &Reply| has_code(error, "TRYAGAIN") || has_code(error, "CLUSTERDOWN");
        match (round, answer) {
            (_, Ok(ParticipantReply::Done)) => {
                let reply = std::mem::replace(reply, Reply::Null);
                let committed = (attempt.id, primary, attempt.others(primary));
                self.finish(reply, Ending::Committed, Some(committed));
            }
            (Round::Commit, Err(error)) if !is_refusal(&error) && !planted::is(Bug::DoubtAborts) => {
                self.ask_for_decision(primary, links);
            }
            (Round::Commit, answer) => self.on_failure(answer, links),
            (_, Ok(ParticipantReply::Lost)) if age < DOUBT_WINDOW => self.restart_at_once(links),
            (_, Err(_)) if age < (PATIENCE_PARKS * links.park()).min(DOUBT_WINDOW) => {
                self.wake_at = Some(links.now.instant + RETRY_PAUSE);
            }
            // The outcome stays unknown. The other heads finish or abort the transaction once the range with its commit record is back.
            _ => self.finish(uncertain(), Ending::Uncertain, None),
        }
    }

    fn ask_for_decision(&mut self, primary: RangeId, links: &mut Links) {
        let id = self.attempt().expect("an attempt is under way");
        self.send_round(Round::Status, vec![(primary, ParticipantRequest::Status { id, is_final: true })], links);
    }

    /// Restarts or fails the transaction, after a reply which shows that this attempt has certainly not committed.
    fn on_failure(&mut self, answer: Result<ParticipantReply, Reply>, links: &mut Links) {
        match answer {
            Ok(ParticipantReply::Refused(error))
                if self.request.words[0] == "EXEC" && !has_code(&error, "TRYAGAIN") =>
            {
                self.fail(Reply::error(errors::exec_aborted_by(&error)), links);
            }
            Ok(ParticipantReply::Refused(error)) => self.fail(error, links),
            Ok(ParticipantReply::Paused) => self.restart_later(paused(), links),
            Ok(_) => self.restart_at_once(links),
            Err(error) if has_code(&error, "UNCERTAIN") => self.restart_later(errors::try_again(), links),
            Err(error) if has_code(&error, "TRYAGAIN") => self.restart_later(error, links),
            Err(error) => self.fail(error, links),
        }
    }

    fn restart_at_once(&mut self, links: &mut Links) {
        if self.prepare_restart(links) {
            self.start(links);
        }
    }

    /// Restarts after a pause, or fails with `error` if the transaction has tried for long enough.
    fn restart_later(&mut self, error: Reply, links: &mut Links) {
        let now = links.now.instant;
        if now >= self.started + PATIENCE_PARKS * links.park() {
            self.fail(error, links);
        } else if self.prepare_restart(links) {
            self.wake_at = Some(now + RETRY_PAUSE);
        }
    }

    /// Aborts the current attempt. Returns false, and fails the transaction, if it was cancelled or has restarted too often.
    fn prepare_restart(&mut self, links: &mut Links) -> bool {
        if self.is_cancelled || self.report.restarts >= MAX_RESTARTS {
            self.fail(too_many_restarts(), links);
            return false;
        }
        self.abort(links);
        self.report.restarts += 1;
        true
    }

    fn fail(&mut self, reply: Reply, links: &mut Links) {
        self.abort(links);
        self.finish(reply, Ending::Aborted, None);
    }

    fn abort(&mut self, links: &mut Links) {
        self.wake_at = None;
        let Some(Attempt { id, participants, phase, .. }) = self.attempt.take() else { return };
        self.report.ranges = participants.len() as u32;
        links.send(Purpose::Ignored, participants.into_keys().map(|range| (range, ParticipantRequest::Abort(id))));
        if let Phase::Running(program) = phase {
            program.retire(&mut links.stacks);
        }
    }

    fn finish(&mut self, reply: Reply, ending: Ending, committed: Option<(AttemptId, RangeId, Vec<RangeId>)>) {
        let ranges = self.attempt.take().map_or(self.report.ranges, |attempt| attempt.participants.len() as u32);
        self.wake_at = None;
        self.outcome = Some(Outcome { reply, report: Report { ranges, ending, ..self.report }, committed });
    }
}

impl Attempt {
    fn others(&self, primary: RangeId) -> Vec<RangeId> {
        self.participants.keys().copied().filter(|range| *range != primary).collect()
    }
}

fn publishes(step: &Step) -> bool {
    let Step::Command { arguments, .. } = step else { return false };
    arguments
        .first()
        .is_some_and(|name| name.eq_ignore_ascii_case(b"publish") || name.eq_ignore_ascii_case(b"spublish"))
}

fn too_much_read() -> Reply {
    Reply::error(format!(
        "ERR a cross-range transaction reads at most {} MiB at a time; nothing was applied, split it",
        MAX_TRANSACTION_BYTES >> 20
    ))
}

fn paused() -> Reply {
    Reply::error(
        "TRYAGAIN writes are paused by an operator (keyval ctl resume or MESH RESUME resumes them); nothing was applied",
    )
}

fn too_slow() -> Reply {
    Reply::error(format!(
        "ERR the cross-range transaction was stopped and rolled back: it exceeded the time limit of {MAX_SCRIPT_TIME:?}; split it \
         or give its keys a common {{hash tag}}"
    ))
}

fn too_many_restarts() -> Reply {
    Reply::error(format!(
        "TRYAGAIN the cross-range transaction was restarted {MAX_RESTARTS} times by conflicts or failures; nothing was applied"
    ))
}

fn uncertain() -> Reply {
    Reply::error(
        "UNCERTAIN the range that decides the transaction did not reply in time; it will be applied completely or not at all",
    )
}
