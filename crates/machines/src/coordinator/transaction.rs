//! One cross-range transaction, from its first attempt to its replies. Its *members* are the transactions of clients that commit together.
//!
//! ```text
//! ┌─> Running ─┬─ nothing changed ─> Validating ─┐
//! │            v                                 ├─> reply
//! └───────> Committing ──────────────────────────┘
//! ```
//!
//! - Commands that need no other range's data go straight to the commit, whose prepares run them. That is tried once, and never
//!   waits for a lock. Any other attempt first runs in steps.
//! - An attempt that has lost a lock or cannot reach a head is aborted, and the transaction restarts. After its first
//!   conflict it yields to the others, and after later ones it has its old priority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyval_engine::commands::blocking::WaiterId;
use keyval_engine::commands::cross_range::batch::Verdict;
use keyval_engine::commands::cross_range::{
    Executed, Failure, Finished, MAX_BYTES, ParticipantReply, ParticipantRequest, Results, Step, Work, may_escape,
    too_large,
};
use keyval_engine::commands::errors;
use keyval_engine::commands::signal::{is_try_again, is_unavailable, is_uncertain};
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{AttemptId, Ending, LockToken, Report};
use keyval_messages::request::RangeRequest;
use keyval_types::{Instant, RangeId};

use super::commit::{Commit, CommitStep, Progress as CommitProgress};
use super::links::{Answer, Links, Purpose};
use super::parts::{Parts, in_waves};
use super::pipeline::Origin;
use super::program::{Job, Program, Progress, Suspension};
use keyval_control::dictionary::Dictionary;

/// A transaction that has lost its locks this often is no longer restarted at once, and runs out of patience.
const MAX_RESTARTS: u32 = 100;

/// A transaction goes on trying to reach its heads for this many times `client.park`.
const PATIENCE_PARKS: u32 = 4;

/// The pause before a transaction is tried again, unless it only lost a lock, in which case it restarts at once.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The longest pause while this node and a head have different key groups.
const MAX_STALE_PAUSE: Duration = Duration::from_millis(640);

/// How long a script yields after it has used up its time slice.
const SCRIPT_PAUSE: Duration = Duration::from_micros(100);

/// For this many restarts, a script's overlong time slice is blamed on the host's load rather than on the script.
const SLOW_SLICE_RESTARTS: u32 = 3;

/// The kind of request, sent by a transaction to the heads, that a reply belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Round {
    Run,
    Renew,
    Validate,
}

/// A client's transaction.
#[derive(Debug)]
pub(super) struct Member {
    pub request: RangeRequest,
    /// The position in the client's pipeline that gets the reply.
    pub origin: Origin,
    /// The blocked client, if this is one try of a blocking command such as `BLPOP`.
    pub waiter: Option<WaiterId>,
    /// Whether it waits for its turn behind another transaction of this coordinator.
    pub is_in_line: bool,
    arrived: Instant,
    /// How long it has waited for that turn.
    waited: Option<Duration>,
    /// Its age in lock conflicts, which a restart keeps (guard T2 in docs/internals/protocol.md). It counts from the first attempt and not from the
    /// arrival, so that a group which has waited for its turn does not abort the groups that have taken the locks meanwhile.
    priority: Option<u64>,
    /// How long it has tried in vain to reach its heads.
    troubled: Duration,
    is_cancelled: bool,
}

impl Member {
    pub fn new(request: RangeRequest, origin: Origin, waiter: Option<WaiterId>, links: &Links) -> Self {
        let arrived = links.now.instant;
        Self {
            request,
            origin,
            waiter,
            is_in_line: false,
            arrived,
            waited: None,
            priority: None,
            troubled: Duration::ZERO,
            is_cancelled: false,
        }
    }
}

/// What has come of the members that have left a transaction.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub replies: Vec<(Member, Reply, Report)>,
    /// The members that must try again, apart from each other.
    pub separated: Vec<Member>,
}

