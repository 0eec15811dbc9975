//! The replica's side of the replication protocol, for one shard.
//!
//! The link asks for a snapshot with `PSYNC ? -1`. The source sends it with a length, or between two random delimiters, and then
//! every write as a command. After a lost connection the link finds the shard's primary and asks for the rest of the stream.
//!
//! It announces no port and always acknowledges offset 0. So Sentinel cannot promote it, and `WAIT` and `FAILOVER` do not count it.

use std::io::{Seek, Write};
use std::thread;
use std::time::{Duration, Instant};

use keyval_client::{Client, command};

use super::STABLE;
use super::feed::Feed;
use super::overflow::{Diagnosis, OverflowWatch};
use super::spool::temporary_file;
use crate::migrate::source::info::{Info, Position};
use crate::migrate::source::{Access, TIMEOUT};
use crate::migrate::{Error, Result};

/// How often the source's offset is sampled, which is the resolution of the lag.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const ACK_INTERVAL: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

const END_MARK_BYTES: usize = 40;

/// Valkey sends the newest RDB version that a replica of this release reads, and aborts the snapshot at a key that does not fit it.
/// Compression, and commands within the snapshot, need capabilities that the link does not announce.
const VALKEY_VERSION: &str = "9.2.0";

pub struct Link {
    access: Access,
    feed: Feed,
    /// The addresses of the shard's replicas, any of which may become its primary in a failover.
    replicas: Vec<String>,
    /// A second, ordinary connection to the primary, for sampling its offset with `INFO`.
    probe: Option<Client>,
    overflows: OverflowWatch,
}

impl Link {
    pub fn spawn(access: Access, feed: Feed) {
        thread::spawn(move || {
            let mut link =
                Self { access, feed, replicas: Vec::new(), probe: None, overflows: OverflowWatch::default() };
            let failure = link.run().err();
            link.feed.state().failure = failure;
        });
    }

    fn run(&mut self) -> Result<()> {
        let mut client = match self.synchronize() {
            Err(Error::Unavailable(why)) => {
                return Err(explain(format!("the snapshot was not received: {why}"), self.diagnose(&why), false));
            }
            result => result?,
        };
        let streaming_since = Instant::now();
        loop {
            let loss = match self.receive_stream(&mut client) {
                Err(Error::Unavailable(why)) => why,
                result => return result,
            };
            let (diagnosis, was_stable) = (self.diagnose(&loss), streaming_since.elapsed() > STABLE);
            client = match self.reconnect() {
                Err(Error::Restart(why)) => return Err(explain(why, diagnosis, was_stable)),
                result => result?,
            };
        }
    }

    /// Marks the connection as lost, and asks the source for the cause.
    fn diagnose(&mut self, loss: &str) -> Diagnosis {
        self.feed.state().disconnected_since = Some(Instant::now());
        // A silent source has not closed the connection, and asking it would delay the search for its successor.
        if loss.contains("timed out") {
            return Diagnosis::Other;
        }
        let address = self.feed.state().address.clone();
        self.overflows.diagnose(&self.access, &address)
    }

    fn is_closed(&self) -> bool {
        self.feed.state().is_closed
    }

    fn synchronize(&mut self) -> Result<Client> {
        let address = self.feed.state().address.clone();
        self.overflows.sample(&mut self.access.connect(&address)?);
        let (mut client, reply) = self.request(&address, "?", "-1")?;
        let position = match reply.split(' ').collect::<Vec<_>>()[..] {
            ["+FULLRESYNC", id, offset] => {
                offset.parse().ok().map(|offset| Position { replication_id: id.into(), offset })
            }
            _ => None,
        };
        let position = position.ok_or_else(|| psync_failure(&reply))?;
        let offset = position.offset;
        self.feed.state().record_applied(offset);
        self.feed.state().received = position;
        let mut file = temporary_file()?;
        self.receive_snapshot(&mut client, &mut file)?;
        file.rewind()?;
        self.probe();
        self.feed.state().snapshot = Some((file, offset));
        Ok(client)
    }

