//! Reads keys from the source with `DUMP`, following the redirections of a cluster.
//!
//! A request with a position is a transaction, so a value, its expiry and the replication offset are of one instant. Other requests
//! are not, because Redis 7.0 refuses transactions while it is over `maxmemory`. Only one value is in memory at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_client::{Client, command, with_brackets};
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_types::Slot;

use super::info::{Info, Position};
use super::{Dump, Source};
use crate::migrate::{Error, Result};

pub(super) const MAX_REDIRECTIONS: usize = 5;

/// Receives each dumped key. It also gets the replication position of the read, if that was requested and the server is a primary.
type Visitor<'a> = &'a mut dyn FnMut(Dump, Option<&Position>) -> Result<()>;

/// The keys that are read together: those of one transaction, or a single key if no replication position is needed.
struct Request {
    keys: Vec<Bytes>,
    /// Where a redirection points, and whether it was `ASK`.
    redirection: Option<(String, bool)>,
}

#[derive(Clone, Copy)]
struct Reading {
    database: u64,
    with_position: bool,
    has_exact_expiry: bool,
}

impl Source {
    /// Dumps the keys one by one, without a transaction or a replication position.
    pub fn dump(&mut self, database: u64, keys: &[Bytes], mut visit: impl FnMut(Dump) -> Result<()>) -> Result<()> {
        let reading = Reading { database, with_position: false, has_exact_expiry: self.has_exact_expiry };
        self.read(reading, keys.iter().map(|key| vec![key.clone()]), &mut |dump, _| visit(dump))
    }

    /// Dumps the keys in a transaction that also reads the replication position. A cluster takes one transaction for each slot.
    pub fn dump_with_position(&mut self, database: u64, keys: &[Bytes], visit: Visitor<'_>) -> Result<()> {
        let mut groups: BTreeMap<Option<Slot>, Vec<Bytes>> = BTreeMap::new();
        for key in keys {
            groups.entry(self.is_cluster.then(|| Slot::of_key(key))).or_default().push(key.clone());
        }
        let reading = Reading { database, with_position: true, has_exact_expiry: self.has_exact_expiry };
        self.read(reading, groups.into_values(), visit)
    }

    fn read(&mut self, reading: Reading, groups: impl Iterator<Item = Vec<Bytes>>, visit: Visitor<'_>) -> Result<()> {
        let mut requests: Vec<Request> = groups.map(|keys| Request { keys, redirection: None }).collect();
        for _ in 0..=MAX_REDIRECTIONS {
            for (address, batch) in self.route(std::mem::take(&mut requests))? {
                let exchange = |client: &mut Client| reading.exchange(client, batch, visit);
                requests.extend(self.with_client(&address, Some(reading.database), exchange)?);
            }
            if requests.is_empty() {
                return Ok(());
            }
        }
        Err(Error::Unavailable("its nodes keep redirecting to each other".into()))
    }

    fn route(&self, requests: Vec<Request>) -> Result<BTreeMap<String, Vec<Request>>> {
        let mut batches: BTreeMap<String, Vec<Request>> = BTreeMap::new();
        for request in requests {
            let slot = Slot::of_key(&request.keys[0]);
            let address = request.redirection.as_ref().map(|(address, _)| address.as_str()).or(self.owner(slot));
            let address = address.ok_or_else(|| Error::Unavailable(format!("no node serves slot {}", slot.0)))?;
            batches.entry(address.to_owned()).or_default().push(request);
        }
        Ok(batches)
    }
}

impl Reading {
    /// Pipelines the requests, and returns those to retry. The keys of a moving slot may be on two nodes, so each is retried
    /// separately.
    fn exchange(self, client: &mut Client, requests: Vec<Request>, visit: Visitor<'_>) -> Result<Vec<Request>> {
        let commands: Vec<Vec<Vec<u8>>> = requests.iter().map(|request| self.commands(request)).collect();
        client.send(&commands.concat().concat()).map_err(Error::source)?;
        let mut retries = Vec::new();
        for (Request { keys, .. }, commands) in requests.into_iter().zip(&commands) {
            let refusal = match self.with_position {
                true => self.receive_transaction(client, &keys, commands.len(), visit)?,
                false => self.receive_key(client, &keys[0], commands.len(), visit)?,
            };
            let Some(why) = refusal else { continue };
            let redirection = redirection(&why);
            if redirection.is_none() && !why.starts_with("TRYAGAIN") {
                return Err(self.refusal(&keys[0], &why));
            }
            retries.extend(keys.into_iter().map(|key| Request { keys: vec![key], redirection: redirection.clone() }));
        }
        Ok(retries)
    }

