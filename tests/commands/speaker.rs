//! Runs scripts of commands against a server, and formats the replies.

use std::collections::BTreeSet;
use std::error::Error;

use bytes::{Bytes, BytesMut};
use goldenscript::{Command, Context, Runner};
use keyval_messages::client::Reply;
use keyval_resp::{Limits, Parser};

/// A server that executes commands: keyval's command layer or a real Valkey.
pub trait Speaker {
    /// The reply to one command.
    fn call(&mut self, arguments: &[Bytes]) -> Reply;

    /// Advances the clock. Returns false if the server does not support that.
    fn advance(&mut self, _ms: u64) -> bool {
        false
    }

    /// Switches to the named port. Returns false if the server has only one.
    fn door(&mut self, _name: &str) -> bool {
        false
    }
}

/// Runs scripts. A line after `>` is sent as an inline command. Other lines are directives: `advance ms`, `door plain|cluster`.
pub struct Script<S> {
    speaker: S,
    /// Every command that was sent.
    pub said: BTreeSet<Vec<Bytes>>,
}

impl<S: Speaker> Script<S> {
    /// Creates a runner for this server.
    pub fn new(speaker: S) -> Self {
        Self { speaker, said: BTreeSet::new() }
    }
}

impl<S: Speaker> Runner for Script<S> {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let argument = || command.consume_args().next_pos().unwrap_or_default();
        let is_supported = match command.name.as_str() {
            "advance" => self.speaker.advance(argument().parse()?),
            "door" => self.speaker.door(argument()),
            line => {
                let mut input = BytesMut::from(format!("{line}\r\n").as_bytes());
                let arguments = Parser::new(Limits::CLIENT).next(&mut input)?.ok_or("an empty command")?;
                let reply = self.speaker.call(&arguments);
                self.said.insert(arguments.into_vec());
                return Ok(cut(shown(&reply)));
            }
        };
        if is_supported { Ok(String::new()) } else { Err(format!("cannot {}", command.name).into()) }
    }
}

/// Truncates a long reply, such as the whole command table, to keep the golden files readable.
fn cut(mut text: String) -> String {
    const MAX_LENGTH: usize = 1500;
    if text.len() > MAX_LENGTH {
        let rest = text.len() - MAX_LENGTH;
        text.truncate(MAX_LENGTH);
        text += &format!("... and {rest} more");
    }
    text
}

/// Formats a reply as one line. Sets are sorted, because their order is unspecified. Verbatim text keeps its line breaks.
pub fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => format!("+{text}"),
        Reply::Error(text) => format!("-{text}"),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Null => "nil".into(),
        Reply::Array(items) => format!("[{}]", all(items).join(", ")),
        Reply::Set(items) => {
            let mut items = all(items);
            items.sort();
            format!("~[{}]", items.join(", "))
        }
        Reply::Map(pairs) => {
            let pairs: Vec<String> =
                pairs.iter().map(|(key, value)| format!("{}: {}", shown(key), shown(value))).collect();
            format!("{{{}}}", pairs.join(", "))
        }
        Reply::Double(number) => format!(",{number}"),
        Reply::NullArray | Reply::Pairs(_) | Reply::NestedMap(_) | Reply::Decimal(_) => {
            unreachable!("the decoder does not produce {reply:?}")
        }
        Reply::Boolean(truth) => format!("#{truth}"),
        Reply::Verbatim(text) => text.replace("\r\n", "\n").trim_end().to_owned(),
    }
}

fn all(items: &[Reply]) -> Vec<String> {
    items.iter().map(shown).collect()
}
