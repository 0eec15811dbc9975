//! An abstract model of the commit in one round and of its recovery, and the search of all its states.
//!
//! One transaction writes three ranges. Range 0 is the primary range, and a part by itself. Ranges 1 and 2 are the other part, whose
//! anchor is range 1. A rival transaction locks and writes range 2.
//!
//! - A request that was sent may arrive at any later time, or never. All but a prepare may arrive repeatedly. Any reply may be lost.
//! - A head may decline a prepare for any reason, such as a lost lock. `model` covers the steps that take the locks.
//! - A head may die with a write that it has not replicated. Its copy may come back until the shard is written again.
//! - The shard of ranges 1 and 2 may split.
//! - The coordinator may die at any time, and recovery may begin while it is still at work.

use super::model::Fate;
use super::search::{Violation, require, search};

const RANGES: usize = 3;
const PRIMARY: usize = 0;
const CONTENDED: usize = 2;

/// The ranges of each part. A part has the number of its anchor.
const PARTS: [&[usize]; 2] = [&[0], &[1, 2]];

/// The range that each range asks about an overdue intent.
const PARENTS: [usize; RANGES] = [0, 0, 1];

/// A key's value is the set of the transactions that it reflects.
const WRITER: u8 = 1;
const RIVAL: u8 = 2;

/// A safety rule of docs/internals/protocol.md that a search can disable, to show that the rule is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    T7CommitAwaitsPrepares,
    T8DoubtIsNoAbort,
    T9AbortFences,
    T11HeadAsksParent,
    T14DecisionOutlivesIntents,
    T14DecisionOutlivesDoubt,
    T14FenceOutlivesPrepare,
    T18PrepareYieldsToLock,
    T19AbortNeedsMissingIntent,
    T19CommitNeedsAllIntents,
    T19PrimaryDecides,
    T20AnchorKeepsDecision,
    G25PrepareIsSentOnce,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    ranges: [Stored; RANGES],
    /// The range to which a head has written before it died, and that head's copy.
    stray_copy: Option<(u8, [Stored; RANGES])>,
    has_head_died: bool,
    is_split: bool,
    coordinator: Coordinator,
    has_prepare_arrived: [bool; 2],
    sent: Sent,
    rival: Rival,
}

/// The replicated state of a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Stored {
    value: u8,
    /// The value that the key gets if the transaction commits.
    intent: Option<u8>,
    has_decision: bool,
    has_fence: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Coordinator {
    /// Which parts have acknowledged their prepare.
    Preparing([bool; 2]),
    /// A prepare has timed out, and the coordinator has asked the primary range to cancel the transaction.
    InDoubt,
    Committed,
    Aborted,
    /// The coordinator has died, or has replied `UNCERTAIN`.
    Gone,
}

impl Default for Coordinator {
    fn default() -> Self {
        Self::Preparing([false; 2])
    }
}

/// The requests that may be on their way, from any node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Sent {
    apply: [bool; RANGES],
    abort: [bool; RANGES],
    /// The cancel of the coordinator, or of a recovery that has missed an intent.
    cancel: bool,
    probes: bool,
    /// The anchors that a probe has found prepared. Once all are, recovery commits in the primary range.
    found: [bool; 2],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Rival {
    #[default]
    Waiting,
    /// The head holds the rival's lock and this value in its memory.
    Locked(u8),
    Committed,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    /// A request arrives at the head of a range.
    Arrives(usize, Request, Fate),
    /// The coordinator stops waiting for its prepares.
    TimesOut,
    CoordinatorDies,
    /// A head finds a decision overdue, and has all ranges apply their intents.
    DecisionIsOverdue,
    StrayCopyReturns,
    Splits,
    RivalLocks,
    RivalCommits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Prepare,
    /// A prepare that the head declines.
    DeclinedPrepare,
    /// The question of this range's overdue intent. It arrives at the range's parent.
    Status,
    Probe,
    Cancel,
    /// The `Apply` by which recovery commits.
    Decide,
    Apply,
    Abort,
    Forget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Prepared,
    Committed,
    Aborted,
}

#[derive(Clone, Copy)]
struct Model {
    without: Option<Guard>,
}

