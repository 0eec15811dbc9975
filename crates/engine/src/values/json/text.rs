//! Writes values as JSON text, byte for byte as Redis does.

use super::{Document, JsonNode, MAX_NESTING, Number, Type};
use crate::commands::CommandError;
use keyval_resp as resp;

/// The length of the longest string.
const MAX_REPLY_BYTES: usize = 512 << 20;

/// The memory meter is asked about longer texts.
const UNMETERED_BYTES: usize = 256 << 10;

/// A reply puts up to two more levels around a document. Only damaged links lead deeper.
const MAX_DEPTH: usize = MAX_NESTING + 2;

/// The whitespace that the options of `JSON.GET` ask for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style<'s> {
    pub indent: &'s [u8],
    pub newline: &'s [u8],
    /// Follows the colon after a name.
    pub space: &'s [u8],
}

/// Builds one text. It stops working once the text exceeds its limit.
#[derive(Debug)]
pub struct Writer<'s> {
    output: Vec<u8>,
    style: Style<'s>,
    limit: usize,
    depth: usize,
    /// Whether the innermost open array or object has no entry yet.
    is_first: bool,
}

impl<'s> Writer<'s> {
    /// A writer for a reply.
    #[inline]
    pub fn new(style: Style<'s>) -> Self {
        Self { output: Vec::with_capacity(128), style, limit: MAX_REPLY_BYTES, depth: 0, is_first: true }
    }

    pub(super) fn with_limit(limit: usize) -> Self {
        Self { limit, ..Self::new(Style::default()) }
    }

    #[inline]
    pub fn finish(self) -> Result<Vec<u8>, CommandError> {
        match self.is_full() {
            true => Err(CommandError::other("ERR the reply is too long: more than 512 MiB; ask for smaller parts")),
            false => Ok(self.output),
        }
    }

    pub fn node(&mut self, document: &Document<'_>, node: JsonNode<'_>) {
        match node.kind() {
            _ if self.is_full() => {}
            Type::String => self.string(&document.text(node)),
            Type::Integer | Type::Float => self.number(node.number()),
            Type::Boolean if node.is_true() => self.output.extend_from_slice(b"true"),
            Type::Boolean => self.output.extend_from_slice(b"false"),
            Type::Array if self.depth < MAX_DEPTH => self.array(document, document.items(node, 0)),
            Type::Object if self.depth < MAX_DEPTH => {
                self.open(b'{');
                for (name, value) in document.members(node) {
                    self.name(name);
                    self.node(document, value);
                }
                self.close(b'}');
            }
            _ => self.output.extend_from_slice(b"null"),
        }
    }

    pub fn array<'n>(&mut self, document: &Document<'_>, items: impl IntoIterator<Item = JsonNode<'n>>) {
        self.open(b'[');
        for item in items {
            self.entry();
            self.node(document, item);
        }
        self.close(b']');
    }

    /// None is written as null.
    pub fn number(&mut self, number: Option<Number>) {
        match number {
            Some(Number::Integer(integer)) => match i64::try_from(integer) {
                Ok(integer) => self.output.extend_from_slice(resp::format_integer(integer, &mut [0; 20])),
                Err(_) => self.output.extend_from_slice(integer.to_string().as_bytes()),
            },
            Some(Number::Float(float)) => self.output.extend_from_slice(ryu::Buffer::new().format(float).as_bytes()),
            None => self.output.extend_from_slice(b"null"),
        }
    }

    /// Begins an array or an object.
    #[inline]
    pub fn open(&mut self, bracket: u8) {
        self.output.push(bracket);
        self.depth += 1;
        self.is_first = true;
    }

    /// Precedes an item.
    #[inline]
    pub fn entry(&mut self) {
        if !std::mem::take(&mut self.is_first) {
            self.output.push(b',');
        }
        self.new_line();
    }

    /// Precedes the value of a member.
    pub fn name(&mut self, name: &[u8]) {
        self.entry();
        self.string(name);
        self.output.push(b':');
        self.whitespace(self.style.space);
    }

    #[inline]
    pub fn close(&mut self, bracket: u8) {
        self.depth -= 1;
        if !std::mem::take(&mut self.is_first) {
            self.new_line();
        }
        self.output.push(bracket);
    }

    #[inline]
    fn is_full(&self) -> bool {
        let len = self.output.len();
        len > self.limit || len > UNMETERED_BYTES && keyval_meter::is_exceeded()
    }

    #[inline]
    fn new_line(&mut self) {
        self.whitespace(self.style.newline);
        if !self.style.indent.is_empty() {
            (0..self.depth).for_each(|_| self.whitespace(self.style.indent));
        }
    }

    #[inline]
    fn whitespace(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() && !self.is_full() {
            self.output.extend_from_slice(bytes);
        }
    }

    fn string(&mut self, mut rest: &[u8]) {
        self.output.reserve(rest.len() + 2);
        self.output.push(b'"');
        while let Some(at) = rest.iter().position(|byte| matches!(*byte, 0..=0x1f | b'"' | b'\\')) {
            self.output.extend_from_slice(&rest[..at]);
            self.escape(rest[at]);
            rest = &rest[at + 1..];
        }
        self.output.extend_from_slice(rest);
        self.output.push(b'"');
    }

    fn escape(&mut self, byte: u8) {
        let letter = match byte {
            0x08 => b'b',
            0x0c => b'f',
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            b'"' | b'\\' => byte,
            _ => b'u',
        };
        self.output.extend_from_slice(&[b'\\', letter]);
        if letter == b'u' {
            let low = b"0123456789abcdef"[usize::from(byte & 0xf)];
            self.output.extend_from_slice(&[b'0', b'0', b'0' + (byte >> 4), low]);
        }
    }
}
