//! Leader election with never more than one leader: cargo run --example leader -- NAME HOST:PORT,HOST:PORT
//!
//! A worker takes a lease by writing its name to a key with a TTL, and renews it before it expires. It measures the lease from
//! before it sent the command, and gives it up a tenth of the TTL early. So no delayed message or failed node can produce two
//! leaders, provided that ranges have two replicas (`replication.factor`) and the nodes' clocks differ by less than that tenth.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

/// A candidate for leadership.
pub struct Worker {
    name: String,
    /// The client ports of the nodes. Any node will do, and the next is tried when one fails.
    addresses: Vec<String>,
    connection: Option<BufReader<TcpStream>>,
    term: Duration,
    until: Option<Instant>,
}

impl Worker {
    /// `name` must be unique. `term` is the lease's TTL, which bounds the time without a leader after one dies.
    pub fn new(name: &str, addresses: Vec<String>, term: Duration) -> Self {
        Self { name: name.to_owned(), addresses, connection: None, term, until: None }
    }

    /// Whether this worker is the leader now. Check this before each action that only a leader may take.
    pub fn is_leader(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() < until)
    }

    /// Tries to acquire or renew the lease. Returns when it ends, if it was granted.
    pub fn campaign(&mut self) -> Option<Instant> {
        let (sent_at, name, term) = (Instant::now(), self.name.clone(), self.term.as_millis());
        let renewed = self.try_set(&format!("SET leader {name} IFEQ {name} PX {term}"));
        // Without a reply the outcome is unknown, so assume that the lease was not granted.
        let granted = renewed.and_then(|yes| Ok(yes || self.try_set(&format!("SET leader {name} NX PX {term}"))?));
        let until = granted.unwrap_or(false).then(|| sent_at + self.term * 9 / 10);
        self.until = until.or(self.until);
        until
    }

    /// Sends a conditional `SET`, and returns whether it took effect. After an error, the next call uses another node.
    fn try_set(&mut self, command: &str) -> io::Result<bool> {
        let answer = self.send(command);
        if answer.is_err() {
            self.connection = None;
            self.addresses.rotate_left(1);
        }
        answer
    }

    fn send(&mut self, command: &str) -> io::Result<bool> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => {
                let stream = TcpStream::connect(&self.addresses[0])?;
                stream.set_read_timeout(Some(self.term / 3))?;
                none.insert(BufReader::new(stream))
            }
        };
        write!(connection.get_mut(), "{command}\r\n")?;
        let mut reply = String::new();
        connection.read_line(&mut reply)?;
        match reply.as_bytes().first() {
            Some(b'+') => Ok(true),
            Some(b'$' | b'_') => Ok(false),
            _ => Err(io::Error::other(reply)),
        }
    }
}

fn main() -> io::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, addresses] = arguments.as_slice() else { return Err(io::Error::other("NAME HOST:PORT,HOST:PORT")) };
    let mut worker = Worker::new(name, addresses.split(',').map(str::to_owned).collect(), Duration::from_secs(3));
    loop {
        worker.campaign();
        writeln!(io::stdout(), "{name} {}", if worker.is_leader() { "leads" } else { "follows" })?;
        thread::sleep(Duration::from_secs(1));
    }
}
