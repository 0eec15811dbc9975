//! Encodes the load generator's commands and checks the replies.
//!
//! A value repeats its key's name, so each reply is known in advance and is compared instead of parsed. A wrong reply ends the run.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

/// The length of a key's name.
pub(crate) const KEY: usize = 16;

/// How many keys MGET asks for.
pub(crate) const MANY: u32 = 10;

/// The distance between the keys of one MGET. A prime scatters them.
const STRIDE: u32 = 7_919;

/// One command of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    Set,
    /// SET with EX.
    SetEx,
    Incr,
    /// MGET of ten keys.
    Mget,
    Del,
}

/// A command and the number of its key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Op {
    pub(crate) verb: Verb,
    pub(crate) key: u32,
}

/// How requests are encoded and replies checked.
#[derive(Clone, Debug)]
pub(crate) enum Codec {
    /// Commands and replies of the Redis protocol.
    Resp(Resp),
    /// `GET` and `SET` of given values, which are encoded as bulk strings. The keys take them in turn.
    Values(Arc<[Vec<u8>]>),
    /// Requests and replies of fixed lengths, for the echo server.
    Fixed {
        /// Sent for each command.
        request: Vec<u8>,
        /// The length of each reply.
        reply: usize,
    },
    /// Any commands of the Redis protocol. The verb of an operation is ignored.
    Template(super::template::Template),
    /// The JSON gateway of etcd.
    Etcd(super::etcd::Etcd),
    /// The commands of another codec, with `WAIT` in between.
    Waiting(Box<Codec>, Wait),
}

/// The Redis protocol.
#[derive(Clone, Debug)]
pub(crate) struct Resp {
    head: Vec<u8>,
    filler: Vec<u8>,
    keys: u32,
}

/// How many replicas `WAIT` waits for, and how often it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) replicas: u8,
    /// `WAIT` follows every this many commands.
    pub(crate) every: usize,
}

impl Wait {
    /// Waits for one replica after each batch. One `WAIT` covers all earlier writes of its
    /// connection, so this is Valkey's cheapest way to confirm two copies.
    pub(crate) fn after_each_batch(pipeline: usize) -> Self {
        Self { replicas: 1, every: pipeline }
    }

    fn follows(self, place: usize) -> bool {
        (place + 1).is_multiple_of(self.every)
    }

    /// Appends `WAIT` if it follows the command at this place of the batch.
    fn encode(self, place: usize, output: &mut Vec<u8>) {
        if self.follows(place) {
            let replicas = self.replicas;
            output.extend_from_slice(format!("*3\r\n$4\r\nWAIT\r\n$1\r\n{replicas}\r\n$5\r\n10000\r\n").as_bytes());
        }
    }

    /// Checks the reply to what `encode` has appended, and returns its length.
    fn check(self, place: usize, input: &[u8]) -> Result<Option<usize>, String> {
        if !self.follows(place) {
            return Ok(Some(0));
        }
        match parse_integer(input)? {
            Some((reached, length)) if reached >= u64::from(self.replicas) => Ok(Some(length)),
            Some((reached, _)) => Err(format!("WAIT {} reached {reached} replicas", self.replicas)),
            None => Ok(None),
        }
    }
}

impl Codec {
    /// The Redis protocol, with `keys` keys and values of `value` bytes.
    pub(crate) fn resp(value: usize, keys: u32) -> Self {
        Self::Resp(Resp::new(value, keys))
    }

