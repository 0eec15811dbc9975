//! A thread to which many clients speak hears them in turns.
//!
//! Who has nothing to do waits for the next word, is woken by it, answers, and waits again. To be woken costs about half as much as to answer
//! a command, and costs the client who does it as much. So where many speak, a thread that has nothing to do looks away for a moment,
//! and then hears all that came meanwhile, as network cards do with their interrupts. Where few speak, or one that sends much, nobody waits
//! for that. Nor does anybody after a long turn: while it lasted, enough has come for the next.

use std::cell::Cell;
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::io::clock;
use crate::types::Instant;

/// In such a span those are counted who speak.
const SPAN: Duration = Duration::from_millis(1);

/// So many speak in a span that two or more of them do while a thread looks away.
const MANY: u32 = 24;

/// So many speak in a span that one who speaks is seldom the only one in that turn.
const SEVERAL: u32 = 6;

/// How long a thread looks away. The system adds its timer slack, 50 us where nobody has changed that.
const MOMENT: Duration = Duration::from_micros(20);

/// In a turn of this length more comes than while a thread looks away.
const LONG: Duration = Duration::from_micros(100);

/// Those who speak to one thread.
#[derive(Debug, Default)]
struct Turns {
    /// When this span began.
    begun: Cell<Instant>,
    /// Its number.
    span: Cell<u32>,
    /// How many have spoken in it.
    spoke: Cell<u32>,
    /// Whether they were many in the one before.
    many: Cell<bool>,
    /// Or several, at least.
    several: Cell<bool>,
    /// Until then the thread does not look away.
    attentive: Cell<Instant>,
    /// When this turn began, where many speak.
    woken: Cell<Instant>,
}

thread_local! {
    static TURNS: Turns = Turns::default();
}

/// When somebody spoke last, in spans of the thread. Belongs to one client.
#[derive(Debug, Default)]
pub struct ClientActivity(u32);

impl ClientActivity {
    /// A client speaks to this thread.
    pub fn record(&mut self) {
        TURNS.with(|turns| turns.hear(self));
    }
}

/// Whether many speak to this thread these days.
pub fn has_many_clients() -> bool {
    TURNS.with(|turns| turns.many.get())
}

/// Whether several do: then it is worth while to do for all of a turn together what each would do alone.
pub fn has_several_clients() -> bool {
    TURNS.with(|turns| turns.several.get())
}

/// This thread expects a word for which many clients may wait, as that of its archive: it does not look away for a while.
pub fn suspend(now: Instant) {
    TURNS.with(|turns| turns.attentive.set(now + SPAN * 2));
}

/// What a worker's actors run on.
pub fn runtime() -> Runtime {
    let look_away = || {
        if TURNS.with(|turns| turns.looks_away(clock::now().instant)) {
            thread::sleep(MOMENT); // not a guess: whoever speaks now is heard after it
        }
    };
    let woken = || {
        if has_many_clients() {
            TURNS.with(|turns| turns.woken.set(clock::now().instant));
        }
    };
    let built = Builder::new_current_thread().enable_all().on_thread_park(look_away).on_thread_unpark(woken).build();
    built.expect("a runtime can be had when the process starts")
}

impl Turns {
    fn hear(&self, who: &mut ClientActivity) {
        // The first span has the number 1: nobody has spoken in it yet.
        let span = self.span.get() + 1;
        if std::mem::replace(&mut who.0, span) != span {
            self.spoke.update(|spoke| spoke + 1);
        }
    }

    /// Whether a thread does that has ended a turn now. It has not yet looked whether more has come.
    fn looks_away(&self, now: Instant) -> bool {
        self.has_many_clients(now) && now >= self.attentive.get() && now.since(self.woken.get()) < LONG
    }

    /// Whether many speak these days.
    fn has_many_clients(&self, now: Instant) -> bool {
        let took = now.since(self.begun.get());
        if took >= SPAN {
            let most = u128::from(MANY) * took.as_nanos() / SPAN.as_nanos();
            self.several.set(self.spoke.get() >= SEVERAL);
            self.many.set(u128::from(self.spoke.take()) >= most);
            self.span.update(|span| span.wrapping_add(1) % u32::MAX);
            self.begun.set(now);
        }
        self.many.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_spoken_to_by_many_looks_away() {
        let (turns, mut now) = (Turns::default(), Instant(1_000_000_000));
        let mut clients: Vec<ClientActivity> = (0..100).map(|_| ClientActivity::default()).collect();
        let mut after = |speakers: usize, times: usize, took: Duration| {
            turns.has_many_clients(now);
            for _ in 0..times {
                clients[..speakers].iter_mut().for_each(|client| turns.hear(client));
            }
            now = now + took;
            turns.has_many_clients(now)
        };
        assert!(!after(0, 0, SPAN));
        assert!(after(MANY as usize, 1, SPAN));
        assert!(!after(MANY as usize - 1, 1, SPAN));
        assert!(!after(1, 1000, SPAN), "one that sends much waits for its answers");
        assert!(!after(50, 1, SPAN * 5), "50 in five spans are 10 in one");
        assert!(after(50, 1, SPAN));
        assert!(after(0, 0, SPAN / 2), "that is not over yet");
        assert!(!after(0, 0, SPAN));
    }

    #[test]
    fn after_a_long_turn_nobody_waits() {
        let (turns, now) = (Turns::default(), Instant(1_000_000_000));
        turns.begun.set(now);
        turns.many.set(true);
        turns.woken.set(now);
        assert!(turns.looks_away(now + LONG / 2));
        assert!(!turns.looks_away(now + LONG));
    }
}
