//! Batches socket reads on a busy worker to save wake-ups and system calls.
//!
//! Waking a thread costs about half as much as running a command, and the client that wakes it pays the same again. So
//! with many active clients, an idle thread sleeps briefly and then reads everything that has arrived, like interrupt
//! coalescing in a network card. It does not sleep with few clients, nor after a long turn (the work between two polls for I/O),
//! during which enough input has already arrived.

use std::cell::Cell;
use std::thread;
use std::time::Duration;

use keyval_os::clock;
use keyval_types::Instant;
use tokio::runtime::{Builder, Runtime};

/// Active clients are counted per window of this length.
const WINDOW: Duration = Duration::from_millis(1);

/// A thread with this many active clients per `WINDOW` sleeps briefly before reading, because at least two will send meanwhile.
const MANY_CLIENTS: u32 = 24;

/// With this many active clients per `WINDOW`, one wake-up of the thread usually serves more than one of them.
const SEVERAL_CLIENTS: u32 = 6;

/// How long a busy thread sleeps to let input accumulate. The kernel adds its timer slack, which is 50 us by default.
const BATCHING_SLEEP: Duration = Duration::from_micros(20);

/// A thread that has worked this long since it woke skips the sleep, because more input has arrived than a sleep would collect.
const LONG_TURN: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
struct ThreadActivity {
    window_start: Cell<Instant>,
    /// The sequence number of the current `WINDOW`, the period in which active clients are counted.
    window: Cell<u32>,
    active_clients: Cell<u32>,
    /// Whether at least `MANY_CLIENTS` were active in the previous counting window.
    many: Cell<bool>,
    /// Whether at least `SEVERAL_CLIENTS` were active in the previous counting window.
    several: Cell<bool>,
    suspended_until: Cell<Instant>,
    /// When the thread last woke up. Updated only while there are many active clients.
    turn_start: Cell<Instant>,
}

thread_local! {
    static ACTIVITY: ThreadActivity = ThreadActivity::default();
}

/// The last counting window in which one client was active, so that it is counted only once per window.
#[derive(Debug, Default)]
pub struct ClientActivity(u32);

impl ClientActivity {
    /// Counts this client as active on the current thread.
    pub fn record(&mut self) {
        ACTIVITY.with(|activity| activity.record(self));
    }
}

/// Whether this thread has so many active clients that it sleeps briefly before reading, to batch their input.
pub fn has_many_clients() -> bool {
    ACTIVITY.with(|activity| activity.many.get())
}

/// Whether this thread has enough active clients that it pays to defer work and do it once for all of them.
pub fn has_several_clients() -> bool {
    ACTIVITY.with(|activity| activity.several.get())
}

/// Turns the read-batching sleep off for a moment, because many clients may be waiting for a message that is about to arrive, such
/// as an archive acknowledgement.
pub fn suspend(now: Instant) {
    ACTIVITY.with(|activity| activity.suspended_until.set(now + WINDOW * 2));
}

/// Builds the single-threaded runtime of an actor thread.
pub fn runtime() -> Runtime {
    let on_park = || {
        if ACTIVITY.with(|activity| activity.should_delay_read(clock::instant())) {
            thread::sleep(BATCHING_SLEEP); // deliberate delay: the batching delay
        }
    };
    let on_unpark = || {
        if has_many_clients() {
            ACTIVITY.with(|activity| activity.turn_start.set(clock::instant()));
        }
    };
    let built = Builder::new_current_thread().enable_all().on_thread_park(on_park).on_thread_unpark(on_unpark).build();
    built.expect("a runtime can be built at startup")
}

impl ThreadActivity {
    fn record(&self, client: &mut ClientActivity) {
        // Number the windows from 1, so that a new client, whose last window is 0, is counted.
        let window = self.window.get() + 1;
        if std::mem::replace(&mut client.0, window) != window {
            self.active_clients.update(|active_clients| active_clients + 1);
        }
    }

    /// Whether the thread, which has run out of work, should sleep briefly before polling for input.
    fn should_delay_read(&self, now: Instant) -> bool {
        self.has_many_clients(now) && now >= self.suspended_until.get() && now.since(self.turn_start.get()) < LONG_TURN
    }

    /// Whether many clients were active in the last complete counting window. Starts a new window if the current one is over.
    fn has_many_clients(&self, now: Instant) -> bool {
        let took = now.since(self.window_start.get());
        if took >= WINDOW {
            let threshold = u128::from(MANY_CLIENTS) * took.as_nanos() / WINDOW.as_nanos();
            self.several.set(self.active_clients.get() >= SEVERAL_CLIENTS);
            self.many.set(u128::from(self.active_clients.take()) >= threshold);
            self.window.update(|window| window.wrapping_add(1) % u32::MAX);
            self.window_start.set(now);
        }
        self.many.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_thread_with_many_active_clients_sleeps() {
        let (activity, mut now) = (ThreadActivity::default(), Instant(1_000_000_000));
        let mut clients: Vec<ClientActivity> = (0..100).map(|_| ClientActivity::default()).collect();
        let mut after = |senders: usize, times: usize, took: Duration| {
            activity.has_many_clients(now);
            for _ in 0..times {
                clients[..senders].iter_mut().for_each(|client| activity.record(client));
            }
            now = now + took;
            activity.has_many_clients(now)
        };
        assert!(!after(0, 0, WINDOW));
        assert!(after(MANY_CLIENTS as usize, 1, WINDOW));
        assert!(!after(MANY_CLIENTS as usize - 1, 1, WINDOW));
        assert!(!after(1, 1000, WINDOW), "one busy client counts once");
        assert!(!after(50, 1, WINDOW * 5), "50 in five windows are 10 in one");
        assert!(after(50, 1, WINDOW));
        assert!(after(0, 0, WINDOW / 2), "the window is not over yet");
        assert!(!after(0, 0, WINDOW));
    }

    #[test]
    fn a_long_turn_is_not_followed_by_a_delay() {
        let (activity, now) = (ThreadActivity::default(), Instant(1_000_000_000));
        activity.window_start.set(now);
        activity.many.set(true);
        activity.turn_start.set(now);
        assert!(activity.should_delay_read(now + LONG_TURN / 2));
        assert!(!activity.should_delay_read(now + LONG_TURN));
    }
}
