//! An open-loop load: a fixed rate of writes and as many reads, pipelined to the cluster ports by clients that follow `MOVED`.
//! Latency counts from the time when an operation was due, so a stalled mesh cannot hide behind clients that wait for it.
//!
//! Each key has one writer, at most one write in flight, and increasing values. So each read is checked immediately: it must be at
//! least the highest value acknowledged or read before it was sent, and at most the highest value sent before its reply arrived.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use hdrhistogram::Histogram;
use keyval_client::{ConnectOptions, SlotMap};
use keyval_messages::client::Reply;
use keyval_resp as resp;
use keyval_types::Slot;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::task::LocalSet;

use crate::support::background_threads::{BackgroundThreads, StopSignal};

/// The interval at which a client sends the operations that are due.
const TICK: Duration = Duration::from_micros(500);

/// The minimum interval between two refreshes of the slot map after `MOVED`.
const REFRESH: Duration = Duration::from_millis(250);

/// The most operations that a client has in flight while it writes or reads all of its keys.
const MAX_IN_FLIGHT: usize = 1_000;

/// A value starts with its number, in this many digits. The rest is constant padding, to leave the CPU to the mesh.
const DIGITS: usize = 20;

/// The size and rate of a load.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The number of keys.
    pub keys: u32,
    /// Writes per second. Reads have the same rate.
    pub rate: u32,
    /// The length of a value, at least 20 bytes.
    pub value_bytes: usize,
    /// The number of clients, each with its own thread.
    pub clients: usize,
    /// Connections from each client to each node. Replies on a connection are ordered, so with few connections a stalled range
    /// delays commands for many others.
    pub connections: u32,
}

/// The highest values of one key that were sent, acknowledged and read.
#[derive(Default)]
struct Key {
    asked: AtomicU64,
    acknowledged: AtomicU64,
    read: AtomicU64,
}

struct Shared {
    plan: Plan,
    keys: Vec<Key>,
    /// In microseconds. A histogram, because sorting samples would take CPU from the mesh.
    latencies: Mutex<Histogram<u64>>,
    wrong: Mutex<Vec<String>>,
    moved: AtomicUsize,
    stop_signal: StopSignal,
    pace: AtomicBool,
    filled: AtomicUsize,
}

impl Shared {
    fn note(&self, latencies: Vec<u64>) {
        let mut all = self.latencies.lock().expect("the lock is not poisoned");
        latencies.into_iter().for_each(|latency| all.saturating_record(latency));
    }
}

/// The latencies during one measurement window.
#[derive(Clone, Debug)]
pub struct Window {
    /// Operations answered.
    pub answered: u64,
    /// The median latency.
    pub p50: Duration,
    /// The 99th percentile.
    pub p99: Duration,
    /// The maximum latency.
    pub longest: Duration,
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { answered, p50, p99, longest } = self;
        write!(f, "{answered} answered, half within {p50:?}, 99 of 100 within {p99:?}, all within {longest:?}")
    }
}

/// A running load.
pub struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
    background: BackgroundThreads,
}

