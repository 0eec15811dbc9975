//! The clients that load a mesh during a run and record every operation.
//!
//! Each register has one writer, whose values increase. Readers cycle through the registers, and two clients increment each counter.
//! All are cluster-aware: they follow `MOVED` and refresh the slot map after an error or a timeout.
//!
//! All keys share one prefix, have a TTL, and are deleted at the end.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use super::client::{Event, KeyClient};
use super::history::{History, Key};
use keyval_client::SlotMap;
use keyval_sim::clock::Time;

/// The pause before retrying an operation that must eventually succeed.
const PAUSE: Duration = Duration::from_millis(5);

/// The time limit for each final phase: the writers' last acknowledged write, the reads of all keys, and their deletion.
pub(crate) const LAST: Duration = Duration::from_secs(20);

/// How many clients increment each counter.
pub const COUNTING: usize = 2;

/// The size and rate of a workload.
#[derive(Clone, Debug)]
pub struct Load {
    /// The prefix of all key names.
    pub prefix: String,
    /// How many registers there are, each with a writer.
    pub registers: usize,
    /// How many readers there are. Each cycles through its share of the registers.
    pub readers: usize,
    /// How many counters there are.
    pub counters: usize,
    /// The pause between two operations of one client.
    pub pace: Duration,
    /// The TTL of every key, in case it is not deleted.
    pub ttl: Duration,
}

impl Load {
    /// The total number of clients.
    pub fn clients(&self) -> usize {
        self.registers + self.readers + COUNTING * self.counters
    }
}

/// Tracks when each register was last written, and the longest gap between two acknowledged writes to one register.
#[derive(Debug, Default)]
struct Pulse {
    written: Vec<Time>,
    longest: Option<(usize, Time, Time)>,
}

impl Pulse {
    fn beat(&mut self, key: usize, at: Time) {
        let from = std::mem::replace(&mut self.written[key], at);
        let is_longer = |(_, before, after): (usize, Time, Time)| at.since(from) > after.since(before);
        // Before the first write there is no gap.
        if from > Time(0) && self.longest.is_none_or(is_longer) {
            self.longest = Some((key, from, at));
        }
    }
}

/// The running clients. If this is dropped without a call to `lift`, they stop and leave their keys in the mesh.
pub struct Workload {
    keys: Vec<Key>,
    ttl_ms: String,
    began: Instant,
    wall: SystemTime,
    route: Arc<SlotMap>,
    /// Set to stop the clients. Writers keep trying for a last acknowledged write until this deadline.
    over: Arc<OnceLock<Instant>>,
    pulse: Arc<Mutex<Pulse>>,
    clients: Vec<JoinHandle<Vec<Event>>>,
}

impl Workload {
    /// Starts the clients. They keep retrying if the mesh is not ready yet.
    pub fn lay(route: SlotMap, load: &Load) -> Self {
        let (began, wall) = (Instant::now(), SystemTime::now());
        let named = |sort: &str, number: usize| format!("{}:{sort}{number}", load.prefix);
        let registers = (0..load.registers).map(|number| Key { name: named("r", number), counts: false });
        let counters = (0..load.counters).map(|number| Key { name: named("c", number), counts: true });
        let pulse = Pulse { written: vec![Time(0); load.registers], longest: None };
        let mut workload = Self {
            keys: registers.chain(counters).collect(),
            ttl_ms: load.ttl.as_millis().to_string(),
            began,
            wall,
            route: Arc::new(route),
            over: Arc::default(),
            pulse: Arc::new(Mutex::new(pulse)),
            clients: Vec::new(),
        };
        (0..load.registers).for_each(|key| workload.start_writer(key, load.pace));
        let share = |reader: usize| (reader..load.registers).step_by(load.readers).collect();
        (0..load.readers).for_each(|reader| workload.start_reader(share(reader), load.pace));
        let counters = load.registers..workload.keys.len();
        counters.flat_map(|key| [key; COUNTING]).for_each(|key| workload.start_counting(key, load.pace));
        workload
    }

    fn hand(&self, client: usize, key: usize) -> KeyClient {
        KeyClient::new(client as u32, key, &self.keys[key].name, self.began, &self.route)
    }

