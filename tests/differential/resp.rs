//! A RESP client that shares no code with keyval, and keeps every distinction of the wire format.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};

/// A command: its name and arguments.
pub type Command = Vec<Vec<u8>>;

/// One reply.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// A type byte and its text: a string, error, integer or double.
    Scalar(u8, Vec<u8>),
    /// One of the three nulls, by its type byte.
    Null(u8),
    /// An array, set, map or push, by its type byte. A map's names and values alternate.
    List(u8, Vec<Value>),
}

impl Value {
    pub fn error(text: &str) -> Self {
        Self::Scalar(b'-', text.into())
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Self::Scalar(b'-', _))
    }

    /// The text of a scalar. Empty for anything else.
    pub fn bytes(&self) -> &[u8] {
        if let Self::Scalar(_, bytes) = self { bytes } else { &[] }
    }

    /// The elements of a list. Empty for anything else.
    pub fn items(&self) -> &[Self] {
        if let Self::List(_, items) = self { items } else { &[] }
    }

    /// The texts of all scalars, depth first.
    pub fn leaves(&self) -> Vec<Vec<u8>> {
        match self {
            Self::Scalar(_, bytes) => vec![bytes.clone()],
            _ => self.items().iter().flat_map(Self::leaves).collect(),
        }
    }

    pub fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;
        let invalid = || io::Error::other(format!("invalid or missing reply {}", quote(&line)));
        let [kind, text @ .., b'\r', b'\n'] = &line[..] else { return Err(invalid()) };
        let length = || parse::<usize>(text).ok_or_else(invalid);
        Ok(match (*kind, text) {
            (b'_', b"") | (b'$' | b'*', b"-1") => Self::Null(*kind),
            (b'+' | b'-' | b':' | b',' | b'#' | b'(', _) => Self::Scalar(*kind, text.to_vec()),
            (b'$' | b'=', _) => {
                let mut bytes = vec![0; length()? + 2];
                input.read_exact(&mut bytes)?;
                Self::Scalar(*kind, bytes.strip_suffix(b"\r\n").ok_or_else(invalid)?.to_vec())
            }
            (b'*' | b'~' | b'%' | b'>', _) => {
                let count = length()? * if *kind == b'%' { 2 } else { 1 };
                Self::List(*kind, (0..count).map(|_| Self::read(input)).collect::<io::Result<_>>()?)
            }
            _ => return Err(invalid()),
        })
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scalar(b'$', bytes) => write!(f, "{}", quote(bytes)),
            Self::Scalar(kind, bytes) => write!(f, "{}{}", *kind as char, bytes.escape_ascii()),
            Self::Null(kind) => write!(f, "{}null", *kind as char),
            Self::List(kind, items) => write!(f, "{}{items:?}", *kind as char),
        }
    }
}

pub fn parse<T: std::str::FromStr>(bytes: &[u8]) -> Option<T> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

/// Splits a line at its spaces.
pub fn command(line: &str) -> Command {
    line.split(' ').map(Vec::from).collect()
}

/// A command as `valkey-cli` reads it, with long arguments cut.
pub fn display(command: &[Vec<u8>]) -> String {
    let show = |argument: &Vec<u8>| {
        let is_plain = argument.iter().all(|byte| byte.is_ascii_graphic() && !b"\"'\\".contains(byte));
        if is_plain && (1..=60).contains(&argument.len()) {
            argument.escape_ascii().to_string()
        } else {
            quote(argument)
        }
    };
    command.iter().map(show).collect::<Vec<_>>().join(" ")
}

fn quote(bytes: &[u8]) -> String {
    match bytes.len() {
        ..=60 => format!("\"{}\"", bytes.escape_ascii()),
        length => format!("\"{}\"...({length} bytes)", bytes[..24].escape_ascii()),
    }
}

/// A connection to a server.
pub struct Connection<S>(BufReader<S>);

impl<S: Read + Write> Connection<S> {
    pub fn new(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    /// Sends all commands, then reads their replies.
    pub fn pipeline(&mut self, commands: &[Command]) -> Vec<Value> {
        self.send(commands);
        commands.iter().map(|command| self.receive(command)).collect()
    }

    pub fn send(&mut self, commands: &[Command]) {
        let mut output = Vec::new();
        for command in commands {
            output.extend(format!("*{}\r\n", command.len()).bytes());
            for argument in command {
                output.extend(format!("${}\r\n", argument.len()).bytes());
                output.extend_from_slice(argument);
                output.extend_from_slice(b"\r\n");
            }
        }
        self.0.get_mut().write_all(&output).expect("the server accepts commands");
    }

    /// Reads the reply to a command that was sent.
    pub fn receive(&mut self, command: &Command) -> Value {
        Value::read(&mut self.0).unwrap_or_else(|error| panic!("no reply to {}: {error}", display(command)))
    }

    pub fn call(&mut self, line: &str) -> Value {
        self.pipeline(&[command(line)]).remove(0)
    }

    /// Selects the protocol and deletes every key.
    pub fn reset(&mut self, resp3: bool) {
        for line in [if resp3 { "HELLO 3" } else { "HELLO 2" }, "FLUSHALL"] {
            let reply = self.call(line);
            assert!(!reply.is_error(), "{line}: {reply:?}");
        }
    }
}
