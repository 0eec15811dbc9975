//! The state machine by which each node registers its plan and, as the runner, makes the attempts.

use std::sync::Arc;
use std::time::Duration;

use keyval_types::{Incarnation, Instant, NodeId, Now, time_text};

use keyval_dictionary::Dictionary;
use keyval_dictionary::backups::{Attempt, BackupChange, Backups, Completed, Failure, Plan, Schedule};
use keyval_types::Machine;

/// A change that does not show in the dictionary within this time is proposed again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The wall clock may jump, so it is read at least this often.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// How long the attempt of a suspect node stays its own. A brief silence should not discard hours of copying.
const SUSPECT_GRACE: Duration = Duration::from_secs(10);

/// The delay before the first retry. It triples with each further failure.
const FIRST_RETRY_MS: u64 = 5_000;
const MAX_RETRY_MS: u64 = 3_600_000;

/// The least time that an attempt gets before it counts as hanging.
const MIN_TIME_LIMIT: Duration = Duration::from_secs(3600);

/// Errors are stored in the dictionary, and an object store's may quote a whole page.
const MAX_ERROR_CHARS: usize = 600;

/// The inputs of a [`Scheduler`].
#[derive(Debug)]
pub enum Input {
    /// The committed state of the mesh.
    Mesh {
        /// The dictionary.
        dictionary: Arc<Dictionary>,
        /// The commander, if one is known.
        commander: Option<NodeId>,
    },
    /// The work of an [`Effect::Take`] has ended.
    Finished {
        /// The number of the attempt.
        number: u64,
        /// The backup, or why there is none.
        result: Result<Completed, String>,
    },
    /// The backup at this location is gone, or of no use. Only the node that [checks](Scheduler::backup_to_check) it says so.
    Replace(String),
    /// The deadline has come.
    Timer,
}

/// The effects of a [`Scheduler`].
#[derive(Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send this change to the commander. The outcome shows in a later dictionary.
    Propose(BackupChange),
    /// Take a backup, delete the surplus ones, and answer with [`Input::Finished`].
    Take {
        /// The number of the attempt.
        number: u64,
        /// The scheduled time after which the backup is named.
        scheduled_ms: u64,
    },
    /// Stop the work of the last [`Effect::Take`].
    Cancel,
}

/// This node's part in an attempt that the dictionary lists as running.
#[derive(Debug)]
struct Work {
    number: u64,
    started: Instant,
    time_limit: Duration,
    /// None while the backup is being taken.
    result: Option<Result<Completed, String>>,
}

/// Decides when this node takes a backup.
#[derive(Debug)]
pub struct Scheduler {
    me: (NodeId, Incarnation),
    plan: Option<Plan>,
    schedule: Option<Schedule>,
    first_at_once: bool,
    /// The location from the last [`Input::Replace`].
    replaced: Option<String>,
    dictionary: Option<Arc<Dictionary>>,
    commander: Option<NodeId>,
    work: Option<Work>,
    /// Since when the node of the running attempt has been suspect.
    suspect_since: Option<Instant>,
    next_proposal: Instant,
    deadline: Option<Instant>,
}

impl Scheduler {
    /// The scheduler of a process. Without a valid plan, it only withdraws that of an earlier incarnation.
    pub fn new(me: (NodeId, Incarnation), plan: Option<Plan>) -> Self {
        let schedule: Option<Schedule> = plan.as_ref().and_then(|plan| plan.schedule.parse().ok());
        Self {
            me,
            plan: plan.filter(|_| schedule.is_some()),
            schedule,
            first_at_once: false,
            replaced: None,
            dictionary: None,
            commander: None,
            work: None,
            suspect_since: None,
            next_proposal: Instant::default(),
            deadline: None,
        }
    }

    /// Replaces the plan, because a setting has changed. It takes effect in the next step.
    pub fn set_plan(&mut self, plan: Option<Plan>) {
        if plan != self.plan {
            let Self { plan, schedule, .. } = Self::new(self.me, plan);
            self.plan = plan;
            self.schedule = schedule;
        }
    }

    /// Makes the mesh's first backup due at once, instead of at the first scheduled time.
    pub fn set_first_at_once(&mut self, first_at_once: bool) {
        self.first_at_once = first_at_once;
    }