fn events() -> Vec<Event> {
    use Request::{Abort, Apply, Cancel, Decide, DeclinedPrepare, Forget, Prepare, Probe, Status};
    let mut events = vec![Event::TimesOut, Event::CoordinatorDies, Event::DecisionIsOverdue, Event::StrayCopyReturns];
    events.extend([Event::Splits, Event::RivalLocks, Event::RivalCommits]);
    let requests: [&[Request]; RANGES] = [
        &[Prepare, DeclinedPrepare, Status, Probe, Cancel, Decide, Apply, Abort, Forget],
        &[Prepare, DeclinedPrepare, Status, Probe, Apply, Abort, Forget],
        &[Status, Apply, Abort],
    ];
    for (range, requests) in requests.into_iter().enumerate() {
        for fate in [Fate::Answered, Fate::ReplyLost, Fate::HeadDies] {
            events.extend(requests.iter().map(|request| Event::Arrives(range, *request, fate)));
        }
    }
    events
}

impl State {
    fn share_shard(&self, one: usize, other: usize) -> bool {
        one == other || !self.is_split && one != PRIMARY && other != PRIMARY
    }

    /// Replicates a write to the shard of `range`, whose ranges then are as in `written`.
    fn write(&mut self, range: usize, written: [Stored; RANGES]) {
        for (other, stored) in written.into_iter().enumerate() {
            if self.share_shard(range, other) {
                self.ranges[other] = stored;
            }
        }
        self.stray_copy = self.stray_copy.filter(|(stray, _)| !self.share_shard(range, usize::from(*stray)));
    }

    fn change_head(&mut self, range: usize) {
        if self.share_shard(range, CONTENDED) && self.rival != Rival::Committed {
            self.rival = Rival::Waiting;
        }
    }

    /// Has all intents applied or dropped.
    fn end(&mut self, has_committed: bool) {
        *(if has_committed { &mut self.sent.apply } else { &mut self.sent.abort }) = [true; RANGES];
    }

    fn tell_client(&mut self, has_committed: bool) {
        self.coordinator = if has_committed { Coordinator::Committed } else { Coordinator::Aborted };
        self.end(has_committed);
    }

    fn is_coordinator_waiting(&self) -> bool {
        matches!(self.coordinator, Coordinator::Preparing(_) | Coordinator::InDoubt)
    }
}

