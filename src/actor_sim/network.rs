//! A simulated network whose connections are delayed, broken, partitioned and slowed down as the seed decides.
//!
//! Each direction of a connection is a task that reads, sleeps and writes. Bytes wait during a partition, and after a
//! timeout the connection breaks, as an unacknowledged TCP connection does.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use keyval_sim::clock::Time;
use keyval_sim::network::{Host, between};
use keyval_sim::trace::{Trace, fingerprint};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::io::streams::{Listener, Pipe, Stream};

/// The bytes in flight per direction at which the writer blocks.
const BUFFER_BYTES: usize = 32 << 10;

/// The bounds of the one-way latency.
const DELAY: (Duration, Duration) = (Duration::from_micros(100), Duration::from_micros(1500));

/// The same, to and from a slow host.
const SLOW: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(150));

const ACK_TIMEOUT: Duration = Duration::from_secs(2);

/// The kinds of event in the digest.
#[derive(Clone, Copy, Debug)]
pub enum EventKind {
    Bytes,
    Learnt,
    Published,
    /// A process starts, exits or is given a fault.
    Process,
}

/// The network, which also keeps the digest of the run.
pub struct Network {
    started: Instant,
    state: Mutex<State>,
    /// Notified when a partition heals.
    passable: Notify,
}

struct State {
    random: ChaCha8Rng,
    listeners: BTreeMap<SocketAddr, (Host, UnboundedSender<(Stream, SocketAddr)>)>,
    /// The blocked directions, as (from, to).
    cut: BTreeSet<(Host, Host)>,
    slow: BTreeSet<Host>,
    links: BTreeMap<u64, Link>,
    last: u64,
    trace: Trace,
}

struct Link {
    ends: (Host, Host),
    tasks: [AbortHandle; 2],
}

impl Network {
    pub fn new(seed: u64) -> Arc<Self> {
        let state = State {
            random: ChaCha8Rng::seed_from_u64(seed),
            listeners: BTreeMap::new(),
            cut: BTreeSet::new(),
            slow: BTreeSet::new(),
            links: BTreeMap::new(),
            last: 0,
            trace: Trace::default(),
        };
        Arc::new(Self { started: Instant::now(), state: Mutex::new(state), passable: Notify::new() })
    }

    pub fn now(&self) -> Time {
        Time(self.started.elapsed().as_nanos() as u64)
    }

    pub fn record_event(&self, kind: EventKind, who: u64, what: u64) {
        let now = self.now();
        self.lock().trace.hash_event(now, kind as u8, who, what);
    }

    /// The digest of all events, and their number.
    pub fn digest(&self) -> (u64, u64) {
        let state = self.lock();
        (state.trace.digest(), state.trace.events())
    }

    pub fn listen(&self, host: Host, at: SocketAddr) -> Listener {
        let (sender, callers) = unbounded_channel();
        self.lock().listeners.insert(at, (host, sender));
        Listener::Simulated(callers)
    }

    pub async fn connect(self: Arc<Self>, from: Host, to: SocketAddr) -> io::Result<Stream> {
        self.connect_as(from, [127, 0, 0, 1], to).await
    }

    /// Connects with this source address.
    pub async fn connect_as(self: Arc<Self>, from: Host, source: [u8; 4], to: SocketAddr) -> io::Result<Stream> {
        let Some(host) = self.lock().listeners.get(&to).map(|(host, _)| *host) else { return Err(refused()) };
        for direction in [(from, host), (host, from)] {
            sleep(self.delay(direction)).await; // deliberate delay: simulated latency
            self.wait_for_path(direction).await;
        }
        let Some((_, listener)) = self.lock().listeners.get(&to).cloned() else { return Err(refused()) };
        let from_address = SocketAddr::from((source, 40_000 + from.0 as u16));
        let (ours, theirs) = self.link((from, host), from_address, to);
        listener.send((theirs, from_address)).map_err(|_| refused())?;
        Ok(ours)
    }