impl Load {
    /// Writes every key once, as fast as possible, and waits for that. The steady load starts with [`Load::begin`].
    pub fn fill(addresses: &[String], plan: Plan) -> Self {
        let (background, stop_signal) = BackgroundThreads::start();
        let shared = Arc::new(Shared {
            plan,
            keys: (0..plan.keys).map(|_| Key::default()).collect(),
            latencies: Mutex::new(Histogram::new_with_bounds(1, 600_000_000, 3).expect("bounds in order")),
            wrong: Mutex::default(),
            moved: AtomicUsize::new(0),
            stop_signal,
            pace: AtomicBool::new(false),
            filled: AtomicUsize::new(0),
        });
        let client = |number: usize| {
            let (shared, addresses) = (Arc::clone(&shared), addresses.to_vec());
            thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                LocalSet::new().block_on(&runtime, Client::new(number, shared, addresses).work());
            })
        };
        let load = Self { clients: (0..plan.clients).map(client).collect(), shared: Arc::clone(&shared), background };
        crate::mesh::until("all keys are written", Duration::from_secs(300), || {
            assert!(load.clients.iter().all(|client| !client.is_finished()), "a client panicked");
            load.shared.filled.load(Ordering::Relaxed) == plan.clients
        });
        load
    }

    /// Starts sending operations at the planned rate.
    pub fn begin(&self) {
        self.shared.pace.store(true, Ordering::Relaxed);
    }

    /// Discards the latencies recorded so far.
    pub fn forget(&self) {
        self.shared.latencies.lock().expect("the lock is not poisoned").reset();
    }

    /// The latencies since the last call.
    pub fn window(&self) -> Window {
        let all = {
            let mut counted = self.shared.latencies.lock().expect("the lock is not poisoned");
            let all = counted.clone();
            counted.reset();
            all
        };
        assert!(!all.is_empty(), "no operation completed");
        let at = |share: f64| Duration::from_micros(all.value_at_quantile(share));
        Window { answered: all.len(), p50: at(0.5), p99: at(0.99), longest: at(1.0) }
    }

    /// The operations that were refused, lost or answered incorrectly since the last call.
    pub fn take_wrong(&self) -> Vec<String> {
        std::mem::take(&mut *self.shared.wrong.lock().expect("the lock is not poisoned"))
    }

    /// The number of `MOVED` replies so far.
    pub fn moved(&self) -> usize {
        self.shared.moved.load(Ordering::Relaxed)
    }

    /// Stops the load, waits for all replies and reads every key once more. Returns the errors that were not taken yet.
    pub fn end(self) -> Vec<String> {
        drop(self.background);
        self.clients.into_iter().for_each(|client| client.join().expect("a client does not panic"));
        std::mem::take(&mut *self.shared.wrong.lock().expect("the lock is not poisoned"))
    }
}

/// One operation in flight.
struct Operation {
    key: u32,
    /// The value to write, or `None` for a read.
    value: Option<u64>,
    /// The lowest value that a read may return.
    floor: u64,
    due: Instant,
}

/// A connection to one node's cluster port.
struct Connection {
    stream: OwnedWriteHalf,
    output: BytesMut,
    in_flight: VecDeque<Operation>,
}

struct Client {
    number: usize,
    shared: Arc<Shared>,
    route: Arc<SlotMap>,
    state: Rc<RefCell<State>>,
    random: ChaCha8Rng,
    refreshed: Instant,
}

#[derive(Default)]
struct State {
    lines: BTreeMap<(String, u32), Rc<RefCell<Connection>>>,
    /// Operations to send, or resend, to the node that the slot map names.
    waiting: VecDeque<Operation>,
    busy: Vec<bool>,
    in_flight: usize,
    latencies: Vec<u64>,
    /// A `MOVED` reply has arrived, so much of the slot map may be stale.
    is_outdated: bool,
}

impl Client {
    fn new(number: usize, shared: Arc<Shared>, addresses: Vec<String>) -> Self {
        let manners = ConnectOptions { password: None, patience: Duration::from_secs(3) };
        let busy = vec![false; shared.plan.keys as usize];
        let state = Rc::new(RefCell::new(State { busy, ..State::default() }));
        let random = ChaCha8Rng::seed_from_u64(number as u64);
        Self {
            number,
            shared,
            route: Arc::new(SlotMap::new(addresses, manners)),
            state,
            random,
            refreshed: Instant::now(),
        }
    }

    async fn work(mut self) {
        self.route.refresh(0, None);
        self.each_of_its_keys(true).await;
        self.state.borrow_mut().latencies.clear();
        self.shared.filled.fetch_add(1, Ordering::Relaxed);
        while !self.shared.pace.load(Ordering::Relaxed) && !self.shared.stop_signal.is_set() {
            tokio::time::sleep(TICK).await; // polling interval
        }
        self.run_at_rate().await;
        self.each_of_its_keys(false).await;
    }

    /// Writes or reads all of this client's keys, as fast as possible.
    async fn each_of_its_keys(&mut self, writes: bool) {
        for key in (self.number as u32..self.shared.plan.keys).step_by(self.shared.plan.clients) {
            while self.state.borrow().in_flight >= MAX_IN_FLIGHT {
                self.turn().await;
            }
            self.ask(key, writes, Instant::now());
        }
        while self.state.borrow().in_flight > 0 {
            self.turn().await;
        }
    }