    /// Whether this node takes the next backup, and so follows the logs for a continuous one.
    pub fn is_runner(&self) -> bool {
        self.dictionary.as_ref().is_some_and(|dictionary| {
            let is_admitted = dictionary.member(self.me.0).is_some_and(|member| member.node.incarnation == self.me.1);
            is_admitted && dictionary.backups().next_runner(dictionary, self.commander) == Some(self.me.0)
        })
    }

    /// The last backup, if this node is to check it. That is the task of the node that took it,
    /// which may be the only one to see its directory, or else of the runner.
    pub fn backup_to_check(&self) -> Option<&Completed> {
        let dictionary = self.dictionary.as_ref()?;
        let backups = dictionary.backups();
        let last = backups.last().filter(|_| backups.running.is_none() && backups.failure.is_none())?;
        let taker = backups.ready_nodes(dictionary).into_iter().find(|node| dictionary.name_of(*node) == last.node);
        let checker = taker.or_else(|| backups.next_runner(dictionary, self.commander));
        (checker == Some(self.me.0)).then_some(last)
    }

    fn must_replace(&self) -> bool {
        self.backup_to_check().is_some_and(|last| self.replaced.as_ref() == Some(&last.location))
    }

    fn decide(&mut self, now: Now, dictionary: &Dictionary, effects: &mut Vec<Effect>) {
        let backups = dictionary.backups();
        let is_admitted = dictionary.member(self.me.0).is_some_and(|member| member.node.incarnation == self.me.1);
        let own = backups.running.as_ref().filter(|_| is_admitted && backups.runner == Some(self.me));
        let ended = self.work.take_if(|work| own.is_none() || work.number != backups.attempts);
        if ended.is_some_and(|work| work.result.is_none()) {
            effects.push(Effect::Cancel);
        }
        if !is_admitted {
            return;
        }
        let suspect_since = self.suspect_since.take();
        let change = if backups.plans.get(&self.me.0) != self.plan.as_ref() {
            Some(BackupChange::Register { process: self.me, plan: self.plan.clone(), wall_ms: now.wall_ms })
        } else if let Some(attempt) = own {
            self.run(now, backups, attempt, effects)
        } else if backups.next_runner(dictionary, self.commander) != Some(self.me.0) && !self.must_replace() {
            None
        } else if backups.running.is_some() {
            self.take_over(now, dictionary, suspect_since)
        } else {
            self.start_if_due(now, dictionary)
        };
        if let Some(change) = change {
            self.propose(now.instant, change, effects);
        }
    }

    fn propose(&mut self, now: Instant, change: BackupChange, effects: &mut Vec<Effect>) {
        if now >= self.next_proposal {
            self.next_proposal = now + PROPOSAL_TIMEOUT;
            effects.push(Effect::Propose(change));
        }
        self.deadline = Some(self.next_proposal);
    }

    fn start_if_due(&mut self, now: Now, dictionary: &Dictionary) -> Option<BackupChange> {
        let (backups, schedule) = (dictionary.backups(), self.schedule.as_ref()?);
        let wait = Duration::from_millis(backups.next_attempt_ms(schedule, now.wall_ms).saturating_sub(now.wall_ms));
        let is_unscheduled = self.first_at_once && backups.last.is_none() || self.must_replace();
        if !wait.is_zero() && (!is_unscheduled || backups.failure.is_some()) {
            self.deadline = Some(now.instant + wait.min(MAX_WAIT));
            return None;
        }
        let node = dictionary.name_of(self.me.0);
        // Retention goes by names, so a retry under a new, sparser schedule must not be named before the last backup.
        let latest_ms = schedule.latest(now.wall_ms);
        let is_passed = backups.last().is_some_and(|last| (latest_ms..=now.wall_ms).contains(&last.scheduled_ms));
        let scheduled_ms = if is_passed || is_unscheduled { now.wall_ms - now.wall_ms % 1000 } else { latest_ms };
        let attempt = Attempt { node, scheduled_ms, started_ms: now.wall_ms };
        Some(BackupChange::Start { process: self.me, number: backups.attempts + 1, attempt })
    }

