//! The files that Valkey 9.2 writes with `rdbcompression lz4` or `zstd`.
//!
//! Such a file is a header of seven bytes and one standard frame of the codec, which holds an ordinary RDB file. The header is
//! `VCS`, a version, the codec, a zero and the kind of content. The RDB file's own checksum is zero, so only the frame's checksums
//! protect it, and the last is verified only by reading on after the RDB data.

use std::fmt::Display;
use std::io::{self, Read};

use ruzstd::decoding::StreamingDecoder;

const MAGIC: &[u8] = b"VCS";
const VERSION: u8 = 1;
const LZ4: u8 = 1;
const ZSTD: u8 = 2;
const RDB_CONTENT: u8 = 1;

/// Whether input that starts with these bytes claims to be a compressed file of Valkey.
pub fn is_compressed(start: &[u8]) -> bool {
    start.starts_with(MAGIC)
}

/// Yields the RDB file within a compressed one, and then whatever follows the frame, unchanged.
pub struct Decompressor<R: Read> {
    frame: Frame<R>,
    has_frame_ended: bool,
}

enum Frame<R: Read> {
    Lz4(Box<lz4_flex::frame::FrameDecoder<R>>),
    Zstd(Box<StreamingDecoder<R, ruzstd::decoding::FrameDecoder>>),
}

impl<R: Read> Decompressor<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// When it is incomplete or unknown.
    pub fn new(mut input: R) -> io::Result<Self> {
        let mut header = [0; 7];
        input.read_exact(&mut header).map_err(explain)?;
        let frame = match header.strip_prefix(MAGIC) {
            Some([VERSION, LZ4, 0, RDB_CONTENT]) => Frame::Lz4(Box::new(lz4_flex::frame::FrameDecoder::new(input))),
            Some([VERSION, ZSTD, 0, RDB_CONTENT]) => {
                Frame::Zstd(Box::new(StreamingDecoder::new(input).map_err(invalid)?))
            }
            _ => return Err(invalid("its header is unknown; save it again with `rdbcompression yes`")),
        };
        Ok(Self { frame, has_frame_ended: false })
    }
}

impl<R: Read> Read for Decompressor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.has_frame_ended && !buffer.is_empty() {
            match self.frame.decompress(buffer)? {
                0 => self.has_frame_ended = true,
                count => return Ok(count),
            }
        }
        match &mut self.frame {
            Frame::Lz4(frame) => frame.get_mut().read(buffer),
            Frame::Zstd(frame) => frame.get_mut().read(buffer),
        }
    }
}

impl<R: Read> Frame<R> {
    /// Returns 0 once the frame has ended and its checksum, if it has one, is verified.
    fn decompress(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Lz4(frame) => frame.read(buffer).map_err(explain),
            Self::Zstd(frame) => {
                let count = frame.read(buffer).map_err(explain)?;
                // ruzstd leaves the comparison to its caller.
                let stored = frame.decoder.get_checksum_from_data();
                if count == 0 && stored.is_some() && stored != frame.decoder.get_calculated_checksum() {
                    return Err(invalid("its checksum does not match"));
                }
                Ok(count)
            }
        }
    }
}

fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::new(io::ErrorKind::UnexpectedEof, "the file is truncated"),
        _ => invalid(error),
    }
}

fn invalid(why: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("cannot decompress the file: {why}"))
}