    async fn run_at_rate(&mut self) {
        let Plan { keys, rate, clients, .. } = self.shared.plan;
        let each = Duration::from_secs(1) * clients as u32 / (2 * rate);
        let mut due = Instant::now();
        while !self.shared.stop_signal.is_set() {
            let now = Instant::now();
            while due <= now {
                let writes = self.random.gen_ratio(1, 2);
                let key = self.random.gen_range(0..keys);
                // Each key has one writer.
                let own = key - key % clients as u32 + self.number as u32;
                self.ask(if writes && own < keys { own } else { key }, writes && own < keys, due);
                due += each;
            }
            self.turn().await;
        }
    }

    fn ask(&mut self, key: u32, writes: bool, due: Instant) {
        let known = &self.shared.keys[key as usize];
        let mut state = self.state.borrow_mut();
        let writes = writes && !state.busy[key as usize];
        state.busy[key as usize] |= writes;
        let value = writes.then(|| known.asked.fetch_add(1, Ordering::SeqCst) + 1);
        let floor = known.acknowledged.load(Ordering::SeqCst).max(known.read.load(Ordering::SeqCst));
        state.in_flight += 1;
        state.waiting.push_back(Operation { key, value, floor, due });
    }

    /// Sends the waiting operations, and yields so that replies are read.
    async fn turn(&mut self) {
        if self.state.borrow().is_outdated && self.refreshed.elapsed() >= REFRESH {
            self.state.borrow_mut().is_outdated = false;
            self.refreshed = Instant::now();
            let (route, map_version) = (Arc::clone(&self.route), self.route.address_of(0).0);
            // Refresh on another thread, so that it does not count as latency of the mesh.
            drop(tokio::task::spawn_blocking(move || route.refresh(map_version, None)));
        }
        self.dispatch().await;
        let lines: Vec<_> = self.state.borrow().lines.values().cloned().collect();
        for connection in lines {
            let mut connection = connection.borrow_mut();
            while !connection.output.is_empty() {
                let Connection { stream, output, .. } = &mut *connection;
                match stream.try_write(output) {
                    Ok(count) => drop(output.split_to(count)),
                    // The socket is full or broken. The reader handles a broken one.
                    Err(_) => break,
                }
            }
        }
        self.shared.note(std::mem::take(&mut self.state.borrow_mut().latencies));
        tokio::time::sleep(TICK).await; // polling interval
    }

    async fn dispatch(&mut self) {
        let waiting = self.state.borrow().waiting.len();
        for _ in 0..waiting {
            let Some(operation) = self.state.borrow_mut().waiting.pop_front() else { return };
            let name = format!("key:{:08}", operation.key);
            let (map_version, address) = self.route.address_of(Slot::of_key(name.as_bytes()).0);
            let connection = match &address {
                Some(address) => self.connection(address, operation.key % self.shared.plan.connections).await,
                None => None,
            };
            let Some(connection) = connection else {
                self.route.refresh(map_version, address.as_deref());
                self.state.borrow_mut().waiting.push_back(operation);
                continue;
            };
            let mut connection = connection.borrow_mut();
            write_command(&mut connection.output, &name, operation.value, self.shared.plan.value_bytes);
            connection.in_flight.push_back(operation);
        }
    }

    /// Returns one of the connections to an address, and opens it if necessary.
    async fn connection(&self, address: &str, number: u32) -> Option<Rc<RefCell<Connection>>> {
        let name = (address.to_owned(), number);
        if let Some(connection) = self.state.borrow().lines.get(&name) {
            return Some(Rc::clone(connection));
        }
        let stream = TcpStream::connect(address).await.ok()?;
        stream.set_nodelay(true).ok()?;
        let (input, stream) = stream.into_split();
        let connection =
            Rc::new(RefCell::new(Connection { stream, output: BytesMut::new(), in_flight: VecDeque::new() }));
        self.state.borrow_mut().lines.insert(name, Rc::clone(&connection));
        let reader = ReplyReader {
            shared: Arc::clone(&self.shared),
            route: Arc::clone(&self.route),
            state: Rc::clone(&self.state),
            connection: Rc::clone(&connection),
            address: address.to_owned(),
            number,
        };
        tokio::task::spawn_local(reader.listen(input));
        Some(connection)
    }
}