#[derive(Debug)]
pub(super) struct Transaction {
    number: u64,
    /// In the order in which they run. Either all may write or none.
    members: Vec<Member>,
    has_script: bool,
    /// Since when the transaction has been waiting for the node's first dictionary, or for paused writes to resume.
    stalled_since: Option<Instant>,
    /// Whether it has had to wait before an attempt.
    has_waited: bool,
    report: Report,
    attempt: Option<Attempt>,
    /// When to try the transaction again, resume its script, or ask whether it has committed.
    wake_at: Option<Instant>,
    outcome: Outcome,
}

#[derive(Debug)]
struct Attempt {
    id: AttemptId,
    priority: u64,
    /// The version of the key groups by which the attempt finds its ranges (guard K3 in docs/internals/protocol.md).
    groups: u64,
    started: Instant,
    renew_at: Instant,
    /// The ranges that have not answered their last request to renew the locks. They get no other, so that a slow head is not flooded.
    renewing: BTreeSet<RangeId>,
    participants: BTreeMap<RangeId, Participant>,
    /// The ranges that were last sent steps, in the order in which the coroutine expects their results.
    asked: Vec<RangeId>,
    /// The waves of steps that have yet to be sent before the coroutine resumes.
    unsent: std::vec::IntoIter<Vec<Work>>,
    /// How many replies to the last batch of requests to the heads are still missing.
    outstanding: usize,
    /// The total size of the replies since the coroutine last ran.
    received_bytes: usize,
    /// The first range that ran a `PUBLISH` of this transaction, and so holds messages to send at the commit.
    publisher: Option<RangeId>,
    phase: Phase,
}

#[derive(Debug, Default)]
struct Participant {
    /// Proof of the locks held in this range. None before the range's first reply, and once it has validated.
    token: Option<LockToken>,
    writes: bool,
    /// The results of the commands last sent to this range, until the coroutine takes them.
    results: Option<Results>,
    /// The size of the changes in this range.
    bytes: usize,
}

#[derive(Debug)]
enum Phase {
    Running(Program),
    Validating(Vec<Finished>),
    Committing(Box<Commit>),
}

impl Transaction {
    pub fn new(number: u64, members: Vec<Member>) -> Self {
        Self {
            number,
            has_script: members.iter().any(|member| may_escape(&member.request.words)),
            members,
            stalled_since: None,
            has_waited: false,
            report: Report::default(),
            attempt: None,
            wake_at: None,
            outcome: Outcome::default(),
        }
    }

    pub fn has_script(&self) -> bool {
        self.has_script
    }

    pub fn has_session(&self, session: u64) -> bool {
        self.members.iter().any(|member| member.request.session == session)
    }

