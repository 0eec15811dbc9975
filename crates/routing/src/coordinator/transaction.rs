//! One cross-range transaction, from its first attempt to its replies. Its *members* are the transactions of clients that commit together.
//!
//! ```text
//! ┌─> Running ──┬─ nothing changed ─> Validating ─┐
//! │             v                                 ├─> reply
//! ├─────────> Committing ─────────────────────────┘
//! │             ^
//! └─> Fetching ─┘
//! ```
//!
//! - The first attempt takes no locks if it can. Commands that need no other range's data go straight
//!   to the commit, whose prepares run them. Scripts fetch their keys, and run once on the copies.
//!   Any other attempt runs in steps, which wait for their locks in the order of their age.
//! - An attempt that has lost a lock or cannot reach a head is aborted, and the transaction restarts. After its first
//!   conflict it yields to the others, and after later ones it has its old priority.
//! - A change of the key groups ends all attempts that have not prepared. They restart as soon as their
//!   coordinator has the new table, each with its old priority, so that they keep their order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyval_engine::commands::blocking::WaiterId;
use keyval_engine::commands::cross_range::batch::Verdict;
use keyval_engine::commands::cross_range::{
    Copies, Executed, Failure, Finished, ParticipantReply, Results, may_escape,
};
use keyval_engine::commands::signal::{is_try_again, is_unavailable, is_uncertain};
use keyval_engine::commands::{Args, Call, arg_list, errors};
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{AttemptId, Ending, Report};
use keyval_messages::request::{BatchKind, RangeRequest};
use keyval_types::{Database, Instant, RangeId, ShardId};

use super::commit::{Commit, CommitProgress, CommitStep};
use super::links::{Answer, Links, Recipient};
use super::pipeline::Origin;
use super::program::{Job, Program, ProgramState, Suspension};
use super::steps::{Round, Steps};
use keyval_dictionary::Dictionary;

/// A transaction that has lost its locks this often is no longer restarted at once, and runs out of patience.
const MAX_RESTARTS: u32 = 100;

/// The pause before a transaction is tried again, unless it only lost a lock, in which case it restarts at once.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The bounds of the pause while this node and a head have different key groups or shards.
const MIN_STALE_PAUSE: Duration = Duration::from_millis(2);
const MAX_STALE_PAUSE: Duration = Duration::from_millis(640);

/// How long a script yields after it has used up its time slice.
const SCRIPT_PAUSE: Duration = Duration::from_micros(100);

/// For this many restarts, a script's overlong time slice is blamed on the host's load rather than on the script.
const SLOW_SLICE_RESTARTS: u32 = 3;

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

    /// `troubled` includes pauses that have not passed yet, so it may be ahead of the clock.
    fn is_out_of_patience(&self, links: &Links) -> bool {
        self.troubled.min(links.now.instant.since(self.arrived)) >= links.park()
    }

    /// Whether this is a blocking command: a try for a blocked client, or a direct pop that was diverted.
    fn is_pop(&self) -> bool {
        Call::new(Args(&arg_list(&self.request.words))).is_some_and(Call::may_block)
    }
}

/// The results of the members that have left a transaction.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub replies: Vec<(Member, Reply, Report)>,
    /// The members that must try again, apart from each other.
    pub separated: Vec<Member>,
    /// Whether the transaction has committed, and keeps its keys locked until its intents are durable.
    pub has_intents: bool,
}

#[derive(Debug)]
pub(super) struct Transaction {
    number: u64,
    /// The clients' transactions, in the order in which they run.
    members: Vec<Member>,
    has_script: bool,
    /// Since when the transaction has been waiting for the node's first dictionary, or for paused writes to resume.
    stalled_since: Option<Instant>,
    /// Whether it has had to wait before an attempt.
    has_waited: bool,
    /// Whether it has made an attempt.
    has_started: bool,
    /// Whether the next attempt is to be the youngest in lock conflicts.
    yields: bool,
    /// How long it has waited for this node and a head to agree, under this node's present key groups.
    stale_for: Duration,
    report: Report,
    attempt: Option<Attempt>,
    /// When to try the transaction again, resume its script, or ask whether it has committed.
    wake_at: Option<Instant>,
    outcome: Outcome,
}

