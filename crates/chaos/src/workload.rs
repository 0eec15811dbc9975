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
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The time limit for each final phase: the writers' last acknowledged write, the reads of all keys, and their deletion.
pub(crate) const FINAL_PHASE_TIMEOUT: Duration = Duration::from_secs(20);

/// How many clients increment each counter.
pub const CLIENTS_PER_COUNTER: usize = 2;

/// The size and rate of a workload.
#[derive(Clone, Debug)]
pub struct Load {
    /// The prefix of all key names.
    pub prefix: String,
    /// How many registers (keys that get only `GET` and `SET`) there are, each with one writing client.
    pub registers: usize,
    /// How many reading clients there are. Each cycles through its share of the written keys.
    pub readers: usize,
    /// How many counter keys there are, which clients increment with `INCR`.
    pub counters: usize,
    /// The pause between two operations of one client.
    pub pace: Duration,
    /// The TTL of every key, in case it is not deleted.
    pub ttl: Duration,
}

impl Load {
    /// The total number of clients.
    pub fn clients(&self) -> usize {
        self.registers + self.readers + CLIENTS_PER_COUNTER * self.counters
    }
}

/// Tracks when each register was last written, and the longest gap between two acknowledged writes to one register.
#[derive(Debug, Default)]
struct GapTracker {
    written: Vec<Time>,
    longest: Option<(usize, Time, Time)>,
}

impl GapTracker {
    fn record_write(&mut self, key: usize, at: Time) {
        let from = std::mem::replace(&mut self.written[key], at);
        let is_longer = |(_, before, after): (usize, Time, Time)| at.since(from) > after.since(before);
        // Before the first write there is no gap.
        if from > Time(0) && self.longest.is_none_or(is_longer) {
            self.longest = Some((key, from, at));
        }
    }
}

/// The running clients. If this is dropped without a call to `finish`, they stop and leave their keys in the mesh.
pub struct Workload {
    keys: Vec<Key>,
    ttl_ms: String,
    began: Instant,
    wall: SystemTime,
    slot_map: Arc<SlotMap>,
    /// Set to stop the clients. Writers keep trying for a last acknowledged write until this deadline.
    stop_deadline: Arc<OnceLock<Instant>>,
    gaps: Arc<Mutex<GapTracker>>,
    clients: Vec<JoinHandle<Vec<Event>>>,
}

impl Workload {
    /// Starts the clients. They keep retrying if the mesh is not ready yet.
    pub fn start(slot_map: SlotMap, load: &Load) -> Self {
        let (began, wall) = (Instant::now(), SystemTime::now());
        let named = |sort: &str, number: usize| format!("{}:{sort}{number}", load.prefix);
        let registers = (0..load.registers).map(|number| Key { name: named("r", number), counts: false });
        let counters = (0..load.counters).map(|number| Key { name: named("c", number), counts: true });
        let gaps = GapTracker { written: vec![Time(0); load.registers], longest: None };
        let mut workload = Self {
            keys: registers.chain(counters).collect(),
            ttl_ms: load.ttl.as_millis().to_string(),
            began,
            wall,
            slot_map: Arc::new(slot_map),
            stop_deadline: Arc::default(),
            gaps: Arc::new(Mutex::new(gaps)),
            clients: Vec::new(),
        };
        (0..load.registers).for_each(|key| workload.start_writer(key, load.pace));
        let share = |reader: usize| (reader..load.registers).step_by(load.readers).collect();
        (0..load.readers).for_each(|reader| workload.start_reader(share(reader), load.pace));
        let counters = load.registers..workload.keys.len();
        counters.flat_map(|key| [key; CLIENTS_PER_COUNTER]).for_each(|key| workload.start_counting(key, load.pace));
        workload
    }

    fn key_client(&self, client: usize, key: usize) -> KeyClient {
        KeyClient::new(client as u32, key, &self.keys[key].name, self.began, &self.slot_map)
    }