    pub fn is_over(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether the transaction has met a failure that it must wait out, or that has split it.
    pub fn is_troubled(&self) -> bool {
        self.has_waited || !self.outcome.separated.is_empty()
    }

    fn writes(&self) -> bool {
        self.members[0].request.write
    }

    pub fn attempt(&self) -> Option<AttemptId> {
        self.attempt.as_ref().map(|attempt| attempt.id)
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.attempt.as_ref().map(|attempt| attempt.renew_at).into_iter().chain(self.wake_at).min()
    }

    pub fn take_outcome(&mut self) -> Outcome {
        std::mem::take(&mut self.outcome)
    }

    /// Starts a new attempt at the transaction, or waits if there is no dictionary yet or writes are paused.
    pub fn start(&mut self, links: &mut Links) {
        let now = links.now.instant;
        for member in self.members.iter_mut().filter(|member| member.is_in_line) {
            (member.is_in_line, member.waited) = (false, Some(now.since(member.arrived)));
        }
        let dictionary = match links.dictionary.clone() {
            None => return self.stall(errors::joining(), links),
            Some(known) if known.paused.is_some() && self.writes() => return self.stall(paused(), links),
            Some(known) => known,
        };
        let (id, priority) = (links.next_attempt(), self.members[0].priority.unwrap_or_else(|| links.next_priority()));
        self.members.iter_mut().for_each(|member| member.priority = Some(priority));
        // With its old age, the loser of a conflict would abort the next holder of a hot key, which would abort the next, and so on.
        // So it queues once as the youngest.
        let has_lost_once = self.report.restarts == 1 && !self.has_waited;
        let priority = if has_lost_once { links.next_priority() } else { priority };
        let groups = dictionary.groups().version();
        let commit = self.commit_at_once(id, groups, links).map(|commit| Phase::Committing(Box::new(commit)));
        let Some(phase) =
            commit.or_else(|| Program::new(self.job(id, dictionary, links), &mut links.stacks).map(Phase::Running))
        else {
            return self.fail(errors::busy(), links);
        };
        self.stalled_since = None;
        let attempt = self.attempt.insert(Attempt {
            id,
            priority,
            groups,
            started: now,
            renew_at: now + 2 * links.timing().heartbeat_interval(),
            renewing: BTreeSet::new(),
            participants: BTreeMap::new(),
            asked: Vec::new(),
            unsent: std::vec::IntoIter::default(),
            outstanding: 0,
            received_bytes: 0,
            publisher: None,
            phase,
        });
        match &mut attempt.phase {
            Phase::Committing(commit) => commit.send_wave(links),
            _ => self.resume(links),
        }
    }

    /// The commit that runs the commands itself, for the first attempt of transactions that allow it (guard T18).
    fn commit_at_once(&self, id: AttemptId, groups: u64, links: &Links) -> Option<Commit> {
        if self.report.restarts > 0 || self.has_waited || self.has_script || !self.writes() {
            return None;
        }
        let division = links.divide(self.members.iter().map(|member| &member.request), false)?;
        Commit::of_commands((self.number, id), groups, division, links)
    }

    fn job(&self, id: AttemptId, dictionary: Arc<Dictionary>, links: &Links) -> Job {
        Job {
            requests: self.members.iter().map(|member| member.request.clone()).collect(),
            has_script: self.has_script,
            dictionary,
            now: links.now,
            seed: (id.serial ^ id.node.0 ^ id.worker << 24) as u32,
            limits: links.config.script_limits,
            clock: links.config.clock,
            server: links.stacks.server.clone(),
            can_retry: self.report.restarts < SLOW_SLICE_RESTARTS,
        }
    }

    /// Schedules another try to start the transaction, or fails it with `error` once it has waited for `client.park`.
    fn stall(&mut self, error: Reply, links: &mut Links) {
        let now = links.now.instant;
        if now >= *self.stalled_since.get_or_insert(now) + links.park() {
            return self.fail(error, links);
        }
        self.wait(links);
    }

    fn wait(&mut self, links: &Links) {
        self.wait_for(RETRY_PAUSE, links);
    }

    fn wait_for(&mut self, pause: Duration, links: &Links) {
        (self.wake_at, self.has_waited) = (Some(links.now.instant + pause), true);
    }

    /// Ends the members of a session without effect, unless they may have committed.
    pub fn cancel(&mut self, session: u64, links: &mut Links) {
        self.members.iter_mut().for_each(|member| member.is_cancelled |= member.request.session == session);
        match &self.attempt {
            Some(Attempt { phase: Phase::Committing(commit), .. }) if commit.may_have_committed() => {}
            Some(_) => self.restart_at_once(links),
            None => self.drop_cancelled(),
        }
    }

    fn drop_cancelled(&mut self) {
        let cancelled = self.members.extract_if(.., |member| member.is_cancelled);
        self.outcome.replies.extend(cancelled.map(|member| (member, errors::try_again(), Report::default())));
        self.wake_at = self.wake_at.filter(|_| !self.members.is_empty());
    }

    pub fn on_timer(&mut self, links: &mut Links) {
        let now = links.now.instant;
        if let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.renew_at <= now) {
            attempt.renew_at = now + 2 * links.timing().heartbeat_interval();
            let commit = if let Phase::Committing(commit) = &attempt.phase { Some(commit) } else { None };
            commit.into_iter().for_each(|commit| commit.renew(links));
            let locked = attempt.participants.iter().filter(|(range, participant)| {
                participant.token.is_some() && commit.is_none_or(|commit| commit.has_draft_in(**range))
            });
            // One request renews the locks in all ranges of its shard.
            let mut shards = BTreeSet::new();
            let firsts = locked.filter(|(range, _)| shards.insert(links.shard_of(**range))).collect::<Vec<_>>();
            let due = firsts.into_iter().filter(|(range, _)| attempt.renewing.insert(**range));
            let renewals = due.map(|(range, _)| (*range, ParticipantRequest::Renew(attempt.id)));
            links.send(Purpose::Attempt { transaction: self.number, id: attempt.id, phase: Round::Renew }, renewals);
        }
        if self.wake_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        match &self.attempt {
            None => self.start(links),
            Some(Attempt { phase: Phase::Committing(commit), .. }) => commit.cancel(links),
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
            // The limits of a script can be raised beyond what a coordinator may hold.
            (Round::Run, _) if attempt.received_bytes > MAX_BYTES => {
                self.on_failure(Ok(ParticipantReply::Refused(too_large())), links);
            }
            (Round::Run, Ok(ParticipantReply::Ran { token, results, writes, clock, waited, draft_bytes })) => {
                links.observe_clock(clock);
                let bytes = draft_bytes.unwrap_or_default();
                let results = Some(Results { results, draft_bytes: bytes });
                attempt.participants.insert(range, Participant { token: Some(token), writes, results, bytes });
                self.report.waits += u32::from(waited.is_some());
                self.report.waited += waited.unwrap_or_default();
                self.count_reply(links);
            }
            (Round::Validate, Ok(ParticipantReply::Done)) => {
                attempt.participants.entry(range).or_default().token = None;
                self.count_reply(links);
            }
            (_, reply) => self.on_failure(reply, links),
        }
    }

