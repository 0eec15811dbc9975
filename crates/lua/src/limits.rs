//! The limits of one run, and the meter that enforces them.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mlua::Function;

/// The clock and the kill flag are checked after this many steps. One instruction may copy megabytes, so the number is small.
pub(crate) const STEPS_PER_CHECK: u32 = 200;

/// Processing this many bytes counts as one step.
const BYTES_PER_STEP: usize = 16;

/// Reads a monotonic clock.
pub type Clock = fn() -> Duration;

/// What one run may use.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Lua instructions, and the equivalent work of library functions.
    pub steps: u64,
    /// Bytes that the Lua heap may grow by. It also bounds each buffer outside that heap, and the reply.
    pub memory: usize,
    /// The nesting of JSON and MessagePack values, and of `gsub` callbacks. Each level takes up to 12 KiB of the thread's stack.
    pub depth: usize,
    /// A clock, and its reading at which the run stops. Without one, a run is deterministic.
    pub deadline: Option<(Clock, Duration)>,
    /// The run stops when another thread sets this flag.
    pub kill: Option<Arc<AtomicBool>>,
    /// Divides the run into slices. `steps` and `deadline` then count from the start of each.
    pub slice: Option<Slice>,
}

/// The part of a run between two moments at which its host has control.
#[derive(Clone, Copy, Debug)]
pub struct Slice {
    /// The run calls [`Host::pause`](crate::Host::pause) after this many steps without a command, also inside a library function.
    pub steps: u64,
    /// The run stops if a slice takes longer.
    pub time: Duration,
}

/// Why a run was ended from outside the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// It used up its steps or passed its deadline.
    Time,
    /// It needed more memory than it may use.
    Memory,
    /// It overflowed Lua's call stack.
    Recursion,
    /// It nested values or callbacks too deeply.
    Depth,
    /// The kill flag was set.
    Killed,
    /// The host cannot run one of its commands, and knows why.
    Host,
}

/// Counts the work of the current run. Once the run is stopped, every further charge fails.
#[derive(Debug)]
pub(crate) struct Meter {
    limits: RefCell<Limits>,
    steps: Cell<u64>,
    next_check: Cell<u64>,
    /// The number of Rust functions that have called back into Lua, and the size of their buffers.
    callers: Cell<usize>,
    held: Cell<usize>,
    stop: Cell<Option<Stop>>,
    /// Gives control to the host when it is called without arguments. A library that is being loaded has no host.
    pub pause: RefCell<Option<Function>>,
}

impl Meter {
    pub fn new() -> Self {
        let limits = Limits { steps: u64::MAX, memory: usize::MAX, depth: 0, deadline: None, kill: None, slice: None };
        Self {
            limits: RefCell::new(limits),
            steps: Cell::new(0),
            next_check: Cell::new(0),
            callers: Cell::new(0),
            held: Cell::new(0),
            stop: Cell::new(None),
            pause: RefCell::new(None),
        }
    }

    pub fn start(&self, limits: &Limits) {
        self.limits.borrow_mut().clone_from(limits);
        self.steps.set(0);
        self.next_check.set(STEPS_PER_CHECK.into());
        self.stop.set(None);
        self.begin_slice();
    }

    /// Restarts the steps and the time of a run that has slices.
    pub fn begin_slice(&self) {
        let mut limits = self.limits.borrow_mut();
        let Some(slice) = limits.slice.filter(|_| self.stop.get().is_none()) else { return };
        limits.deadline = limits.deadline.map(|(clock, _)| (clock, clock().saturating_add(slice.time)));
        self.steps.set(0);
        self.next_check.set(STEPS_PER_CHECK.into());
    }

    fn has_ended_slice(&self) -> bool {
        self.limits.borrow().slice.is_some_and(|slice| self.steps.get() >= slice.steps)
    }

    pub fn stopped(&self) -> Option<Stop> {
        self.stop.get()
    }

    /// Stops the run, and returns the error that ends the script. The first reason is kept.
    pub fn stop(&self, reason: Stop) -> mlua::Error {
        self.stop.set(self.stop.get().or(Some(reason)));
        self.next_check.set(0);
        mlua::Error::runtime("the script was stopped")
    }

    #[inline]
    pub fn charge(&self, steps: usize) -> mlua::Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps as u64));
        if self.steps.get() < self.next_check.get() { Ok(()) } else { self.check() }
    }

    #[inline]
    pub fn charge_bytes(&self, bytes: usize) -> mlua::Result<()> {
        self.charge(1 + bytes / BYTES_PER_STEP)
    }

    /// Fails if a buffer of this size is too large.
    pub fn allow_bytes(&self, bytes: usize) -> mlua::Result<()> {
        if bytes.saturating_add(self.held.get()) <= self.limits.borrow().memory {
            Ok(())
        } else {
            Err(self.stop(Stop::Memory))
        }
    }

    /// Runs Lua code from a Rust function that keeps a buffer of this size.
    pub fn call_back<T>(&self, bytes: usize, run: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
        let (callers, held) = (self.callers.get(), self.held.get());
        self.allow_depth(callers + 1)?;
        self.callers.set(callers + 1);
        self.held.set(held + bytes);
        let result = run();
        self.callers.set(callers);
        self.held.set(held);
        result
    }

    /// Fails if a value at this depth is nested too deeply.
    pub fn allow_depth(&self, depth: usize) -> mlua::Result<()> {
        if depth <= self.limits.borrow().depth { Ok(()) } else { Err(self.stop(Stop::Depth)) }
    }

    /// Appends to a buffer outside the Lua heap.
    pub fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> mlua::Result<()> {
        self.allow_bytes(buffer.len() + bytes.len())?;
        buffer.extend_from_slice(bytes);
        self.charge_bytes(bytes.len())
    }

    /// The time for `os.clock`. Without a clock, a step counts as ten nanoseconds.
    pub fn seconds(&self) -> f64 {
        self.limits.borrow().deadline.map_or(self.steps.get() as f64 / 1e8, |(clock, _)| clock().as_secs_f64())
    }

    fn check(&self) -> mlua::Result<()> {
        self.check_limits()?;
        let pause = self.has_ended_slice().then(|| self.pause.borrow().clone()).flatten();
        pause.map_or(Ok(()), |pause| pause.call(()))
    }

    fn check_limits(&self) -> mlua::Result<()> {
        let limits = self.limits.borrow();
        let is_killed = limits.kill.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed));
        let is_late = self.steps.get() > limits.steps || limits.deadline.is_some_and(|(clock, end)| clock() >= end);
        if let Some(reason) = self.stop.get().or(is_killed.then_some(Stop::Killed)).or(is_late.then_some(Stop::Time)) {
            return Err(self.stop(reason));
        }
        self.next_check.set(self.steps.get().saturating_add(STEPS_PER_CHECK.into()));
        Ok(())
    }
}
