//! Shares this machine's cores and ports among the tests that run at the same time.

use std::net::{TcpListener, UdpSocket};
use std::sync::{Condvar, Mutex, PoisonError};

/// Port blocks lie below the ephemeral ports, which outgoing connections could take.
const FIRST_PORT: u16 = 21_000;
const BLOCKS: u16 = 19;
const NODES_PER_BLOCK: u16 = 50;

/// The offsets of a node's client, cluster, console, replica and peer ports.
const PORT_OFFSETS: [u16; 5] = [0, 1000, 2000, 3000, 10_000];

/// A test may run two meshes, and each needs a port block.
const MAX_TESTS: usize = 8;

static RUNNING_TESTS: Mutex<usize> = Mutex::new(0);
static TEST_ENDED: Condvar = Condvar::new();

/// The last block that was handed out.
static LAST_BLOCK: Mutex<u16> = Mutex::new(0);

/// Waits until this test may run beside those that are running. It keeps its place until it ends.
pub fn wait_for_room() {
    thread_local! {
        static SLOT: Slot = Slot::wait();
    }
    SLOT.with(|_| ());
}

/// Counts a test as running until its thread ends. Tests mostly wait, so two fit on a core; with more, nodes would miss heartbeats.
struct Slot;

impl Slot {
    fn wait() -> Self {
        let limit = (2 * std::thread::available_parallelism().map_or(1, usize::from)).min(MAX_TESTS);
        let running = RUNNING_TESTS.lock().unwrap_or_else(PoisonError::into_inner);
        *TEST_ENDED.wait_while(running, |running| *running >= limit).unwrap_or_else(PoisonError::into_inner) += 1;
        Self
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *RUNNING_TESTS.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        TEST_ENDED.notify_one();
    }
}

/// The ports of one mesh. They stay reserved while its nodes are down.
pub struct Ports {
    /// The client port of the first node.
    pub first: u16,
    /// The UDP port of the same number. It reserves the block against tests in other processes too.
    _lock: UdpSocket,
}

impl Ports {
    /// Blocks are handed out in rotation, so that the clients of an earlier test do not reach a new mesh.
    pub fn reserve() -> Self {
        let is_free = |first: u16| {
            let mut ports =
                PORT_OFFSETS.into_iter().flat_map(|offset| first + offset..first + offset + NODES_PER_BLOCK);
            ports.all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
        };
        let mut last = LAST_BLOCK.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..BLOCKS {
            *last = (*last + 1) % BLOCKS;
            let first = FIRST_PORT + *last * NODES_PER_BLOCK;
            if let Ok(lock) = UdpSocket::bind(("127.0.0.1", first))
                && is_free(first)
            {
                return Self { first, _lock: lock };
            }
        }
        panic!("no block of ports is free");
    }
}