    fn commands(self, request: &Request) -> Vec<Vec<u8>> {
        let expiry: &[u8] = if self.has_exact_expiry { b"PEXPIRETIME" } else { b"PTTL" };
        let asking = matches!(request.redirection, Some((_, true))).then(|| command(&["ASKING"]));
        let reads = request.keys.iter().flat_map(|key| [command(&[b"DUMP", &key[..]]), command(&[expiry, key])]);
        if !self.with_position {
            // Outside a transaction, ASKING covers only the next command, so it precedes each read.
            return reads.flat_map(|read| asking.clone().into_iter().chain([read])).collect();
        }
        let start = [command(&["MULTI"]), command(&["INFO", "replication"])];
        asking.into_iter().chain(start).chain(reads).chain([command(&["EXEC"])]).collect()
    }

    /// Visits the key, or returns the first error among the replies.
    fn receive_key(
        self,
        client: &mut Client,
        key: &Bytes,
        commands: usize,
        visit: Visitor<'_>,
    ) -> Result<Option<String>> {
        let mut replies = (0..commands).map(|_| client.receive().map_err(Error::source)).collect::<Result<Vec<_>>>()?;
        if let Some(Reply::Error(why)) = replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
            return Ok(Some(why.to_string()));
        }
        // The first half of the replies ends with that of `DUMP`, and the second with the expiry. Each may start with the reply to
        // `ASKING`.
        let (expiry, payload) = (replies.remove(commands - 1), replies.remove(commands / 2 - 1));
        visit(self.dump(key, payload, &expiry), None).map(|()| None)
    }

    /// Visits the keys, or returns why the transaction was not run.
    fn receive_transaction(
        self,
        client: &mut Client,
        keys: &[Bytes],
        commands: usize,
        visit: Visitor<'_>,
    ) -> Result<Option<String>> {
        if let Some(why) = receive_refusal(client, commands)? {
            return Ok(Some(why));
        }
        let mut receive = |key: &Bytes| match client.receive().map_err(Error::source)? {
            Reply::Error(why) => Err(self.refusal(key, &why)),
            reply => Ok(reply),
        };
        let position = match receive(&keys[0])? {
            Reply::Bulk(info) => Info::parse(&String::from_utf8_lossy(&info)).position(),
            _ => None,
        };
        for key in keys {
            let (payload, expiry) = (receive(key)?, receive(key)?);
            visit(self.dump(key, payload, &expiry), position.as_ref())?;
        }
        Ok(None)
    }

    fn dump(self, key: &Bytes, payload: Reply, expiry: &Reply) -> Dump {
        let mut dump = Dump::new(key.clone(), payload, expiry);
        if !self.has_exact_expiry {
            dump.expires_ms = dump.expires_ms.map(|ttl| wall_ms() + ttl);
        }
        dump
    }

    fn refusal(self, key: &Bytes, why: &str) -> Error {
        match Error::refusal(why) {
            Error::Source(why) if why.starts_with("OOM") => Error::Unavailable(why),
            Error::Source(why) => Error::key(self.database, key, format_args!("the source refuses to dump it: {why}")),
            temporary => temporary,
        }
    }
}

/// Where an error redirects to, and whether it is `ASK`.
pub(super) fn redirection(why: &str) -> Option<(String, bool)> {
    match why.split(' ').collect::<Vec<_>>()[..] {
        [code @ ("MOVED" | "ASK"), _, to] => Some((with_brackets(to).to_string(), code == "ASK")),
        _ => None,
    }
}

/// Reads the replies to a transaction up to the array header of `EXEC`, and returns the first error among them.
fn receive_refusal(client: &mut Client, commands: usize) -> Result<Option<String>> {
    let mut refusal = None;
    for _ in 0..commands {
        let line = client.receive_line().map_err(Error::source)?;
        refusal = refusal.or(line.strip_prefix('-').map(str::to_owned));
        // If MULTI was refused, the commands have run directly. Their replies span several lines, so the connection cannot be used
        // further.
        if !line.starts_with(['+', '-', '*']) {
            return Err(Error::refusal(&refusal.unwrap_or(line)));
        }
    }
    Ok(refusal)
}