    /// `GET` and `SET` of these values.
    pub(crate) fn values(values: &[Bytes]) -> Self {
        let encode = |value: &Bytes| [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat();
        Self::Values(values.iter().map(encode).collect())
    }

    /// The same commands, with `WAIT` in between.
    pub(crate) fn waiting(self, wait: Wait) -> Self {
        Self::Waiting(Box::new(self), wait)
    }

    /// Appends a command. `place` is its index in the batch.
    pub(super) fn encode(&self, op: Op, place: usize, output: &mut Vec<u8>) {
        match self {
            Self::Resp(resp) => resp.encode(op, output),
            Self::Values(_) if op.verb == Verb::Get => encode_key(b"*2\r\n$3\r\nGET\r\n", op.key, output),
            Self::Values(values) => {
                encode_key(b"*3\r\n$3\r\nSET\r\n", op.key, output);
                output.extend_from_slice(&values[op.key as usize % values.len()]);
            }
            Self::Fixed { request, .. } => output.extend_from_slice(request),
            Self::Template(template) => template.encode(op.key, output),
            Self::Etcd(etcd) => etcd.encode(op, output),
            Self::Waiting(codec, wait) => {
                codec.encode(op, place, output);
                wait.encode(place, output);
            }
        }
    }

    /// Checks the reply to a command at the start of `input`, and returns its length. None while it is incomplete.
    pub(super) fn check(&self, op: Op, place: usize, input: &[u8]) -> Result<Option<usize>, String> {
        match self {
            Self::Resp(resp) => resp.check(op, input),
            Self::Values(values) if op.verb == Verb::Get => {
                check_exactly(&values[op.key as usize % values.len()], input)
            }
            Self::Values(_) => check_exactly(b"+OK\r\n", input),
            Self::Fixed { reply, .. } => Ok((input.len() >= *reply).then_some(*reply)),
            Self::Template(template) => template.check(input),
            Self::Etcd(etcd) => etcd.check(input),
            Self::Waiting(codec, wait) => {
                let Some(length) = codec.check(op, place, input)? else { return Ok(None) };
                Ok(wait.check(place, &input[length..])?.map(|more| length + more))
            }
        }
    }

    /// Whether a reply that has passed [`Self::check`] is an error.
    pub(super) fn has_failed(&self, reply: &[u8]) -> bool {
        match self {
            Self::Template(template) => template.has_failed(reply),
            Self::Waiting(codec, _) => codec.has_failed(reply),
            _ => false,
        }
    }
}

impl Resp {
    fn new(value: usize, keys: u32) -> Self {
        assert!(value >= KEY, "a value repeats its key's name");
        let head = format!("${value}\r\n").into_bytes();
        Self { head, filler: [vec![b'x'; value - KEY], b"\r\n".to_vec()].concat(), keys }
    }

    fn encode(&self, op: Op, output: &mut Vec<u8>) {
        match op.verb {
            Verb::Get => encode_key(b"*2\r\n$3\r\nGET\r\n", op.key, output),
            Verb::Del => encode_key(b"*2\r\n$3\r\nDEL\r\n", op.key, output),
            Verb::Incr => {
                output.extend_from_slice(b"*2\r\n$4\r\nINCR\r\n$16\r\n");
                output.extend_from_slice(&named(*b"num:", op.key));
                output.extend_from_slice(b"\r\n");
            }
            Verb::Set => {
                encode_key(b"*3\r\n$3\r\nSET\r\n", op.key, output);
                self.encode_value(op.key, output);
            }
            Verb::SetEx => {
                encode_key(b"*5\r\n$3\r\nSET\r\n", op.key, output);
                self.encode_value(op.key, output);
                output.extend_from_slice(b"$2\r\nEX\r\n$5\r\n36000\r\n");
            }
            Verb::Mget => {
                output.extend_from_slice(b"*11\r\n$4\r\nMGET\r\n");
                (0..MANY).for_each(|place| encode_key(b"", self.beside(op.key, place), output));
            }
        }
    }

    fn beside(&self, key: u32, place: u32) -> u32 {
        (key + place * STRIDE) % self.keys
    }

    fn encode_value(&self, key: u32, output: &mut Vec<u8>) {
        output.extend_from_slice(&self.head);
        output.extend_from_slice(&key_name(key));
        output.extend_from_slice(&self.filler);
    }

    fn check(&self, op: Op, input: &[u8]) -> Result<Option<usize>, String> {
        Ok(match op.verb {
            Verb::Set | Verb::SetEx => check_exactly(b"+OK\r\n", input)?,
            Verb::Get => self.check_value(op.key, input)?,
            Verb::Incr | Verb::Del => parse_integer(input)?.map(|(_, length)| length),
            Verb::Mget => self.check_values(op.key, input)?,
        })
    }

    fn check_values(&self, key: u32, input: &[u8]) -> Result<Option<usize>, String> {
        let Some(mut length) = check_exactly(b"*10\r\n", input)? else { return Ok(None) };
        for place in 0..MANY {
            match self.check_value(self.beside(key, place), &input[length..])? {
                Some(more) => length += more,
                None => return Ok(None),
            }
        }
        Ok(Some(length))
    }

