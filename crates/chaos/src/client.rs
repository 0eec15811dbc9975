//! One client's operations on one key. Each command goes to the key's head, and its outcome is recorded.
//!
//! A command with an unknown outcome is never resent. Every error except `UNCERTAIN` means that the command was not applied
//! (docs/errors.md), so reading a value whose write was refused is a violation.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use keyval_client::Client;
use keyval_client::SlotMap;
use keyval_messages::client::Reply;
use keyval_sim::checker::Kind;
use keyval_sim::clock::Time;
use keyval_types::Slot;

/// One operation of a client, with its outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Identifies the client that ran the operation.
    pub client: u32,
    /// The index of the key in the workload.
    pub key: usize,
    /// The operation and its outcome.
    pub what: Outcome,
    /// When the command was sent.
    pub start: Time,
    /// When the reply arrived, or the client stopped waiting for it.
    pub end: Time,
}

/// An operation, with what the client knows of its outcome.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// A read or a write of a register: a key that gets only `GET` and `SET`.
    Register(Kind),
    /// INCR returned this number.
    Counted(u64),
    /// INCR may have been applied, or may still be.
    MayCount,
    /// INCR was certainly not applied.
    NotCounted,
    /// A read of a counter returned this number.
    Stood(u64),
    /// The key held a value that no client of this run wrote, or a counter was missing.
    Strange(String),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, start, end, .. } = self;
        let (command, outcome) = self.describe();
        write!(f, "{start} to {end}  client {client:<3} {command:<12} {outcome}")
    }
}

impl Event {
    /// The command without its key, and its outcome, as text for the report.
    pub fn describe(&self) -> (String, String) {
        let pair = |command: String, outcome: &str| (command, outcome.to_owned());
        match &self.what {
            Outcome::Register(Kind::Wrote(value)) => pair(format!("SET {value}"), "acknowledged"),
            Outcome::Register(Kind::MayWrite(value)) => pair(format!("SET {value}"), "outcome unknown"),
            Outcome::Register(Kind::Refused(value)) => pair(format!("SET {value}"), "refused"),
            Outcome::Register(Kind::Read(Some(value))) => ("GET".into(), format!("answered {value}")),
            Outcome::Register(Kind::Read(None)) => pair("GET".into(), "answered nothing"),
            Outcome::Counted(number) => ("INCR".into(), format!("answered {number}")),
            Outcome::MayCount => pair("INCR".into(), "outcome unknown"),
            Outcome::NotCounted => pair("INCR".into(), "refused"),
            Outcome::Stood(number) => ("GET".into(), format!("answered {number}")),
            Outcome::Strange(what) => ("GET".into(), format!("answered {what}")),
        }
    }
}

/// The result of sending one command.
enum SendResult {
    Answered(Reply),
    /// No byte of the command was sent.
    NotSent,
    /// The command was sent, but no reply arrived.
    Unknown,
}

/// Runs and records one client's operations on one key.
pub(super) struct KeyClient {
    client: u32,
    key: usize,
    name: String,
    slot: u16,
    began: Instant,
    slot_map: Arc<SlotMap>,
    /// The open connections, by address.
    connections: BTreeMap<String, Client>,
    /// The operations that this client has run on the key so far.
    pub(super) history: Vec<Event>,
}

impl KeyClient {
    pub(super) fn new(client: u32, key: usize, name: &str, began: Instant, slot_map: &Arc<SlotMap>) -> Self {
        let (slot, slot_map) = (Slot::of_key(name.as_bytes()).0, Arc::clone(slot_map));
        Self {
            client,
            key,
            name: name.to_owned(),
            slot,
            began,
            slot_map,
            connections: BTreeMap::new(),
            history: Vec::new(),
        }
    }

    pub(super) fn now(&self) -> Time {
        Time(self.began.elapsed().as_nanos() as u64)
    }

    /// Sets the register with a TTL. Returns whether the write was acknowledged.
    pub(super) fn write(&mut self, value: u64, ttl_ms: &str) -> bool {
        let start = self.now();
        let kind = match self.send(&["SET", &self.name.clone(), &value.to_string(), "PX", ttl_ms]) {
            SendResult::Answered(Reply::Simple(_)) => Kind::Wrote(value),
            SendResult::Answered(Reply::Error(text)) if text.starts_with("UNCERTAIN") => Kind::MayWrite(value),
            SendResult::Answered(_) | SendResult::NotSent => Kind::Refused(value),
            SendResult::Unknown => Kind::MayWrite(value),
        };
        self.record(Outcome::Register(kind), start);
        matches!(kind, Kind::Wrote(_))
    }

