//! An abstract model of cross-range transactions: two transactions and a plain client, over ranges with one key each. They end with the
//! two-phase commit of the levels below 10. `parallel_commit` models the commit of later levels.
//!
//! - A request that was sent may arrive at any later time, or never. All but `Commit` may arrive repeatedly (guard G25 in
//!   docs/internals/protocol.md). Any reply may
//!   be lost.
//! - A head may lose its locks at any time. That stands for a lease that ends, and for a change of head.
//! - A head may die with a write that it has not replicated. Its copy may come back until the range is written again.
//! - A coordinator may give up or die at any time. A restart is just another transaction, so each has one attempt.
//! - Optionally, a third client reads two ranges without locks (`snapshot`).
//!
//! The model keeps the values that a serial execution would have, in which a transaction takes effect at its `Commit`, or at its
//! last step if it only reads. Both instants lie between its request and its reply, so agreement with those values implies strict
//! serializability.

use super::search::{Violation, require};
use super::snapshot::{self, Snapshot};

const RANGES: usize = 3;

/// A key's value, modelled as the set of writers that it reflects: one bit for each transaction, and [`PLAIN_WRITER`].
pub type Value = u8;

const PLAIN_WRITER: Value = 1 << 2;

/// One command of a transaction. The number is the range whose single key it accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Read(usize),
    /// Reads the key, and writes a value that depends on it.
    Write(usize),
    /// A write that the coordinator has sent on a wrong guess, and that is no part of the transaction.
    Guess(usize),
}

/// A safety rule of docs/internals/protocol.md that a search can disable, to show that the rule is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    T1StepWaitsForIntent,
    T2OlderAttemptWins,
    T3TokenIsChecked,
    T4ReaderValidates,
    T5ReadWaitsForIntent,
    T5WriteWaitsForIntent,
    T5WriteWaitsForLock,
    T6ReadRangePrepares,
    T7CommitAwaitsPrepares,
    T8DoubtIsNoAbort,
    T9StatusDropsLocks,
    T9StatusWrites,
    T10ApplyNeedsDecision,
    T10AbortNeedsDecision,
    T11HeadAsksPrimary,
    T14DecisionOutlivesIntents,
    T14DecisionOutlivesDoubt,
    T15GuessedRangeAborts,
    T16KeysAreUnchanged,
    T16ApplyIsAChange,
    T16ReadWaitsForIntent,
    G25CommitIsSentOnce,
}