    /// Begins or supervises this node's attempt. Returns its end once that is known.
    fn run(
        &mut self,
        now: Now,
        backups: &Backups,
        attempt: &Attempt,
        effects: &mut Vec<Effect>,
    ) -> Option<BackupChange> {
        let number = backups.attempts;
        let work = self.work.get_or_insert_with(|| {
            effects.push(Effect::Take { number, scheduled_ms: attempt.scheduled_ms });
            Work { number, started: now.instant, time_limit: time_limit(backups), result: None }
        });
        if work.result.is_none() && now.instant.since(work.started) >= work.time_limit {
            effects.push(Effect::Cancel);
            let limit = time_text::format_duration(work.time_limit);
            work.result = Some(Err(format!("it did not finish within {limit}; does the target hang?")));
        }
        self.deadline = Some(work.started + work.time_limit);
        match work.result.clone()? {
            Ok(backup) => {
                let backup = Completed { node: attempt.node.clone(), scheduled_ms: attempt.scheduled_ms, ..backup };
                Some(BackupChange::Complete { number, backup })
            }
            Err(error) => self.fail(now, backups, &error, backups.failures_in_a_row() + 1),
        }
    }

    /// Ends another process's attempt, if that process is gone.
    fn take_over(&mut self, now: Now, dictionary: &Dictionary, since: Option<Instant>) -> Option<BackupChange> {
        let backups = dictionary.backups();
        let (node, incarnation) = backups.runner?;
        if !dictionary.is_dead(node, incarnation) {
            dictionary.member(node).filter(|member| !member.serves())?;
            let deadline = *self.suspect_since.insert(since.unwrap_or(now.instant)) + SUSPECT_GRACE;
            if now.instant < deadline {
                self.deadline = Some(deadline);
                return None;
            }
        }
        // The first interruption is retried at once. Further ones back off, in case the backup itself ends the nodes.
        self.fail(now, backups, "the node stopped during the backup", backups.failures_in_a_row())
    }

    /// The failure of the running attempt. The retry comes no later than the next scheduled time.
    fn fail(&self, now: Now, backups: &Backups, error: &str, backoff_steps: u32) -> Option<BackupChange> {
        let growth = backoff_steps.checked_sub(1).map_or(0, |exponent| 3_u64.saturating_pow(exponent));
        let delay_ms = FIRST_RETRY_MS.saturating_mul(growth).min(MAX_RETRY_MS);
        let failure = Failure {
            node: backups.running.as_ref()?.node.clone(),
            error: storable_error(error),
            failed_ms: now.wall_ms,
            retry_ms: (now.wall_ms + delay_ms).min(self.schedule.as_ref()?.next_after(now.wall_ms)),
            count: backups.failures_in_a_row() + 1,
        };
        Some(BackupChange::Fail { number: backups.attempts, failure })
    }
}

/// An error as one line of bounded length.
pub fn storable_error(error: &str) -> String {
    error.chars().take(MAX_ERROR_CHARS).map(|it| if it.is_control() { ' ' } else { it }).collect()
}

/// Grows with the failures, so that a first backup that is merely large gets enough time in the end.
fn time_limit(backups: &Backups) -> Duration {
    let usual = Duration::from_secs(backups.last_duration_ms() / 1000);
    MIN_TIME_LIMIT.max(usual * 4) * (1 + backups.failures_in_a_row().min(23))
}

impl Machine for Scheduler {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Mesh { dictionary, commander } => {
                if self.dictionary.as_ref().is_none_or(|known| known.backups() != dictionary.backups()) {
                    self.next_proposal = now.instant;
                }
                (self.dictionary, self.commander) = (Some(dictionary), commander);
            }
            Input::Finished { number, result } => {
                if let Some(work) = self.work.as_mut().filter(|work| work.number == number && work.result.is_none()) {
                    let duration_ms = now.instant.since(work.started).as_millis() as u64;
                    work.result = Some(result.map(|backup| Completed { duration_ms, ..backup }));
                }
            }
            Input::Replace(location) => self.replaced = Some(location),
            Input::Timer => {}
        }
        self.deadline = None;
        if let Some(dictionary) = self.dictionary.clone() {
            self.decide(now, &dictionary, effects);
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.deadline
    }
}
