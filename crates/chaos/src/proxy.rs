//! A proxy on the peer links of a mesh, with one listener per node, that blocks (cuts) or delays traffic, or closes (breaks)
//! connections.
//!
//! The first frame or TLS record names the caller, so each direction of each pair of nodes can be controlled separately. A cut
//! direction holds data back, like a network that drops packets: the sender's buffers fill, and the data arrives when the link
//! heals, unless the connection was closed meanwhile. A slow direction delivers late but in order. A broken connection closes at
//! both ends.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::BytesMut;
use keyval_messages::peer::{Greeting, MAGIC};
use keyval_types::NodeId;
use keyval_wire::frame::{self, Frames, HANDSHAKE_LIMIT};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// The size of one read. Each direction buffers `MAX_BUFFERED_CHUNKS` of them, about as much as the kernel's socket buffers.
const CHUNK_BYTES: usize = 64 << 10;
const MAX_BUFFERED_CHUNKS: usize = 16;

/// The state of one direction of the link between two nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// Whether all data is held back.
    pub cut: bool,
    /// The maximum delay that is added to the data.
    pub delay: Duration,
}

/// The current faults of all links. Nodes are identified by their index in the mesh.
#[derive(Clone, Debug, Default)]
struct Rules {
    indices: BTreeMap<NodeId, usize>,
    /// The state of each direction, by sender and receiver.
    link_state: BTreeMap<(usize, usize), LinkState>,
    /// How often the proxy was told to close the connections between each pair of nodes, with the lower index first.
    broken: BTreeMap<(usize, usize), u64>,
}

impl Rules {
    fn link_state(&self, from: Option<usize>, to: Option<usize>) -> LinkState {
        from.zip(to).and_then(|pair| self.link_state.get(&pair)).copied().unwrap_or_default()
    }

    fn broken(&self, one: Option<usize>, other: Option<usize>) -> u64 {
        one.zip(other).and_then(|(one, other)| self.broken.get(&sorted(one, other))).copied().unwrap_or_default()
    }
}

/// The proxy for all peer links of one mesh. It runs on one background thread.
pub struct Proxy {
    rules: watch::Sender<Rules>,
    listeners: Option<mpsc::UnboundedSender<Listener>>,
    thread: Option<JoinHandle<()>>,
}

struct Listener {
    listener: TcpListener,
    index: usize,
    target: String,
}

impl Proxy {
    /// Starts a proxy without listeners. `seed` determines its random delays.
    pub fn new(seed: u64) -> Self {
        let (rules, seen) = watch::channel(Rules::default());
        let (listeners, opened) = mpsc::unbounded_channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let thread = thread::spawn(move || runtime.block_on(serve(seed, opened, seen)));
        Self { rules, listeners: Some(listeners), thread: Some(thread) }
    }

    /// Opens a listener that forwards to `target`, the peer port of node `index`. Returns the listener's address.
    pub fn open(&self, index: usize, target: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket that does not block");
        let address = listener.local_addr().expect("an address").to_string();
        let opened = Listener { listener, index, target: target.to_owned() };
        self.listeners
            .as_ref()
            .expect("open until dropped")
            .send(opened)
            .expect("the proxy thread runs until the proxy is dropped");
        address
    }

    /// Registers the id of node `index`. Until then, no faults apply to the connections that this node opens.
    pub fn register_node(&self, index: usize, node: NodeId) {
        self.rules.send_modify(|rules| {
            rules.indices.insert(node, index);
        });
    }

    /// Blocks, delays or restores the traffic from node `from` to node `to`.
    pub fn set(&self, from: usize, to: usize, link_state: LinkState) {
        self.rules.send_modify(|rules| {
            rules.link_state.insert((from, to), link_state);
        });
    }

    /// Closes every connection between two nodes.
    pub fn break_links(&self, one: usize, other: usize) {
        self.rules.send_modify(|rules| *rules.broken.entry(sorted(one, other)).or_default() += 1);
    }

    /// Lets all traffic pass again without delay.
    pub fn heal(&self) {
        self.rules.send_modify(|rules| rules.link_state.clear());
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.listeners = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Accepts connections on every listener until the `Proxy` is dropped.
async fn serve(seed: u64, mut listeners: mpsc::UnboundedReceiver<Listener>, rules: watch::Receiver<Rules>) {
    while let Some(Listener { listener, index, target }) = listeners.recv().await {
        let rules = rules.clone();
        let listener = tokio::net::TcpListener::from_std(listener).expect("a listener that does not block");
        let mut number = seed ^ (index as u64) << 32;
        tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                number += 1;
                tokio::spawn(connect(caller, target.clone(), index, rules.clone(), number));
            }
        });
    }
}

