//! Loads of arbitrary commands, described as text and encoded once.
//!
//! `<n>` and `<m>` in an argument stand for two numbers of twelve digits, which are patched into the encoded request. Each reply must
//! begin with its expected text, and must contain no error and no null. A template may accept an error in place of a whole reply.

use keyval_client::command;

use super::protocol::{key_name, unexpected};

/// The width of a number, as in `valkey-benchmark`.
const DIGITS: usize = 12;

/// A command with its arguments separated by spaces, and the beginning of its reply.
pub(crate) type Exchange<'a> = (&'a str, &'a str);

/// One or more commands that are sent together and counted as one.
#[derive(Clone, Debug)]
pub(crate) struct Template {
    request: Vec<u8>,
    n_offsets: Vec<usize>,
    m_offsets: Vec<usize>,
    reply_prefixes: Vec<Vec<u8>>,
    /// Both numbers are below this.
    limit: u32,
    accepts_errors: bool,
}

impl Template {
    /// A template in which the key `k` of an operation means `n = k % limit` and `m = k / limit % limit`.
    pub(crate) fn new(steps: &[Exchange<'_>], limit: u32) -> Self {
        // Markers as wide as the numbers, so that the encoded lengths are right.
        let (n, m) = ("\x01".repeat(DIGITS), "\x02".repeat(DIGITS));
        let encode = |(line, _): &Exchange<'_>| {
            command(&line.replace("<n>", &n).replace("<m>", &m).split(' ').collect::<Vec<_>>())
        };
        let request: Vec<u8> = steps.iter().flat_map(encode).collect();
        Self {
            n_offsets: memchr::memmem::find_iter(&request, &n).collect(),
            m_offsets: memchr::memmem::find_iter(&request, &m).collect(),
            reply_prefixes: steps.iter().map(|(_, prefix)| prefix.as_bytes().to_vec()).collect(),
            request,
            limit,
            accepts_errors: false,
        }
    }

    /// Makes an error reply count as a failed operation, instead of ending the run.
    pub(crate) fn accepting_errors(self) -> Self {
        Self { accepts_errors: true, ..self }
    }

    /// Whether the complete replies to one request include an accepted error.
    pub(super) fn has_failed(&self, mut replies: &[u8]) -> bool {
        if !self.accepts_errors {
            return false;
        }
        while let Ok(Some(length)) = reply_length(replies) {
            replies = &replies[length..];
        }
        replies.starts_with(b"-")
    }

    /// Appends the request for `key`.
    pub(crate) fn encode(&self, key: u32, output: &mut Vec<u8>) {
        let start = output.len();
        output.extend_from_slice(&self.request);
        for (offsets, number) in [(&self.n_offsets, key), (&self.m_offsets, key / self.limit)] {
            for offset in offsets {
                let name = key_name(number % self.limit);
                output[start + offset..][..DIGITS].copy_from_slice(&name[name.len() - DIGITS..]);
            }
        }
    }

    /// The length of the replies to one request at the start of `input`, or `None` while they are incomplete.
    pub(super) fn check(&self, input: &[u8]) -> Result<Option<usize>, String> {
        let mut length = 0;
        for prefix in &self.reply_prefixes {
            let rest = &input[length..];
            if self.accepts_errors && rest.starts_with(b"-") {
                let Some(end) = memchr::memchr(b'\n', rest) else { return Ok(None) };
                length += end + 1;
                continue;
            }
            let known = rest.len().min(prefix.len());
            if rest[..known] != prefix[..known] {
                return Err(unexpected(prefix, rest));
            }
            let Some(more) = reply_length(rest)? else { return Ok(None) };
            length += more;
        }
        Ok(Some(length))
    }
}

/// The length of the RESP2 reply at the start of `input`, or `None` while it is incomplete.
fn reply_length(input: &[u8]) -> Result<Option<usize>, String> {
    let (mut length, mut pending) = (0, 1usize);
    while pending > 0 {
        let Some(rest) = input.get(length..) else { return Ok(None) };
        let Some(end) = memchr::memchr(b'\n', rest) else { return Ok(None) };
        let invalid = || unexpected(b"a value", rest);
        let count = || std::str::from_utf8(&rest[1..end]).ok()?.trim_end().parse::<u32>().ok();
        match rest[0] {
            b'+' | b':' => {}
            b'$' => length += count().ok_or_else(invalid)? as usize + 2,
            b'*' => pending += count().ok_or_else(invalid)? as usize,
            _ => return Err(invalid()),
        }
        length += end + 1;
        pending -= 1;
    }
    Ok((length <= input.len()).then_some(length))
}

#[cfg(test)]
mod tests {
    use rand::seq::SliceRandom;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn both_numbers_are_patched_into_the_request() {
        let mut output = b"before".to_vec();
        Template::new(&[("ZADD z <m> member:<n>", ":")], 100).encode(4_207, &mut output);
        let expected = command(&["ZADD", "z", "000000000042", "member:000000000007"]);
        assert_eq!(output, [b"before", &expected[..]].concat());
    }

    #[test]
    fn replies_count_only_once_they_are_complete() {
        let template = Template::new(&[("MULTI", "+OK\r\n"), ("EXEC", "*2\r\n")], 1);
        let replies = b"+OK\r\n*2\r\n:1\r\n*1\r\n$3\r\na\nb\r\n";
        (0..replies.len()).for_each(|cut| assert_eq!(template.check(&replies[..cut]), Ok(None), "{cut}"));
        assert_eq!(template.check(&[replies, &b"+OK"[..]].concat()), Ok(Some(replies.len())));
    }

    #[test]
    fn errors_nulls_and_other_replies_are_refused() {
        let template = Template::new(&[("EXEC", "*")], 1);
        for reply in ["-ERR no\r\n", ":1\r\n", "*-1\r\n", "*1\r\n$-1\r\n", "*2\r\n:1\r\n-WRONGTYPE no\r\n"] {
            assert!(template.check(reply.as_bytes()).is_err(), "{reply}");
        }
    }

    #[test]
    fn an_accepted_error_completes_the_operation_as_failed() {
        let template = Template::new(&[("MULTI", "+OK\r\n"), ("EXEC", "*1\r\n")], 1).accepting_errors();
        for (replies, has_failed) in [("+OK\r\n-TRYAGAIN later\r\n", true), ("+OK\r\n*1\r\n$2\r\n-1\r\n", false)] {
            let replies = replies.as_bytes();
            (0..replies.len()).for_each(|cut| assert_eq!(template.check(&replies[..cut]), Ok(None), "{cut}"));
            assert_eq!(template.check(replies), Ok(Some(replies.len())));
            assert_eq!(template.has_failed(replies), has_failed);
        }
        assert!(template.check(b"+OK\r\n:1\r\n").is_err());
    }

    #[test]
    fn a_reply_is_never_longer_than_the_input() {
        let mut random = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        for _ in 0..20_000 {
            let length = random.gen_range(0..12);
            let input: Vec<u8> = (0..length).map(|_| *b"+:$*-012\r\n\n".choose(&mut random).unwrap()).collect();
            assert!(reply_length(&input).ok().flatten().is_none_or(|length| length <= input.len()), "{input:?}");
        }
    }
}
