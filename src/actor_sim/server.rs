//! A simulated server: a disk, a clock, addresses, and the process that currently runs on it.
//!
//! A process is a [`LocalSet`] with all actors of one node. Only the disk, and bytes already written to the network,
//! outlive it.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, Once};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use keyval_messages::peer::PROTOCOL;
use keyval_settings::Settings;
use keyval_sim::clock::Clock;
use keyval_sim::network::{Host, between};
use keyval_storage::journal::Journal;
use keyval_types::{NodeId, Now};
use rand::{Rng, RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::sync::Notify;
use tokio::task::LocalSet;

use super::disk::Disk;
use super::network::Network;
use crate::actors::runtime::environment::{Environment, Simulated};
use crate::actors::runtime::exit::Exit;
use crate::actors::runtime::faults::PLANTED;
use crate::actors::state::node::Node;
use crate::actors::supervisor::{Listeners, Resources, Supervisor};
use crate::io::streams::Stream;

const SYNC_LATENCY: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(6));

thread_local! {
    /// The message of the last panic on this thread.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    static IS_SIMULATION: Cell<bool> = const { Cell::new(false) };
}

/// How a process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Termination {
    Exited(String, Exit),
    Panicked(String),
    Killed,
}

/// The environment of one process.
struct Incarnation {
    host: Host,
    network: Arc<Network>,
    clock: Clock,
    mailbox: usize,
    versions: (u16, u16),
    random: Mutex<ChaCha8Rng>,
    stop_signal: Arc<Notify>,
    node: Mutex<Option<Arc<Node>>>,
    termination: Mutex<Option<Termination>>,
}

impl Simulated for Incarnation {
    fn now(&self) -> Now {
        self.clock.read(self.network.now())
    }

    fn fill(&self, bytes: &mut [u8]) {
        self.random.lock().expect("one thread").fill_bytes(bytes);
    }

    fn connect(&self, to: SocketAddr) -> Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>> {
        Box::pin(self.network.clone().connect(self.host, to))
    }

    fn sync_latency(&self) -> Duration {
        between(&mut self.random.lock().expect("one thread"), SYNC_LATENCY)
    }

    fn mailbox_capacity(&self) -> usize {
        self.mailbox
    }

    fn versions(&self) -> (u16, u16) {
        self.versions
    }

    fn stop_signal(&self) -> Arc<Notify> {
        self.stop_signal.clone()
    }

    fn exit(&self, reason: &str, exit: Exit) {
        self.termination.lock().expect("one thread").get_or_insert(Termination::Exited(reason.into(), exit));
    }
}

struct Process {
    incarnation: Arc<Incarnation>,
    actors: Option<LocalSet>,
    paused: bool,
    waker: Option<Waker>,
}

/// Polls a process until it ends, and calls the observer after each poll.
struct Running<L>(Rc<RefCell<Process>>, L);

impl<L: FnMut(&Arc<Node>) + Unpin> Future for Running<L> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self(process, observe) = self.get_mut();
        let mut state = process.borrow_mut();
        state.waker = Some(context.waker().clone());
        if state.paused {
            return Poll::Pending;
        }
        let Some(actors) = state.actors.as_mut() else { return Poll::Ready(()) };
        let _ = Pin::new(actors).poll(context);
        let incarnation = state.incarnation.clone();
        if let Some(panic) = PANIC.take() {
            *incarnation.termination.lock().expect("one thread") = Some(Termination::Panicked(panic));
        }
        let terminated = incarnation.termination.lock().expect("one thread").clone();
        if let Some(node) = incarnation.node.lock().expect("one thread").as_ref().filter(|_| terminated.is_none()) {
            observe(node);
        }
        drop(state);
        match terminated {
            None => Poll::Pending,
            Some(termination) => {
                if matches!(termination, Termination::Panicked(_)) {
                    // Discard what other actors wrote after the panic.
                    incarnation.network.break_some(incarnation.host, 4);
                }
                finish(process);
                Poll::Ready(())
            }
        }
    }
}

fn finish(process: &RefCell<Process>) {
    let (actors, incarnation) = {
        let mut state = process.borrow_mut();
        (state.actors.take(), state.incarnation.clone())
    };
    incarnation.network.close_listeners(incarnation.host);
    drop(actors);
    *incarnation.node.lock().expect("one thread") = None;
}