    /// Counts a head's reply, and advances the transaction once all heads that were asked have replied.
    fn count_reply(&mut self, links: &mut Links) {
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        attempt.outstanding -= 1;
        match &mut attempt.phase {
            _ if attempt.outstanding > 0 => {}
            Phase::Running(_) if attempt.unsent.len() > 0 => self.send_steps(links),
            Phase::Running(_) => self.resume(links),
            Phase::Validating(finished) => {
                let finished = std::mem::take(finished);
                self.finish(finished, links);
            }
            Phase::Committing(_) => unreachable!("a commit follows the last step"),
        }
    }

    /// Resumes the coroutine that runs the transaction's commands, with the results that the heads have returned.
    fn resume(&mut self, links: &mut Links) {
        let Some(Attempt { phase: Phase::Running(program), participants, asked, unsent, received_bytes, .. }) =
            &mut self.attempt
        else {
            unreachable!("only a running attempt is resumed");
        };
        match program.resume(asked.drain(..).filter_map(|range| participants.get_mut(&range)?.results.take()).collect())
        {
            Progress::Suspended(Suspension::Steps(work)) => {
                (*unsent, *received_bytes) = (in_waves(work.into_iter().map(|it| (it.bytes(), it))).into_iter(), 0);
                self.send_steps(links);
            }
            Progress::Suspended(Suspension::Pause) => self.wake_at = Some(links.now.instant + SCRIPT_PAUSE),
            Progress::Finished(Ok(executed)) => self.confirm(executed, links),
            Progress::Finished(Err(Failure::Retry(error))) => self.restart_later(error, links),
            Progress::Finished(Err(Failure::Refused(reply))) => self.fail_or_separate(reply, links),
            Progress::Finished(Err(Failure::Abandoned)) => unreachable!("only a retired program is abandoned"),
        }
    }

