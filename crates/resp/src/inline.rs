//! Splits an inline command into arguments: one line, as typed into `nc`.

use bytes::Bytes;

use super::ProtocolError;

/// The arguments of a line.
///
/// As in a shell, quotes may begin and end anywhere in an argument, and are removed. Double quotes allow `\n`, `\r`, `\t`, `\b`, `\a`
/// and `\xHH`, and a backslash before any other byte stands for that byte. Single quotes allow only `\'`.
pub(super) fn split(line: &[u8]) -> Result<Vec<Bytes>, ProtocolError> {
    let (mut rest, mut arguments) = (line.strip_suffix(b"\r").unwrap_or(line), Vec::new());
    while let Some(start) = rest.iter().position(|byte| !byte.is_ascii_whitespace() && *byte != VERTICAL_TAB) {
        let mut argument = Vec::new();
        rest = read_argument(&rest[start..], &mut argument)?;
        arguments.push(argument.into());
    }
    Ok(arguments)
}

/// Like a form feed, it is skipped before an argument but does not end one.
const VERTICAL_TAB: u8 = 0x0b;

/// Reads the argument at the start of `text`, and returns what follows it.
fn read_argument<'a>(mut text: &'a [u8], argument: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    loop {
        text = match text {
            [] | [b' ' | b'\t' | b'\r' | b'\n', ..] => return Ok(text),
            [quote @ (b'"' | b'\''), rest @ ..] => read_quoted(*quote, rest, argument)?,
            [byte, rest @ ..] => {
                argument.push(*byte);
                rest
            }
        };
    }
}

/// Reads up to the closing quote, and returns what follows it.
fn read_quoted<'a>(quote: u8, mut text: &'a [u8], argument: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    loop {
        let (byte, length) = match (quote, text) {
            (_, []) => return Err(ProtocolError::Quotes),
            (b'"', [b'\\', escaped @ ..]) => unescape(escaped).ok_or(ProtocolError::Quotes)?,
            // A quote at the end of the line closes the text even after a backslash.
            (b'\'', [b'\\', b'\'', _, ..]) => (b'\'', 2),
            (_, [byte, rest @ ..]) if *byte == quote => return Ok(rest),
            (_, [byte, ..]) => (*byte, 1),
        };
        argument.push(byte);
        text = &text[length..];
    }
}

/// The byte for the text after a backslash, and the length of the escape including the backslash.
fn unescape(text: &[u8]) -> Option<(u8, usize)> {
    if let [b'x', high, low, ..] = text
        && let (Some(high), Some(low)) = (hex(*high), hex(*low))
    {
        return Some((high << 4 | low, 4));
    }
    let byte = match *text.first()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    };
    Some((byte, 2))
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).map(|value| value as u8)
}
