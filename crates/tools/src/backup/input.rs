//! The input of an import: a file or a pipe, which may be compressed with gzip, or by Valkey.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};
use std::os::fd::AsFd;
use std::path::Path;

use flate2::read::MultiGzDecoder;
use keyval_rdb_file::{Decompressor, HEADER_BYTES, has_magic, is_compressed};

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Enough of an RDB file to hold the auxiliary fields that servers write first.
const RDB_START_BYTES: u64 = 512;

const TAR_BLOCK_BYTES: u64 = 512;

/// The name of an archive or compression format that an import does not read, and the command that does.
fn foreign_format(start: &[u8]) -> Option<(&'static str, &'static str)> {
    let formats: [(usize, &[u8], &str, &str); 7] = [
        (0, b"\xfd7zXZ\0", "an xz file", "xz -d"),
        (0, b"\x28\xb5\x2f\xfd", "a Zstandard file", "zstd -d"),
        (0, b"\x04\x22\x4d\x18", "an LZ4 file", "lz4 -d"),
        (0, b"BZh", "a bzip2 file", "bzip2 -d"),
        (0, b"PK\x03\x04", "a ZIP archive", "unzip"),
        (257, b"ustar\x0000", "a tar archive", "tar -xf"),
        (257, b"ustar  \0", "a tar archive", "tar -xf"),
    ];
    let found =
        formats.into_iter().find(|(offset, magic, ..)| start.get(*offset..).is_some_and(|it| it.starts_with(magic)));
    found.map(|(_, _, format, command)| (format, command))
}

pub struct Input {
    file: File,
    /// The first bytes, decompressed, by which the format is detected.
    pub start: Vec<u8>,
    /// What follows `start`.
    rest: Box<dyn Read>,
    /// Whether the input can be read a second time: it is a regular file, not a pipe or standard input.
    pub is_rereadable: bool,
    /// The number of bytes that [`Self::reader`] yields, if that is known.
    pub size: Option<u64>,
}

impl Input {
    /// Opens a file, or standard input for `-`.
    pub fn open(path: &Path) -> io::Result<Self> {
        if path == Path::new("-") {
            return Self::new(File::from(io::stdin().as_fd().try_clone_to_owned()?), false);
        }
        let file = File::open(path)?;
        let is_rereadable = file.metadata()?.is_file();
        Self::new(file, is_rereadable)
    }

    fn new(file: File, is_rereadable: bool) -> io::Result<Self> {
        let mut magic = Vec::new();
        (&file).take(GZIP_MAGIC.len() as u64).read_to_end(&mut magic)?;
        let is_gzip = magic == GZIP_MAGIC;
        let raw = Cursor::new(magic).chain(file.try_clone()?);
        let mut rest: Box<dyn Read> = if is_gzip { Box::new(MultiGzDecoder::new(raw)) } else { Box::new(raw) };
        let mut first_block = Vec::new();
        (&mut rest).take(TAR_BLOCK_BYTES).read_to_end(&mut first_block)?;
        if let Some((format, command)) = foreign_format(&first_block) {
            return Err(io::Error::other(format!(
                "this is {format}; unpack it with `{command}`, and import its content"
            )));
        }
        rest = Box::new(Cursor::new(first_block).chain(rest));
        let mut start = Vec::new();
        (&mut rest).take(HEADER_BYTES as u64).read_to_end(&mut start)?;
        let is_valkey_compressed = is_compressed(&start);
        if is_valkey_compressed {
            rest = Box::new(Decompressor::new(Cursor::new(std::mem::take(&mut start)).chain(rest))?);
            (&mut rest).take(HEADER_BYTES as u64).read_to_end(&mut start)?;
            if !has_magic(&start) {
                return Err(io::Error::other("the file is truncated or corrupt: it decompresses to no RDB data"));
            }
        }
        if has_magic(&start) {
            (&mut rest).take(RDB_START_BYTES).read_to_end(&mut start)?;
        }
        let size = if is_rereadable && !is_gzip && !is_valkey_compressed { Some(file.metadata()?.len()) } else { None };
        Ok(Self { file, start, rest, is_rereadable, size })
    }

    /// Reads the input from its first byte. Call [`Self::rewind`] before reading it again.
    pub fn reader(&mut self) -> impl BufRead + '_ {
        BufReader::with_capacity(64 << 10, self.start.as_slice().chain(&mut self.rest))
    }

    pub fn rewind(&mut self) -> io::Result<()> {
        self.file.rewind()?;
        *self = Self::new(self.file.try_clone()?, self.is_rereadable)?;
        Ok(())
    }
}

/// Whether the name has this extension, in any case, possibly followed by `.gz`.
pub fn has_extension(path: &Path, extension: &str) -> bool {
    let name = path.to_string_lossy().to_lowercase();
    name.strip_suffix(".gz").unwrap_or(&name).strip_suffix(extension).is_some_and(|stem| stem.ends_with('.'))
}