    fn start_writer(&mut self, key: usize, pace: Duration) {
        let mut key_client = self.key_client(self.clients.len(), key);
        let (stop_deadline, gaps, ttl_ms) =
            (Arc::clone(&self.stop_deadline), Arc::clone(&self.gaps), self.ttl_ms.clone());
        let timeout = self.slot_map.manners.patience;
        self.clients.push(thread::spawn(move || {
            // A writer stops only after an acknowledged write, so that every outage has a measured end. The deadline covers a mesh that
            // never recovers.
            for value in 1.. {
                let sent_at = key_client.now();
                let done = key_client.write(value, &ttl_ms);
                if done {
                    lock(&gaps).record_write(key, key_client.now());
                }
                if stop_deadline.get().is_some_and(|last| done || Instant::now() >= *last) {
                    break;
                }
                // After a timeout, retry without a further pause.
                if key_client.now().since(sent_at) < timeout {
                    thread::sleep(pace); // deliberate delay: limits the rate
                }
            }
            key_client.history
        }));
    }

    fn start_reader(&mut self, keys: Vec<usize>, pace: Duration) {
        let client = self.clients.len();
        let mut key_clients: Vec<KeyClient> = keys.into_iter().map(|key| self.key_client(client, key)).collect();
        let stop_deadline = Arc::clone(&self.stop_deadline);
        self.clients.push(thread::spawn(move || {
            while stop_deadline.get().is_none() && !key_clients.is_empty() {
                for key_client in &mut key_clients {
                    key_client.read();
                    thread::sleep(pace); // deliberate delay: limits the rate
                }
            }
            key_clients.into_iter().flat_map(|key_client| key_client.history).collect()
        }));
    }

    fn start_counting(&mut self, key: usize, pace: Duration) {
        let mut key_client = self.key_client(self.clients.len(), key);
        let (stop_deadline, ttl_ms) = (Arc::clone(&self.stop_deadline), self.ttl_ms.clone());
        self.clients.push(thread::spawn(move || {
            while stop_deadline.get().is_none() && !key_client.create_counter(&ttl_ms) {
                thread::sleep(RETRY_INTERVAL.max(pace)); // deliberate delay: limits the rate
            }
            while stop_deadline.get().is_none() {
                key_client.increment();
                thread::sleep(pace); // deliberate delay: limits the rate
            }
            key_client.history
        }));
    }

    /// The registers that have had no write acknowledged after `at`.
    pub fn unwritten_after(&self, at: Time) -> Vec<&str> {
        let gaps = lock(&self.gaps);
        let late = gaps.written.iter().enumerate().filter(|(_, written)| **written <= at);
        late.map(|(key, _)| self.keys[key].name.as_str()).collect()
    }

    /// The longest gap between acknowledged writes that has ended since the last call, and its key.
    pub fn take_longest_gap(&self) -> Option<(Duration, &str)> {
        let (key, from, to) = lock(&self.gaps).longest.take()?;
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
    pub fn finish(mut self) -> History {
        self.stop_deadline.get_or_init(|| Instant::now() + FINAL_PHASE_TIMEOUT);
        let mut history = History::new(self.keys.clone(), self.wall);
        let last = self.clients.len();
        for client in std::mem::take(&mut self.clients) {
            history.add_events(client.join().expect("a client does not panic"));
        }
        let mut key_clients: Vec<KeyClient> = (0..self.keys.len()).map(|key| self.key_client(last, key)).collect();
        let deadline = Instant::now() + FINAL_PHASE_TIMEOUT;
        for (key_client, key) in key_clients.iter_mut().zip(&self.keys) {
            try_until(deadline, || if key.counts { key_client.read_counter() } else { key_client.read() });
        }
        let deadline = Instant::now() + FINAL_PHASE_TIMEOUT;
        for (key_client, key) in key_clients.iter_mut().zip(&self.keys) {
            if !try_until(deadline, || key_client.delete()) {
                history.left.push(key.name.clone());
            }
        }
        key_clients.into_iter().for_each(|key_client| history.add_events(key_client.history));
        history
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.stop_deadline.get_or_init(Instant::now);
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
        thread::sleep(RETRY_INTERVAL); // polling interval
    }
}

fn lock(gaps: &Mutex<GapTracker>) -> MutexGuard<'_, GapTracker> {
    gaps.lock().unwrap_or_else(PoisonError::into_inner)
}
