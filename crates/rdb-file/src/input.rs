//! Adapts a reader to the value decoder, and keeps the offset and the checksum of what was read.

use std::io::{self, Read};

use crc::{Digest, Table};
use keyval_engine::rdb::{CRC, DecodeError, Source};

pub struct Input<R> {
    reader: R,
    pub offset: u64,
    digest: Digest<'static, u64, Table<16>>,
    /// Why the last read failed. The decoder's error cannot carry it.
    pub failure: Option<io::Error>,
}

impl<R: Read> Input<R> {
    pub fn new(reader: R) -> Self {
        Self { reader, offset: 0, digest: CRC.digest(), failure: None }
    }

    pub fn checksum(&self) -> u64 {
        self.digest.clone().finalize()
    }

    /// Like `read_exact`, but counts the bytes of an incomplete read too.
    fn read_all(&mut self, mut buffer: &mut [u8]) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.reader.read(buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.offset += count as u64;
                    buffer = &mut buffer[count..];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl<R: Read> Source for Input<R> {
    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), DecodeError> {
        if let Err(error) = self.read_all(buffer) {
            self.failure = Some(error);
            return Err(DecodeError::Corrupt);
        }
        self.digest.update(buffer);
        Ok(())
    }
}