pub struct Server {
    pub host: Host,
    pub settings: Settings,
    pub disk: Disk,
    /// The peer protocol versions of the next process.
    pub versions: (u16, u16),
    clock: Clock,
    mailbox: usize,
    network: Arc<Network>,
    random: ChaCha8Rng,
    process: Option<Rc<RefCell<Process>>>,
}

impl Server {
    pub fn new(host: Host, settings: Settings, mailbox: usize, network: &Arc<Network>, seed: u64) -> Self {
        capture_panics();
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let initial = keyval_types::Instant(random.gen_range(1_000_000_000..900_000_000_000));
        let clock = Clock::new(network.now(), initial, random.gen_range(-20_000..=20_000));
        let (disk, network) = (Disk::default(), network.clone());
        Self { host, settings, disk, versions: PROTOCOL, clock, mailbox, network, random, process: None }
    }

    /// Starts a process. Fails if the journal cannot be opened.
    pub fn start(&mut self, observe: impl FnMut(&Arc<Node>) + Unpin + 'static) -> Result<(), String> {
        let wall_ms = self.clock.read(self.network.now()).wall_ms;
        let new = NodeId(self.random.gen_range(1..u64::MAX));
        let journal = Journal::open_simulated(self.disk.clone(), new, wall_ms).map_err(|error| error.to_string())?;
        let listen = |at| self.network.listen(self.host, at);
        let listeners = Listeners {
            client: Some(listen(self.settings.client.listen)),
            cluster: Some(listen(self.settings.cluster.listen)),
            peer: listen(self.settings.peer.listen),
            console: listen(self.settings.console.listen),
            socket: None,
        };
        let incarnation = Arc::new(Incarnation {
            host: self.host,
            network: self.network.clone(),
            clock: self.clock,
            mailbox: self.mailbox,
            versions: self.versions,
            random: Mutex::new(ChaCha8Rng::seed_from_u64(self.random.r#gen())),
            stop_signal: Arc::default(),
            node: Mutex::default(),
            termination: Mutex::default(),
        });
        let resources = Resources {
            settings: self.settings.clone(),
            environment: Environment::Simulated(incarnation.clone()),
            journal,
            archive: None,
            listeners,
            tls: None,
        };
        let actors = LocalSet::new();
        let started = incarnation.clone();
        actors.spawn_local(async move {
            let node = Supervisor::launch(resources);
            *started.node.lock().expect("one thread") = Some(node);
        });
        let process = Process { incarnation, actors: Some(actors), paused: false, waker: None };
        let process = Rc::new(RefCell::new(process));
        tokio::task::spawn_local(Running(process.clone(), observe));
        self.process = Some(process);
        Ok(())
    }

    /// The node, while its process runs.
    pub fn node(&self) -> Option<Arc<Node>> {
        let process = self.process.as_ref()?.borrow();
        process.incarnation.node.lock().expect("one thread").clone()
    }

    /// How the last process ended, or `None` if it is running or none was started.
    pub fn termination(&self) -> Option<Termination> {
        let process = self.process.as_ref()?.borrow();
        process.incarnation.termination.lock().expect("one thread").clone()
    }

    pub fn kill(&mut self) {
        let Some(process) = &self.process else { return };
        process.borrow().incarnation.termination.lock().expect("one thread").get_or_insert(Termination::Killed);
        finish(process);
        self.wake();
    }

    pub fn pause(&mut self, paused: bool) {
        if let Some(process) = &self.process {
            process.borrow_mut().paused = paused;
            self.wake();
        }
    }

    /// Sends the equivalent of SIGTERM.
    pub fn terminate(&self) {
        if let Some(process) = &self.process {
            process.borrow().incarnation.stop_signal.notify_one();
        }
    }

    /// Replaces the disk, so that the next process is a new node.
    pub fn lose_disk(&mut self) {
        self.disk = Disk::default();
    }

    fn wake(&self) {
        let waker = self.process.as_ref().and_then(|process| process.borrow().waker.clone());
        waker.into_iter().for_each(Waker::wake);
    }
}

/// Records panics, which the runtime would swallow, so that they can end their process.
fn capture_panics() {
    static ONCE: Once = Once::new();
    IS_SIMULATION.set(true);
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if IS_SIMULATION.get() {
                PANIC.with_borrow_mut(|message| _ = message.get_or_insert_with(|| panic.to_string()));
            }
            if !IS_SIMULATION.get() || !panic.to_string().contains(PLANTED) {
                before(panic);
            }
        }));
    });
}
