//! Encodes the load generator's commands and checks the replies.
//!
//! A value repeats its key's name, so each reply is known in advance and is compared instead of parsed. A wrong reply ends the run.

use std::ops::Range;

/// How long a key's name is.
pub(crate) const KEY: usize = 16;

/// How many keys MGET asks for.
pub(crate) const MANY: u32 = 10;

/// Between the keys of one MGET; a prime, so that they lie apart.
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

/// A way to talk.
#[derive(Clone, Debug)]
pub(crate) enum Dialect {
    /// Commands and replies of the Redis protocol.
    Resp(Resp),
    /// Requests of one length, and replies of one: what an echo understands.
    Fixed {
        /// Sent for each command.
        request: Vec<u8>,
        /// So long is each reply.
        reply: usize,
    },
    /// Any commands of the Redis protocol. The verb of an operation is ignored.
    Template(super::template::Template),
    /// The JSON gateway of etcd.
    Etcd(super::etcd::Etcd),
}

/// The Redis protocol.
#[derive(Clone, Debug)]
pub(crate) struct Resp {
    head: Vec<u8>,
    filler: Vec<u8>,
    keys: u32,
    /// Each write is followed by WAIT for so many replicas.
    wait: Option<Wait>,
}

/// When replicas are waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) replicas: u8,
    /// After so many commands; 1: after each.
    pub(crate) every: usize,
}

impl Dialect {
    /// The Redis protocol, with values of one size, of so many keys.
    pub(crate) fn resp(value: usize, keys: u32) -> Self {
        Self::Resp(Resp::new(value, keys, None))
    }

    /// The same, with WAIT.
    pub(crate) fn waiting(value: usize, keys: u32, wait: Wait) -> Self {
        Self::Resp(Resp::new(value, keys, Some(wait)))
    }

    /// Adds a command, the `place`th of its batch.
    pub(super) fn say(&self, op: Op, place: usize, output: &mut Vec<u8>) {
        match self {
            Self::Resp(resp) => resp.say(op, place, output),
            Self::Fixed { request, .. } => output.extend_from_slice(request),
            Self::Template(template) => template.encode(op.key, output),
            Self::Etcd(etcd) => etcd.say(op, output),
        }
    }

    /// How much of the input is the reply to that command; none while it is not all there.
    pub(super) fn hear(&self, op: Op, place: usize, input: &[u8]) -> Result<Option<usize>, String> {
        match self {
            Self::Resp(resp) => resp.hear(op, place, input),
            Self::Fixed { reply, .. } => Ok((input.len() >= *reply).then_some(*reply)),
            Self::Template(template) => template.check(input),
            Self::Etcd(etcd) => etcd.hear(input),
        }
    }
}

impl Resp {
    fn new(value: usize, keys: u32, wait: Option<Wait>) -> Self {
        assert!(value >= KEY, "a value repeats its key's name");
        let head = format!("${value}\r\n").into_bytes();
        Self { head, filler: [vec![b'x'; value - KEY], b"\r\n".to_vec()].concat(), keys, wait }
    }

    fn waits(&self, place: usize) -> Option<u8> {
        self.wait.filter(|wait| (place + 1).is_multiple_of(wait.every)).map(|wait| wait.replicas)
    }

    fn say(&self, op: Op, place: usize, output: &mut Vec<u8>) {
        match op.verb {
            Verb::Get => say_key(b"*2\r\n$3\r\nGET\r\n", op.key, output),
            Verb::Del => say_key(b"*2\r\n$3\r\nDEL\r\n", op.key, output),
            Verb::Incr => {
                output.extend_from_slice(b"*2\r\n$4\r\nINCR\r\n$16\r\n");
                output.extend_from_slice(&named(*b"num:", op.key));
                output.extend_from_slice(b"\r\n");
            }
            Verb::Set => {
                say_key(b"*3\r\n$3\r\nSET\r\n", op.key, output);
                self.say_value(op.key, output);
            }
            Verb::SetEx => {
                say_key(b"*5\r\n$3\r\nSET\r\n", op.key, output);
                self.say_value(op.key, output);
                output.extend_from_slice(b"$2\r\nEX\r\n$5\r\n36000\r\n");
            }
            Verb::Mget => {
                output.extend_from_slice(b"*11\r\n$4\r\nMGET\r\n");
                (0..MANY).for_each(|place| say_key(b"", self.beside(op.key, place), output));
            }
        }
        if let Some(replicas) = self.waits(place) {
            output.extend_from_slice(format!("*3\r\n$4\r\nWAIT\r\n$1\r\n{replicas}\r\n$5\r\n10000\r\n").as_bytes());
        }
    }

    fn beside(&self, key: u32, place: u32) -> u32 {
        (key + place * STRIDE) % self.keys
    }

