//! A position in a query string or an expression, with what their two parsers share.

use crate::error::{Error, Result, check_limit};
use crate::limits::{MAX_DEPTH, MAX_QUERY_BYTES};
use crate::text::{is_word_byte, unescape};

#[derive(Clone, Copy)]
pub(crate) struct Scanner<'a> {
    text: &'a [u8],
    pub offset: usize,
    depth: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a [u8]) -> Result<Self> {
        check_limit("The length of the query", text.len(), MAX_QUERY_BYTES)?;
        Ok(Self { text, offset: 0, depth: 0 })
    }

    pub fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    pub fn error(&self) -> Error {
        Error::syntax(self.text, self.offset)
    }

    /// Whether the previous byte is no part of a word, which tells a quote from an apostrophe.
    pub fn follows_separator(&self) -> bool {
        self.text[..self.offset].last().is_none_or(|byte| !is_word_byte(*byte))
    }

    pub fn take_while(&mut self, accept: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = self.rest();
        let length = rest.iter().take_while(|byte| accept(**byte)).count();
        self.offset += length;
        &rest[..length]
    }

    /// Skips white space, and returns the next byte without consuming it.
    pub fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| byte.is_ascii_whitespace());
        self.rest().first().copied()
    }

    /// Consumes `token` if it comes next, in any case. White space may not precede it.
    pub fn eat_adjacent(&mut self, token: &str) -> bool {
        let found = self.rest().get(..token.len()).is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.offset += if found { token.len() } else { 0 };
        found
    }

    pub fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.eat_adjacent(token)
    }

    pub fn expect(&mut self, token: &str) -> Result<()> {
        if self.eat(token) { Ok(()) } else { Err(self.error()) }
    }

    /// The bytes up to the first unescaped one that `accept` refuses, without the backslashes.
    pub fn unescaped(&mut self, accept: impl Fn(u8) -> bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        loop {
            bytes.extend(self.take_while(|byte| byte != b'\\' && accept(byte)));
            let [b'\\', escaped, ..] = self.rest() else { return bytes };
            bytes.push(*escaped);
            self.offset += 2;
        }
    }

    /// Like [`Scanner::unescaped`], with the backslashes.
    pub fn escaped(&mut self, accept: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = *self;
        self.unescaped(accept);
        self.since(start)
    }

    /// The bytes that have been consumed since an earlier position.
    pub fn since(&self, start: Self) -> &'a [u8] {
        &self.text[start.offset..self.offset]
    }

    /// Consumes a number such as `-1.5e3`, if one comes next and is not the start of a word or of
    /// a prefix.
    pub fn numeral(&mut self) -> Option<&'a [u8]> {
        let mut ahead = *self;
        ahead.eat_adjacent("-");
        if ahead.take_while(|byte| byte.is_ascii_digit()).is_empty() {
            return None;
        }
        for marker in [".", "e-", "e"] {
            let mut further = ahead;
            if further.eat_adjacent(marker) && !further.take_while(|byte| byte.is_ascii_digit()).is_empty() {
                ahead = further;
            }
        }
        if ahead.rest().first().is_some_and(|byte| is_word_byte(*byte) || b"\\*".contains(byte)) {
            return None;
        }
        let numeral = ahead.since(*self);
        *self = ahead;
        Some(numeral)
    }

    /// A word or a name, which must come next.
    pub fn word(&mut self) -> Result<Vec<u8>> {
        let word = self.unescaped(is_word_byte);
        if word.is_empty() { Err(self.error()) } else { Ok(word) }
    }

    /// The text between the quote that comes next and its partner, with its backslashes.
    pub fn quoted(&mut self) -> Result<&'a [u8]> {
        let unclosed = *self;
        let quote = self.rest()[0];
        self.offset += 1;
        let start = self.offset;
        self.unescaped(|byte| byte != quote);
        if self.rest().first() != Some(&quote) {
            return Err(unclosed.error());
        }
        self.offset += 1;
        Ok(&self.text[start..self.offset - 1])
    }

    /// Like [`Scanner::quoted`], without the backslashes of its escapes.
    pub fn string(&mut self) -> Result<Vec<u8>> {
        self.quoted().map(unescape)
    }

    pub fn descend(&mut self) -> Result<()> {
        self.depth += 1;
        check_limit("The nesting depth of the query", self.depth, MAX_DEPTH)
    }

    pub fn ascend(&mut self) {
        self.depth -= 1;
    }
}
