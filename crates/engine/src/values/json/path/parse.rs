//! Parses a path by recursive descent. The limits also bound the recursion of a search.

use std::borrow::Cow;

use super::{Filter, Operator, Path, Segment, Selector, Term};
use crate::commands::CommandError;
use crate::values::json::Parsed;
use crate::values::json::node::{encode, tag};

const MAX_BYTES: usize = 64 << 10;

/// The most segments and operands of filters.
const MAX_PARTS: usize = 512;

/// The deepest nesting of parentheses, negations and filters. A filter counts more, because each may descend the whole document.
const MAX_DEPTH: usize = 32;
const FILTER_DEPTH: usize = 4;

/// An error quotes this much of the path on each side of the fault.
const QUOTED_BYTES: usize = 100;

/// Each comes before those that are a prefix of it.
const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("=~", Operator::Matches),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

impl<'p> Path<'p> {
    pub fn parse(text: &'p [u8]) -> Result<Self, CommandError> {
        let is_legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..]);
        let mut parser = Parser { text, at: usize::from(!is_legacy), parts: 0, depth: 0 };
        let mut segments = Vec::new();
        match text {
            [b'.'] => return Ok(Self { segments, is_legacy }),
            _ if text.len() > MAX_BYTES => return Err(CommandError::other("ERR the path is longer than 64 KiB")),
            _ if !text.is_ascii() && str::from_utf8(text).is_err() => return Err(parser.expected("UTF-8")),
            _ if is_legacy && !text.starts_with(b".") => segments.push(parser.segment(false)?),
            _ => {}
        }
        parser.segments(&mut segments)?;
        match parser.peek() {
            None => Ok(Self { segments, is_legacy }),
            Some(_) => Err(parser.expected("'.', '[' or the end of the path")),
        }
    }
}

type Escape<'p> = fn(&mut Parser<'p>) -> Result<char, CommandError>;

struct Parser<'p> {
    text: &'p [u8],
    at: usize,
    parts: usize,
    depth: usize,
}

impl<'p> Parser<'p> {
    fn segments(&mut self, segments: &mut Vec<Segment<'p>>) -> Result<(), CommandError> {
        loop {
            let descends = match self.peek() {
                Some(b'.') => {
                    let descends = self.text.get(self.at + 1) == Some(&b'.');
                    self.at += 1 + usize::from(descends);
                    descends
                }
                Some(b'[') => false,
                _ => return Ok(()),
            };
            segments.push(self.segment(descends)?);
        }
    }

