//! Reads text files as editors and shells save them: UTF-8 or UTF-16, with or without a byte order mark.

use std::io::{self, BufRead, BufReader, Cursor, Read};

/// Returns the text of `input` as UTF-8, without a byte order mark. Input that is not UTF-16 passes through unvalidated.
///
/// UTF-16 without a byte order mark is recognized if its first character is ASCII.
///
/// # Errors
/// When `input` cannot be read, or is UTF-32 or compressed.
pub fn to_utf8<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut start = Vec::new();
    input.by_ref().take(4).read_to_end(&mut start)?;
    let (mark, to_unit): (usize, Option<ToUnit>) = match start[..] {
        [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] => return Err(invalid("the file is UTF-32; save it as UTF-8")),
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd] | [b'P', b'K', 3, 4] => {
            return Err(invalid("the file is compressed; unpack it first"));
        }
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        [1..=0x7f, 0, ..] => (0, Some(u16::from_le_bytes)),
        [0, 1..=0x7f, ..] => (0, Some(u16::from_be_bytes)),
        _ => (0, None),
    };
    let input = Cursor::new(start.split_off(mark)).chain(input);
    Ok(match to_unit {
        Some(to_unit) => Box::new(BufReader::new(Utf16 { input, to_unit, decoded: Cursor::default() })),
        None => Box::new(input),
    })
}

type ToUnit = fn([u8; 2]) -> u16;

/// Converts UTF-16 to UTF-8. It never decodes past the end of a line, so that an error is reported in the line that has it.
struct Utf16<R> {
    input: R,
    to_unit: ToUnit,
    decoded: Cursor<Vec<u8>>,
}

impl<R: BufRead> Utf16<R> {
    fn next_unit(&mut self) -> io::Result<Option<u16>> {
        if self.input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut pair = [0; 2];
        match self.input.read_exact(&mut pair) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(invalid("the UTF-16 text is cut short")),
            read => read.map(|()| Some((self.to_unit)(pair))),
        }
    }

    fn next_char(&mut self) -> io::Result<Option<char>> {
        let Some(first) = self.next_unit()? else { return Ok(None) };
        let second = if (0xd800..0xdc00).contains(&first) { self.next_unit()? } else { None };
        let decoded = char::decode_utf16(std::iter::once(first).chain(second)).next();
        decoded.transpose().map_err(|_| invalid("the text is not valid UTF-16"))
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.decoded.fill_buf()?.is_empty() {
            let mut text = String::new();
            while text.len() < buffer.len() && !text.ends_with('\n') {
                let Some(character) = self.next_char()? else { break };
                text.push(character);
            }
            self.decoded = Cursor::new(text.into_bytes());
        }
        self.decoded.read(buffer)
    }
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(bytes: &[u8]) -> io::Result<String> {
        io::read_to_string(to_utf8(BufReader::with_capacity(3, bytes))?)
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = format!("a ü 🦀\r\n{}", "🦀é".repeat(5_000));
        for marked in [text.clone(), format!("\u{feff}{text}")] {
            let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [marked.as_bytes(), &little, &big] {
                assert_eq!(decode(bytes).unwrap(), text);
            }
        }
        assert_eq!((decode(b"").unwrap(), decode(b"a").unwrap()), (String::new(), "a".to_owned()));
    }

    #[test]
    fn what_cannot_be_decoded_is_named() {
        for (bytes, why) in [
            (&b"\xff\xfea\0b"[..], "cut short"),
            (b"\xff\xfea\0\x00\xd8b\0", "not valid UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"\x1f\x8b\x08\0", "compressed"),
        ] {
            assert!(decode(bytes).unwrap_err().to_string().contains(why), "{why}");
        }
    }
}
