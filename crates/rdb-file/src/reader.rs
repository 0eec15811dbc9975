//! Reads a file record by record, and a large collection part by part.

use std::io::{self, Read};
use std::ops::RangeInclusive;

use bytes::Bytes;
use keyval_engine::rdb::{DecodeError, Decoder, Meaning, Parts, Source, Value, Version, tag};
use keyval_resp::Limits;

use crate::input::Input;
use crate::unsupported::{self, Unsupported};
use crate::{command, opcode};

/// The size of the magic word and the version together.
pub const HEADER_BYTES: usize = 9;

/// The size of a part as the decoder counts it, which is at most about 8,000 strings.
const PART_BYTES: usize = 1 << 20;

/// The limit for a string or a packed node, when decoded. It is a little more than the longest value.
const MAX_PART_BYTES: usize = Limits::CLIENT.command;

const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;

/// Whether input that starts with these bytes claims to be an RDB file.
pub fn has_magic(start: &[u8]) -> bool {
    version_digits(start).is_some()
}

fn version_digits(header: &[u8]) -> Option<&[u8]> {
    header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))
}

/// What a file holds, apart from hints for the server that loads it.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// The name and value of a fact about the file, such as `redis-ver` or `repl-offset`.
    Aux(Bytes, Bytes),
    /// The source of a function library.
    Library(Bytes),
    /// A key and its value. If [`Reader::has_more_parts`], this is only the first part of the value.
    Key(Key, Value),
    /// A key whose value was skipped.
    Unsupported(Key, Unsupported),
    /// Data outside of keys, which was skipped, and the name of its module type.
    ModuleData(String),
    /// Slots that a Valkey node was receiving from another, which still owned them.
    SlotImport(Vec<RangeInclusive<u64>>),
    /// A command for the database of this number, which changes the keys read so far. Valkey 9.2 mixes the writes that it takes
    /// during a forkless full sync into the snapshot, and a replica may keep that as its file.
    Command(u64, Vec<Bytes>),
}

/// A key without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// The number of its database.
    pub database: u64,
    /// Its name.
    pub name: Bytes,
    /// Its expiry in Unix milliseconds, which may have passed.
    pub expires_ms: Option<u64>,
}

/// Why and where reading stopped.
#[derive(Debug, thiserror::Error)]
#[error("offset {offset}: {problem}")]
pub struct ReadError {
    /// The number of bytes that were read when the problem showed.
    pub offset: u64,
    /// The key whose value was being read.
    pub key: Option<Bytes>,
    /// What is wrong.
    pub problem: Problem,
}

/// What is wrong with a file.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The header is missing.
    #[error("this is not an RDB file, which starts with REDIS or VALKEY and a version")]
    Header,
    /// The header has a version that does not go with its magic word.
    #[error("RDB version {0} does not fit the header: Redis has the versions 1 to 79, and Valkey those from 80 on")]
    Version(u16),
    /// A key has a type or an encoding of a later release of Redis or Valkey. A value does not state its length, so it cannot be
    /// skipped.
    #[error("a key of database {database} has the type {tag} of RDB version {version}, which keyval does not know")]
    UnknownType {
        /// The number of the key's database.
        database: u64,
        /// Its type byte.
        tag: u8,
        /// The version of the file.
        version: u16,
    },
    /// The same for a record that is not a key.
    #[error("a record has the opcode {opcode} of RDB version {version}, which this release of keyval does not know")]
    UnknownOpcode {
        /// Its first byte.
        opcode: u8,
        /// The version of the file.
        version: u16,
    },
    /// The input ends before the checksum does.
    #[error("the file is truncated")]
    Truncated,
    /// The bytes break the format.
    #[error("the file is corrupt")]
    Corrupt,
    /// Some byte of the file has changed.
    #[error("the file is corrupt: its checksum does not match")]
    Checksum,
    /// A string or packed node is longer than any value may be.
    #[error("a string is longer than 512 MiB, or the file is corrupt")]
    TooLarge,
    /// The last part of a value has shown that keyval cannot hold it, so its earlier parts must be
    /// dropped. Reading can go on, and the next record is [`Record::Unsupported`] for the same key.
    #[error("the value {0}")]
    Unsupported(&'static str),
    /// A record has a format that cannot even be skipped.
    #[error("{0} has the format of a release candidate of Redis, which cannot be read or skipped")]
    Prerelease(&'static str),
    /// The input failed.
    #[error(transparent)]
    Io(io::Error),
}

impl From<DecodeError> for Problem {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::TooLarge => Self::TooLarge,
            DecodeError::Unsupported(why) => Self::Unsupported(why),
            _ => Self::Corrupt,
        }
    }
}

