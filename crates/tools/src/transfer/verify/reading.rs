//! Reads one key of one side: its type, its expiry, and then its value.
//!
//! A reading has one command outstanding at a time, and those of many keys share a pipeline. It
//! advances only on a complete reply, so after a failure it continues on another connection.

use bytes::Bytes;
use keyval_client::{Client, ClientError, command};
use keyval_engine::values::Kind;
use keyval_os::clock::wall_ms;

use super::bloom::{self, BloomReader};
use super::collections::{RangeReader, ScanReader};
use super::json::JsonReader;
use super::pages::{Page, ReadError, ValueReader, integer, receive, string};
use super::stream::StreamReader;
use super::string::StringReader;
use super::summary::{KeyState, Summary};
use crate::transfer::kind_named;

/// A pipeline ends once it has this size. A server may stop reading while its replies are unread,
/// so the commands should fit into the sockets' buffers.
const MAX_PIPELINE_BYTES: usize = 32 << 10;

pub struct Reading {
    key: Bytes,
    /// Keys and fields that expire by this Unix time count as absent.
    horizon_ms: u64,
    has_exact_expiry: bool,
    /// Whether the key is a Bloom filter of Valkey's module. keyval's `TYPE` does not tell.
    is_valkey_filter: bool,
    step: Step,
}

enum Step {
    Type,
    Expiry(Kind),
    Value { kind: Kind, expires_ms: Option<u64>, reader: Box<dyn ValueReader> },
    Done(KeyState),
}

impl Reading {
    pub(super) fn new(key: Bytes, horizon_ms: u64, has_exact_expiry: bool) -> Self {
        Self { key, horizon_ms, has_exact_expiry, is_valkey_filter: false, step: Step::Type }
    }

    /// The reading of the same key in the target, once this one of the source is done.
    pub(super) fn counterpart(&self) -> Self {
        Self {
            is_valkey_filter: self.is_valkey_filter,
            ..Self::new(self.key.clone(), self.horizon_ms, self.has_exact_expiry)
        }
    }

    pub fn key(&self) -> &Bytes {
        &self.key
    }

    pub fn is_done(&self) -> bool {
        matches!(self.step, Step::Done(_))
    }

    /// Ends the reading of a key whose database does not exist.
    pub fn set_absent(&mut self) {
        self.step = Step::Done(KeyState::Absent);
    }

    pub(super) fn state(&self) -> &KeyState {
        let Step::Done(state) = &self.step else { panic!("a side has left a reading incomplete") };
        state
    }

    fn command(&self) -> Option<Vec<u8>> {
        let name: &[u8] = match &self.step {
            Step::Type => b"TYPE",
            Step::Expiry(_) if self.has_exact_expiry => b"PEXPIRETIME",
            Step::Expiry(_) => b"PTTL",
            Step::Value { reader, .. } => return Some(reader.command(&self.key)),
            Step::Done(_) => return None,
        };
        Some(command(&[name, &self.key]))
    }

    fn receive(&mut self, client: &mut Client) -> Result<(), ClientError> {
        match self.advance(client) {
            Ok(()) => {}
            Err(ReadError::Client(error)) => return Err(error),
            Err(error) => self.step = Step::Done(KeyState::Unreadable(error.to_string())),
        }
        Ok(())
    }

    fn advance(&mut self, client: &mut Client) -> Result<(), ReadError> {
        self.step = match &mut self.step {
            Step::Type => self.after_type(&String::from_utf8_lossy(&string(receive(client)?)?))?,
            &mut Step::Expiry(kind) => self.after_expiry(kind, integer(receive(client)?)?),
            Step::Value { kind, expires_ms, reader } => match reader.receive(client)? {
                Page::More => return Ok(()),
                Page::Empty => Step::Done(KeyState::Absent),
                Page::Last(value) => {
                    Step::Done(KeyState::Present(Summary { kind: *kind, expires_ms: *expires_ms, value }))
                }
            },
            Step::Done(_) => unreachable!("a reading that is done has no command"),
        };
        Ok(())
    }

    fn after_type(&mut self, name: &str) -> Result<Step, ReadError> {
        self.is_valkey_filter |= name == bloom::VALKEY_TYPE;
        match kind_named(name) {
            Some(kind) => Ok(Step::Expiry(kind)),
            None if name == "none" => Ok(Step::Done(KeyState::Absent)),
            None => Err(ReadError::Value(format!("keyval lacks its type {}", name.escape_debug()))),
        }
    }

    fn after_expiry(&self, kind: Kind, reply: i64) -> Step {
        let start_ms = if self.has_exact_expiry { 0 } else { wall_ms() };
        let expires_ms = u64::try_from(reply).ok().map(|time| start_ms + time);
        if reply == -2 || expires_ms.is_some_and(|time| time <= self.horizon_ms) {
            return Step::Done(KeyState::Absent);
        }
        let reader: Box<dyn ValueReader> = match kind {
            Kind::String => Box::new(StringReader::default()),
            Kind::List | Kind::SortedSet => Box::new(RangeReader::new(kind)),
            Kind::Hash | Kind::Set => Box::new(ScanReader::new(kind, self.horizon_ms)),
            Kind::Stream => Box::new(StreamReader::default()),
            Kind::Json => Box::new(JsonReader),
            Kind::Bloom => Box::new(BloomReader::new(self.is_valkey_filter)),
        };
        Step::Value { kind, expires_ms, reader }
    }
}

/// Sends the next command of as many readings as fit into one pipeline, and passes them the
/// replies. Returns the keys whose command was refused, each with the error.
///
/// `is_asking` sends `ASKING` before each command, for a cluster node that is importing the keys.
pub fn exchange<'a>(
    client: &mut Client,
    readings: impl IntoIterator<Item = &'a mut Reading>,
    is_asking: bool,
) -> Result<Vec<(Bytes, String)>, ClientError> {
    let mut pipeline = Vec::new();
    let mut waiting = Vec::new();
    for reading in readings {
        let Some(encoded) = reading.command() else { continue };
        if is_asking {
            pipeline.extend(command(&["ASKING"]));
        }
        pipeline.extend(encoded);
        waiting.push(reading);
        if pipeline.len() >= MAX_PIPELINE_BYTES {
            break;
        }
    }
    client.send(&pipeline)?;
    let mut refusals = Vec::new();
    for reading in waiting {
        if is_asking {
            client.receive()?;
        }
        match reading.receive(client) {
            Err(ClientError::Refused(why)) => refusals.push((reading.key.clone(), why)),
            result => result?,
        }
    }
    Ok(refusals)
}

/// Like [`exchange`], for a side that does not redirect. Fails with the first refusal.
pub fn advance_all(client: &mut Client, readings: &mut [Reading]) -> Result<(), ClientError> {
    let refusal = exchange(client, readings, false)?.into_iter().next();
    refusal.map_or(Ok(()), |(_, why)| Err(ClientError::Refused(why)))
}
