//! Keys written into a mesh as fast as it takes them, each straight to the node that heads its range.
//!
//! All doors are sent their part before any is waited for. What was not carried out, or may not have been, is sent again:
//! that a key shall hold something can be said twice.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Failure;
use super::door::{Door, is_passing};
use crate::io::clock::wall_ms;
use crate::messages::chain::Value;
use crate::messages::client::Reply;
use crate::types::Slot;
use keyval_client::{Client, ClientError, command};
use keyval_client::{SlotMap, cluster_addresses};

/// Keys are sent when there are so many, or so many bytes of them.
const KEYS: usize = 2_000;
const BYTES: usize = 4 << 20;

/// A key and what it shall hold.
type Entry = (Bytes, Value);

/// What writes keys.
pub struct Writer<'a> {
    door: &'a mut Door,
    route: SlotMap,
    clients: BTreeMap<String, Client>,
    waiting: Vec<Entry>,
    bytes: usize,
    /// Keys that were written.
    pub written: u64,
    /// Keys that were not, because their time has come.
    pub over: u64,
}

impl<'a> Writer<'a> {
    /// A writer that learns by this door who heads what, and uses it for all keys where others cannot be reached from here.
    pub fn new(door: &'a mut Door) -> Self {
        let (at, manners) = (door.at().to_owned(), door.manners().clone());
        let route = match cluster_addresses(&at, &manners) {
            Ok(doors) => SlotMap::new(doors, manners),
            Err(_) => SlotMap::plain(at, manners),
        };
        route.refresh(0, None);
        Self { door, route, clients: BTreeMap::new(), waiting: Vec::new(), bytes: 0, written: 0, over: 0 }
    }

    /// The key shall hold this; when enough came together.
    ///
    /// # Errors
    /// When the mesh does not take it.
    pub fn put(&mut self, key: Bytes, value: Value) -> Result<(), Failure> {
        self.bytes += key.len() + value.data.len();
        self.waiting.push((key, value));
        if self.waiting.len() >= KEYS || self.bytes >= BYTES { self.flush() } else { Ok(()) }
    }

    /// Whether no key is waiting to be sent.
    pub fn is_flushed(&self) -> bool {
        self.waiting.is_empty()
    }

    /// All that was put is in the mesh.
    ///
    /// # Errors
    /// When the mesh does not take it.
    pub fn flush(&mut self) -> Result<(), Failure> {
        let now = wall_ms();
        let mut left = latest(std::mem::take(&mut self.waiting));
        self.bytes = 0;
        let all = left.len();
        left.retain(|(_, value)| value.expires_ms.is_none_or(|end| end > now));
        self.over += (all - left.len()) as u64;
        while !left.is_empty() {
            let (before, edition) = (left.len(), self.route.door(0).0);
            let mut cause = None;
            left = self.send(left, &mut cause)?;
            if left.len() < before {
                self.door.goes_on();
            }
            if let Some(cause) = cause {
                self.route.refresh(edition, None);
                self.door.wait(cause)?;
            }
        }
        Ok(())
    }

    /// Sends these, and gives back what has to be sent again, with the cause unless somebody else was named.
    fn send(&mut self, entries: Vec<Entry>, cause: &mut Option<ClientError>) -> Result<Vec<Entry>, Failure> {
        let mut parts: BTreeMap<String, Vec<Entry>> = BTreeMap::new();
        for entry in entries {
            let door = self.route.door(Slot::of_key(&entry.0).0).1;
            parts.entry(door.unwrap_or_else(|| self.door.at().to_owned())).or_default().push(entry);
        }
        for (door, part) in &parts {
            if let Err(error) = self.say(door, part) {
                self.clients.remove(door);
                *cause = Some(error);
            }
        }
        let mut left = Vec::new();
        // Replies are read even after a refusal, so that `written` counts every acknowledged key.
        let mut outcome = Ok(());
        for (door, part) in parts {
            outcome = outcome.and(self.hear(&door, part, &mut left, cause));
        }
        outcome.map(|()| left)
    }

    fn say(&mut self, door: &str, part: &[Entry]) -> Result<(), ClientError> {
        if !self.clients.contains_key(door) {
            self.clients.insert(door.to_owned(), self.door.manners().connect(door)?);
        }
        let client = self.clients.get_mut(door).expect("connected");
        client.send(&part.iter().flat_map(set).collect::<Vec<u8>>())
    }

    fn hear(
        &mut self,
        door: &str,
        part: Vec<Entry>,
        left: &mut Vec<Entry>,
        cause: &mut Option<ClientError>,
    ) -> Result<(), Failure> {
        let mut refusal = None;
        for entry in part {
            let Some(client) = self.clients.get_mut(door) else {
                left.push(entry);
                continue;
            };
            match client.receive() {
                Ok(Reply::Error(why)) if is_passing(&why) => {
                    match why.strip_prefix("MOVED ").and_then(|rest| rest.split_once(' ')) {
                        Some((_, to)) => self.route.moved(Slot::of_key(&entry.0).0, to),
                        None => *cause = Some(ClientError::Refused(why.into_owned())),
                    }
                    left.push(entry);
                }
                Ok(Reply::Error(why)) => refusal = refusal.or(Some(why)),
                Ok(_) => self.written += 1,
                Err(error) => {
                    self.clients.remove(door);
                    *cause = Some(error);
                    left.push(entry);
                }
            }
        }
        refusal.map_or(Ok(()), |why| Err(ClientError::Refused(why.into_owned()).into()))
    }
}

/// What was said last of each key: of two that are sent again the wrong one might be carried out last.
fn latest(entries: Vec<Entry>) -> Vec<Entry> {
    let mut seen = BTreeSet::new();
    let mut latest: Vec<Entry> = entries.into_iter().rev().filter(|(key, _)| seen.insert(key.clone())).collect();
    latest.reverse();
    latest
}

fn set((key, value): &Entry) -> Vec<u8> {
    let end = value.expires_ms.map(|end| end.to_string());
    let mut words: Vec<&[u8]> = vec![b"SET", key, &value.data];
    if let Some(end) = &end {
        words.extend([&b"PXAT"[..], end.as_bytes()]);
    }
    command(&words)
}