/// Reads an RDB file. It takes no byte beyond the checksum and makes many small reads, so lend it a buffered reader.
///
/// Do not use it after an error other than [`Problem::Unsupported`].
pub struct Reader<R> {
    decoder: Decoder<Input<R>>,
    version: Version,
    database: u64,
    /// The key whose value is being read.
    key: Option<Key>,
    /// Set while that value has more parts.
    parts: Option<Parts>,
    /// The next record, if a later part of that value was unsupported.
    refusal: Option<Record>,
    has_ended: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// When it is not that of Redis or Valkey.
    pub fn new(reader: R) -> Result<Self, ReadError> {
        let mut input = Input::new(reader);
        let version = read_header(&mut input).map_err(|problem| locate(&mut input, None, problem))?;
        let decoder = Decoder::new(input, version, MAX_PART_BYTES);
        Ok(Self { decoder, version, database: 0, key: None, parts: None, refusal: None, has_ended: false })
    }

    /// The number of bytes read so far.
    pub fn offset(&mut self) -> u64 {
        self.decoder.source().offset
    }

    /// The next record, or None once the checksum is verified. Unread parts of the previous value are skipped.
    ///
    /// # Errors
    /// When the input fails, ends early or is corrupt.
    pub fn next_record(&mut self) -> Result<Option<Record>, ReadError> {
        while self.has_more_parts() {
            if let Err(error) = self.next_part()
                && self.refusal.is_none()
            {
                return Err(error);
            }
        }
        if let Some(refusal) = self.refusal.take() {
            return Ok(Some(refusal));
        }
        self.key = None;
        self.read_record().map_err(|problem| self.locate(problem))
    }

    /// Whether the value of the last key continues in [`Self::next_part`].
    pub fn has_more_parts(&self) -> bool {
        self.parts.is_some()
    }

    /// More elements of the last key. Only the last part of a stream has its counters and groups.
    ///
    /// # Errors
    /// As [`Self::next_record`], and [`Problem::Unsupported`].
    pub fn next_part(&mut self) -> Result<Option<Value>, ReadError> {
        let Some(parts) = self.parts.take() else { return Ok(None) };
        self.read_part(parts).map(Some).map_err(|error| {
            if let DecodeError::Unsupported(why) = error {
                self.refusal = self.key.clone().map(|key| Record::Unsupported(key, Unsupported::Content(why)));
            }
            self.locate(error.into())
        })
    }

    fn locate(&mut self, problem: Problem) -> ReadError {
        locate(self.decoder.source(), self.key.take().map(|key| key.name), problem)
    }

    fn read_part(&mut self, mut parts: Parts) -> Result<Value, DecodeError> {
        let value = self.decoder.part(&mut parts)?;
        self.parts = Some(parts).filter(Parts::has_more);
        Ok(value)
    }

    fn read_record(&mut self) -> Result<Option<Record>, Problem> {
        let (mut expires_ms, mut has_metadata) = (None, false);
        let (is_valkey, is_recent) = (self.version.is_valkey_only(), self.version.is_recent());
        while !self.has_ended {
            match self.decoder.byte()? {
                opcode::END => self.read_end()?,
                opcode::SELECT_DATABASE => self.database = self.decoder.number()?,
                opcode::EXPIRY_MS => expires_ms = expiry(self.decoder.time_ms()?),
                opcode::EXPIRY_SECONDS => {
                    expires_ms = expiry(i64::from(i32::from_le_bytes(self.decoder.source().array()?)) * 1000);
                }
                opcode::FREQUENCY => self.decoder.byte().map(drop)?,
                opcode::IDLE => self.skip_numbers(1)?,
                opcode::RESIZE_DATABASE => self.skip_numbers(2)?,
                opcode::SLOT_INFO => self.skip_numbers(3)?,
                opcode::AUX => return Ok(Some(Record::Aux(self.decoder.string()?, self.decoder.string()?))),
                opcode::LIBRARY => return Ok(Some(Record::Library(self.decoder.string()?))),
                opcode::PRERELEASE_FUNCTION => return Err(Problem::Prerelease("a function")),
                opcode::MODULE_AUX => return Ok(Some(Record::ModuleData(self.skip_module()?))),
                opcode::VALKEY_SLOT_IMPORT if is_valkey => return self.read_slot_import().map(Some),
                opcode::VALKEY_COMMAND if is_valkey && is_recent => {
                    return Ok(Some(Record::Command(self.database, command::read(&mut self.decoder)?)));
                }
                opcode::REDIS_HASH_TEMPLATE if is_recent => self.decoder.hash_template()?,
                tag::REDIS_NO_EVICTION if !is_valkey && is_recent => {}
                tag::REDIS_KEY_METADATA => {
                    unsupported::skip_metadata(&mut self.decoder)?;
                    has_metadata = true;
                }
                tag if !is_recent && tag > tag::REDIS_ARRAY => return Err(Problem::Corrupt),
                opcode @ opcode::LOWEST.. => {
                    return Err(Problem::UnknownOpcode { opcode, version: self.version.number() });
                }
                tag => return self.read_key(tag, expires_ms, has_metadata).map(Some),
            }
        }
        Ok(None)
    }

