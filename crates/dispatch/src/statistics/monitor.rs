//! Formats a command as a line of `MONITOR`.

use std::fmt::{Display, Write};

use bytes::Bytes;
use keyval_types::Database;

use super::redaction::{REDACTED, is_secret};

/// A line shows about this many bytes of a command, because it may be sent to other nodes.
const MAX_SHOWN_BYTES: usize = 64 << 10;

/// The line for a command, in printable ASCII. `client` is an address or `lua`.
pub fn monitor_line<A: AsRef<[u8]>>(wall_ms: u64, database: Database, client: impl Display, arguments: &[A]) -> Bytes {
    let mut line = format!("{}.{:06} [{database} {client}]", wall_ms / 1000, wall_ms % 1000 * 1000);
    let mut room = MAX_SHOWN_BYTES;
    for (index, argument) in arguments.iter().enumerate() {
        if room == 0 {
            let _ = write!(line, " \"... ({} more arguments)\"", arguments.len() - index);
            break;
        }
        let argument = if is_secret(arguments, index) { REDACTED } else { argument.as_ref() };
        let (shown, rest) = argument.split_at(argument.len().min(room));
        room = room.saturating_sub(shown.len() + 3);
        line += " \"";
        shown.iter().for_each(|byte| push_escaped(*byte, &mut line));
        if !rest.is_empty() {
            let _ = write!(line, "... ({} more bytes)", rest.len());
        }
        line.push('"');
    }
    // A line may wait long for a slow client, whose limit counts only its length.
    line.into_bytes().into_boxed_slice().into()
}

fn push_escaped(byte: u8, line: &mut String) {
    match byte {
        b'\'' => line.push('\''),
        0x07 => *line += "\\a",
        0x08 => *line += "\\b",
        _ => line.extend(byte.escape_ascii().map(char::from)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_quotes_every_byte_as_valkey_does() {
        let line = monitor_line(1_500, Database::ZERO, "lua", &[&b"set"[..], b"'\"\\\r\n\t\x07\x08\x00\xff"]);
        assert_eq!(line, r#"1.500000 [0 lua] "set" "'\"\\\r\n\t\a\b\x00\xff""#);
    }

    #[test]
    fn a_line_is_bounded() {
        let line = monitor_line(0, Database::ZERO, "lua", &vec![vec![b'v'; MAX_SHOWN_BYTES + 5]; 3]);
        assert!(line.ends_with(br#"v... (5 more bytes)" "... (2 more arguments)""#));
    }
}
