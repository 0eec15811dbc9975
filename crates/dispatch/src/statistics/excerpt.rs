//! The start of a command's arguments, kept while it runs in case it has to be logged. The limits are Valkey's.

use std::ops::Range;

use bytes::Bytes;

use super::redaction::{REDACTED, is_secret};

const MAX_ARGUMENTS: usize = 32;
const MAX_ARGUMENT_BYTES: usize = 128;

/// An excerpt in a buffer that it shares with others, so that taking one allocates nothing.
#[derive(Clone, Debug, Default)]
pub struct Excerpt {
    /// For each of the first arguments, its full length in four bytes, and its first bytes.
    bytes: Range<usize>,
    /// The number of all arguments.
    arguments: usize,
}

impl Excerpt {
    /// Appends the start of these arguments to `buffer`.
    #[inline]
    pub fn new<A: AsRef<[u8]>>(arguments: &[A], buffer: &mut Vec<u8>) -> Self {
        let start = buffer.len();
        for argument in arguments.iter().take(MAX_ARGUMENTS).map(A::as_ref) {
            buffer.extend_from_slice(&(argument.len() as u32).to_le_bytes());
            buffer.extend_from_slice(&argument[..argument.len().min(MAX_ARGUMENT_BYTES)]);
        }
        Self { bytes: start..buffer.len(), arguments: arguments.len() }
    }

    /// The arguments as a log shows them: without secrets, and with notes on what was left out.
    pub fn to_logged(&self, buffer: &[u8]) -> Vec<Bytes> {
        let (mut rest, mut starts, mut lengths) = (&buffer[self.bytes.clone()], Vec::new(), Vec::new());
        while let Some((length, tail)) = rest.split_first_chunk() {
            let length = u32::from_le_bytes(*length) as usize;
            let (start, tail) = tail.split_at(length.min(MAX_ARGUMENT_BYTES));
            starts.push(start);
            lengths.push(length);
            rest = tail;
        }
        let show = |index: usize| match (starts[index], lengths[index] - starts[index].len()) {
            _ if index == MAX_ARGUMENTS - 1 && self.arguments > MAX_ARGUMENTS => {
                format!("... ({} more arguments)", self.arguments - index).into()
            }
            _ if is_secret(&starts, index) => Bytes::from_static(REDACTED),
            (whole, 0) => Bytes::copy_from_slice(whole),
            (start, more) => [start, format!("... ({more} more bytes)").as_bytes()].concat().into(),
        };
        (0..starts.len()).map(show).collect()
    }

    /// [`Excerpt::to_logged`] for arguments that are at hand.
    pub fn logged<A: AsRef<[u8]>>(arguments: &[A]) -> Vec<Bytes> {
        let mut buffer = Vec::new();
        Self::new(arguments, &mut buffer).to_logged(&buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logged(line: &str) -> String {
        let arguments = Excerpt::logged(&line.split(' ').collect::<Vec<_>>());
        String::from_utf8(arguments.join(&b' ')).expect("text")
    }

    #[test]
    fn long_arguments_and_long_lists_are_cut_with_a_note() {
        let value = "v".repeat(128);
        assert_eq!(logged(&format!("SET {value} {value}xy")), format!("SET {value} {value}... (2 more bytes)"));
        assert_eq!(logged(&["k"; 32].join(" ")), ["k"; 32].join(" "));
        assert_eq!(logged(&["k"; 33].join(" ")), ["k"; 31].join(" ") + " ... (2 more arguments)");
    }

    #[test]
    fn secrets_are_redacted() {
        for (line, shown) in [
            ("auth u p", "auth (redacted) (redacted)"),
            ("HELLO 3 AUTH u p SETNAME n", "HELLO 3 AUTH (redacted) (redacted) SETNAME n"),
            ("ACL SETUSER u >p", "ACL SETUSER (redacted) (redacted)"),
            ("CONFIG SET RequirePass p hz 5", "CONFIG SET RequirePass (redacted) hz 5"),
            ("SET auth p", "SET auth p"),
        ] {
            assert_eq!(logged(line), shown);
        }
    }
}