    fn link(self: &Arc<Self>, ends: (Host, Host), from: SocketAddr, to: SocketAddr) -> (Stream, Stream) {
        let (near_writer, near_out) = duplex(BUFFER_BYTES);
        let (far_in, far_reader) = duplex(BUFFER_BYTES);
        let (far_writer, far_out) = duplex(BUFFER_BYTES);
        let (near_in, near_reader) = duplex(BUFFER_BYTES);
        let mut state = self.lock();
        state.last += 1;
        let number = state.last;
        let forth = self.clone().forward(number, ends, near_out, far_in);
        let back = self.clone().forward(number, (ends.1, ends.0), far_out, near_in);
        let tasks = [tokio::spawn(forth).abort_handle(), tokio::spawn(back).abort_handle()];
        state.links.insert(number, Link { ends, tasks });
        let near = Pipe { reader: near_reader, writer: near_writer, local: from };
        let far = Pipe { reader: far_reader, writer: far_writer, local: to };
        (Stream::Pipe(near), Stream::Pipe(far))
    }

    async fn forward(
        self: Arc<Self>,
        link: u64,
        direction: (Host, Host),
        mut from: DuplexStream,
        mut to: DuplexStream,
    ) {
        let mut bytes = vec![0; BUFFER_BYTES];
        loop {
            let count = from.read(&mut bytes).await.unwrap_or(0);
            sleep(self.delay(direction)).await; // deliberate delay: simulated latency
            if timeout(ACK_TIMEOUT, self.wait_for_path(direction)).await.is_err() {
                return self.break_links(|number, _| number == link);
            }
            self.record_event(EventKind::Bytes, link << 8 | direction.0.0 as u64, fingerprint(&bytes[..count]));
            if count == 0 || to.write_all(&bytes[..count]).await.is_err() {
                return;
            }
        }
    }

    fn delay(&self, (from, to): (Host, Host)) -> Duration {
        let mut state = self.lock();
        let is_slow = state.slow.contains(&from) || state.slow.contains(&to);
        between(&mut state.random, if is_slow { SLOW } else { DELAY })
    }

    async fn wait_for_path(&self, direction: (Host, Host)) {
        loop {
            let passable = self.passable.notified();
            if !self.lock().cut.contains(&direction) {
                return;
            }
            passable.await;
        }
    }

    /// Blocks one direction.
    pub fn cut(&self, from: Host, to: Host) {
        self.lock().cut.insert((from, to));
    }

    /// Ends all partitions and slowdowns.
    pub fn heal(&self) {
        let mut state = self.lock();
        state.cut.clear();
        state.slow.clear();
        drop(state);
        self.passable.notify_waiters();
    }

    pub fn slow_down(&self, host: Host) {
        self.lock().slow.insert(host);
    }

    /// Breaks each connection of a host with a probability of `quarters` in four.
    pub fn break_some(&self, host: Host, quarters: u32) {
        let chosen: BTreeSet<u64> = {
            let State { links, random, .. } = &mut *self.lock();
            let of_host = links.iter().filter(|(_, link)| link.ends.0 == host || link.ends.1 == host);
            of_host.map(|(number, _)| *number).filter(|_| random.gen_ratio(quarters, 4)).collect()
        };
        self.break_links(|number, _| chosen.contains(&number));
    }

    /// Closes the listeners of a host. Bytes already written are still delivered.
    pub fn close_listeners(&self, host: Host) {
        self.lock().listeners.retain(|_, (at, _)| *at != host);
    }

    fn break_links(&self, is_chosen: impl Fn(u64, &Link) -> bool) {
        self.lock().links.retain(|number, link| {
            let chosen = is_chosen(*number, link);
            if chosen {
                link.tasks.iter().for_each(AbortHandle::abort);
            }
            !chosen && link.tasks.iter().any(|carrier| !carrier.is_finished())
        });
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics while holding it")
    }
}

fn refused() -> io::Error {
    io::ErrorKind::ConnectionRefused.into()
}
