//! Reads text files as editors and shells save them: UTF-8, or UTF-16 with a byte order mark.

use std::io::{self, BufRead, BufReader, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Why input with a zero byte is refused. It may be compressed, or UTF-16 without a byte order mark.
pub const NOT_TEXT: &str = "this is not plain text; unpack it, or save it as plain UTF-8";

/// Returns the text of `input` as UTF-8, without a byte order mark. Input that is not UTF-16 passes through unvalidated.
pub fn to_utf8(input: impl Read) -> impl BufRead {
    BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input))
}

/// Reads a text of up to `limit` bytes with [`to_utf8`].
///
/// # Errors
/// When `input` cannot be read, or has a zero byte.
pub fn read(input: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    to_utf8(input).take(limit).read_to_end(&mut text)?;
    if text.contains(&0) { Err(io::Error::new(io::ErrorKind::InvalidData, NOT_TEXT)) } else { Ok(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = format!("a ü 🦀\r\n{}", "🦀é".repeat(5_000));
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(read(bytes, u64::MAX).unwrap(), text.as_bytes());
        }
    }

    #[test]
    fn other_input_is_refused_with_advice() {
        for bytes in [&b"a\0b\0"[..], b"\xff\xfe\0\0a\0\0\0", b"\x1f\x8b\x08\0"] {
            assert_eq!(read(bytes, u64::MAX).unwrap_err().to_string(), NOT_TEXT);
        }
    }
}