    /// Sends the next wave of steps.
    fn send_steps(&mut self, links: &mut Links) {
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        let (priority, work) = (attempt.priority, attempt.unsent.next().unwrap_or_default());
        let request = |Work { range, steps, plan }| {
            attempt.publisher = attempt.publisher.or(steps.iter().any(publishes).then_some(range));
            attempt.asked.push(range);
            let token = attempt.participants.entry(range).or_default().token;
            (range, ParticipantRequest::Run { id: attempt.id, priority, token, steps, plan, groups: attempt.groups })
        };
        let requests = work.into_iter().map(request).collect();
        self.send_round(Round::Run, requests, links);
    }

    fn send_round(&mut self, phase: Round, requests: Vec<(RangeId, ParticipantRequest)>, links: &mut Links) {
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        attempt.outstanding = requests.len();
        links.send(Purpose::Attempt { transaction: self.number, id: attempt.id, phase }, requests);
    }

    /// Ends the attempt once all commands have run. A read-only transaction asks every range to validate its locks (guard T4). Any other
    /// commits.
    fn confirm(&mut self, Executed { transactions, unused }: Executed, links: &mut Links) {
        let may_write = self.writes();
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        let id = attempt.id;
        let unused = unused.into_iter().filter(|range| attempt.participants.remove(range).is_some());
        let unused = Parts::by_shard(unused.map(|range| (range, 0)), |range| links.shard_of(range));
        links.with_cleanup(|cleanup, links| cleanup.abort(id, unused, links));
        let phase = if may_write && attempt.participants.values().any(|it| it.writes) {
            let drafts = attempt.participants.iter().map(|(range, it)| (*range, attempt.token(*range), it.bytes));
            let publisher =
                attempt.publisher.filter(|range| attempt.participants.get(range).is_some_and(|it| it.writes));
            let mut commit = Commit::of_drafts((self.number, id), drafts, publisher, transactions, links);
            commit.send_wave(links);
            Phase::Committing(Box::new(commit))
        } else {
            Phase::Validating(transactions)
        };
        if let Phase::Running(program) = std::mem::replace(&mut attempt.phase, phase) {
            program.retire(&mut links.stacks);
        }
        if matches!(attempt.phase, Phase::Committing(_)) {
            return;
        }
        let validate = |range: &RangeId| (*range, ParticipantRequest::Validate(id, attempt.token(*range)));
        let requests: Vec<_> = attempt.participants.keys().map(validate).collect();
        let is_confirmed = requests.is_empty() || planted::is(Bug::ReadUnvalidated);
        self.send_round(Round::Validate, requests, links);
        if let Some(attempt) = self.attempt.as_mut().filter(|_| is_confirmed) {
            attempt.outstanding = 1;
            self.count_reply(links);
        }
    }

    /// Takes a head's verdict, or the router's error, for the commit of the current attempt.
    pub fn on_answer(&mut self, step: CommitStep, answer: Answer, links: &mut Links) {
        let Some(Attempt { phase: Phase::Committing(commit), .. }) = &mut self.attempt else {
            unreachable!("only a commit gets verdicts");
        };
        match commit.on_answer(step, answer, PATIENCE_PARKS * links.park(), links) {
            CommitProgress::Waiting => {}
            CommitProgress::InDoubt => self.wait(links),
            CommitProgress::Committed => self.finish_commit(links),
            CommitProgress::Failed(Ok(Verdict::Paused)) => self.restart_later(paused(), links),
            CommitProgress::Failed(Ok(Verdict::Elsewhere)) => self.restart_with_new_table(links),
            CommitProgress::Failed(Ok(_)) => self.restart_at_once(links),
            CommitProgress::Failed(Err(error)) => self.on_failure(Err(error), links),
            CommitProgress::Unknown => self.end_all(&uncertain(), Ending::Uncertain),
        }
    }

