//! The format of a segment: a [`Header`] and then [`Record`]s, each in CBOR after its length and checksum.

use bytes::Bytes;
use keyval_engine::intents::is_shard_intent;
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes;
use keyval_messages::collections::needs_level_12;
use keyval_messages::follow::FollowReply;
use keyval_messages::shard_log::LoggedWrites;
use keyval_types::{RangeId, Stamp};
use keyval_wire::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::MAX_CUT_INTERVAL_MS;
use crate::backup::libraries::Libraries;
use crate::backup::state::StoredState;

/// The first bytes of a segment. The number of its format follows.
const MAGIC: &[u8; 7] = b"KVLOG\0\0";

/// All formats have the same layout. A later one keeps older releases from restoring records that they would misread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    #[default]
    First = 1,
    WithShardIntents = 2,
    OfLevel12 = 3,
}

impl Format {
    const ALL: [Self; 3] = [Self::First, Self::WithShardIntents, Self::OfLevel12];

    fn of(change: ChangeRef<'_>) -> Self {
        if needs_level_12(change) {
            Self::OfLevel12
        } else if is_shard_intent(change) {
            Self::WithShardIntents
        } else {
            Self::First
        }
    }
}

/// The size of the length and the checksum before each record.
const FRAME_BYTES: usize = 12;

/// A file system loses unsynced data in multiples of this size.
const SECTOR_BYTES: usize = 512;

const MAX_SPANS: usize = 1_000;

/// A header with the most ranges and spans is shorter.
pub const MAX_HEADER_BYTES: usize = 1 << 20;

/// The name of a segment. Names sort in the order of the log, even if the clock is set back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    /// When the segment began, but later than its predecessor's.
    pub start_ms: u64,
    pub nonce: u32,
}

impl Name {
    pub fn parse(text: &str) -> Option<Self> {
        let (start, nonce) = text.strip_suffix(".log")?.split_once('-')?;
        let name = Self { start_ms: start.parse().ok()?, nonce: u32::from_str_radix(nonce, 16).ok()? };
        (name.to_string() == text).then_some(name)
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:013}-{:08x}.log", self.start_ms, self.nonce)
    }
}

/// The times of the first and the last of some complete cuts that have no gap between them. A new
/// span also begins where the clock was set back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub from_ms: u64,
    pub to_ms: u64,
}

/// The state of the log where a segment begins.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// The preceding segment, and the length of it that this one continues.
    pub previous: Option<(Name, u64)>,
    /// The number of ranges that share the slots.
    pub sharded: usize,
    /// The last write that the log has of each range. None while a range is being copied.
    pub places: Vec<Option<Stamp>>,
    /// The ranges whose keys this segment leaves out.
    pub skipped: Vec<RangeId>,
    /// The spans of all earlier segments, so that a listing need not read those.
    pub spans: Vec<Span>,
    /// The segment's first bytes tell it.
    #[serde(skip)]
    pub format: Format,
}

/// The writes that take a range from one stamp to another, as [`LoggedWrites`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RangeWrites {
    pub range: RangeId,
    pub from: Stamp,
    pub to: Stamp,
    pub writes: Bytes,
}

/// The variants are numbered in segments, so new ones go last.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Record {
    Writes(Vec<RangeWrites>),
    /// A part of a range's copy.
    Page(RangeId, FollowReply),
    /// If it is complete, all ranges are as of one instant here, and have every write that was acknowledged before this time.
    Cut {
        wall_ms: u64,
        is_complete: bool,
        /// How long the cut took. It has no write from later than that. Release 0.4.0 omits this.
        #[serde(default)]
        duration_ms: u64,
    },
    /// What a backup has besides keys, whenever it has changed.
    Definitions(Libraries, StoredState),
}

impl Record {
    /// The oldest format of a segment that may hold the record.
    pub fn format(&self) -> Format {
        let newest_among = |changes: &[u8]| {
            let mut reader = changes::Reader::new(changes);
            std::iter::from_fn(|| reader.change_ref()).map(Format::of).max()
        };
        let newest = match self {
            Self::Writes(all) => all
                .iter()
                .flat_map(|it| LoggedWrites(&it.writes))
                .filter_map(|(_, changes)| newest_among(changes))
                .max(),
            Self::Page(_, page) => page.changes.iter().map(|change| Format::of(change.into())).max(),
            Self::Cut { .. } | Self::Definitions(..) => None,
        };
        newest.unwrap_or_default()
    }
}

/// How far the log is stored. A file of its own has this, so that a reader notices if the newest
/// segments are missing or cut short.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct End {
    pub segment: Name,
    pub length: u64,
    /// The time of the last complete cut.
    pub as_of_ms: u64,
    /// The bytes of a segment that is no object yet. Only release 0.5.0 stores them.
    pub unfinished: Option<Bytes>,
}

impl End {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        append(&mut bytes, 0, self);
        bytes
    }

    /// Ignores what follows the record, because the file is overwritten in place.
    pub fn decode(bytes: &[u8]) -> Result<Self, Fault> {
        Reader { bytes, offset: 0 }.read()?.ok_or_else(|| "it is truncated".into())
    }
}

