//! Measures the memory that a command holds, and fails the command before it outgrows its node.
//!
//! The allocator counts the bytes that each thread allocates and frees. What a command *holds* is the growth of their difference
//! since it began. Beyond a small free share, the meter takes that from the node's [`Budget`], until the command ends.
//!
//! Nothing unwinds a handler. Instead, the functions through which it reads, stages and replies ask [`is_exceeded`]. From the first
//! yes on, they leave out their work: long iterations end, and changes and replies are dropped. The handler then ends soon, with a
//! wrong result. So the caller of [`run`] must roll it back.
//!
//! - Only work inside [`run`] or [`Task::resume`] is ever cut short. Replicas, archives and copies of ranges are outside.
//! - Whatever changes a keyspace in the middle of a command runs [`uninterrupted`].
//! - Once a command has exceeded the budget, every later check fails too.
//! - A thread that is not [attached](attach) has no limit, so the simulator stays deterministic.

mod budget;

use std::cell::{Cell, OnceCell};
use std::sync::Arc;

pub use budget::{Budget, OutOfMemory, Reservation};
use tikv_jemalloc_ctl::thread::{ThreadLocal, allocatedp, deallocatedp};

/// The most that a command holds without asking the budget, which all threads share.
const MAX_FREE_BYTES: usize = 1 << 20;

/// The free share on a thread that is not attached.
const UNLIMITED: usize = usize::MAX / 4;

thread_local! {
    static METER: Meter = const { Meter::new() };
    static BUDGET: OnceCell<Arc<Budget>> = const { OnceCell::new() };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Off,
    /// The command has its free share, and nothing else.
    Small,
    /// The command has a [`Grant`].
    Large,
    Exceeded,
}

/// What a command may hold beyond its free share, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Grant {
    /// See [`allow`].
    allowed: usize,
    /// Taken from the budget.
    taken: usize,
}

struct Meter {
    /// The bytes that this thread has allocated, and those that it has freed.
    counters: Cell<Option<[ThreadLocal<u64>; 2]>>,
    free: Cell<usize>,
    /// What the command may hold without a look at its state. Negative once it has exceeded the budget.
    admitted: Cell<isize>,
    state: Cell<State>,
    /// The difference of the counters when the command began.
    base: Cell<u64>,
    grant: Cell<Grant>,
}

impl Meter {
    const fn new() -> Self {
        Self {
            counters: Cell::new(None),
            free: Cell::new(UNLIMITED),
            admitted: Cell::new(UNLIMITED as isize),
            state: Cell::new(State::Off),
            base: Cell::new(0),
            grant: Cell::new(Grant { allowed: 0, taken: 0 }),
        }
    }

    #[inline(always)]
    fn count(&self) -> u64 {
        self.counters.get().map_or(0, |[allocated, freed]| allocated.get().wrapping_sub(freed.get()))
    }

    /// Negative if the command has freed more than it has allocated.
    #[inline(always)]
    fn held(&self) -> isize {
        self.count().wrapping_sub(self.base.get()) as isize
    }

    fn set(&self, state: State, grant: Grant) {
        self.state.set(state);
        self.grant.set(grant);
        let admitted = self.free.get() + grant.allowed + grant.taken;
        self.admitted.set(if state == State::Exceeded { isize::MIN } else { admitted as isize });
    }

    /// Takes from the budget what the command lacks to hold so many bytes.
    #[inline(never)]
    fn grow_to(&self, bytes: isize) -> Result<(), OutOfMemory> {
        match self.state.get() {
            State::Off => return Ok(()),
            State::Exceeded => return Err(OutOfMemory),
            State::Small | State::Large => {}
        }
        let grant = self.grant.get();
        // Taking a little more spares most later checks the shared counter.
        let step = bytes.abs_diff(self.admitted.get()) + grant.taken / 16;
        let result = with_budget(|budget| budget.take_for_command(step)).unwrap_or(Err(OutOfMemory));
        match result {
            Ok(()) => self.set(State::Large, Grant { taken: grant.taken + step, ..grant }),
            Err(OutOfMemory) => self.set(State::Exceeded, grant),
        }
        result
    }

    #[cold]
    fn end_large(&self, state: State) -> Result<(), OutOfMemory> {
        release(self.grant.get());
        self.set(State::Off, Grant::default());
        if state == State::Exceeded { Err(OutOfMemory) } else { Ok(()) }
    }
}

fn with_budget<T>(work: impl FnOnce(&Budget) -> T) -> Option<T> {
    BUDGET.try_with(|budget| budget.get().map(|budget| work(budget))).ok().flatten()
}

fn release(grant: Grant) {
    if grant.taken > 0 {
        with_budget(|budget| budget.return_from_command(grant.taken));
    }
}