    /// Sends `PSYNC`, and returns the line that answers it.
    fn request(&self, address: &str, replication_id: &str, offset: &str) -> Result<(Client, String)> {
        let mut client = self.access.connect(address)?;
        // Error replies are ignored, because a server refuses the `REPLCONF` options that it does not know.
        for option in [&["REPLCONF", "capa", "eof", "capa", "psync2"][..], &["REPLCONF", "version", VALKEY_VERSION]] {
            client.ask(option).map_err(Error::source)?;
        }
        client.send(&command(&["PSYNC", replication_id, offset])).map_err(Error::source)?;
        let reply = next_line(&mut client)?;
        match reply.strip_prefix('-').map(Error::refusal) {
            Some(Error::Source(why)) if forbids_command(&why) => Err(Error::NoReplication(why)),
            Some(Error::Source(why)) => Err(psync_failure(&why)),
            Some(temporary) => Err(temporary),
            None => Ok((client, reply)),
        }
    }

    fn receive_snapshot(&self, client: &mut Client, file: &mut impl Write) -> Result<()> {
        let header = next_line(client)?;
        let mut framing =
            Framing::parse(&header).ok_or_else(|| Error::Unavailable(format!("expected a snapshot: {header}")))?;
        while framing.limit() > 0 && !self.is_closed() {
            let bytes = client.receive_bytes(framing.limit(), TIMEOUT).map_err(Error::source)?;
            if bytes.is_empty() {
                return Err(Error::Unavailable("timed out".into()));
            }
            file.write_all(&bytes)?;
            framing.advance(&bytes);
            self.feed.state().snapshot_bytes += bytes.len() as u64;
        }
        Ok(())
    }

    fn receive_stream(&mut self, client: &mut Client) -> Result<()> {
        let (mut heard, mut probed, mut acknowledged) = (Instant::now(), Instant::now(), None::<Instant>);
        while !self.is_closed() {
            // Acknowledge repeatedly: after a diskless snapshot, the source starts streaming at the first ACK that arrives once it
            // is ready.
            if acknowledged.is_none_or(|time| time.elapsed() >= ACK_INTERVAL) {
                client.send(&command(&["REPLCONF", "ACK", "0"])).map_err(Error::source)?;
                acknowledged = Some(Instant::now());
                self.probe = self.probe.take().and_then(|mut probe| self.overflows.sample(&mut probe).then_some(probe));
            }
            let bytes = client.receive_bytes(usize::MAX, PROBE_INTERVAL).map_err(Error::source)?;
            if !bytes.is_empty() {
                let mut state = self.feed.state();
                state.stream.push(&bytes)?;
                state.received.offset += bytes.len() as u64;
                heard = Instant::now();
            } else if heard.elapsed() > TIMEOUT {
                return Err(Error::Unavailable("timed out".into()));
            }
            if probed.elapsed() >= PROBE_INTERVAL {
                self.probe();
                probed = Instant::now();
            }
        }
        Ok(())
    }

    /// Samples the source's offset, and learns its replicas. Only the replication connection decides whether the link is up.
    fn probe(&mut self) {
        let address = self.feed.state().address.clone();
        let Some(mut client) = self.probe.take().or_else(|| self.access.connect(&address).ok()) else { return };
        let Ok(info) = Info::fetch(&mut client, "replication") else { return };
        self.probe = Some(client);
        self.learn(info.replicas());
        let mut state = self.feed.state();
        if let Some(position) = info.position().filter(|now| now.replication_id == state.received.replication_id) {
            state.record_source_offset(position.offset);
        }
    }

    fn learn(&mut self, addresses: impl IntoIterator<Item = String>) {
        for address in addresses {
            if !self.replicas.contains(&address) {
                self.replicas.push(address);
            }
        }
    }

    fn reconnect(&mut self) -> Result<Client> {
        let since = Instant::now();
        self.probe = None;
        loop {
            match self.find_primary().and_then(|address| self.resume(address)) {
                Err(Error::Unavailable(_)) if since.elapsed() < TIMEOUT && !self.is_closed() => {}
                Err(error @ Error::Unavailable(_)) => return Err(Error::Restart(error.to_string())),
                result => return result,
            }
            thread::sleep(RECONNECT_PAUSE); // deliberate delay: before a retry
        }
    }

    /// Finds the shard's primary, preferring one that continues our replication id. An unrelated primary is accepted only if no
    /// replica with that id is left to be promoted.
    fn find_primary(&mut self) -> Result<String> {
        let (current, id) = {
            let state = self.feed.state();
            (state.address.clone(), state.received.replication_id.clone())
        };
        let (mut unrelated, mut may_be_promoted) = (None, false);
        for address in [current.clone()].into_iter().chain(self.replicas.clone()) {
            let info = self.access.connect(&address).and_then(|mut client| Info::fetch(&mut client, "replication"));
            let Ok(info) = info else { continue };
            match (info.primary(), info.continues(&id)) {
                (None, true) => return Ok(address),
                (None, false) => unrelated = unrelated.or(Some(address)),
                (Some(primary), has_our_stream) => {
                    may_be_promoted |= has_our_stream || !self.replicas.contains(&primary);
                    self.learn([primary]);
                }
            }
        }
        unrelated
            .filter(|_| !may_be_promoted)
            .ok_or_else(|| Error::Unavailable(format!("no primary replaces {current}")))
    }