    fn check_value(&self, key: u32, input: &[u8]) -> Result<Option<usize>, String> {
        let name: Range<usize> = self.head.len()..self.head.len() + KEY;
        let length = name.end + self.filler.len();
        let known = input.len().min(self.head.len());
        if input[..known] != self.head[..known] {
            return Err(unexpected(&self.head, input));
        }
        if input.len() < length {
            return Ok(None);
        }
        let right = input[name] == key_name(key) && input[..length].ends_with(b"\r\n");
        if right { Ok(Some(length)) } else { Err(unexpected(&key_name(key), input)) }
    }
}

/// The name of a key.
pub(crate) fn key_name(key: u32) -> [u8; KEY] {
    named(*b"key:", key)
}

fn named(prefix: [u8; 4], key: u32) -> [u8; KEY] {
    let mut name = *b"key:000000000000";
    name[..4].copy_from_slice(&prefix);
    let mut left = key;
    for digit in name[6..].iter_mut().rev() {
        *digit = b'0' + (left % 10) as u8;
        left /= 10;
    }
    name
}

fn encode_key(before: &[u8], key: u32, output: &mut Vec<u8>) {
    output.extend_from_slice(before);
    output.extend_from_slice(b"$16\r\n");
    output.extend_from_slice(&key_name(key));
    output.extend_from_slice(b"\r\n");
}

fn check_exactly(wanted: &[u8], input: &[u8]) -> Result<Option<usize>, String> {
    let known = input.len().min(wanted.len());
    if input[..known] != wanted[..known] {
        return Err(unexpected(wanted, input));
    }
    Ok((known == wanted.len()).then_some(known))
}

fn parse_integer(input: &[u8]) -> Result<Option<(u64, usize)>, String> {
    if input.first().is_some_and(|first| *first != b':') {
        return Err(unexpected(b":", input));
    }
    let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let digits = std::str::from_utf8(&input[1..end]).ok().and_then(|digits| digits.trim_end().parse().ok());
    digits.map(|number| Some((number, end + 1))).ok_or_else(|| unexpected(b":", input))
}

pub(super) fn unexpected(wanted: &[u8], input: &[u8]) -> String {
    let excerpt = String::from_utf8_lossy(&input[..input.len().min(80)]).replace("\r\n", " ");
    format!("received {excerpt:?} instead of {:?}", String::from_utf8_lossy(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(codec: &Codec, verb: Verb, key: u32) -> String {
        let mut output = Vec::new();
        codec.encode(Op { verb, key }, 0, &mut output);
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn commands_are_encoded_as_resp() {
        let plain = Codec::resp(20, 100);
        assert_eq!(encoded(&plain, Verb::Get, 42), "*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000042\r\n");
        assert_eq!(
            encoded(&plain, Verb::Set, 7),
            "*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000007\r\n$20\r\nkey:000000000007xxxx\r\n"
        );
        assert!(encoded(&plain, Verb::Mget, 99).matches("$16\r\nkey:").count() == 10);
        let waiting = Codec::resp(20, 100).waiting(Wait { replicas: 2, every: 1 });
        assert!(encoded(&waiting, Verb::Set, 7).ends_with("*3\r\n$4\r\nWAIT\r\n$1\r\n2\r\n$5\r\n10000\r\n"));
    }

    #[test]
    fn replies_are_checked_against_the_expected_bytes() {
        let plain = Codec::resp(20, 100);
        let check = |verb, input: &str| plain.check(Op { verb, key: 7 }, 0, input.as_bytes());
        let whole = "$20\r\nkey:000000000007xxxx\r\n";
        assert_eq!(check(Verb::Get, &format!("{whole}more")), Ok(Some(whole.len())));
        (0..whole.len()).for_each(|cut| assert_eq!(check(Verb::Get, &whole[..cut]), Ok(None), "{cut}"));
        assert!(check(Verb::Get, "$-1\r\n").is_err());
        assert!(check(Verb::Get, &whole.replace('7', "8")).is_err());
        assert_eq!(check(Verb::Set, "+OK\r\n+OK\r\n"), Ok(Some(5)));
        assert!(check(Verb::Set, "-ERR no\r\n").is_err());
        assert_eq!(check(Verb::Incr, ":12\r\n"), Ok(Some(5)));
        assert_eq!(check(Verb::Incr, ":12\r"), Ok(None));
    }

    #[test]
    fn a_write_counts_when_enough_replicas_have_it() {
        let waiting = Codec::resp(20, 100).waiting(Wait { replicas: 1, every: 1 });
        let check = |input: &str| waiting.check(Op { verb: Verb::Set, key: 7 }, 0, input.as_bytes());
        assert_eq!(check("+OK\r\n"), Ok(None));
        assert_eq!(check("+OK\r\n:1\r\n"), Ok(Some(9)));
        assert!(check("+OK\r\n:0\r\n").is_err());
    }
}
