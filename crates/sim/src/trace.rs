//! The trace of a run: a digest of all events and, optionally, a readable log.
//!
//! Every event is hashed into the digest in order, so comparing two digests checks that two runs were identical.

use std::fmt;
use std::hash::Hasher;

use twox_hash::XxHash3_64;

use super::clock::Time;
use keyval_messages::node::NodeMessage;

/// An entry of the readable log.
#[derive(Clone, Debug)]
pub struct TraceEntry {
    /// The simulation time of the event.
    pub at: Time,
    /// What happened: a received message, an event for operators, or a debugging detail.
    pub what: TraceEvent,
}

/// The content of a log entry.
#[derive(Clone, Debug)]
pub enum TraceEvent {
    /// A node has received a message.
    Heard {
        /// The sender's name.
        from: String,
        /// The receiver's name.
        to: String,
        /// The received message.
        message: Box<NodeMessage>,
    },
    /// An event of interest to an operator: a fault, a process start or exit, or an event that a node recorded.
    Told {
        /// The name of the host, if the event concerns only one.
        place: Option<String>,
        /// A description of the event.
        text: String,
    },
    /// A low-level event, for debugging.
    Detail(String),
}

impl fmt::Display for TraceEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.what {
            TraceEvent::Heard { from, to, message } => write!(f, "{} {to} receives from {from}: {message:?}", self.at),
            TraceEvent::Told { place: Some(place), text } => write!(f, "{} {place} {text}", self.at),
            TraceEvent::Told { place: None, text } | TraceEvent::Detail(text) => write!(f, "{} {text}", self.at),
        }
    }
}

/// The level of detail of a trace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceLevel {
    /// Logs nothing. Events are only hashed into the run's digest.
    #[default]
    Nothing,
    /// The events of interest to an operator.
    Told,
    /// All events, including every message.
    All,
}

/// The digest and the log of a run.
#[derive(Default)]
pub struct Trace {
    digest: XxHash3_64,
    events: u64,
    level: TraceLevel,
    kept: Vec<TraceEntry>,
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace").field("digest", &self.digest()).field("events", &self.events).finish_non_exhaustive()
    }
}

impl Trace {
    /// Raises the level of detail to at least `level`.
    pub fn raise_level(&mut self, level: TraceLevel) {
        self.level = self.level.max(level);
    }

    /// Whether all events are logged. Check this before building an expensive entry.
    pub fn logs_all(&self) -> bool {
        self.level == TraceLevel::All
    }

    /// Hashes one event into the digest.
    pub fn hash_event(&mut self, at: Time, kind: u8, who: u64, what: u64) {
        let mut record = [0; 25];
        record[..8].copy_from_slice(&at.0.to_le_bytes());
        record[8] = kind;
        record[9..17].copy_from_slice(&who.to_le_bytes());
        record[17..].copy_from_slice(&what.to_le_bytes());
        self.digest.write(&record);
        self.events += 1;
    }

    /// Logs a low-level event, if all events are logged.
    pub fn log_detail(&mut self, at: Time, text: impl FnOnce() -> String) {
        if self.logs_all() {
            self.kept.push(TraceEntry { at, what: TraceEvent::Detail(text()) });
        }
    }

    /// Logs an event of interest to an operator, about one host or the whole mesh.
    pub fn log(&mut self, at: Time, place: Option<&str>, text: impl FnOnce() -> String) {
        if self.level >= TraceLevel::Told {
            let place = place.map(str::to_owned);
            self.kept.push(TraceEntry { at, what: TraceEvent::Told { place, text: text() } });
        }
    }

    /// Logs a received message, if all events are logged.
    pub fn log_message(&mut self, at: Time, from: &str, to: &str, message: &NodeMessage) {
        if self.logs_all() {
            let (from, to, message) = (from.to_owned(), to.to_owned(), Box::new(message.clone()));
            self.kept.push(TraceEntry { at, what: TraceEvent::Heard { from, to, message } });
        }
    }

    /// Takes the entries that were logged since the last call.
    pub fn take(&mut self) -> Vec<TraceEntry> {
        std::mem::take(&mut self.kept)
    }

    /// The number of events in the digest.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// The hash of all events so far, which is equal for identical runs.
    pub fn digest(&self) -> u64 {
        self.digest.finish()
    }
}

/// A cheap hash that is the same on every platform, and good enough to tell two runs apart.
pub fn fingerprint(bytes: &[u8]) -> u64 {
    let mut hash = 0x9E37_79B9_7F4A_7C15 ^ bytes.len() as u64;
    for chunk in bytes.chunks(8) {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(0xFF51_AFD7_ED55_8CCD);
        hash ^= hash >> 32;
    }
    hash
}

/// The name of a message's variant, taken from its `Debug` output.
pub fn variant_name(message: &impl fmt::Debug) -> String {
    let text = format!("{message:?}");
    text.split([' ', '(', '{']).next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_depends_on_order_and_content() {
        let run = |steps: &[(u64, u64)]| {
            let mut trace = Trace::default();
            for (at, what) in steps {
                trace.hash_event(Time(*at), 1, 2, *what);
            }
            trace.digest()
        };
        assert_eq!(run(&[(1, 1), (1, 2)]), run(&[(1, 1), (1, 2)]));
        assert_ne!(run(&[(1, 1), (1, 2)]), run(&[(1, 2), (1, 1)]));
        assert_ne!(fingerprint(b"abcdefgh"), fingerprint(b"abcdefgh\0"));
    }
}
