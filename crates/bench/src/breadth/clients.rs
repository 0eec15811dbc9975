//! The connections of one round. One thread sends on all of them, and then reads all replies.

use std::time::Duration;

use keyval_client::{Client, command};
use keyval_messages::client::Reply;

use super::cases::{Fill, Operation, Workload};
use super::pattern::Placeholders;
use crate::servers::{self, Peer};

const TIMEOUT: Duration = Duration::from_secs(120);

/// A fill sends about this much at once.
const FILL_BYTES: usize = 64 << 10;

struct Connection(Client);

impl Connection {
    fn open(address: &str) -> Result<Self, String> {
        Client::connect(address, None, TIMEOUT).map(Self).map_err(|error| error.to_string())
    }

    fn send(&mut self, commands: &[u8]) -> Result<(), String> {
        self.0.send(commands).map_err(|error| error.to_string())
    }

    /// Fails on an error reply, because a refused command would look cheap.
    fn receive(&mut self) -> Result<Reply, String> {
        match self.0.receive().map_err(|error| error.to_string())? {
            Reply::Error(text) => Err(text.into_owned()),
            reply => Ok(reply),
        }
    }

    fn skip(&mut self, replies: usize) -> Result<(), String> {
        (0..replies).try_for_each(|_| self.receive().map(drop))
    }

    fn call(&mut self, arguments: &[impl AsRef<[u8]>]) -> Result<Reply, String> {
        self.send(&command(arguments))?;
        self.receive()
    }

    fn fill(&mut self, fill: &Fill) -> Result<(), String> {
        let mut placeholders = Placeholders::new(0, fill.numbers.end, fill.value_bytes);
        let mut numbers = fill.numbers.clone();
        while !numbers.is_empty() {
            let mut commands = Vec::new();
            let mut count = 0;
            while commands.len() < FILL_BYTES
                && let Some(number) = numbers.next()
            {
                placeholders.encode(std::slice::from_ref(&fill.line), number, &mut commands);
                count += 1;
            }
            self.send(&commands)?;
            self.skip(count)?;
        }
        Ok(())
    }
}

/// Gives a peer the data of a workload.
pub(super) fn fill(peer: &Peer, fill: &Fill) -> Result<(), String> {
    Connection::open(&peer.addresses[0])?.fill(fill)
}

/// The clients of a workload on one peer.
pub(super) struct Clients<'a> {
    address: &'a str,
    workload: &'a Workload,
    /// The workload's commands, with the digest of its script.
    lines: Vec<String>,
    placeholders: Placeholders,
    /// Produces what the others wait for.
    producer: Connection,
    active: Vec<Connection>,
    /// The idle connections, or the subscribers.
    passive: Vec<Connection>,
}

impl<'a> Clients<'a> {
    pub(super) fn connect(peer: &'a Peer, workload: &'a Workload, seed: u64) -> Result<Self, String> {
        let address = &peer.addresses[0];
        let open = |count| (0..count).map(|_| Connection::open(address)).collect::<Result<Vec<_>, _>>();
        let mut producer = Connection::open(address)?;
        if let Some(refill) = &workload.refill {
            producer.fill(refill)?;
        }
        let mut lines = workload.lines.clone();
        if let Some(source) = workload.script {
            let digest = servers::text(producer.call(&["SCRIPT", "LOAD", source])?);
            lines[0] = format!("EVALSHA {digest} {}", lines[0]);
        }
        let mut placeholders = Placeholders::new(seed, workload.keys, workload.value_bytes);
        let mut passive = open(workload.bystanders.count)?;
        for (number, connection) in (0..).zip(&mut passive) {
            let mut greeting = Vec::new();
            placeholders.encode(&[workload.bystanders.line.to_owned()], number, &mut greeting);
            connection.send(&greeting)?;
            connection.skip(1)?;
        }
        let mut active = open(workload.connections)?;
        active.iter_mut().try_for_each(|connection| connection.call(&["PING"]).map(drop))?;
        Ok(Self { address, workload, lines, placeholders, producer, active, passive })
    }

    /// Whether the data and the local ports suffice for another turn.
    pub(super) fn may_go_on(&self, operations: u64) -> bool {
        operations + self.active.len() as u64 <= self.workload.max_operations
    }

    /// Gives each connection a turn. Returns the number of operations.
    pub(super) fn run_once(&mut self) -> Result<u64, String> {
        let count = self.active.len();
        match &self.workload.operation {
            Operation::Pipeline => self.exchange()?,
            Operation::Reconnect => {
                self.active = (0..count).map(|_| Connection::open(self.address)).collect::<Result<_, _>>()?;
                self.exchange()?;
            }
            Operation::Wait { wake } => {
                self.send_all()?;
                // Its reply shows that the others have arrived.
                self.producer.call(&["PING"])?;
                self.producer.fill(wake)?;
                self.receive_all()?;
            }
            Operation::Scan => self.scan()?,
            Operation::Consume { produce } => {
                self.producer.fill(produce)?;
                self.consume()?;
                return Ok(produce.numbers.len() as u64);
            }
        }
        Ok(count as u64)
    }

    fn send_all(&mut self) -> Result<(), String> {
        for (number, connection) in (0..).zip(&mut self.active) {
            let mut commands = Vec::new();
            self.placeholders.encode(&self.lines, number, &mut commands);
            connection.send(&commands)?;
        }
        Ok(())
    }

    fn receive_all(&mut self) -> Result<(), String> {
        self.active.iter_mut().try_for_each(|connection| connection.skip(self.lines.len()))
    }

    fn exchange(&mut self) -> Result<(), String> {
        self.send_all()?;
        self.receive_all()?;
        let mut subscribers = self.passive.iter_mut().take(self.workload.bystanders.receivers);
        subscribers.try_for_each(|subscriber| subscriber.skip(self.active.len()))
    }

    fn scan(&mut self) -> Result<(), String> {
        let mut arguments: Vec<Vec<u8>> = self.lines[0].split(' ').map(Into::into).collect();
        loop {
            let reply = self.active[0].call(&arguments)?;
            let Some(Reply::Bulk(cursor)) = elements(&reply).first() else {
                return Err(format!("no cursor: {reply:?}"));
            };
            if cursor == "0" {
                return Ok(());
            }
            arguments[1] = cursor.to_vec();
        }
    }

    /// Each connection reads a batch of the stream `jobs` in the group `workers`, and acknowledges it.
    fn consume(&mut self) -> Result<(), String> {
        self.send_all()?;
        for connection in &mut self.active {
            let reply = connection.receive()?;
            let stream = elements(&reply).first().map_or(&[][..], elements);
            let entries = stream.get(1).map_or(&[][..], elements);
            let mut arguments: Vec<&[u8]> = vec![b"XACK", b"jobs", b"workers"];
            for entry in entries {
                let Some(Reply::Bulk(id)) = elements(entry).first() else { return Err(format!("no id: {entry:?}")) };
                arguments.push(id);
            }
            connection.send(&command(&arguments))?;
        }
        self.receive_all()
    }
}

fn elements(reply: &Reply) -> &[Reply] {
    if let Reply::Array(elements) = reply { elements } else { &[] }
}