fn write_command(output: &mut BytesMut, name: &str, value: Option<u64>, value_bytes: usize) {
    let text = match value {
        Some(value) => {
            format!("*3\r\n$3\r\nSET\r\n${}\r\n{name}\r\n${value_bytes}\r\n{value:0DIGITS$}", name.len())
        }
        None => format!("*2\r\n$3\r\nGET\r\n${}\r\n{name}\r\n", name.len()),
    };
    output.extend_from_slice(text.as_bytes());
    if value.is_some() {
        output.put_bytes(b'.', value_bytes - DIGITS);
        output.extend_from_slice(b"\r\n");
    }
}

impl State {
    fn end(&mut self, operation: &Operation) {
        self.in_flight -= 1;
        if operation.value.is_some() {
            self.busy[operation.key as usize] = false;
        }
    }
}

/// Reads and checks the replies of one connection.
struct ReplyReader {
    shared: Arc<Shared>,
    route: Arc<SlotMap>,
    state: Rc<RefCell<State>>,
    connection: Rc<RefCell<Connection>>,
    address: String,
    number: u32,
}

impl ReplyReader {
    async fn listen(self, stream: OwnedReadHalf) {
        let mut input = BytesMut::with_capacity(1 << 16);
        let why = loop {
            if let Err(error) = stream.readable().await {
                break error.to_string();
            }
            match stream.try_read_buf(&mut input) {
                Ok(0) => break "closed the connection".to_owned(),
                Ok(_) => {}
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => continue,
                Err(error) => break error.to_string(),
            }
            while let Some(reply) = resp::decode(&mut input).expect("a reply") {
                let operation = self.connection.borrow_mut().in_flight.pop_front().expect("a reply to something");
                self.check_reply(operation, &reply);
            }
        };
        self.state.borrow_mut().lines.remove(&(self.address.clone(), self.number));
        let lost = std::mem::take(&mut self.connection.borrow_mut().in_flight);
        for operation in lost {
            self.record_error(&operation, &format!("lost: {why}"));
            self.state.borrow_mut().end(&operation);
        }
        let (map_version, _) = self.route.address_of(0);
        self.route.refresh(map_version, Some(&self.address));
    }

    fn check_reply(&self, operation: Operation, reply: &Reply) {
        let known = &self.shared.keys[operation.key as usize];
        match (reply, operation.value) {
            (Reply::Simple(_), Some(value)) => drop(known.acknowledged.fetch_max(value, Ordering::SeqCst)),
            (Reply::Bulk(bytes), None) => {
                let digits = bytes.get(..DIGITS).and_then(|digits| std::str::from_utf8(digits).ok());
                let read: u64 = digits.and_then(|digits| digits.parse().ok()).unwrap_or(0);
                let asked = known.asked.load(Ordering::SeqCst);
                known.read.fetch_max(read, Ordering::SeqCst);
                if !(operation.floor..=asked).contains(&read) {
                    self.record_error(&operation, &format!("answered {read}, not {} to {asked}", operation.floor));
                }
            }
            (Reply::Error(text), _) if text.starts_with("MOVED ") => {
                self.shared.moved.fetch_add(1, Ordering::Relaxed);
                let mut words = text.split(' ').skip(1);
                let slot = words.next().and_then(|slot| slot.parse().ok()).expect("MOVED slot host:port");
                self.route.moved(slot, words.next().expect("MOVED slot host:port"));
                let mut state = self.state.borrow_mut();
                state.is_outdated = true;
                return state.waiting.push_back(operation);
            }
            (reply, _) => self.record_error(&operation, &format!("answered {reply:?}")),
        }
        let mut state = self.state.borrow_mut();
        state.latencies.push(operation.due.elapsed().as_micros() as u64);
        state.end(&operation);
    }

    fn record_error(&self, operation: &Operation, what: &str) {
        let command = operation.value.map_or("GET".to_owned(), |value| format!("SET {value}"));
        let text = format!("{command} key:{:08} at {}: {what}", operation.key, self.address);
        self.shared.wrong.lock().expect("the lock is not poisoned").push(text);
    }
}