impl Model {
    fn has(self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn search(self) -> Result<usize, (Violation, Vec<Event>)> {
        search(&events(), |state, event| self.after(state, event), |state| self.check(state))
    }

    fn after(self, mut state: State, event: Event) -> Option<State> {
        match event {
            Event::Arrives(range, request, fate) => self.arrive(&mut state, range, request, fate)?,
            Event::TimesOut => {
                require(matches!(state.coordinator, Coordinator::Preparing(_)))?;
                if self.has(Guard::T8DoubtIsNoAbort) {
                    state.coordinator = Coordinator::InDoubt;
                    state.sent.cancel = true;
                } else {
                    state.tell_client(false);
                }
            }
            Event::CoordinatorDies => {
                require(state.is_coordinator_waiting())?;
                state.coordinator = Coordinator::Gone;
            }
            Event::DecisionIsOverdue => {
                require(state.ranges.iter().any(|range| range.has_decision))?;
                state.end(true);
            }
            Event::StrayCopyReturns => {
                let (range, copy) = state.stray_copy?;
                state.change_head(range.into());
                state.write(range.into(), copy);
            }
            Event::Splits => {
                state.write(CONTENDED, state.ranges);
                state.is_split = true;
            }
            Event::RivalLocks => {
                let Stored { value, intent, .. } = state.ranges[CONTENDED];
                require(state.rival == Rival::Waiting && intent.is_none())?;
                state.rival = Rival::Locked(value | RIVAL);
            }
            Event::RivalCommits => {
                let Rival::Locked(value) = state.rival else { return None };
                let mut written = state.ranges;
                written[CONTENDED].value = value;
                state.write(CONTENDED, written);
                state.rival = Rival::Committed;
            }
        }
        Some(state)
    }

    fn arrive(self, state: &mut State, range: usize, request: Request, fate: Fate) -> Option<()> {
        require(self.is_sent(state, range, request))?;
        let target = if request == Request::Status { PARENTS[range] } else { range };
        let mut written = state.ranges;
        let verdict = match request {
            Request::Prepare | Request::DeclinedPrepare => {
                state.has_prepare_arrived[range] = true;
                self.prepare(state, range, request == Request::Prepare, &mut written)?
            }
            Request::Status | Request::Probe | Request::Cancel => self.inquire(request, &mut written[target]),
            Request::Decide | Request::Apply => self.apply(range, &mut written[range]),
            Request::Abort => {
                written[range].intent = None;
                Verdict::Aborted
            }
            Request::Forget => self.forget(state, range, &mut written[range]),
        };
        let is_fence =
            verdict == Verdict::Aborted && matches!(request, Request::Status | Request::Probe | Request::Cancel);
        let is_write = written != state.ranges || is_fence;
        if fate == Fate::HeadDies {
            require(is_write && !std::mem::replace(&mut state.has_head_died, true))?;
            state.stray_copy = Some((target as u8, written));
            state.change_head(target);
        } else if is_write {
            state.write(target, written);
        }
        if fate == Fate::Answered {
            self.on_verdict(state, range, request, verdict);
        }
        Some(())
    }

    fn is_sent(self, state: &State, range: usize, request: Request) -> bool {
        let Sent { apply, abort, cancel, probes, found } = state.sent;
        match request {
            Request::Prepare | Request::DeclinedPrepare => {
                !state.has_prepare_arrived[range] || !self.has(Guard::G25PrepareIsSentOnce)
            }
            // The question may arrive long after the intent has ended.
            Request::Status => state.has_prepare_arrived[range.min(1)] && self.has(Guard::T11HeadAsksParent),
            Request::Probe => probes,
            Request::Cancel => cancel,
            Request::Decide => found == [true; 2] || probes && !self.has(Guard::T19CommitNeedsAllIntents),
            Request::Apply => apply[range],
            Request::Abort => abort[range],
            Request::Forget => true,
        }
    }

    fn prepare(self, state: &State, part: usize, accepts: bool, written: &mut [Stored; RANGES]) -> Option<Verdict> {
        if !accepts {
            return Some(Verdict::Aborted);
        }
        let ranges = PARTS[part];
        let is_locked = ranges.contains(&CONTENDED) && matches!(state.rival, Rival::Locked(_));
        require(!is_locked || !self.has(Guard::T18PrepareYieldsToLock))?;
        require(!written[part].has_fence && ranges.iter().all(|range| state.share_shard(part, *range)))?;
        ranges.iter().for_each(|range| written[*range].intent = Some(written[*range].value | WRITER));
        Some(Verdict::Prepared)
    }

    fn inquire(self, request: Request, range: &mut Stored) -> Verdict {
        if range.has_decision {
            return Verdict::Committed;
        }
        if range.intent.is_some() && request != Request::Cancel {
            return Verdict::Prepared;
        }
        range.intent = None;
        range.has_fence = self.has(Guard::T9AbortFences);
        Verdict::Aborted
    }

    fn apply(self, number: usize, range: &mut Stored) -> Verdict {
        let Some(value) = range.intent.take() else {
            return if range.has_decision { Verdict::Committed } else { Verdict::Aborted };
        };
        range.value = value;
        range.has_decision = number == PRIMARY || number < PARTS.len() && self.has(Guard::T20AnchorKeepsDecision);
        Verdict::Committed
    }

    /// The model has no clock, so it requires what the real timeouts ensure (guard T14).
    fn forget(self, state: &State, number: usize, range: &mut Stored) -> Verdict {
        let has_intents = state.ranges.iter().any(|range| range.intent.is_some());
        range.has_decision &= has_intents && self.has(Guard::T14DecisionOutlivesIntents)
            || state.is_coordinator_waiting() && self.has(Guard::T14DecisionOutlivesDoubt);
        range.has_fence &= !state.has_prepare_arrived[number] && self.has(Guard::T14FenceOutlivesPrepare);
        Verdict::Committed
    }

    /// What the sender of a request does with the reply.
    fn on_verdict(self, state: &mut State, range: usize, request: Request, verdict: Verdict) {
        let has_committed = verdict == Verdict::Committed;
        match (request, verdict) {
            (Request::Prepare | Request::DeclinedPrepare, _) => {
                let Coordinator::Preparing(mut prepared) = state.coordinator else { return };
                prepared[range] = true;
                state.coordinator = Coordinator::Preparing(prepared);
                if verdict == Verdict::Aborted || prepared == [true; 2] || !self.has(Guard::T7CommitAwaitsPrepares) {
                    state.tell_client(verdict == Verdict::Prepared);
                }
            }
            (Request::Status, Verdict::Committed) => state.sent.apply[range] = true,
            (Request::Status, Verdict::Aborted) => state.sent.abort[range] = true,
            (Request::Status, Verdict::Prepared) if range == PRIMARY => {
                state.sent.probes = true;
                state.sent.cancel |= !self.has(Guard::T19AbortNeedsMissingIntent);
            }
            (Request::Probe, Verdict::Aborted) => state.sent.cancel = true,
            (Request::Probe, _) => {
                state.sent.found[range] = true;
                if state.sent.found == [true; 2] && !self.has(Guard::T19PrimaryDecides) {
                    state.end(true);
                }
            }
            (Request::Cancel, _) if state.coordinator == Coordinator::InDoubt => state.tell_client(has_committed),
            (Request::Cancel | Request::Decide, _) => state.end(has_committed),
            (Request::Status | Request::Apply | Request::Abort | Request::Forget, _) => {}
        }
    }

    fn check(self, state: &State) -> Result<(), Violation> {
        let is_applied = |range: &Stored| range.value & WRITER != 0;
        let is_visible = state.ranges.iter().any(is_applied);
        let is_whole = state.ranges.iter().all(|range| is_applied(range) || range.intent.is_some());
        match () {
            () if state.rival == Rival::Committed && state.ranges[CONTENDED].value & RIVAL == 0 => {
                Err("a write is lost")
            }
            () if state.coordinator == Coordinator::Committed && !is_whole => Err("a write is lost"),
            () if is_visible && !is_whole => Err("the transaction is torn"),
            () if state.coordinator == Coordinator::Aborted && is_visible => {
                Err("an aborted transaction has committed")
            }
            () if !self.recovers(*state) => Err("a record stays for ever"),
            () => Ok(()),
        }
    }

    /// Whether the heads alone remove all records, although every request that is on its way is lost.
    fn recovers(self, mut state: State) -> bool {
        use Request::{Abort, Apply, Cancel, Decide, Forget, Probe, Status};
        state.coordinator = Coordinator::Gone;
        state.sent = Sent::default();
        state.has_prepare_arrived = [true; 2];
        let mut requests = vec![(PRIMARY, Status), (PRIMARY, Probe), (1, Probe), (PRIMARY, Cancel), (PRIMARY, Decide)];
        requests.extend((0..RANGES).flat_map(|range| [(range, Status), (range, Apply), (range, Abort)]));
        requests.extend([(PRIMARY, Forget), (1, Forget)]);
        for (range, request) in requests {
            state = self.after(state, Event::Arrives(range, request, Fate::Answered)).unwrap_or(state);
        }
        state.ranges.iter().all(|range| range.intent.is_none() && !range.has_decision && !range.has_fence)
    }
}

#[test]
fn with_all_guards_a_commit_in_one_round_is_atomic_durable_and_never_stuck() {
    let states = Model { without: None }.search().unwrap_or_else(|found| panic!("{found:?}"));
    eprintln!("{states} states");
}

#[test]
fn without_any_one_guard_a_commit_in_one_round_breaks_a_rule() {
    for guard in [
        Guard::T7CommitAwaitsPrepares,
        Guard::T8DoubtIsNoAbort,
        Guard::T9AbortFences,
        Guard::T11HeadAsksParent,
        Guard::T14DecisionOutlivesIntents,
        Guard::T14DecisionOutlivesDoubt,
        Guard::T14FenceOutlivesPrepare,
        Guard::T18PrepareYieldsToLock,
        Guard::T19AbortNeedsMissingIntent,
        Guard::T19CommitNeedsAllIntents,
        Guard::T19PrimaryDecides,
        Guard::T20AnchorKeepsDecision,
        Guard::G25PrepareIsSentOnce,
    ] {
        let (violation, run) = Model { without: Some(guard) }.search().expect_err(&format!("{guard:?}"));
        eprintln!("without {guard:?}, {violation}: {run:?}");
        assert_eq!(violation.contains("for ever"), guard == Guard::T11HeadAsksParent, "{guard:?}: {violation}");
    }
}
