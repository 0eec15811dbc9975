//! Splits a line of a redis.conf into arguments, and reads their values, by the rules of Redis and Valkey.

use std::fmt;

/// Parts of directive names that are old or specific to Valkey, each with the spelling that the conversion uses.
const ALIASES: [(&str, &str); 8] = [
    ("slave", "replica"),
    ("ziplist", "listpack"),
    ("primaryauth", "masterauth"),
    ("primaryuser", "masteruser"),
    ("_cpulist", "-cpulist"),
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
    ("lua-time-limit", "busy-reply-threshold"),
];

/// A line of a file.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub file: String,
    pub line: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// One line of configuration. Errors never repeat its arguments, which may be passwords.
#[derive(Clone, Debug)]
pub(super) struct Directive {
    /// The directive's name in lower case, with aliases resolved.
    pub name: String,
    /// The directive's name in lower case, with the file's own spelling, for messages.
    pub written_name: String,
    pub arguments: Vec<Vec<u8>>,
    pub place: Place,
}

impl Directive {
    /// Parses one line. `None` for a comment or a blank line.
    pub fn parse(line: &[u8], place: Place) -> Result<Option<Self>, String> {
        if line.trim_ascii().starts_with(b"#") {
            return Ok(None);
        }
        let mut arguments = split(line).map_err(|why| format!("{place}: {why}"))?.into_iter();
        let Some(name) = arguments.next() else { return Ok(None) };
        if name.is_empty() || !name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte)) {
            return Err(format!("{place}: expected a Redis directive, as in `maxmemory 2gb`"));
        }
        let written_name = String::from_utf8_lossy(&name).to_lowercase();
        let name = ALIASES.iter().fold(written_name.clone(), |name, (alias, usual)| name.replace(alias, usual));
        let directive = Self { name, written_name, arguments: arguments.collect(), place };
        if directive.arguments.len() > 1 && directive.arguments[0] == b"=" {
            return Err(directive.error("a redis.conf has no `=` between a directive and its value"));
        }
        Ok(Some(directive))
    }

    pub fn error(&self, why: impl fmt::Display) -> String {
        format!("{}: {}: {why}", self.place, self.written_name)
    }

    pub fn texts(&self) -> Result<Vec<&str>, String> {
        let texts = self.arguments.iter().map(|argument| str::from_utf8(argument));
        texts.collect::<Result<_, _>>().map_err(|_| self.error("the value is not valid UTF-8"))
    }

    /// The arguments of a directive that takes a list, which may also be quoted as a whole.
    pub fn list(&self) -> Result<Vec<&str>, String> {
        if self.arguments.is_empty() {
            return Err(self.error("expected a value"));
        }
        Ok(self.texts()?.into_iter().flat_map(str::split_whitespace).collect())
    }

    /// The directive's single argument. Fails if it has none or several.
    pub fn text(&self) -> Result<&str, String> {
        match self.texts()?[..] {
            [text] => Ok(text),
            [_, second, ..] if second.starts_with('#') => {
                Err(self.error("expected one value; a comment needs a line of its own"))
            }
            _ => Err(self.error("expected one value")),
        }
    }

    /// The only argument, which must be one of `choices` in any case.
    pub fn choice(&self, choices: &[&'static str]) -> Result<&'static str, String> {
        let text = self.text()?;
        let found = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text));
        found.copied().ok_or_else(|| self.error(format_args!("expected one of {}", choices.join(", "))))
    }

    pub fn is_yes(&self) -> Result<bool, String> {
        Ok(self.choice(&["yes", "no"])? == "yes")
    }

    pub fn port(&self) -> Result<u16, String> {
        self.text()?.parse().map_err(|_| self.error("expected a port from 0 to 65535"))
    }

    pub fn count(&self) -> Result<u32, String> {
        self.text()?.parse().map_err(|_| self.error(format_args!("expected an integer from 0 to {}", u32::MAX)))
    }

    pub fn integer(&self) -> Result<i64, String> {
        self.text()?.parse().map_err(|_| self.error("expected an integer"))
    }

    /// An argument as a number of bytes: `1k` is 1000, and `1kb` is 1024.
    pub fn size_of(&self, text: &str) -> Result<usize, String> {
        let unit = text.trim_start_matches(|letter: char| letter.is_ascii_digit()).to_ascii_lowercase();
        let is_valid = ["", "b", "k", "kb", "m", "mb", "g", "gb"].contains(&unit.as_str());
        let size = keyval_settings::parse_size(text).ok().filter(|_| is_valid);
        size.ok_or_else(|| self.error("expected a whole number of bytes, with an optional unit k, kb, m, mb, g or gb"))
    }

    pub fn size(&self) -> Result<usize, String> {
        self.size_of(self.text()?)
    }
}

pub(super) fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let (mut arguments, mut rest) = (Vec::new(), line.trim_ascii_start());
    while !rest.is_empty() {
        let end = rest.iter().position(|byte| byte.is_ascii_whitespace() || b"\"'".contains(byte));
        let (plain, after) = rest.split_at(end.unwrap_or(rest.len()));
        let mut argument = plain.to_vec();
        rest = match after {
            [quote @ (b'"' | b'\''), quoted @ ..] => read_quoted(*quote, quoted, &mut argument)?,
            _ => after,
        };
        arguments.push(argument);
        rest = rest.trim_ascii_start();
    }
    Ok(arguments)
}

/// Appends the text up to the closing quote, and returns what follows that.
fn read_quoted<'a>(quote: u8, mut text: &'a [u8], argument: &mut Vec<u8>) -> Result<&'a [u8], &'static str> {
    loop {
        let (byte, rest) = match (quote, text) {
            (_, []) => return Err("unbalanced quotes"),
            (b'"', [b'\\', b'x', high, low, rest @ ..]) if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (hex_value(*high) * 16 + hex_value(*low), rest)
            }
            (b'"', [b'\\', letter, rest @ ..]) => (unescape(*letter), rest),
            (b'\'', [b'\\', b'\'', rest @ ..]) => (b'\'', rest),
            (_, [byte, rest @ ..]) if *byte != quote => (*byte, rest),
            (_, [_, rest @ ..]) if rest.first().is_none_or(u8::is_ascii_whitespace) => return Ok(rest),
            _ => return Err("a closing quote must be followed by a space"),
        };
        argument.push(byte);
        text = rest;
    }
}

fn hex_value(digit: u8) -> u8 {
    char::from(digit).to_digit(16).unwrap_or_default() as u8
}

fn unescape(letter: u8) -> u8 {
    match letter {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    }
}
