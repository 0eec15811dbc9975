//! Reads the options of a command.

use std::str::FromStr;

use bytes::Bytes;

use crate::error::{Error, Result};

/// The arguments that have not been read yet.
#[derive(Clone, Copy)]
pub(crate) struct Arguments<'a>(pub &'a [Bytes]);

impl<'a> Arguments<'a> {
    pub fn next(&mut self) -> Option<&'a Bytes> {
        self.0.split_off_first()
    }

    /// The next argument as a keyword, without consuming it.
    pub fn peek(&self) -> Option<String> {
        self.0.first().map(|argument| keyword(argument))
    }

    /// Consumes the next argument if it is `word`.
    pub fn eat(&mut self, word: &str) -> bool {
        let found = self.0.first().is_some_and(|argument| argument.eq_ignore_ascii_case(word.as_bytes()));
        found && self.next().is_some()
    }

    pub fn value(&mut self, option: &str) -> Result<&'a Bytes> {
        self.next().ok_or_else(|| bad_arguments(option, "Expected an argument, but none provided"))
    }

    pub fn number<T: FromStr>(&mut self, option: &str) -> Result<T> {
        parse(self.value(option)?).ok_or_else(|| bad_arguments(option, "Could not convert argument to expected type"))
    }

    /// A count, followed by that many arguments.
    pub fn list(&mut self, option: &str) -> Result<&'a [Bytes]> {
        let count: usize = self.number(option)?;
        self.0.split_off(..count).ok_or_else(|| bad_arguments(option, "Expected an argument, but none provided"))
    }
}

pub(crate) fn bad_arguments(option: &str, reason: &str) -> Error {
    Error::invalid(format!("Bad arguments for {option}: {reason}"))
}

/// An argument in upper case, for matching and for errors.
pub(crate) fn keyword(argument: &[u8]) -> String {
    crate::error::printable(argument).to_ascii_uppercase()
}

pub(crate) fn parse<T: FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// A number that has a place in the order of numbers: never NaN or a negative zero.
pub(crate) fn parse_float(text: &[u8]) -> Option<f64> {
    parse::<f64>(text.trim_ascii()).filter(|number| !number.is_nan()).map(|number| number + 0.0)
}

/// The entry of a table of keywords.
pub(crate) fn lookup<T: Copy>(table: &[(&str, T)], name: &[u8]) -> Option<T> {
    table.iter().find(|(word, _)| name.eq_ignore_ascii_case(word.as_bytes())).map(|(_, entry)| *entry)
}

/// The keyword of an entry of such a table.
pub(crate) fn name_of<T: PartialEq>(table: &[(&'static str, T)], entry: T) -> &'static str {
    table.iter().find(|(_, other)| *other == entry).map_or("", |(word, _)| word)
}