    fn say_value(&self, key: u32, output: &mut Vec<u8>) {
        output.extend_from_slice(&self.head);
        output.extend_from_slice(&key_name(key));
        output.extend_from_slice(&self.filler);
    }

    fn hear(&self, op: Op, place: usize, input: &[u8]) -> Result<Option<usize>, String> {
        let length = match op.verb {
            Verb::Set | Verb::SetEx => hear_exactly(b"+OK\r\n", input)?,
            Verb::Get => self.hear_value(op.key, input)?,
            Verb::Incr | Verb::Del => hear_integer(input)?.map(|(_, length)| length),
            Verb::Mget => self.hear_values(op.key, input)?,
        };
        let (Some(length), Some(replicas)) = (length, self.waits(place)) else { return Ok(length) };
        match hear_integer(&input[length..])? {
            Some((reached, more)) if reached >= u64::from(replicas) => Ok(Some(length + more)),
            Some((reached, _)) => Err(format!("WAIT {replicas} reached {reached} replicas")),
            None => Ok(None),
        }
    }

    fn hear_values(&self, key: u32, input: &[u8]) -> Result<Option<usize>, String> {
        let Some(mut length) = hear_exactly(b"*10\r\n", input)? else { return Ok(None) };
        for place in 0..MANY {
            match self.hear_value(self.beside(key, place), &input[length..])? {
                Some(more) => length += more,
                None => return Ok(None),
            }
        }
        Ok(Some(length))
    }

    fn hear_value(&self, key: u32, input: &[u8]) -> Result<Option<usize>, String> {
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

fn say_key(before: &[u8], key: u32, output: &mut Vec<u8>) {
    output.extend_from_slice(before);
    output.extend_from_slice(b"$16\r\n");
    output.extend_from_slice(&key_name(key));
    output.extend_from_slice(b"\r\n");
}

fn hear_exactly(wanted: &[u8], input: &[u8]) -> Result<Option<usize>, String> {
    let known = input.len().min(wanted.len());
    if input[..known] != wanted[..known] {
        return Err(unexpected(wanted, input));
    }
    Ok((known == wanted.len()).then_some(known))
}

fn hear_integer(input: &[u8]) -> Result<Option<(u64, usize)>, String> {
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

    fn said(dialect: &Dialect, verb: Verb, key: u32) -> String {
        let mut output = Vec::new();
        dialect.say(Op { verb, key }, 0, &mut output);
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn commands_are_whole() {
        let plain = Dialect::resp(20, 100);
        assert_eq!(said(&plain, Verb::Get, 42), "*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000042\r\n");
        assert_eq!(
            said(&plain, Verb::Set, 7),
            "*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000007\r\n$20\r\nkey:000000000007xxxx\r\n"
        );
        assert!(said(&plain, Verb::Mget, 99).matches("$16\r\nkey:").count() == 10);
        let waiting = Dialect::waiting(20, 100, Wait { replicas: 2, every: 1 });
        assert!(said(&waiting, Verb::Set, 7).ends_with("*3\r\n$4\r\nWAIT\r\n$1\r\n2\r\n$5\r\n10000\r\n"));
    }

    #[test]
    fn replies_are_compared_with_what_they_must_be() {
        let plain = Dialect::resp(20, 100);
        let hear = |verb, input: &str| plain.hear(Op { verb, key: 7 }, 0, input.as_bytes());
        let whole = "$20\r\nkey:000000000007xxxx\r\n";
        assert_eq!(hear(Verb::Get, &format!("{whole}more")), Ok(Some(whole.len())));
        (0..whole.len()).for_each(|cut| assert_eq!(hear(Verb::Get, &whole[..cut]), Ok(None), "{cut}"));
        assert!(hear(Verb::Get, "$-1\r\n").is_err());
        assert!(hear(Verb::Get, &whole.replace('7', "8")).is_err());
        assert_eq!(hear(Verb::Set, "+OK\r\n+OK\r\n"), Ok(Some(5)));
        assert!(hear(Verb::Set, "-ERR no\r\n").is_err());
        assert_eq!(hear(Verb::Incr, ":12\r\n"), Ok(Some(5)));
        assert_eq!(hear(Verb::Incr, ":12\r"), Ok(None));
    }

    #[test]
    fn a_write_counts_when_enough_replicas_have_it() {
        let waiting = Dialect::waiting(20, 100, Wait { replicas: 1, every: 1 });
        let hear = |input: &str| waiting.hear(Op { verb: Verb::Set, key: 7 }, 0, input.as_bytes());
        assert_eq!(hear("+OK\r\n"), Ok(None));
        assert_eq!(hear("+OK\r\n:1\r\n"), Ok(Some(9)));
        assert!(hear("+OK\r\n:0\r\n").is_err());
    }
}