    fn finish_commit(&mut self, links: &mut Links) {
        let Some(Attempt { phase: Phase::Committing(commit), .. }) = self.attempt.take() else {
            unreachable!("only a commit succeeds");
        };
        self.report.ranges = commit.ranges() as u32;
        let (finished, committed) = commit.finish(links);
        // This goes ahead of the next group's requests, so that those find the keys free.
        links.with_cleanup(|cleanup, links| cleanup.apply(committed, links));
        match finished {
            Some(finished) => self.finish(finished, links),
            None => self.end_all(&lost_results(), Ending::Uncertain),
        }
    }

    /// Restarts or fails the transaction, after a reply which shows that this attempt has certainly not committed.
    fn on_failure(&mut self, answer: Result<ParticipantReply, Reply>, links: &mut Links) {
        match answer {
            Ok(ParticipantReply::Refused(error)) if self.members[0].request.is_exec() && !is_try_again(&error) => {
                self.fail_or_separate(Reply::error(errors::exec_aborted_by(&error)), links);
            }
            Ok(ParticipantReply::Refused(error)) => self.fail_or_separate(error, links),
            Ok(ParticipantReply::Paused) => self.restart_later(paused(), links),
            Ok(ParticipantReply::Stale) => self.restart_with_new_table(links),
            Ok(_) => self.restart_at_once(links),
            Err(error) if is_uncertain(&error) => self.restart_later(errors::try_again(), links),
            Err(error) if is_try_again(&error) => self.restart_later(error, links),
            Err(error) => self.fail_or_separate(error, links),
        }
    }

    fn restart_at_once(&mut self, links: &mut Links) {
        if self.report.restarts >= MAX_RESTARTS {
            self.restart_later(too_many_restarts(), links);
        } else if self.prepare_restart(links) {
            self.start(links);
        }
    }

    /// Restarts after a pause, or fails with `error` if the transaction has tried for long enough. The time in which an attempt made
    /// progress or waited for locks does not count.
    fn restart_later(&mut self, error: Reply, links: &mut Links) {
        let lasted = self.attempt.as_ref().map(|attempt| links.now.instant.since(attempt.started)).unwrap_or_default();
        self.members.iter_mut().for_each(|member| member.troubled += lasted.min(links.park()) + RETRY_PAUSE);
        if !self.shares_fate(&error) || self.members[0].troubled >= PATIENCE_PARKS * links.park() {
            self.fail_or_separate(error, links);
        } else if self.prepare_restart(links) {
            self.wait(links);
        }
    }

    /// Restarts after a pause in which this node or the head adopts the newer key groups or shards. That is no conflict, and it fails only if one
    /// of them stays cut off from the commander.
    fn restart_with_new_table(&mut self, links: &mut Links) {
        // The pause doubles, because every attempt leaves requests at a head that may be too busy to drop them.
        let pause = self.members[0].troubled.clamp(RETRY_PAUSE, MAX_STALE_PAUSE);
        self.members.iter_mut().for_each(|member| member.troubled += pause);
        if self.members[0].troubled >= PATIENCE_PARKS * links.park() {
            return self.fail_or_separate(errors::try_again(), links);
        }
        self.abort(links);
        self.drop_cancelled();
        if !self.is_over() {
            self.wait_for(pause, links);
        }
    }

    /// Aborts the current attempt. Returns false if all members were cancelled.
    fn prepare_restart(&mut self, links: &mut Links) -> bool {
        self.abort(links);
        self.drop_cancelled();
        self.report.restarts += 1;
        !self.is_over()
    }

    /// Whether all members get this error together. One client's commands share the wait for a head, which would otherwise add up.
    fn shares_fate(&self, error: &Reply) -> bool {
        let is_one_pipeline = self.members.iter().all(|member| member.origin.0 == self.members[0].origin.0);
        self.members.len() == 1 || is_one_pipeline && is_unavailable(error)
    }