#[derive(Debug)]
struct Attempt {
    id: AttemptId,
    /// The version of the key groups by which the attempt finds its ranges (guard K3 in docs/internals/protocol.md).
    groups: u64,
    started: Instant,
    renew_at: Instant,
    steps: Steps,
    /// Whether the attempt's scripts run on copies.
    is_optimistic: bool,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    Fetching(Box<Fetch>),
    Running(Program),
    Validating(Vec<Finished>),
    Committing(Box<Commit>),
}

/// An optimistic run that waits for its copies.
#[derive(Debug)]
struct Fetch {
    job: Job,
    copies: Copies,
    /// How many shards have not sent their copies yet.
    outstanding: usize,
}

impl Fetch {
    fn send(&mut self, recipient: Recipient, links: &mut Links) {
        let shard_of = |range| self.job.dictionary.shard_of(range);
        let shards: BTreeMap<ShardId, RangeId> = self.copies.ranges().map(|range| (shard_of(range), range)).collect();
        self.outstanding = shards.len();
        for (shard, range) in shards {
            let is_in_shard = |range| shard_of(range) == shard;
            links.add_item(BatchKind::Fetch, range, recipient, |item| self.copies.put_fetch(is_in_shard, item));
        }
    }
}

impl Transaction {
    pub fn new(number: u64, members: Vec<Member>) -> Self {
        Self {
            number,
            has_script: members.iter().any(|member| may_escape(&member.request.words)),
            members,
            stalled_since: None,
            has_waited: false,
            has_started: false,
            yields: false,
            stale_for: Duration::ZERO,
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
        self.members.iter().any(|member| member.request.write)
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
        let id = links.next_attempt();
        let priority = self.members[0].priority.unwrap_or_else(|| links.next_priority());
        self.members.iter_mut().for_each(|member| member.priority = Some(priority));
        let priority = if std::mem::take(&mut self.yields) { links.next_priority() } else { priority };
        let groups = dictionary.groups().version();
        let Some(phase) = self.first_phase(id, dictionary, links) else { return self.fail(errors::busy(), links) };
        self.stalled_since = None;
        self.has_started = true;
        let attempt = self.attempt.insert(Attempt {
            id,
            groups,
            started: now,
            renew_at: now + 2 * links.timing().heartbeat_interval(),
            steps: Steps::new((self.number, id), priority),
            is_optimistic: matches!(phase, Phase::Fetching(_)),
            phase,
        });
        match &mut attempt.phase {
            Phase::Fetching(fetch) => fetch.send(Recipient::Fetch { transaction: self.number, id }, links),
            Phase::Committing(commit) => commit.send_wave(links),
            _ => self.resume(links),
        }
    }

    /// How an attempt begins (guards T18 and T21). None if there is no memory for its coroutine.
    fn first_phase(&self, id: AttemptId, dictionary: Arc<Dictionary>, links: &mut Links) -> Option<Phase> {
        let may_skip_steps = !self.has_started && self.writes();
        // A prepare's results may be lost with its reply, and a blocking pop would lose its element.
        if may_skip_steps
            && !self.has_script
            && !self.members.iter().any(Member::is_pop)
            && let Some(division) = links.divide(self.members.iter().map(|member| &member.request), false)
            && let Some(commit) = Commit::of_commands((self.number, id), links.groups(), (division, None), links)
        {
            return Some(Phase::Committing(Box::new(commit)));
        }
        let job = self.job(id, dictionary, links);
        if may_skip_steps
            && self.has_script
            && let Some(copies) = Copies::new(&job.requests, links.locator(job.requests[0].to))
            && copies.ranges().all(|range| links.head_of(range).is_some())
            && links.odds.tries_script(&job.requests[0])
        {
            return Some(Phase::Fetching(Box::new(Fetch { job, copies, outstanding: 0 })));
        }
        Program::new(job, &mut links.stacks).map(Phase::Running)
    }

    /// Takes a head's copies, or the router's error. After the last, runs the scripts and commits their commands.
    pub fn on_fetched(&mut self, answer: Answer, links: &mut Links) {
        let Some(Attempt { phase: Phase::Fetching(fetch), .. }) = &mut self.attempt else {
            unreachable!("only a fetch gets copies");
        };
        match answer {
            Ok(Verdict::Fetched(records)) if fetch.copies.add(&records).is_some() => fetch.outstanding -= 1,
            Ok(_) => return self.start_again(links),
            Err(error) => return self.on_failure(Err(error), links),
        }
        if fetch.outstanding > 0 {
            return;
        }
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        let Phase::Fetching(fetch) = std::mem::replace(&mut attempt.phase, Phase::Validating(Vec::new())) else {
            unreachable!("the phase was just matched");
        };
        let Fetch { job, copies, .. } = *fetch;
        let commit = job.run_on(copies).and_then(|(division, finished)| {
            Commit::of_commands((self.number, attempt.id), attempt.groups, (division, Some(finished)), links)
        });
        let Some(mut commit) = commit else { return self.start_again(links) };
        commit.send_wave(links);
        attempt.phase = Phase::Committing(Box::new(commit));
    }

    /// Replaces the attempt for another reason than a conflict.
    fn start_again(&mut self, links: &mut Links) {
        self.abort(links);
        self.drop_cancelled();
        if !self.is_over() {
            self.start(links);
        }
    }

    /// Restarts an attempt that the heads would end, because it has found its ranges by the previous
    /// key groups (guard K3). Left in line, it would learn that only when its turn had come.
    pub fn on_groups_changed(&mut self, links: &mut Links) {
        let was_stale = !std::mem::take(&mut self.stale_for).is_zero();
        let dictionary = links.dictionary.as_ref().expect("it has just been adopted");
        let is_of_zero = |range| dictionary.database_of(range) == Database::ZERO;
        match &self.attempt {
            Some(Attempt { phase: Phase::Running(_), steps, .. }) if steps.ranges().any(is_of_zero) => {
                self.restart_with_new_table(links);
            }
            None if was_stale => self.start_again(links),
            _ => {}
        }
    }

    fn job(&self, id: AttemptId, dictionary: Arc<Dictionary>, links: &Links) -> Job {
        Job {
            requests: self.members.iter().map(|member| member.request.clone()).collect(),
            has_script: self.has_script,
            limits: links.config.script_limits.overridden_by(&dictionary.config),
            dictionary,
            now: links.now,
            seed: (id.serial ^ id.node.0 ^ id.worker << 24) as u32,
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
        self.wake_at = Some(links.now.instant + RETRY_PAUSE);
        self.has_waited = true;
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
            match &attempt.phase {
                Phase::Committing(commit) => {
                    commit.renew(links);
                    attempt.steps.renew(|range| commit.has_draft_in(range), links);
                }
                _ => attempt.steps.renew(|_| true, links),
            }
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

    /// Takes a head's reply, or the router's error, for the current attempt. `allocated` is the reply's memory.
    pub fn on_reply(
        &mut self,
        round: Round,
        range: RangeId,
        reply: Result<ParticipantReply, Reply>,
        allocated: i64,
        links: &mut Links,
    ) {
        let attempt = self.attempt.as_mut().expect("the reply is for the current attempt");
        let is_running = matches!(attempt.phase, Phase::Running(_));
        match (round, reply) {
            (Round::Renew, Ok(ParticipantReply::Lost)) if is_running => self.restart_at_once(links),
            (Round::Renew, _) => attempt.steps.on_renewed(range),
            (Round::Run, Ok(ParticipantReply::Ran { token, results, writes, clock, waited_ns, draft_bytes })) => {
                links.observe_clock(clock);
                let results = Results { results, draft_bytes: draft_bytes.unwrap_or_default(), allocated };
                attempt.steps.on_ran(range, token, writes, results);
                self.report.waits += u32::from(waited_ns.is_some());
                self.report.waited += Duration::from_nanos(waited_ns.unwrap_or_default());
                if attempt.steps.count_reply() {
                    self.resume(links);
                }
            }
            (Round::Validate, Ok(ParticipantReply::Done)) => {
                if attempt.steps.count_reply()
                    && let Phase::Validating(finished) = &mut attempt.phase
                {
                    let finished = std::mem::take(finished);
                    self.finish(finished, links);
                }
            }
            (_, reply) => self.on_failure(reply, links),
        }
    }

    /// Resumes the coroutine that runs the transaction's commands, with the results that the heads have returned.
    fn resume(&mut self, links: &mut Links) {
        let Some(Attempt { phase: Phase::Running(program), steps, groups, .. }) = &mut self.attempt else {
            unreachable!("only a running attempt is resumed");
        };
        match program.resume(steps.take_results()) {
            ProgramState::Suspended(Suspension::Steps(work)) => steps.run(work, *groups, links),
            ProgramState::Suspended(Suspension::Pause) => self.wake_at = Some(links.now.instant + SCRIPT_PAUSE),
            ProgramState::Finished(Ok(executed)) => self.confirm(executed, links),
            ProgramState::Finished(Err(Failure::Retry(error))) => self.restart_later(error, links),
            ProgramState::Finished(Err(Failure::Refused(reply))) => self.fail_or_separate(reply, links),
            ProgramState::Finished(Err(Failure::Abandoned)) => unreachable!("only a retired program is abandoned"),
        }
    }

    /// Ends the attempt once all commands have run. A read-only transaction asks every range to validate its locks (guard T4). Any other
    /// commits.
    fn confirm(&mut self, Executed { transactions, unused }: Executed, links: &mut Links) {
        let may_write = self.writes();
        let attempt = self.attempt.as_mut().expect("an attempt is under way");
        attempt.steps.abort(unused, links);
        let phase = match may_write && attempt.steps.writes() {
            true => Phase::Committing(Box::new(attempt.steps.commit(transactions, links))),
            false => Phase::Validating(transactions),
        };
        if let Phase::Running(program) = std::mem::replace(&mut attempt.phase, phase) {
            program.retire(&mut links.stacks);
        }
        match &mut attempt.phase {
            Phase::Committing(commit) => commit.send_wave(links),
            Phase::Validating(finished) => {
                attempt.steps.validate(links);
                if attempt.steps.ranges().len() == 0 || planted::is(Bug::ReadUnvalidated) {
                    let finished = std::mem::take(finished);
                    self.finish(finished, links);
                }
            }
            Phase::Fetching(_) | Phase::Running(_) => unreachable!("the steps have just ended"),
        }
    }

    /// Takes a head's verdict, or the router's error, for the commit of the current attempt.
    pub fn on_answer(&mut self, step: CommitStep, answer: Answer, links: &mut Links) {
        let Some(Attempt { phase: Phase::Committing(commit), .. }) = &mut self.attempt else {
            unreachable!("only a commit gets verdicts");
        };
        match commit.on_answer(step, answer, links.park(), links) {
            CommitProgress::Waiting => {}
            CommitProgress::InDoubt => self.wait(links),
            CommitProgress::Recalling => self.has_waited = true,
            CommitProgress::Committed => self.finish_commit(links),
            CommitProgress::Failed(Ok(Verdict::Paused)) => self.restart_later(paused(), links),
            CommitProgress::Failed(Ok(Verdict::Elsewhere)) => self.restart_with_new_table(links),
            CommitProgress::Failed(Ok(_)) => self.restart_at_once(links),
            CommitProgress::Failed(Err(error)) => self.on_failure(Err(error), links),
            CommitProgress::Unknown => self.end_all(&uncertain(), Ending::Uncertain),
        }
    }

    fn finish_commit(&mut self, links: &mut Links) {
        let Some(Attempt { phase: Phase::Committing(commit), is_optimistic, .. }) = self.attempt.take() else {
            unreachable!("only a commit succeeds");
        };
        if is_optimistic {
            links.odds.note_script(&self.members[0].request, true);
        }
        self.report.ranges = commit.ranges() as u32;
        let (finished, awaits_sync) = commit.finish(links);
        self.outcome.has_intents = awaits_sync;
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
            Err(error) if is_unavailable(&error) => self.restart_later(error, links),
            Err(error) => self.fail_or_separate(error, links),
        }
    }

    fn restart_at_once(&mut self, links: &mut Links) {
        if self.report.restarts >= MAX_RESTARTS {
            self.restart_later(too_many_restarts(), links);
        } else if self.prepare_restart(links) {
            // With its old age, the loser of a conflict would abort the next holder of a hot key, which
            // would abort the next, and so on. So it queues once as the youngest.
            self.yields = self.report.restarts == 1 && !self.has_waited;
            self.start(links);
        }
    }

    /// Restarts after a pause, or fails with `error` if the transaction has tried for long enough. An attempt may have spent its time
    /// on progress or on locks, so one alone never uses up the patience.
    fn restart_later(&mut self, error: Reply, links: &mut Links) {
        let lasted = self.attempt.as_ref().map(|attempt| links.now.instant.since(attempt.started)).unwrap_or_default();
        self.members.iter_mut().for_each(|member| member.troubled += lasted.min(links.park() / 2) + RETRY_PAUSE);
        if !self.shares_fate(&error) || self.members[0].is_out_of_patience(links) {
            self.fail_or_separate(error, links);
        } else if self.prepare_restart(links) {
            self.wait(links);
        }
    }

    /// Restarts once this node and the heads have the same key groups and shards. That is no conflict,
    /// and it fails only if one of them stays cut off from the commander, or the groups never stop changing.
    fn restart_with_new_table(&mut self, links: &mut Links) {
        let has_new_table = self.attempt.as_ref().is_some_and(|attempt| attempt.groups != links.groups());
        // The pause doubles, because every attempt leaves requests at a head that may be too busy to drop them.
        let pause = self.stale_for.clamp(MIN_STALE_PAUSE, MAX_STALE_PAUSE);
        self.members.iter_mut().for_each(|member| member.troubled += if has_new_table { RETRY_PAUSE } else { pause });
        if self.members[0].is_out_of_patience(links) {
            return self.fail_or_separate(errors::try_again(), links);
        }
        if has_new_table {
            return self.start_again(links);
        }
        self.abort(links);
        self.drop_cancelled();
        self.stale_for += pause;
        // Until then the transactions behind this one stay in their line, and so keep their order.
        self.has_waited |= self.stale_for >= MAX_STALE_PAUSE;
        self.wake_at = (!self.is_over()).then_some(links.now.instant + pause);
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
        let Some(mut attempt) = self.attempt.take() else { return };
        self.report.ranges = attempt.ranges();
        if attempt.is_optimistic {
            links.odds.note_script(&self.members[0].request, false);
        }
        match attempt.phase {
            Phase::Committing(commit) => return commit.abort(links),
            Phase::Running(program) => program.retire(&mut links.stacks),
            Phase::Fetching(_) | Phase::Validating(_) => {}
        }
        attempt.steps.abort(attempt.steps.ranges().collect(), links);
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
            let reply = if is_uncertain(&reply) && !member.request.write { errors::try_again() } else { reply };
            self.outcome.replies.push((member, reply, report));
        }
    }
}

impl Attempt {
    fn ranges(&self) -> u32 {
        let count =
            if let Phase::Committing(commit) = &self.phase { commit.ranges() } else { self.steps.ranges().len() };
        count as u32
    }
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