/// Forwards one connection in both directions until either side closes it, or a fault does.
async fn connect(
    mut caller: TcpStream,
    target: String,
    index: usize,
    rules: watch::Receiver<Rules>,
    seed: u64,
) -> io::Result<()> {
    let (node, greeting) = identify_caller(&mut caller).await?;
    let called = TcpStream::connect(target).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    let endpoints = Endpoints { node, index };
    let ((from_caller, to_caller), (from_called, to_called)) = (caller.into_split(), called.into_split());
    let rng = |salt| ChaCha8Rng::seed_from_u64(seed << 1 | salt);
    tokio::select! {
        ended = forward(from_caller, to_called, greeting, (endpoints, Direction::FromCaller), rules.clone(), rng(0)) => ended,
        ended = forward(from_called, to_caller, BytesMut::new(), (endpoints, Direction::ToCaller), rules.clone(), rng(1)) => ended,
        () = until_broken(endpoints, rules) => Ok(()),
    }
}

/// Reads until the caller has identified itself. Returns its id, if it sent one, and all bytes read so far.
async fn identify_caller(caller: &mut TcpStream) -> io::Result<(Option<NodeId>, BytesMut)> {
    let mut received = BytesMut::new();
    loop {
        if caller.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let [keyval_tls::HANDSHAKE_BYTE, _, _, high, low, hello @ ..] = &received[..] {
            if hello.len() >= usize::from(u16::from_be_bytes([*high, *low])) {
                return Ok((keyval_tls::caller_of(hello).map(NodeId), received));
            }
            continue;
        }
        let Some(mut rest) = received.get(MAGIC.len()..).map(BytesMut::from) else { continue };
        match Frames::new(HANDSHAKE_LIMIT).next(&mut rest) {
            Ok(None) => {}
            Ok(Some(first)) => {
                let greeting = frame::value::<Greeting>(&first).ok();
                return Ok((greeting.map(|greeting| greeting.node), received));
            }
            // Not the peer protocol: forward it unchanged, and leave the refusal to the node.
            Err(_) => return Ok((None, received)),
        }
    }
}

/// The two ends of a connection: the caller's id, if known, and the index of the called node.
#[derive(Clone, Copy)]
struct Endpoints {
    node: Option<NodeId>,
    index: usize,
}

#[derive(Clone, Copy)]
enum Direction {
    FromCaller,
    ToCaller,
}

impl Endpoints {
    fn caller(self, rules: &Rules) -> Option<usize> {
        self.node.and_then(|node| rules.indices.get(&node)).copied()
    }

    fn link_state(self, direction: Direction, rules: &Rules) -> LinkState {
        match direction {
            Direction::FromCaller => rules.link_state(self.caller(rules), Some(self.index)),
            Direction::ToCaller => rules.link_state(Some(self.index), self.caller(rules)),
        }
    }
}

async fn until_broken(endpoints: Endpoints, mut rules: watch::Receiver<Rules>) {
    let count = |rules: &Rules| rules.broken(endpoints.caller(rules), Some(endpoints.index));
    let before = count(&rules.borrow());
    // If the caller's id is registered only later, reset the baseline then, so that earlier `break_links` calls do not close this
    // connection.
    let mut named = endpoints.caller(&rules.borrow()).is_some();
    let mut before = before;
    while rules.changed().await.is_ok() {
        let rules = rules.borrow();
        if !named {
            named = endpoints.caller(&rules).is_some();
            before = count(&rules);
        }
        if count(&rules) != before {
            return;
        }
    }
}

/// Forwards one direction until the writer fails, or the reader closes and all its data has been delivered.
async fn forward(
    mut reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
    first: BytesMut,
    (endpoints, direction): (Endpoints, Direction),
    rules: watch::Receiver<Rules>,
    mut rng: ChaCha8Rng,
) -> io::Result<()> {
    let (hold, mut held) = mpsc::channel::<(Instant, BytesMut)>(MAX_BUFFERED_CHUNKS);
    let mut seen = rules.clone();
    let reading = async move {
        let mut chunk = first;
        loop {
            if !chunk.is_empty() {
                let delay = endpoints.link_state(direction, &rules.borrow()).delay;
                let late = if delay.is_zero() { delay } else { delay.mul_f64(rng.gen_range(0.2..=1.0)) };
                if hold.send((Instant::now() + late, std::mem::take(&mut chunk))).await.is_err() {
                    return;
                }
            }
            chunk.reserve(CHUNK_BYTES);
            match reader.read_buf(&mut chunk).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    };
    let writing = async move {
        while let Some((due, mut chunk)) = held.recv().await {
            sleep_until(due).await; // deliberate delay: the delay itself
            until_not_cut(endpoints, direction, &mut seen).await;
            writer.write_all_buf(&mut chunk).await?;
        }
        // While the direction is blocked, the other side must not see the connection close either.
        until_not_cut(endpoints, direction, &mut seen).await;
        Ok(())
    };
    let ((), written) = tokio::join!(reading, writing);
    written
}

/// Waits for as long as a fault blocks the traffic in this direction.
async fn until_not_cut(endpoints: Endpoints, direction: Direction, rules: &mut watch::Receiver<Rules>) {
    let _ = rules.wait_for(|rules| !endpoints.link_state(direction, rules).cut).await;
}

fn sorted(one: usize, other: usize) -> (usize, usize) {
    (one.min(other), one.max(other))
}