/// What a search explores: the commands of two transactions, of which the first is older, and the safety rule to disable.
/// A transaction without commands does not exist.
#[derive(Clone, Copy, Debug)]
pub struct Model {
    pub programs: [&'static [Step]; 2],
    pub has_snapshots: bool,
    pub without: Option<Guard>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct State {
    ranges: [Range; RANGES],
    attempts: [Attempt; 2],
    /// The value that each range's key would have if the transactions ran one after the other.
    serial: [Value; RANGES],
    /// The range and the copy of a head that has died with an unreplicated write.
    stray_copy: Option<(u8, Stored)>,
    has_head_died: bool,
    has_plain_write: bool,
    snapshot: Snapshot,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    stored: Stored,
    lock: Option<Lock>,
}

/// The replicated state of a range, which survives a change of head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Stored {
    value: Value,
    /// The transaction that has prepared in this range, and the value that the key gets if it commits.
    intent: Option<(u8, Value)>,
    decisions: [bool; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lock {
    attempt: u8,
    draft: Value,
    /// Whether the coordinator has received the reply that granted this lock, and so can present its token.
    is_known: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Attempt {
    phase: Phase,
    /// How many of the transaction's commands have been answered, and the value read from each range.
    steps: u8,
    reads: [Value; RANGES],
    confirmed: [bool; RANGES],
    is_commit_in_flight: bool,
    is_abort_sent: bool,
    /// Whether the transaction has been applied to `State::serial`, the reference execution.
    has_taken_effect: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// The coordinator runs the commands, and then collects the replies to `Validate` or `Prepare`.
    #[default]
    Running,
    Committing,
    Committed,
    Aborted,
    /// The coordinator has died, or has replied `UNCERTAIN`.
    Gone,
}

/// What can happen in the model. The numbers are a transaction and a range, in this order.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// A transaction's request arrives at the head of a range.
    Arrives(usize, usize, RangeRequest, Fate),
    SendsCommit(usize),
    /// The coordinator gives up after a timeout or a refusal.
    GivesUp(usize),
    CoordinatorDies(usize),
    LosesLock(usize),
    StrayCopyReturns,
    PlainWrite(usize),
    SendsSnapshot,
    /// The head of a range runs its part of the read without locks.
    ReadsSnapshot(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeRequest {
    Run,
    /// `Validate` for a read-only transaction, or else `Prepare`.
    Confirm,
    Commit,
    Status,
    Apply,
    Abort,
    Forget,
}

/// What happens after a head has handled a request: it replies, the reply is lost, or it dies before replicating the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Answered,
    ReplyLost,
    HeadDies,
}

impl RangeRequest {
    /// The outcomes worth exploring for a request. `Run` writes nothing that a dying head could lose, and no sender needs the reply
    /// to `Apply`, `Abort` or `Forget`.
    fn fates(self) -> &'static [Fate] {
        match self {
            Self::Run => &[Fate::Answered, Fate::ReplyLost],
            Self::Confirm | Self::Commit | Self::Status => &[Fate::Answered, Fate::ReplyLost, Fate::HeadDies],
            Self::Apply | Self::Abort | Self::Forget => &[Fate::Answered, Fate::HeadDies],
        }
    }
}

impl Step {
    fn range(self) -> usize {
        let (Self::Read(range) | Self::Write(range) | Self::Guess(range)) = self;
        range
    }
}

impl Model {
    /// All events, whether or not they are possible in some state.
    pub fn events(&self) -> Vec<Event> {
        use RangeRequest::{Abort, Apply, Commit, Confirm, Forget, Run, Status};
        let mut events = vec![Event::StrayCopyReturns];
        events.extend(
            (0..RANGES)
                .filter(|range| self.uses(0, *range))
                .flat_map(|it| [Event::LosesLock(it), Event::PlainWrite(it)]),
        );
        if self.has_snapshots {
            events.extend((0..snapshot::RANGES).map(Event::ReadsSnapshot).chain([Event::SendsSnapshot]));
        }
        for id in (0..2).filter(|id| !self.programs[*id].is_empty()) {
            events.extend([Event::SendsCommit(id), Event::GivesUp(id), Event::CoordinatorDies(id)]);
            for range in self.ranges(id) {
                let requests: &[_] = match () {
                    () if self.primary(id) == Some(range) => &[Run, Commit, Status, Abort, Forget],
                    () if self.is_unused(id, range) => &[Run, Abort],
                    () => &[Run, Confirm, Apply, Abort],
                };
                for request in requests {
                    events.extend(request.fates().iter().map(|fate| Event::Arrives(id, range, *request, *fate)));
                }
            }
        }
        events
    }

    /// The state after an event. None if the event is not possible.
    pub fn after(&self, mut state: State, event: Event) -> Option<State> {
        let before = state.ranges.map(|range| range.stored.value);
        match event {
            Event::Arrives(id, range, request, fate) => self.arrive(&mut state, (id, range), request, fate)?,
            Event::SendsCommit(id) => self.send_commit(&mut state.attempts[id], id)?,
            Event::GivesUp(id) => {
                let phase = state.attempts[id].phase;
                require(phase == Phase::Running || phase == Phase::Committing && !self.has(Guard::T8DoubtIsNoAbort))?;
                state.attempts[id].abort();
            }
            Event::CoordinatorDies(id) => {
                // Only a death during the commit needs an event. An earlier one equals a run in which the coordinator takes no
                // further step.
                require(state.attempts[id].phase == Phase::Committing)?;
                state.attempts[id].phase = Phase::Gone;
            }
            Event::LosesLock(range) => state.ranges[range].lock = None,
            Event::StrayCopyReturns => {
                let (range, stored) = state.stray_copy?;
                state.ranges[usize::from(range)].lock = None;
                self.write(&mut state, range.into(), stored);
            }
            Event::PlainWrite(range) => self.write_plainly(&mut state, range)?,
            Event::SendsSnapshot => state.snapshot.send()?,
            Event::ReadsSnapshot(range) => {
                let Stored { value, intent, .. } = state.ranges[range].stored;
                require(intent.is_none() || !self.has(Guard::T16ReadWaitsForIntent))?;
                state.snapshot.read(range, value)?;
            }
        }
        let is_apply = matches!(event, Event::Arrives(_, _, RangeRequest::Apply, _));
        let is_noticed = self.has(Guard::T16KeysAreUnchanged) && (!is_apply || self.has(Guard::T16ApplyIsAChange));
        state.snapshot.observe(&state.serial, |range| is_noticed && state.ranges[range].stored.value != before[range]);
        for attempt in state.attempts.iter_mut().filter(|attempt| attempt.phase != Phase::Running) {
            attempt.drop_history(state.stray_copy.is_some());
        }
        Some(state)
    }

    /// Checks the rules that hold in every state.
    pub fn check(&self, state: &State) -> Result<(), Violation> {
        let is_readable = |stored: Stored| stored.intent.is_none() || !self.has(Guard::T5ReadWaitsForIntent);
        let is_wrong = |(range, serial): (&Range, Value)| is_readable(range.stored) && range.stored.value != serial;
        let is_any = |is_bad: fn(&Attempt) -> bool| state.attempts.iter().any(is_bad);
        match () {
            () if state.ranges.iter().zip(state.serial).any(is_wrong) => Err("a plain read is not serializable"),
            () if state.snapshot.is_torn() => Err("a read without locks is not atomic"),
            () if is_any(|it| it.phase == Phase::Committed && !it.has_taken_effect) => {
                Err("a reply is not serializable")
            }
            () if is_any(|it| it.phase == Phase::Aborted && it.has_taken_effect) => {
                Err("an aborted transaction has committed")
            }
            () if (0..2).all(|id| self.waits_for_lock(state, id)) => Err("a deadlock"),
            () if !self.recovers(*state) => Err("a lock, an intent or a decision stays for ever"),
            () => Ok(()),
        }
    }

    /// Whether the heads can remove all locks and records that the transactions have left, without any help from a coordinator.
    fn recovers(&self, mut state: State) -> bool {
        let mut happen = |event| state = self.after(state, event).unwrap_or(state);
        (0..2).for_each(|id| happen(Event::CoordinatorDies(id)));
        (0..RANGES).for_each(|range| happen(Event::LosesLock(range)));
        for (id, primary) in (0..2).filter_map(|id| Some((id, self.primary(id)?))) {
            happen(Event::Arrives(id, primary, RangeRequest::Status, Fate::Answered));
            for range in self.others(id) {
                happen(Event::Arrives(id, range, RangeRequest::Apply, Fate::Answered));
                happen(Event::Arrives(id, range, RangeRequest::Abort, Fate::Answered));
            }
            happen(Event::Arrives(id, primary, RangeRequest::Forget, Fate::Answered));
        }
        state.ranges.iter().all(|range| range.stored.intent.is_none() && range.stored.decisions == [false; 2])
    }

    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn ranges(&self, id: usize) -> impl Iterator<Item = usize> {
        self.programs[id].iter().map(|step| step.range())
    }

    fn uses(&self, id: usize, range: usize) -> bool {
        self.ranges(id).any(|used| used == range)
    }

    fn writes(&self, id: usize, range: usize) -> bool {
        self.programs[id].contains(&Step::Write(range))
    }

    fn guesses(&self, id: usize, range: usize) -> bool {
        self.programs[id].contains(&Step::Guess(range))
    }

    /// Whether the coordinator aborts the attempt in this range only, and commits without it.
    fn is_unused(&self, id: usize, range: usize) -> bool {
        self.guesses(id, range) && self.has(Guard::T15GuessedRangeAborts)
    }

    fn primary(&self, id: usize) -> Option<usize> {
        (0..RANGES).find(|range| self.writes(id, *range))
    }

    fn others(&self, id: usize) -> impl Iterator<Item = usize> {
        let primary = self.primary(id);
        self.ranges(id).filter(move |range| Some(*range) != primary && !self.is_unused(id, *range))
    }

    fn has_run(&self, attempt: &Attempt, id: usize) -> bool {
        usize::from(attempt.steps) == self.programs[id].len()
    }

    fn has_read_serially(&self, state: &State, id: usize) -> bool {
        self.ranges(id).all(|range| self.guesses(id, range) || state.attempts[id].reads[range] == state.serial[range])
    }

    fn must_wait(&self, id: usize, lock: Option<Lock>) -> bool {
        let holder = lock.map(|lock| usize::from(lock.attempt));
        holder.is_some_and(|holder| holder < id || holder > id && !self.has(Guard::T2OlderAttemptWins))
    }

    fn waits_for_lock(&self, state: &State, id: usize) -> bool {
        let next = self.programs[id].get(usize::from(state.attempts[id].steps));
        state.attempts[id].phase == Phase::Running
            && next.is_some_and(|step| self.must_wait(id, state.ranges[step.range()].lock))
    }

    /// The coordinator sends `Commit` once the other ranges have confirmed. For a read-only transaction, it replies to the client
    /// instead.
    fn send_commit(&self, attempt: &mut Attempt, id: usize) -> Option<()> {
        let writes = self.primary(id).is_some();
        let guard = if writes { Guard::T7CommitAwaitsPrepares } else { Guard::T4ReaderValidates };
        require(attempt.phase == Phase::Running && self.has_run(attempt, id))?;
        require(self.others(id).all(|range| attempt.confirmed[range]) || !self.has(guard))?;
        (attempt.phase, attempt.is_commit_in_flight) =
            (if writes { Phase::Committing } else { Phase::Committed }, writes);
        Some(())
    }

    fn write_plainly(&self, state: &mut State, range: usize) -> Option<()> {
        let Range { stored, lock } = state.ranges[range];
        require(!std::mem::replace(&mut state.has_plain_write, true))?;
        require(stored.intent.is_none() || !self.has(Guard::T5WriteWaitsForIntent))?;
        require(lock.is_none() || !self.has(Guard::T5WriteWaitsForLock))?;
        state.serial[range] |= PLAIN_WRITER;
        self.write(state, range, Stored { value: stored.value | PLAIN_WRITER, ..stored });
        Some(())
    }

    /// Applies a replicated write. If it adds a commit record, that transaction joins the serial execution here, provided that its
    /// reads match.
    fn write(&self, state: &mut State, range: usize, stored: Stored) {
        for id in (0..2).filter(|id| stored.decisions[*id]) {
            if !state.ranges[range].stored.decisions[id] && self.has_read_serially(state, id) {
                state.attempts[id].has_taken_effect = true;
                self.ranges(id).filter(|it| self.writes(id, *it)).for_each(|it| state.serial[it] |= 1 << id);
            }
        }
        state.ranges[range].stored = stored;
        state.stray_copy.take_if(|(stray, _)| usize::from(*stray) == range);
    }

    fn arrive(&self, state: &mut State, (id, range): (usize, usize), request: RangeRequest, fate: Fate) -> Option<()> {
        let is_answered = fate == Fate::Answered;
        require(fate != Fate::HeadDies || !state.has_head_died)?;
        let written = match request {
            RangeRequest::Run => self.run(state, (id, range), is_answered)?,
            RangeRequest::Confirm => self.confirm(state, (id, range), is_answered)?,
            RangeRequest::Commit => self.commit(state, (id, range), is_answered)?,
            RangeRequest::Status => self.status(state, (id, range), is_answered)?,
            RangeRequest::Apply | RangeRequest::Abort => {
                self.resolve(state, (id, range), request == RangeRequest::Apply)?
            }
            RangeRequest::Forget => self.forget(state, (id, range))?,
        };
        if fate == Fate::HeadDies {
            state.has_head_died = true;
            (state.stray_copy, state.ranges[range].lock) = (Some((range as u8, written?)), None);
        } else if let Some(stored) = written {
            self.write(state, range, stored);
        }
        Some(())
    }
}

/// The result of a request at a head: None if it cannot arrive or has to wait, and otherwise what the head writes, if anything.
type Handled = Option<Option<Stored>>;

/// The head's handler for each request, together with what the sender does with the reply.
impl Model {
    fn run(&self, state: &mut State, (id, range): (usize, usize), is_answered: bool) -> Handled {
        let (step, attempt) = (self.ranges(id).position(|it| it == range)? as u8, &mut state.attempts[id]);
        let Range { stored, lock } = &mut state.ranges[range];
        require(step <= attempt.steps && !self.must_wait(id, *lock))?;
        require(stored.intent.is_none() || !self.has(Guard::T1StepWaitsForIntent))?;
        let is_known = is_answered && step == attempt.steps && attempt.phase == Phase::Running;
        let writes = self.writes(id, range) || self.guesses(id, range);
        *lock = Some(Lock { attempt: id as u8, draft: stored.value | u8::from(writes) << id, is_known });
        if is_known {
            (attempt.steps, attempt.reads[range]) = (step + 1, stored.value);
            let is_last_read = self.has_run(attempt, id) && self.primary(id).is_none();
            state.attempts[id].has_taken_effect = is_last_read && self.has_read_serially(state, id);
        }
        Some(None)
    }

    /// Releases the lock whose token the coordinator presents, and returns the uncommitted value held under it.
    fn take_lock(&self, range: &mut Range, id: usize) -> Option<Value> {
        let is_valid =
            |lock: &mut Lock| usize::from(lock.attempt) == id && (lock.is_known || !self.has(Guard::T3TokenIsChecked));
        range.lock.take_if(is_valid).map(|lock| lock.draft)
    }

    /// Handles `Validate` or `Prepare`. A refusal is modelled as a lost request, because the coordinator may give up at any time anyway.
    fn confirm(&self, state: &mut State, (id, range): (usize, usize), is_answered: bool) -> Handled {
        require(self.has_run(&state.attempts[id], id))?;
        let draft = self.take_lock(&mut state.ranges[range], id)?;
        state.attempts[id].confirmed[range] |= is_answered && state.attempts[id].phase == Phase::Running;
        let prepares = self.writes(id, range) || self.primary(id).is_some() && self.has(Guard::T6ReadRangePrepares);
        Some(prepares.then_some(Stored { intent: Some((id as u8, draft)), ..state.ranges[range].stored }))
    }

    fn commit(&self, state: &mut State, (id, range): (usize, usize), is_answered: bool) -> Handled {
        let (attempt, range) = (&mut state.attempts[id], &mut state.ranges[range]);
        require(std::mem::replace(&mut attempt.is_commit_in_flight, !self.has(Guard::G25CommitIsSentOnce)))?;
        let mut written = self.take_lock(range, id).map(|value| Stored { value, ..range.stored });
        written.iter_mut().for_each(|stored| stored.decisions[id] = true);
        if is_answered && attempt.phase == Phase::Committing {
            attempt.learn(written.unwrap_or(range.stored).decisions[id]);
        }
        Some(written)
    }

    /// Handles a query whether a transaction has committed. Its coordinator asks after an unanswered `Commit`. A head with its
    /// prepared changes may ask at any time, and that request may arrive late.
    fn status(&self, state: &mut State, (id, range): (usize, usize), is_answered: bool) -> Handled {
        let (attempt, range) = (&mut state.attempts[id], &mut state.ranges[range]);
        let (is_in_doubt, is_decided) = (attempt.phase == Phase::Committing, range.stored.decisions[id]);
        require(is_in_doubt || self.has_run(attempt, id) && self.has(Guard::T11HeadAsksPrimary))?;
        if is_answered && is_in_doubt {
            attempt.learn(is_decided);
        }
        if is_decided {
            return Some(None);
        }
        attempt.is_abort_sent |= is_answered;
        range.lock.take_if(|lock| usize::from(lock.attempt) == id && self.has(Guard::T9StatusDropsLocks));
        Some(self.has(Guard::T9StatusWrites).then_some(range.stored))
    }

    /// Handles `Apply` or `Abort`. Any head or coordinator may learn of a commit and send `Apply`, so the model allows `Apply` as
    /// soon as the transaction has committed.
    fn resolve(&self, state: &mut State, (id, range): (usize, usize), applies: bool) -> Handled {
        let (attempt, Range { stored, lock }) = (&state.attempts[id], &mut state.ranges[range]);
        require(match applies {
            true => attempt.has_taken_effect && self.primary(id).is_some() || !self.has(Guard::T10ApplyNeedsDecision),
            false if self.is_unused(id, range) && self.has_run(attempt, id) => true,
            false => attempt.is_abort_sent || !self.has(Guard::T10AbortNeedsDecision),
        })?;
        lock.take_if(|lock| usize::from(lock.attempt) == id);
        let intent = stored.intent.filter(|(owner, _)| usize::from(*owner) == id);
        Some(intent.map(|(_, draft)| Stored {
            value: if applies { draft } else { stored.value },
            intent: None,
            ..*stored
        }))
    }

    /// Deletes a commit record. The model has no clock, so it requires what the real timeouts ensure: that the coordinator is no
    /// longer waiting to learn the outcome (guard T14).
    fn forget(&self, state: &State, (id, range): (usize, usize)) -> Handled {
        let has_intent = |range: &Range| range.stored.intent.is_some_and(|(owner, _)| usize::from(owner) == id);
        let mut stored = state.ranges[range].stored;
        require(std::mem::take(&mut stored.decisions[id]))?;
        require(!state.ranges.iter().any(has_intent) || !self.has(Guard::T14DecisionOutlivesIntents))?;
        require(state.attempts[id].phase != Phase::Committing || !self.has(Guard::T14DecisionOutlivesDoubt))?;
        Some(Some(stored))
    }
}

impl Attempt {
    /// Clears the fields of a finished transaction that can no longer matter, so that equivalent states are equal.
    fn drop_history(&mut self, has_stray_copy: bool) {
        self.confirmed = Default::default();
        if !self.is_commit_in_flight && !has_stray_copy {
            self.reads = Default::default();
        }
    }

    fn learn(&mut self, has_committed: bool) {
        if has_committed { self.phase = Phase::Committed } else { self.abort() }
    }

    fn abort(&mut self) {
        // Before `Commit` only a read-only transaction can have taken effect. It changed nothing, so aborting it violates no invariant.
        self.has_taken_effect &= self.phase == Phase::Committing;
        (self.phase, self.is_abort_sent) = (Phase::Aborted, true);
    }
}
