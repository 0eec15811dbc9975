//! An incremental parser of commands, for input that may be split anywhere.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use super::{Limits, ProtocolError, inline};
use keyval_messages::client::CommandArgsVec;

/// The longest line with an argument count or a length.
const MAX_HEADER_BYTES: usize = 64 << 10;

/// The arguments of a huge command are sliced in batches of this many as they arrive. Slicing them all at the end would stall
/// other clients.
const BATCH_ARGUMENTS: usize = 1024;

/// A batch is copied out only if it spans at most this many bytes. From the first larger one on, arguments stay in the input.
const MAX_BATCH_BYTES: usize = 128 * BATCH_ARGUMENTS;

/// A longer command fills most of its input buffer, so its arguments share that.
const MAX_COPIED_COMMAND_BYTES: usize = 64 << 10;

/// Reads the commands of one connection. It keeps its position in an incomplete command, so that no byte is parsed twice.
#[derive(Clone, Debug)]
pub struct Parser {
    limits: Limits,
    /// A final error, which every later call returns again.
    failed: Option<ProtocolError>,
    /// The offset in the input of the next header or argument.
    offset: usize,
    /// How far the input was searched for the end of a line.
    searched: usize,
    /// The number of arguments still to come in the current command.
    missing: usize,
    /// Whether the current command exceeds `Limits::kept`, so that its arguments are dropped.
    is_discarding: bool,
    /// The length of the line with the argument count, and how many bytes after it have been dropped from the input.
    count_bytes: usize,
    dropped: usize,
    /// The length of the current argument, once its header is read.
    length: Option<usize>,
    /// The first arguments of a huge command, already copied out of the input.
    copied: Vec<Bytes>,
    /// The positions in the input of the arguments that follow `copied`.
    arguments: Vec<Range<usize>>,
}