impl Header {
    /// Makes this the state after a record.
    pub fn advance(&mut self, record: &Record) {
        match record {
            Record::Writes(all) => all.iter().for_each(|it| self.set_place(it.range, Some(it.to))),
            Record::Page(range, page) => {
                self.set_place(*range, page.place.after.is_none().then_some(page.place.applied))
            }
            Record::Cut { wall_ms, is_complete: true, .. } => match self.spans.last_mut() {
                Some(span) if (span.to_ms..=span.to_ms + MAX_CUT_INTERVAL_MS).contains(wall_ms) => {
                    span.to_ms = *wall_ms
                }
                _ => {
                    self.spans.drain(..self.spans.len().saturating_sub(MAX_SPANS - 1));
                    self.spans.push(Span { from_ms: *wall_ms, to_ms: *wall_ms });
                }
            },
            Record::Cut { .. } | Record::Definitions(..) => {}
        }
    }

    /// When the segment with this header began, or a little earlier.
    pub fn began_ms(&self, name: Name) -> u64 {
        let is_ahead_of_clock = self.previous.is_some_and(|(previous, _)| previous.start_ms + 1 == name.start_ms);
        match self.spans.last() {
            Some(span) if is_ahead_of_clock => span.to_ms.min(name.start_ms),
            _ => name.start_ms,
        }
    }

    pub fn set_place(&mut self, range: RangeId, place: Option<Stamp>) {
        let index = usize::from(range.0);
        self.places.resize(self.places.len().max(index + 1), None);
        self.places[index] = place;
    }

    /// The first bytes of a segment.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [MAGIC.as_slice(), &[self.format as u8]].concat();
        append(&mut bytes, MAGIC.len() as u64 + 1, self);
        bytes
    }
}

/// Adds a record that will be at this offset of its segment.
pub fn append(buffer: &mut Vec<u8>, offset: u64, record: &impl Serialize) {
    let payload = codec::encode(record);
    buffer.extend_from_slice(&u32::try_from(payload.len()).expect("a reply is far shorter").to_le_bytes());
    buffer.extend_from_slice(&XxHash3_64::oneshot_with_seed(offset, &payload).to_le_bytes());
    buffer.extend_from_slice(&payload);
}

/// Why a file of the log cannot be read.
#[derive(Debug)]
pub enum Fault {
    Damaged(String),
    /// A later release has written it.
    TooNew(String),
}

impl<T: Into<String>> From<T> for Fault {
    fn from(what: T) -> Self {
        Self::Damaged(what.into())
    }
}

/// Reads the records of a segment.
pub struct Reader<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl<'a> Reader<'a> {
    /// None if the segment ends within its header, because its writer died.
    pub fn open(bytes: &'a [u8]) -> Result<Option<(Header, Self)>, Fault> {
        if bytes.len() <= MAGIC.len() || bytes.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let number = bytes[MAGIC.len()];
        if !bytes.starts_with(MAGIC) || number == 0 {
            return Err("it is no segment of a log".into());
        }
        let Some(format) = Format::ALL.into_iter().find(|format| *format as u8 == number) else {
            let newest = Format::ALL.len();
            return Err(Fault::TooNew(format!("has format {number}, and this keyval reads formats up to {newest}")));
        };
        let mut reader = Self { bytes, offset: MAGIC.len() + 1 };
        Ok(reader.read()?.map(|header| (Header { format, ..header }, reader)))
    }

    /// The length of what has been read.
    pub fn offset(&self) -> u64 {
        self.offset as u64
    }

    /// None at the end, or at a record that was not written whole.
    pub fn next_record(&mut self) -> Result<Option<Record>, Fault> {
        self.read()
    }

    fn damaged(&self, what: &str) -> Fault {
        format!("at byte {}: {what}", self.offset).into()
    }

    fn read<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Fault> {
        let rest = &self.bytes[self.offset..];
        let Some((length, after)) = rest.split_first_chunk::<4>() else { return Ok(None) };
        let Some((checksum, after)) = after.split_first_chunk::<8>() else { return Ok(None) };
        let is_intact =
            |payload: &[u8]| XxHash3_64::oneshot_with_seed(self.offset(), payload) == u64::from_le_bytes(*checksum);
        let Some(payload) = after.get(..u32::from_le_bytes(*length) as usize) else {
            // CBOR shows where it ends, so a whole record after a damaged length is recognized.
            let is_whole = codec::decode_first::<T>(after).is_ok_and(|(_, length)| is_intact(&after[..length]));
            return if is_whole { Err(self.damaged("the length is damaged")) } else { Ok(None) };
        };
        if !is_intact(payload) {
            // After a crash, a file may have zeros from its earlier end on, or from a sector on.
            let written = self.bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            let end = self.offset + FRAME_BYTES + payload.len();
            let is_torn = written <= self.offset || written.next_multiple_of(SECTOR_BYTES) < end;
            return if is_torn { Ok(None) } else { Err(self.damaged("checksum mismatch")) };
        }
        let record = codec::decode(payload).map_err(|error| {
            Fault::TooNew(format!("has an intact record of an unknown kind at byte {} ({error})", self.offset))
        })?;
        self.offset += FRAME_BYTES + payload.len();
        Ok(Some(record))
    }
}