    /// What follows the dots of a segment.
    fn segment(&mut self, descends: bool) -> Result<Segment<'p>, CommandError> {
        self.count_part()?;
        let selector = if self.skip("[") {
            self.brackets()?
        } else if self.skip("*") {
            Selector::Wildcard
        } else {
            match self.take_while(is_in_name) {
                [] => return Err(self.expected("a name, '*' or '['")),
                name => Selector::Name(Cow::Borrowed(name)),
            }
        };
        Ok(Segment { descends, selector })
    }

    /// What follows an opening bracket, up to the closing one.
    fn brackets(&mut self) -> Result<Selector<'p>, CommandError> {
        let selector = if self.skip("?") {
            Selector::Filter(Box::new(self.nested(FILTER_DEPTH, Self::any)?))
        } else {
            self.list(",", Self::selector, Selector::Union)?
        };
        self.require("]", "']'").map(|()| selector)
    }

    fn selector(&mut self) -> Result<Selector<'p>, CommandError> {
        if self.skip("*") {
            return Ok(Selector::Wildcard);
        }
        if let Some(quote @ (b'"' | b'\'')) = self.peek() {
            return self.quoted(quote, Self::json_escape).map(Selector::Name);
        }
        let start = self.integer()?;
        if !self.skip(":") {
            return start.map(Selector::Index).ok_or_else(|| self.expected("a quoted name, an index, a slice or '*'"));
        }
        let end = self.integer()?;
        let step = if self.skip(":") { self.integer()? } else { None };
        match usize::try_from(step.unwrap_or(1)) {
            Ok(step @ 1..) => Ok(Selector::Slice { start: start.unwrap_or(0), end: end.unwrap_or(i64::MAX), step }),
            _ => Err(self.expected("a positive step")),
        }
    }

    /// None if no number follows. One that is too large becomes the largest.
    fn integer(&mut self) -> Result<Option<i64>, CommandError> {
        let sign = if self.skip("-") { -1 } else { 1 };
        let digits = self.take_while(|byte| byte.is_ascii_digit());
        if digits.is_empty() {
            return if sign < 0 { Err(self.expected("a digit")) } else { Ok(None) };
        }
        let add = |number: i64, digit: &u8| number.saturating_mul(10).saturating_add(i64::from(digit - b'0'));
        Ok(Some(sign * digits.iter().fold(0, add)))
    }

    /// A backslash escapes the quote and itself. `escape` reads what follows any other backslash.
    fn quoted(&mut self, quote: u8, escape: Escape<'p>) -> Result<Cow<'p, [u8]>, CommandError> {
        let is_plain = |byte| byte != quote && byte != b'\\';
        self.at += 1;
        let mut text = Cow::Borrowed(self.take_while(is_plain));
        while self.text.get(self.at) == Some(&b'\\') {
            self.at += 1;
            let character = match self.text.get(self.at) {
                Some(&next) if !is_plain(next) => {
                    self.at += 1;
                    char::from(next)
                }
                _ => escape(self)?,
            };
            text.to_mut().extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            text.to_mut().extend_from_slice(self.take_while(is_plain));
        }
        if self.at == self.text.len() {
            return Err(self.expected("a closing quote"));
        }
        self.at += 1;
        Ok(text)
    }

    /// RFC 9535 has the escapes of JSON, where two `\u` escapes can be a surrogate pair.
    fn json_escape(&mut self) -> Result<char, CommandError> {
        let rest = &self.text[self.at..];
        let decode = |len: usize| {
            let literal = [b"\"\\", rest.get(..len)?, b"\""].concat();
            Some((serde_json::from_slice::<char>(&literal).ok()?, len))
        };
        match ["n", "u00e9", r"ud83d\ude00"].into_iter().find_map(|form| decode(form.len())) {
            Some((character, len)) if character != '"' || len > 1 => {
                self.at += len;
                Ok(character)
            }
            _ => Err(self.expected("an escape sequence")),
        }
    }

    /// A regular expression has its own escapes, in which `\b` is not a backspace.
    fn pattern_escape(&mut self) -> Result<char, CommandError> {
        Ok('\\')
    }

    fn any(&mut self) -> Result<Filter<'p>, CommandError> {
        self.list("||", Self::all, Filter::Any)
    }

    fn all(&mut self) -> Result<Filter<'p>, CommandError> {
        self.list("&&", Self::test, Filter::All)
    }

    fn test(&mut self) -> Result<Filter<'p>, CommandError> {
        if self.skip("!") {
            return Ok(Filter::Not(Box::new(self.nested(1, Self::test)?)));
        }
        if self.skip("(") {
            let filter = self.nested(1, Self::any)?;
            return self.require(")", "')'").map(|()| filter);
        }
        let left = self.term(Self::json_escape)?;
        Ok(match OPERATORS.into_iter().find(|(symbol, _)| self.skip(symbol)) {
            Some((_, Operator::Matches)) => Filter::Compare(left, Operator::Matches, self.term(Self::pattern_escape)?),
            Some((_, operator)) => Filter::Compare(left, operator, self.term(Self::json_escape)?),
            None => Filter::Exists(left),
        })
    }

    fn term(&mut self, escape: Escape<'p>) -> Result<Term<'p>, CommandError> {
        self.count_part()?;
        match self.peek() {
            Some(origin @ (b'@' | b'$')) => {
                self.at += 1;
                let mut segments = Vec::new();
                self.segments(&mut segments)?;
                Ok(if origin == b'@' { Term::Current(segments) } else { Term::Root(segments) })
            }
            Some(quote @ (b'"' | b'\'')) => {
                let text = self.quoted(quote, escape)?;
                Ok(Term::Literal(encode(tag::STRING, &[&text[..]])))
            }
            _ => {
                let word = self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
                let Ok(value) = Parsed::new(word) else {
                    self.at -= word.len();
                    return Err(self.expected("'@', '$', a string, a number, true, false or null"));
                };
                Ok(Term::Literal(value.bytes))
            }
        }
    }

    /// One element, or several that `join` combines.
    fn list<T>(
        &mut self,
        separator: &str,
        element: fn(&mut Self) -> Result<T, CommandError>,
        join: fn(Vec<T>) -> T,
    ) -> Result<T, CommandError> {
        let first = element(self)?;
        if !self.skip(separator) {
            return Ok(first);
        }
        let mut elements = vec![first, element(self)?];
        while self.skip(separator) {
            elements.push(element(self)?);
        }
        Ok(join(elements))
    }

    fn nested(
        &mut self,
        levels: usize,
        inner: fn(&mut Self) -> Result<Filter<'p>, CommandError>,
    ) -> Result<Filter<'p>, CommandError> {
        self.depth += levels;
        if self.depth > MAX_DEPTH {
            return Err(CommandError::other("ERR the filters of the path are nested too deeply"));
        }
        let filter = inner(self)?;
        self.depth -= levels;
        Ok(filter)
    }

    fn count_part(&mut self) -> Result<(), CommandError> {
        self.parts += 1;
        match self.parts > MAX_PARTS {
            true => Err(CommandError::other("ERR the path has more than 512 segments and operands")),
            false => Ok(()),
        }
    }

    /// Skips whitespace, and returns the next byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.text.get(self.at).copied()
    }

    /// Skips whitespace, and then `symbol` if it follows.
    #[inline]
    fn skip(&mut self, symbol: &str) -> bool {
        let follows = self.peek().is_some() && self.text[self.at..].starts_with(symbol.as_bytes());
        self.at += if follows { symbol.len() } else { 0 };
        follows
    }

    fn require(&mut self, symbol: &str, description: &str) -> Result<(), CommandError> {
        if self.skip(symbol) { Ok(()) } else { Err(self.expected(description)) }
    }

    #[inline]
    fn take_while(&mut self, belongs: impl Fn(u8) -> bool) -> &'p [u8] {
        let rest = &self.text[self.at..];
        let len = rest.iter().take_while(|byte| belongs(**byte)).count();
        self.at += len;
        &rest[..len]
    }

    #[cold]
    fn expected(&self, what: &str) -> CommandError {
        let (before, after) = self.text.split_at(self.at);
        let before = String::from_utf8_lossy(&before[before.len().saturating_sub(QUOTED_BYTES)..]);
        let (after, at) = (String::from_utf8_lossy(&after[..after.len().min(QUOTED_BYTES)]), self.at);
        CommandError::other(format!("Error occurred on position {at}, \"{before} ---->>>> {after}\", expected {what}."))
    }
}

/// Whether a name with this byte needs no quotes.
fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_-`~+#%$^/:".contains(&byte)
}