    /// Fails the members, or has them try again apart if the failure may concern only some of them.
    fn fail_or_separate(&mut self, error: Reply, links: &mut Links) {
        if self.shares_fate(&error) {
            return self.fail(error, links);
        }
        self.prepare_restart(links);
        self.outcome.separated = std::mem::take(&mut self.members);
    }

    fn fail(&mut self, error: Reply, links: &mut Links) {
        self.abort(links);
        self.end_all(&error, Ending::Aborted);
    }

    fn abort(&mut self, links: &mut Links) {
        self.wake_at = None;
        let Some(attempt) = self.attempt.take() else { return };
        self.report.ranges = attempt.ranges();
        let locked =
            || Parts::by_shard(attempt.participants.keys().map(|range| (*range, 0)), |range| links.shard_of(range));
        let parts = match attempt.phase {
            Phase::Committing(commit) => commit.into_parts(),
            Phase::Validating(_) => locked(),
            Phase::Running(program) => {
                let parts = locked();
                program.retire(&mut links.stacks);
                parts
            }
        };
        links.with_cleanup(|cleanup, links| cleanup.abort(attempt.id, parts, links));
    }

    fn end_all(&mut self, error: &Reply, ending: Ending) {
        let ranges = self.attempt.as_ref().map_or(self.report.ranges, Attempt::ranges);
        self.end(std::iter::repeat_with(|| (error.clone(), ranges, ending)));
    }

    fn finish(&mut self, finished: Vec<Finished>, links: &mut Links) {
        // A blocking command is counted when it arrives, however often it is tried.
        let counted = self.members.iter().zip(&finished).filter(|(member, _)| member.waiter.is_none());
        for joined in counted.filter_map(|(_, it)| it.joined.as_ref()) {
            links.evidence.record(&joined.keys, joined.ranges);
        }
        finished.iter().for_each(|it| links.fetches.want(&it.unmoved));
        let ending = |is_refused| if is_refused { Ending::Aborted } else { Ending::Committed };
        self.end(finished.into_iter().map(|it| (it.reply, it.ranges, ending(it.is_refused))));
    }

    /// Gives each member its reply and its number of ranges. The restarts and the waits at heads are reported once, with the first member.
    fn end(&mut self, results: impl Iterator<Item = (Reply, u32, Ending)>) {
        (self.attempt, self.wake_at) = (None, None);
        for (member, (reply, ranges, ending)) in self.members.drain(..).zip(results) {
            let mut report = Report { ranges, ending, ..std::mem::take(&mut self.report) };
            report.waits += u32::from(member.waited.is_some());
            report.waited += member.waited.unwrap_or_default();
            self.outcome.replies.push((member, reply, report));
        }
    }
}

impl Attempt {
    fn token(&self, range: RangeId) -> LockToken {
        self.participants[&range].token.expect("every participant has run its steps")
    }

    fn ranges(&self) -> u32 {
        if let Phase::Committing(commit) = &self.phase {
            commit.ranges() as u32
        } else {
            self.participants.len() as u32
        }
    }
}

fn publishes(step: &Step) -> bool {
    let Step::Command { arguments, .. } = step else { return false };
    arguments
        .first()
        .is_some_and(|name| name.eq_ignore_ascii_case(b"publish") || name.eq_ignore_ascii_case(b"spublish"))
}

fn paused() -> Reply {
    Reply::error(
        "TRYAGAIN writes are paused by an operator (keyval ctl resume or MESH RESUME resumes them); nothing was applied",
    )
}

fn too_many_restarts() -> Reply {
    Reply::error(format!(
        "TRYAGAIN the cross-range transaction was restarted more than {MAX_RESTARTS} times by conflicts or failures; nothing was applied"
    ))
}

fn uncertain() -> Reply {
    Reply::error(
        "UNCERTAIN the range that decides the transaction did not reply in time; it will be applied completely or not at all",
    )
}

fn lost_results() -> Reply {
    Reply::error("UNCERTAIN the transaction was applied completely, but a part of its reply was lost")
}