/// Holds the commands of this thread to a budget. Later calls change nothing. The process must use jemalloc.
pub fn attach(budget: &Arc<Budget>) {
    let counters = [allocatedp::read(), deallocatedp::read()].map(|it| it.expect("jemalloc is built with statistics"));
    let limit = BUDGET.with(|own| own.get_or_init(|| budget.clone()).limit());
    METER.with(|meter| {
        meter.counters.set(Some(counters));
        meter.free.set(MAX_FREE_BYTES.min(limit / 8));
        meter.set(State::Off, Grant::default());
    });
}

/// Runs one command, transaction or script.
///
/// # Errors
/// If it has exceeded the budget. Its effects must then be undone.
#[inline(always)]
pub fn run<T>(command: impl FnOnce() -> T) -> Result<T, OutOfMemory> {
    METER.with(|meter| {
        debug_assert_eq!(meter.state.get(), State::Off, "a metered command runs inside another");
        meter.base.set(meter.count());
        meter.state.set(State::Small);
    });
    let result = command();
    METER.with(|meter| match meter.state.replace(State::Off) {
        State::Small => Ok(()),
        state => meter.end_large(state),
    })?;
    Ok(result)
}

/// Checks that the command may hold so many bytes more than it does.
///
/// # Errors
/// If the command exceeds the budget.
#[inline]
pub fn reserve(bytes: usize) -> Result<(), OutOfMemory> {
    METER.with(|meter| {
        let needed = meter.held().saturating_add_unsigned(bytes);
        if needed <= meter.admitted.get() { Ok(()) } else { meter.grow_to(needed) }
    })
}

/// Checks what the command holds.
///
/// # Errors
/// If the command exceeds the budget.
#[inline]
pub fn check() -> Result<(), OutOfMemory> {
    reserve(0)
}

/// Whether the caller must leave out what it was about to do, because the command exceeds the budget.
#[inline]
pub fn is_exceeded() -> bool {
    check().is_err()
}

/// Whether an earlier check has failed. It measures nothing.
#[inline(always)]
pub fn has_failed() -> bool {
    METER.with(|meter| meter.state.get() == State::Exceeded)
}

/// Checks that the client's session can take a reply of this size. The meter cannot see the values that a reply shares with the
/// keyspace, but a peer gets copies of them.
///
/// A read has the whole limit, because a client that is disconnected for its reply loses nothing.
///
/// # Errors
/// If the reply is too large, or the command exceeds the budget.
pub fn check_reply(bytes: usize, has_written: bool) -> Result<(), OutOfMemory> {
    METER.with(|meter| {
        let room = || with_budget(if has_written { Budget::reply_room } else { Budget::limit }).unwrap_or(usize::MAX);
        if bytes > meter.free.get() && meter.state.get() != State::Off && bytes > room() {
            meter.set(State::Exceeded, meter.grant.get());
        }
    });
    check()
}

/// Lets the command hold this much outside the budget, because another limit covers it. The largest call counts.
#[inline]
pub fn allow(bytes: usize) {
    METER.with(|meter| {
        if matches!(meter.state.get(), State::Small | State::Large) {
            let grant = meter.grant.get();
            meter.set(State::Large, Grant { allowed: bytes.clamp(grant.allowed, UNLIMITED), ..grant });
        }
    });
}

/// About the most that a command could hold, if no other were running.
pub fn room() -> usize {
    with_budget(Budget::command_room).unwrap_or(usize::MAX)
}

/// Runs work that must not be cut short. What it allocates still counts.
#[inline(always)]
pub fn uninterrupted<T>(work: impl FnOnce() -> T) -> T {
    let state = METER.with(|meter| meter.state.replace(State::Off));
    let result = work();
    METER.with(|meter| meter.state.set(state));
    result
}

/// Runs work, and returns how many bytes it has left allocated.
pub fn measure<T>(work: impl FnOnce() -> T) -> (T, i64) {
    let before = METER.with(Meter::count);
    let result = work();
    (result, METER.with(Meter::count).wrapping_sub(before) as i64)
}

/// Counts memory that was [measured](measure) outside the command as its own. A negative amount is memory that it hands over.
pub fn adopt(bytes: i64) {
    METER.with(|meter| meter.base.update(|base| base.wrapping_sub(bytes as u64)));
}

/// The meter of a command that runs in several slices on one thread. It keeps its part of the budget until it is dropped.
#[derive(Debug)]
pub struct Task {
    state: State,
    held: isize,
    grant: Grant,
}

impl Default for Task {
    fn default() -> Self {
        Self { state: State::Small, held: 0, grant: Grant::default() }
    }
}

impl Task {
    /// Runs the next slice. The command must [`check`] its meter before it has any effect.
    pub fn resume<T>(&mut self, slice: impl FnOnce() -> T) -> T {
        METER.with(|meter| {
            debug_assert_eq!(meter.state.get(), State::Off, "a metered command runs inside another");
            meter.base.set(meter.count().wrapping_sub(self.held as u64));
            meter.set(self.state, self.grant);
            let result = slice();
            self.state = meter.state.get();
            self.held = meter.held().max(0);
            self.grant = meter.grant.get();
            meter.set(State::Off, Grant::default());
            result
        })
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        release(self.grant);
    }
}