    /// Reads the register. Returns whether a result was recorded.
    pub(super) fn read(&mut self) -> bool {
        self.get(|value| Outcome::Register(Kind::Read(value)))
    }

    /// Reads the counter. Returns whether a result was recorded.
    pub(super) fn read_counter(&mut self) -> bool {
        self.get(|value| value.map_or(Outcome::Strange("nothing".into()), Outcome::Stood))
    }

    fn get(&mut self, what: impl Fn(Option<u64>) -> Outcome) -> bool {
        let start = self.now();
        let what = match self.send(&["GET", &self.name.clone()]) {
            SendResult::Answered(Reply::Bulk(bytes)) => {
                match std::str::from_utf8(&bytes).ok().and_then(|it| it.parse().ok()) {
                    Some(value) => what(Some(value)),
                    None => Outcome::Strange(format!("{:?}", String::from_utf8_lossy(&bytes))),
                }
            }
            SendResult::Answered(Reply::Null) => what(None),
            SendResult::Answered(Reply::Error(text)) if text.starts_with("WRONGTYPE") => {
                Outcome::Strange(text.into_owned())
            }
            _ => return false,
        };
        self.record(what, start);
        true
    }

    /// Creates the counter with a TTL, unless it exists. Returns whether it is now known to exist.
    pub(super) fn create_counter(&mut self, ttl_ms: &str) -> bool {
        let result = self.send(&["SET", &self.name.clone(), "0", "PX", ttl_ms, "NX"]);
        matches!(result, SendResult::Answered(Reply::Simple(_) | Reply::Null))
    }

    /// Increments the counter once.
    pub(super) fn increment(&mut self) {
        let start = self.now();
        let what = match self.send(&["INCR", &self.name.clone()]) {
            SendResult::Answered(Reply::Integer(number)) if number > 0 => Outcome::Counted(number.unsigned_abs()),
            SendResult::Answered(Reply::Integer(number)) => Outcome::Strange(number.to_string()),
            SendResult::Answered(Reply::Error(text)) if text.starts_with("UNCERTAIN") => Outcome::MayCount,
            SendResult::Answered(Reply::Error(text))
                if text.starts_with("WRONGTYPE") || text.contains("not an integer") =>
            {
                Outcome::Strange(text.into_owned())
            }
            SendResult::Answered(_) | SendResult::NotSent => Outcome::NotCounted,
            SendResult::Unknown => Outcome::MayCount,
        };
        self.record(what, start);
    }

    /// Deletes the key. Returns whether the deletion was acknowledged.
    pub(super) fn delete(&mut self) -> bool {
        matches!(self.send(&["DEL", &self.name.clone()]), SendResult::Answered(Reply::Integer(_)))
    }

    fn record(&mut self, what: Outcome, start: Time) {
        self.history.push(Event { client: self.client, key: self.key, what, start, end: self.now() });
    }

    /// Sends a command to the node that the slot map names for the key, and updates the map after a redirect or a failure.
    fn send(&mut self, arguments: &[&str]) -> SendResult {
        let (map_version, address) = self.slot_map.address_of(self.slot);
        let Some(address) = address else {
            self.slot_map.refresh(map_version, None);
            return SendResult::NotSent;
        };
        let result = self.send_to(&address, arguments);
        match &result {
            SendResult::Answered(Reply::Error(text)) => match text.strip_prefix("MOVED ") {
                Some(rest) => self.slot_map.moved(self.slot, rest.split(' ').nth(1).unwrap_or_default()),
                None => self.slot_map.refresh(map_version, None),
            },
            SendResult::Answered(_) => {}
            SendResult::NotSent | SendResult::Unknown => self.slot_map.refresh(map_version, Some(&address)),
        }
        result
    }

    fn send_to(&mut self, address: &str, arguments: &[&str]) -> SendResult {
        let connection = match self.connections.remove(address) {
            Some(connection) => Ok(connection),
            None => self.slot_map.manners.connect(address),
        };
        let Ok(mut connection) = connection else { return SendResult::NotSent };
        match connection.ask(arguments) {
            Ok(reply) => {
                self.connections.insert(address.to_owned(), connection);
                SendResult::Answered(reply)
            }
            // Drop the connection, or a late reply would be mistaken for that of the next command.
            Err(_) => SendResult::Unknown,
        }
    }
}