    fn start_writer(&mut self, key: usize, pace: Duration) {
        let mut hand = self.hand(self.clients.len(), key);
        let (over, pulse, ttl_ms) = (Arc::clone(&self.over), Arc::clone(&self.pulse), self.ttl_ms.clone());
        let patience = self.route.manners.patience;
        self.clients.push(thread::spawn(move || {
            // A writer stops only after an acknowledged write, so that every gap has an end. The deadline covers a mesh that never
            // recovers.
            for value in 1.. {
                let asked = hand.now();
                let done = hand.write(value, &ttl_ms);
                if done {
                    lock(&pulse).beat(key, hand.now());
                }
                if over.get().is_some_and(|last| done || Instant::now() >= *last) {
                    break;
                }
                // After a timeout, retry without a further pause.
                if hand.now().since(asked) < patience {
                    thread::sleep(pace); // not a guess: the pace itself
                }
            }
            hand.history
        }));
    }

    fn start_reader(&mut self, keys: Vec<usize>, pace: Duration) {
        let client = self.clients.len();
        let mut hands: Vec<KeyClient> = keys.into_iter().map(|key| self.hand(client, key)).collect();
        let over = Arc::clone(&self.over);
        self.clients.push(thread::spawn(move || {
            while over.get().is_none() && !hands.is_empty() {
                for hand in &mut hands {
                    hand.read();
                    thread::sleep(pace); // not a guess: the pace itself
                }
            }
            hands.into_iter().flat_map(|hand| hand.history).collect()
        }));
    }

    fn start_counting(&mut self, key: usize, pace: Duration) {
        let mut hand = self.hand(self.clients.len(), key);
        let (over, ttl_ms) = (Arc::clone(&self.over), self.ttl_ms.clone());
        self.clients.push(thread::spawn(move || {
            while over.get().is_none() && !hand.begin_counter(&ttl_ms) {
                thread::sleep(PAUSE.max(pace)); // not a guess: the pace itself
            }
            while over.get().is_none() {
                hand.count();
                thread::sleep(pace); // not a guess: the pace itself
            }
            hand.history
        }));
    }

    /// The registers that have had no write acknowledged after `at`.
    pub fn unwritten_after(&self, at: Time) -> Vec<&str> {
        let pulse = lock(&self.pulse);
        let late = pulse.written.iter().enumerate().filter(|(_, written)| **written <= at);
        late.map(|(key, _)| self.keys[key].name.as_str()).collect()
    }

    /// The longest gap between acknowledged writes that has ended since the last call, and its key.
    pub fn longest_since(&self) -> Option<(Duration, &str)> {
        let (key, from, to) = lock(&self.pulse).longest.take()?;
        Some((to.since(from), &self.keys[key].name))
    }

    /// The time since the workload started.
    pub fn now(&self) -> Time {
        Time(self.began.elapsed().as_nanos() as u64)
    }

    /// The name of a key.
    pub fn key(&self, key: usize) -> &str {
        &self.keys[key].name
    }

    /// Stops the clients, reads every key a last time, deletes all keys, and returns the history.
    pub fn lift(mut self) -> History {
        self.over.get_or_init(|| Instant::now() + LAST);
        let mut history = History::new(self.keys.clone(), self.wall);
        let last = self.clients.len();
        for client in std::mem::take(&mut self.clients) {
            history.enter(client.join().expect("a client does not panic"));
        }
        let mut hands: Vec<KeyClient> = (0..self.keys.len()).map(|key| self.hand(last, key)).collect();
        let deadline = Instant::now() + LAST;
        for (hand, key) in hands.iter_mut().zip(&self.keys) {
            try_until(deadline, || if key.counts { hand.stand() } else { hand.read() });
        }
        let deadline = Instant::now() + LAST;
        for (hand, key) in hands.iter_mut().zip(&self.keys) {
            if !try_until(deadline, || hand.delete()) {
                history.left.push(key.name.clone());
            }
        }
        hands.into_iter().for_each(|hand| history.enter(hand.history));
        history
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.over.get_or_init(Instant::now);
    }
}

/// Retries `act` until it succeeds or the deadline passes, and returns whether it succeeded. It runs at least once.
pub(crate) fn try_until(deadline: Instant, mut act: impl FnMut() -> bool) -> bool {
    loop {
        if act() {
            return true;
        }
        if Instant::now() > deadline {
            return false;
        }
        thread::sleep(PAUSE); // between looks
    }
}

fn lock(pulse: &Mutex<Pulse>) -> MutexGuard<'_, Pulse> {
    pulse.lock().unwrap_or_else(PoisonError::into_inner)
}
