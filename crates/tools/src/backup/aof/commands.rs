//! Reads the commands of an append-only file: RESP arrays of bulk strings, between which lines that start with `#` are annotations.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

/// The longest annotation, or line with a count or a length.
const MAX_LINE_BYTES: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("the file ends within a command")]
    Truncated,
    #[error("the file is corrupt; `valkey-check-aof --fix` or `redis-check-aof --fix` cuts a copy off at the damage")]
    Corrupt,
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub struct CommandReader<R> {
    input: R,
    /// The number of bytes of the file that were read.
    pub offset: u64,
}

impl<R: BufRead> CommandReader<R> {
    pub fn new(input: R, offset: u64) -> Self {
        Self { input, offset }
    }

    /// The next command, which has at least a name. `None` at the end of the file.
    pub fn next_command(&mut self) -> Result<Option<Vec<Bytes>>, CommandError> {
        while self.input.fill_buf()?.first() == Some(&b'#') {
            self.line(b'#')?;
        }
        if self.input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        match self.number(b'*')? {
            0 => Err(CommandError::Corrupt),
            count => (0..count).map(|_| self.argument()).collect::<Result<Vec<_>, _>>().map(Some),
        }
    }

    fn argument(&mut self) -> Result<Bytes, CommandError> {
        let length = self.number(b'$')?.saturating_add(2);
        // The length may be corrupt, so memory is reserved only as the bytes arrive.
        let mut bytes = Vec::with_capacity(length.min(MAX_LINE_BYTES) as usize);
        self.offset += (&mut self.input).take(length).read_to_end(&mut bytes)? as u64;
        if (bytes.len() as u64) < length {
            return Err(CommandError::Truncated);
        }
        let length = bytes.strip_suffix(b"\r\n").ok_or(CommandError::Corrupt)?.len();
        bytes.truncate(length);
        Ok(bytes.into())
    }

    fn number(&mut self, marker: u8) -> Result<u64, CommandError> {
        let line = self.line(marker)?;
        let digits = line[1..].strip_suffix(b"\r\n").and_then(|digits| str::from_utf8(digits).ok());
        digits.and_then(|digits| digits.parse().ok()).ok_or(CommandError::Corrupt)
    }

    /// A line that starts with `marker`, with its line break.
    fn line(&mut self, marker: u8) -> Result<Vec<u8>, CommandError> {
        let mut line = Vec::new();
        let length = (&mut self.input).take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? as u64;
        self.offset += length;
        if line.first().is_some_and(|first| *first != marker) || length == MAX_LINE_BYTES {
            return Err(CommandError::Corrupt);
        }
        if line.ends_with(b"\n") { Ok(line) } else { Err(CommandError::Truncated) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_anywhere_in_a_command_is_a_truncation_and_other_bytes_are_corruption() {
        let file = b"*2\r\n$3\r\nDEL\r\n$2\r\n\r\n\r\n";
        let read = |bytes: &[u8]| CommandReader::new(bytes, 0).next_command();
        assert_eq!(read(&[&b"#TS:1\r\n"[..], file].concat()).unwrap().unwrap(), ["DEL", "\r\n"]);
        assert!((1..file.len()).all(|end| matches!(read(&file[..end]), Err(CommandError::Truncated))));
        for corrupt in ["\0\0", "*0\r\n", "*1\n", "*1\r\n$1\r\nab\r\n"] {
            assert!(matches!(read(corrupt.as_bytes()), Err(CommandError::Corrupt)), "{corrupt:?}");
        }
    }
}