    fn resume(&mut self, address: String) -> Result<Client> {
        let Position { replication_id, offset } = self.feed.state().received.clone();
        let (client, reply) = self.request(&address, &replication_id, &(offset + 1).to_string())?;
        let mut state = self.feed.state();
        state.address = address;
        let Some(new_id) = reply.strip_prefix("+CONTINUE").map(str::trim) else {
            return Err(Error::Restart(format!("{} cannot continue the replication stream", state.address)));
        };
        if !new_id.is_empty() {
            state.received.replication_id = new_id.to_owned();
        }
        state.disconnected_since = None;
        state.forget_unreceived();
        Ok(client)
    }
}

/// The error for a stream that cannot be continued. An overflow during or soon after the snapshot ends the migration, because each
/// further attempt would make the source fork and fail in the same way.
fn explain(why: String, diagnosis: Diagnosis, was_stable: bool) -> Error {
    match diagnosis {
        Diagnosis::Overflow(cause) if was_stable => Error::Restart(cause),
        Diagnosis::Overflow(cause) => Error::Source(cause),
        Diagnosis::Possible(hint) => Error::Restart(format!("{why}; {hint}")),
        Diagnosis::Other => Error::Restart(why),
    }
}

/// Whether an error reply says that the command is not offered, rather than that it has failed.
fn forbids_command(why: &str) -> bool {
    let phrases = ["noperm", "unknown command", "disabled", "unsupported", "not supported", "not allowed"];
    let why = why.to_ascii_lowercase();
    phrases.iter().any(|phrase| why.contains(phrase))
}

fn psync_failure(reply: &str) -> Error {
    Error::Source(format!("PSYNC failed: {reply}; try again, or use --scan for a copy that is not live"))
}

/// Skips the empty lines with which the source keeps the connection alive while it prepares a snapshot.
fn next_line(client: &mut Client) -> Result<String> {
    loop {
        let line = client.receive_line().map_err(Error::source)?;
        if !line.is_empty() {
            return Ok(line);
        }
    }
}

/// How the end of a snapshot is recognized.
enum Framing {
    Remaining(usize),
    /// The snapshot ends with the delimiter `mark`, after which the source sends nothing until we acknowledge. `tail` holds the
    /// last bytes received.
    Mark {
        mark: Vec<u8>,
        tail: Vec<u8>,
    },
}

impl Framing {
    fn parse(header: &str) -> Option<Self> {
        match header.strip_prefix("$EOF:") {
            Some(mark) => (mark.len() == END_MARK_BYTES).then(|| Self::Mark { mark: mark.into(), tail: Vec::new() }),
            None => header.strip_prefix('$')?.parse().ok().map(Self::Remaining),
        }
    }

    /// How many bytes may be read next; 0 at the end.
    fn limit(&self) -> usize {
        match self {
            Self::Remaining(bytes) => *bytes,
            Self::Mark { mark, tail } if mark == tail => 0,
            Self::Mark { .. } => usize::MAX,
        }
    }

    fn advance(&mut self, bytes: &[u8]) {
        match self {
            Self::Remaining(remaining) => *remaining -= bytes.len(),
            Self::Mark { tail, .. } => {
                tail.extend(&bytes[bytes.len().saturating_sub(END_MARK_BYTES)..]);
                tail.drain(..tail.len().saturating_sub(END_MARK_BYTES));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_snapshot_is_found_however_it_is_cut() {
        let mark = "0123456789".repeat(4);
        let data = format!("REDIS0011{}x{mark}", &mark[..39]);
        for header in [format!("$EOF:{mark}"), format!("${}", data.len())] {
            for size in 1..=data.len() {
                let mut framing = Framing::parse(&header).unwrap();
                for piece in data.as_bytes().chunks(size) {
                    assert!(framing.limit() >= piece.len());
                    framing.advance(piece);
                }
                assert_eq!(framing.limit(), 0);
            }
        }
        assert!(["$EOF:short", "$-1", "-ERR", ""].into_iter().all(|header| Framing::parse(header).is_none()));
    }
}
