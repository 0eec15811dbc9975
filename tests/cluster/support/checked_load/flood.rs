//! Writes as fast as the mesh allows, in long pipelines to the cluster ports, and records which writes were acknowledged.
//!
//! Each write has its own key, so every acknowledged write must be readable afterwards, whatever happened to the others.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use keyval_client::SlotMap;
use keyval_types::Slot;

use super::{PATIENCE, route};
use crate::client::{Client, Reply};
use crate::mesh::{Mesh, until};
use crate::support::background_threads::BackgroundThreads;

/// The pipeline depth.
const PIPELINE: u64 = 300;

/// The number of concurrent writers.
const WRITERS: u64 = 3;

/// The pipeline depth for reading the keys back.
const READ: usize = 500;

/// The running writers.
pub struct Flood {
    background: BackgroundThreads,
    acknowledged: Arc<AtomicU64>,
    writers: Vec<JoinHandle<Vec<u64>>>,
}

impl Flood {
    /// Starts the writers.
    pub fn begin(mesh: &Mesh) -> Self {
        let route = Arc::new(route(mesh));
        let (background, stop_signal) = BackgroundThreads::start();
        let acknowledged = Arc::new(AtomicU64::new(0));
        let writers = (0..WRITERS).map(|writer| {
            let (route, stop_signal, acknowledged) =
                (Arc::clone(&route), stop_signal.clone(), Arc::clone(&acknowledged));
            thread::spawn(move || {
                let mut state = Writer { route, connections: BTreeMap::new(), kept: Vec::new() };
                let mut next = writer << 32;
                while !stop_signal.is_set() {
                    let before = state.kept.len();
                    state.write_batch(next..next + PIPELINE);
                    next += PIPELINE;
                    acknowledged.fetch_add((state.kept.len() - before) as u64, Ordering::Relaxed);
                }
                state.kept
            })
        });
        let writers = writers.collect();
        Self { background, acknowledged, writers }
    }

    /// Waits until `more` further writes have been acknowledged.
    pub fn until_more(&self, more: u64) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + more;
        until("the mesh takes writes", Duration::from_secs(60), || self.acknowledged.load(Ordering::Relaxed) >= goal);
    }

    /// Stops the writers. Returns the numbers of the acknowledged writes.
    pub fn end(self) -> Vec<u64> {
        drop(self.background);
        self.writers.into_iter().flat_map(|writer| writer.join().expect("a writer does not panic")).collect()
    }
}

/// The writes that cannot be read back through the client port of the node `at`.
pub fn missing(mesh: &Mesh, at: usize, writes: &[u64]) -> Vec<u64> {
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut missing = Vec::new();
    for some in writes.chunks(READ) {
        let values = loop {
            match read(&mesh.nodes[at].client, some) {
                Ok(values) => break values,
                Err(error) => assert!(Instant::now() < deadline, "cannot read the keys back: {error}"),
            }
        };
        let is_lost = |(number, value): &(&u64, Reply)| *value != Reply::Bulk(number.to_string());
        missing.extend(some.iter().zip(values).filter(is_lost).map(|(number, _)| *number));
    }
    missing
}

fn read(address: &str, numbers: &[u64]) -> io::Result<Vec<Reply>> {
    let mut client = Client::connect(address, Duration::from_secs(5))?;
    numbers.iter().try_for_each(|number| client.send(&["GET", &name(*number)]))?;
    let values = numbers.iter().map(|_| match client.reply()? {
        Reply::Error(text) => Err(io::Error::other(text)),
        value => Ok(value),
    });
    values.collect()
}

fn name(number: u64) -> String {
    format!("flood:{number}")
}

/// One writer.
struct Writer {
    route: Arc<SlotMap>,
    connections: BTreeMap<String, Client>,
    kept: Vec<u64>,
}

impl Writer {
    /// Writes these keys with one pipeline per node. All pipelines are sent before the first reply is read.
    fn write_batch(&mut self, numbers: std::ops::Range<u64>) {
        let mut shares: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        let mut map_version = 0;
        for number in numbers {
            let (known, address) = self.route.address_of(Slot::of_key(name(number).as_bytes()).0);
            map_version = known;
            if let Some(address) = address {
                shares.entry(address).or_default().push(number);
            }
        }
        if shares.is_empty() {
            return self.route.refresh(map_version, None);
        }
        let mut sent: Vec<(String, Client, Vec<u64>)> = Vec::new();
        for (address, share) in shares {
            match self.send(&address, &share) {
                Ok(connection) => sent.push((address, connection, share)),
                Err(_) => self.route.refresh(map_version, Some(&address)),
            }
        }
        for (address, mut connection, share) in sent {
            match self.read_replies(&mut connection, &share) {
                Ok(true) => drop(self.connections.insert(address, connection)),
                Ok(false) => {
                    self.connections.insert(address, connection);
                    self.route.refresh(map_version, None);
                }
                Err(_) => self.route.refresh(map_version, Some(&address)),
            }
        }
    }

    fn send(&mut self, address: &str, share: &[u64]) -> io::Result<Client> {
        let mut connection = match self.connections.remove(address) {
            Some(connection) => connection,
            None => Client::connect(address, PATIENCE)?,
        };
        let mut bytes = Vec::new();
        for number in share {
            let (name, value) = (name(*number), number.to_string());
            let (long, wide) = (name.len(), value.len());
            bytes.extend_from_slice(
                format!("*3\r\n$3\r\nSET\r\n${long}\r\n{name}\r\n${wide}\r\n{value}\r\n").as_bytes(),
            );
        }
        connection.raw(&bytes)?;
        Ok(connection)
    }

    /// Reads the replies. Returns whether every write was acknowledged.
    fn read_replies(&mut self, connection: &mut Client, share: &[u64]) -> io::Result<bool> {
        let mut all = true;
        for number in share {
            match connection.reply()? {
                Reply::Simple(_) => self.kept.push(*number),
                _ => all = false,
            }
        }
        Ok(all)
    }
}