    fn read_key(&mut self, tag: u8, expires_ms: Option<u64>, has_metadata: bool) -> Result<Record, Problem> {
        let key = Key { database: self.database, name: self.decoder.string()?, expires_ms };
        self.key = Some(key.clone());
        let value = match self.version.meaning(tag) {
            Meaning::Value(_) => match self.read_part(Parts::new(tag, PART_BYTES)) {
                Err(DecodeError::Unsupported(why)) => return Ok(Record::Unsupported(key, Unsupported::Content(why))),
                Err(DecodeError::TooLarge) if tag == tag::STRING => {
                    self.decoder.skip_unread()?;
                    return Ok(Record::Unsupported(key, Unsupported::Oversized("string".into())));
                }
                value => value?,
            },
            Meaning::Module if tag == tag::MODULE => return Err(Problem::Prerelease("a module value")),
            Meaning::Module => {
                let id = self.decoder.module_id()?;
                if id.kind().is_none() {
                    self.decoder.skip_module_data()?;
                    return Ok(Record::Unsupported(key, Unsupported::Module(id.name())));
                }
                match self.read_part(Parts::of_module(id, PART_BYTES)) {
                    Err(DecodeError::TooLarge) => {
                        self.decoder.skip_module_data()?;
                        return Ok(Record::Unsupported(key, Unsupported::Oversized(id.name())));
                    }
                    Err(DecodeError::Unsupported(why)) => {
                        self.decoder.skip_module_data()?;
                        return Ok(Record::Unsupported(key, Unsupported::Content(why)));
                    }
                    value => value?,
                }
            }
            Meaning::Array => {
                unsupported::skip_array(&mut self.decoder)?;
                return Ok(Record::Unsupported(key, Unsupported::Array));
            }
            Meaning::PathHash => {
                unsupported::skip_path_hash(&mut self.decoder)?;
                return Ok(Record::Unsupported(key, Unsupported::PathHash));
            }
            Meaning::Unknown if self.version.is_recent() => {
                return Err(Problem::UnknownType { database: key.database, tag, version: self.version.number() });
            }
            Meaning::Unknown => return Err(Problem::Corrupt),
        };
        Ok(if has_metadata { Record::Unsupported(key, Unsupported::Metadata) } else { Record::Key(key, value) })
    }

    fn skip_module(&mut self) -> Result<String, DecodeError> {
        let id = self.decoder.module_id()?;
        self.decoder.skip_module_data().map(|()| id.name())
    }

    fn skip_numbers(&mut self, count: usize) -> Result<(), DecodeError> {
        (0..count).try_for_each(|_| self.decoder.number().map(drop))
    }

    fn read_slot_import(&mut self) -> Result<Record, Problem> {
        const SLOTS: u64 = 16_384;
        let (_job, count) = (self.decoder.string()?, self.decoder.number()?);
        if count > SLOTS {
            return Err(Problem::Corrupt);
        }
        let slots = (0..count).map(|_| Ok(self.decoder.number()?..=self.decoder.number()?));
        slots.collect::<Result<_, _>>().map(Record::SlotImport)
    }

    /// A server with `rdbchecksum no` writes a checksum of zero.
    fn read_end(&mut self) -> Result<(), Problem> {
        self.has_ended = true;
        if self.version.number() < FIRST_VERSION_WITH_CHECKSUM {
            return Ok(());
        }
        let input = self.decoder.source();
        let (computed, stored) = (input.checksum(), u64::from_le_bytes(input.array()?));
        if stored == 0 || stored == computed { Ok(()) } else { Err(Problem::Checksum) }
    }
}

fn read_header(input: &mut impl Source) -> Result<Version, Problem> {
    let header: [u8; HEADER_BYTES] = input.array()?;
    let digits = version_digits(&header).filter(|digits| digits.iter().all(u8::is_ascii_digit));
    let number = digits.ok_or(Problem::Header)?.iter().fold(0, |number, digit| number * 10 + u16::from(digit - b'0'));
    let fits = |version: &Version| header.starts_with(b"VALKEY") == version.is_valkey_only();
    Version::new(number).filter(fits).ok_or(Problem::Version(number))
}

/// As in Redis, -1 is no expiry, and any other negative time has passed.
fn expiry(time_ms: i64) -> Option<u64> {
    (time_ms != -1).then_some(time_ms.max(0) as u64)
}

/// A failed read takes the place of the problem that the decoder made of it.
fn locate(input: &mut Input<impl Read>, key: Option<Bytes>, problem: Problem) -> ReadError {
    let problem = match input.failure.take() {
        Some(error) if error.kind() == io::ErrorKind::UnexpectedEof => Problem::Truncated,
        Some(error) => Problem::Io(error),
        None => problem,
    };
    ReadError { offset: input.offset, key, problem }
}