impl Parser {
    /// A parser for a new connection.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            failed: None,
            offset: 0,
            searched: 0,
            missing: 0,
            is_discarding: false,
            count_bytes: 0,
            dropped: 0,
            length: None,
            copied: Vec::new(),
            arguments: Vec::new(),
        }
    }

    /// Changes the limits, from the next command on.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Removes the next command from `input`, and returns its arguments, of which there is at least one.
    ///
    /// Returns None while the command is incomplete. The caller may then only append to `input`. Until the client has
    /// authenticated, run each command before parsing the next, because it may change the limits.
    ///
    /// # Errors
    /// If the input violates the protocol or a limit. A [final](ProtocolError::is_final) error is returned by all later calls too.
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<CommandArgsVec>, ProtocolError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let result = self.read(input);
        self.failed = result.as_ref().err().filter(|error| error.is_final()).cloned();
        result
    }

    /// The least number of bytes that the current command still needs, for sizing the next read. It comes from a length that the
    /// client announced, so reserve it in bounded steps.
    pub fn bytes_needed(&self, input: &BytesMut) -> usize {
        let end = self.offset + self.length.map_or(0, |length| length + 2);
        end.saturating_sub(input.len()).max(1)
    }

    /// Whether very many arguments are still to come. They cost far more to parse than one long argument of the same size.
    pub fn expects_many(&self) -> bool {
        self.missing > BATCH_ARGUMENTS
    }

    /// The approximate memory that the parser holds for an incomplete command, besides the input.
    pub fn held_bytes(&self) -> usize {
        let copied = if self.copied.is_empty() { 0 } else { self.offset };
        size_of_val(&self.copied[..]) + size_of_val(&self.arguments[..]) + copied
    }

    fn read(&mut self, input: &mut BytesMut) -> Result<Option<CommandArgsVec>, ProtocolError> {
        loop {
            if self.missing == 0 {
                match input.first() {
                    None => return Ok(None),
                    Some(b'*') => match self.read_count(input)? {
                        None => return Ok(None),
                        Some(0) => continue,
                        Some(count) => {
                            (self.missing, self.is_discarding) = (count, count > self.limits.kept);
                            self.count_bytes = self.offset;
                        }
                    },
                    Some(_) => match self.read_inline(input)? {
                        Some(arguments) if arguments.is_empty() => continue,
                        result => return Ok(result),
                    },
                }
            }
            while self.missing > 0 {
                if !self.read_argument(input)? {
                    if self.is_discarding {
                        self.drop_read_arguments(input);
                    }
                    return Ok(None);
                }
            }
            if self.is_discarding {
                input.advance(self.offset);
                self.reset();
                return Err(ProtocolError::Words(self.limits.kept));
            }
            return Ok(Some(self.take(input)));
        }
    }

    /// Keeps the line with the count in front, so that no other reader of the input takes an argument for a command.
    fn drop_read_arguments(&mut self, input: &mut BytesMut) {
        let bytes = self.offset - self.count_bytes;
        input.copy_within(..self.count_bytes, bytes);
        input.advance(bytes);
        (self.offset, self.searched, self.dropped) = (self.count_bytes, self.searched - bytes, self.dropped + bytes);
    }

    fn read_inline(&mut self, input: &mut BytesMut) -> Result<Option<CommandArgsVec>, ProtocolError> {
        let limit = self.limits.inline;
        let end = input[self.searched..].iter().position(|byte| *byte == b'\n').map(|index| self.searched + index);
        match end {
            Some(end) if end <= limit => {
                let line = input.split_to(end + 1);
                self.searched = 0;
                let arguments = inline::split(&line[..end])?;
                if arguments.len() > self.limits.words {
                    return Err(self.too_many_arguments());
                }
                if arguments.first().is_some_and(is_http) {
                    return Err(ProtocolError::Http);
                }
                Ok(Some(arguments.into()))
            }
            None if input.len() <= limit => {
                self.searched = input.len();
                Ok(None)
            }
            _ => Err(ProtocolError::InlineTooBig),
        }
    }

    /// Reads `*count`. A count below one is an empty command, which is skipped.
    fn read_count(&mut self, input: &mut BytesMut) -> Result<Option<usize>, ProtocolError> {
        let Some(line) = self.line(input, ProtocolError::CountTooBig, ProtocolError::Count)? else { return Ok(None) };
        let count = integer(&input[1..line.end]).ok_or(ProtocolError::Count)?;
        if count <= 0 {
            input.advance(self.offset);
            self.reset();
            return Ok(Some(0));
        }
        match usize::try_from(count) {
            Ok(count) if count <= self.limits.words => Ok(Some(count)),
            Ok(count) if count <= Limits::CLIENT.words => Err(self.too_many_arguments()),
            _ => Err(ProtocolError::Count),
        }
    }

    /// Reads `$length` and the argument. Returns false if they are incomplete.
    fn read_argument(&mut self, input: &BytesMut) -> Result<bool, ProtocolError> {
        let length = match self.length {
            Some(length) => length,
            None => match self.read_length(input)? {
                Some(length) => length,
                None => return Ok(false),
            },
        };
        let end = self.offset + length;
        if self.dropped + end + 2 > self.limits.command {
            return Err(ProtocolError::CommandTooBig);
        }
        // Check each byte as soon as it arrives, so that the error does not depend on how the input is split.
        match (input.get(end), input.get(end + 1)) {
            (Some(b'\r'), Some(b'\n')) => {}
            (Some(b'\r') | None, None) => return Ok(false),
            _ => return Err(ProtocolError::End),
        }
        if !self.is_discarding {
            self.arguments.push(self.offset..end);
        }
        self.offset = end + 2;
        self.searched = self.offset;
        self.length = None;
        self.missing -= 1;
        if self.arguments.len() == BATCH_ARGUMENTS && end - self.arguments[0].start <= MAX_BATCH_BYTES {
            self.copy_batch(&input[..end]);
        }
        Ok(true)
    }

    /// Copies the batch instead of splitting it off, because the input must start with the current command until that is complete.
    fn copy_batch(&mut self, input: &[u8]) {
        let start = self.arguments[0].start;
        let copy = Bytes::copy_from_slice(&input[start..]);
        self.copied
            .extend(self.arguments.drain(..).map(|argument| copy.slice(argument.start - start..argument.end - start)));
    }

    fn read_length(&mut self, input: &BytesMut) -> Result<Option<usize>, ProtocolError> {
        match input.get(self.offset) {
            None => return Ok(None),
            Some(b'$') => {}
            Some(other) => return Err(ProtocolError::Expected(char::from(*other))),
        }
        let Some(line) = self.line(input, ProtocolError::LengthTooBig, ProtocolError::Length)? else { return Ok(None) };
        let length = integer(&input[line.start + 1..line.end]).ok_or(ProtocolError::Length)?;
        let length = usize::try_from(length).map_err(|_| ProtocolError::Length)?;
        match length {
            length if length <= self.limits.word => {}
            length if length <= Limits::CLIENT.word => return Err(ProtocolError::StrangerLength),
            _ => return Err(ProtocolError::Length),
        }
        self.length = Some(length);
        Ok(Some(length))
    }

    /// The line at the current offset, without its CRLF. Advances past it.
    fn line(
        &mut self,
        input: &BytesMut,
        too_big: ProtocolError,
        invalid: ProtocolError,
    ) -> Result<Option<Range<usize>>, ProtocolError> {
        let start = self.offset;
        let from = self.searched.max(start);
        let Some(end) = input[from..].iter().position(|byte| *byte == b'\r').map(|index| from + index) else {
            self.searched = input.len();
            return if input.len() - start > MAX_HEADER_BYTES { Err(too_big) } else { Ok(None) };
        };
        if end - start > MAX_HEADER_BYTES {
            return Err(too_big);
        }
        self.searched = end;
        match input.get(end + 1) {
            None => Ok(None),
            Some(b'\n') => {
                self.offset = end + 2;
                self.searched = self.offset;
                Ok(Some(start..end))
            }
            Some(_) => Err(invalid),
        }
    }

    fn take(&mut self, input: &mut BytesMut) -> CommandArgsVec {
        // An argument that waits somewhere must keep no more alive than its own command.
        let whole = if self.offset <= MAX_COPIED_COMMAND_BYTES {
            let copy = Bytes::copy_from_slice(&input[..self.offset]);
            input.advance(self.offset);
            copy
        } else {
            input.split_to(self.offset).freeze()
        };
        let mut arguments = CommandArgsVec::from(std::mem::take(&mut self.copied));
        arguments.extend(self.arguments.drain(..).map(|argument| whole.slice(argument)));
        self.reset();
        arguments
    }

    /// Forgets the incomplete command, after the caller has removed it from the input itself.
    pub fn discard_partial(&mut self) {
        self.copied.clear();
        self.arguments.clear();
        self.reset();
    }

    fn reset(&mut self) {
        self.offset = 0;
        self.searched = 0;
        self.missing = 0;
        self.dropped = 0;
        self.length = None;
        // Huge commands are rare, so their list of positions is not kept.
        if self.arguments.capacity() > BATCH_ARGUMENTS {
            self.arguments = Vec::new();
        }
    }

    fn too_many_arguments(&self) -> ProtocolError {
        if self.limits.words < Limits::CLIENT.words { ProtocolError::StrangerCount } else { ProtocolError::Count }
    }
}

/// Parses a decimal integer strictly: an optional minus and digits, without spaces or leading zeros.
pub fn integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    digits.iter().try_fold(0i64, |sum, digit| {
        let digit = i64::from(digit.wrapping_sub(b'0'));
        let digit = (digit <= 9).then_some(if negative { -digit } else { digit })?;
        sum.checked_mul(10)?.checked_add(digit)
    })
}

fn is_http(argument: &Bytes) -> bool {
    argument.eq_ignore_ascii_case(b"post") || argument.eq_ignore_ascii_case(b"host:")
}
