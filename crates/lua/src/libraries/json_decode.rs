//! `cjson.decode`. Strings are bytes, and need not be UTF-8.

use std::borrow::Cow;

use bstr::BStr;
use mlua::{IntoLua, Result, Table, Value};

use super::json::{ARRAY_MARK, Settings};
use crate::native::{Call, VALUE_HEAP_BYTES};

pub(super) fn decode(call: &Call<'_>, settings: &Settings) -> Result<Value> {
    if call.args.len() != 1 {
        return Err(call.bad_argument(0, "expected 1 argument"));
    }
    let input = call.bytes(0)?;
    if input.len() >= 2 && input[..2].contains(&0) {
        return Err(call.error("JSON parser does not support UTF-16 or UTF-32"));
    }
    call.meter.charge_bytes(input.len())?;
    let array_metatable =
        settings.marks_arrays.then(|| call.lua.create_table_from([(ARRAY_MARK, true)])).transpose()?;
    let mut decoder = Decoder { call, settings, array_metatable, input: &input, at: 0, token_start: 0 };
    // Every value takes at least two bytes of the input, with its separator.
    call.allocating(VALUE_HEAP_BYTES.saturating_mul(input.len() / 2 + 1), || {
        let first = decoder.token()?;
        let value = decoder.value(first, 0)?;
        match decoder.token()? {
            Token::End => Ok(value),
            other => Err(decoder.unexpected("the end", &other)),
        }
    })
}

enum Token<'a> {
    /// One of `{}[]:,`.
    Punctuation(u8),
    String(Cow<'a, [u8]>),
    Scalar(Value),
    End,
    /// Malformed input, with a description.
    Invalid(&'static str),
}

impl Token<'_> {
    /// The name that error messages use.
    fn name(&self) -> &'static str {
        match self {
            Self::Punctuation(b'{') => "T_OBJ_BEGIN",
            Self::Punctuation(b'}') => "T_OBJ_END",
            Self::Punctuation(b'[') => "T_ARR_BEGIN",
            Self::Punctuation(b']') => "T_ARR_END",
            Self::Punctuation(b':') => "T_COLON",
            Self::Punctuation(_) => "T_COMMA",
            Self::String(_) => "T_STRING",
            Self::Scalar(Value::Number(_)) => "T_NUMBER",
            Self::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Self::Scalar(_) => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(description) => description,
        }
    }
}

struct Decoder<'a> {
    call: &'a Call<'a>,
    settings: &'a Settings,
    array_metatable: Option<Table>,
    input: &'a [u8],
    at: usize,
    /// Where the last token begins, or where it is malformed.
    token_start: usize,
}

impl<'a> Decoder<'a> {
    fn unexpected(&self, expected: &str, found: &Token<'_>) -> mlua::Error {
        let (found, position) = (found.name(), self.token_start + 1);
        self.call.error(format_args!("Expected {expected} but found {found} at character {position}"))
    }

    /// Adds the value that begins with this token to a table. A string needs no handle for that.
    fn add(&mut self, table: &Table, key: impl IntoLua, token: Token<'_>, depth: usize) -> Result<()> {
        match token {
            Token::String(text) => table.raw_set(key, BStr::new(&text)),
            other => table.raw_set(key, self.value(other, depth)?),
        }
    }

    fn value(&mut self, token: Token<'_>, depth: usize) -> Result<Value> {
        match token {
            Token::String(text) => self.call.lua.create_string(&text).map(Value::String),
            Token::Scalar(value) => Ok(value),
            Token::Punctuation(b'[') => self.container(b']', depth + 1),
            Token::Punctuation(b'{') => self.container(b'}', depth + 1),
            other => Err(self.unexpected("value", &other)),
        }
    }

    /// Reads an array or an object, up to its `closing` bracket.
    fn container(&mut self, closing: u8, depth: usize) -> Result<Value> {
        if depth as i64 > self.settings.decode_max_depth {
            let at = self.at;
            return Err(self
                .call
                .error(format_args!("Found too many nested data structures ({depth}) at character {at}")));
        }
        self.call.meter.allow_depth(depth)?;
        let (table, mut token) = (self.call.lua.create_table()?, self.token()?);
        if closing == b']' && self.array_metatable.is_some() {
            table.set_metatable(self.array_metatable.clone())?;
        }
        if matches!(token, Token::Punctuation(byte) if byte == closing) {
            return Ok(Value::Table(table));
        }
        for index in 1_i64.. {
            if closing == b']' {
                self.add(&table, index, token, depth)?;
            } else {
                let key = self.key(token)?;
                let first = self.token()?;
                self.add(&table, BStr::new(&key), first, depth)?;
            }
            token = match self.token()? {
                Token::Punctuation(b',') => self.token()?,
                Token::Punctuation(byte) if byte == closing => break,
                other if closing == b']' => return Err(self.unexpected("comma or array end", &other)),
                other => return Err(self.unexpected("comma or object end", &other)),
            };
        }
        Ok(Value::Table(table))
    }

    /// Checks the key of a member, and reads the colon after it.
    fn key(&mut self, token: Token<'a>) -> Result<Cow<'a, [u8]>> {
        let Token::String(key) = token else {
            return Err(self.unexpected("object key string", &token));
        };
        match self.token()? {
            Token::Punctuation(b':') => Ok(key),
            other => Err(self.unexpected("colon", &other)),
        }
    }

    fn rest(&self) -> &'a [u8] {
        &self.input[self.at..]
    }

    fn token(&mut self) -> Result<Token<'a>> {
        self.call.meter.charge(10)?;
        self.at += self.rest().iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.token_start = self.at;
        let (token, length) = match self.rest() {
            [] | [0, ..] => (Token::End, 0),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Punctuation(*byte), 1),
            [b'"', ..] => return self.string(),
            rest if rest.starts_with(b"true") => (Token::Scalar(Value::Boolean(true)), 4),
            rest if rest.starts_with(b"false") => (Token::Scalar(Value::Boolean(false)), 5),
            rest if rest.starts_with(b"null") => (Token::Scalar(Value::NULL), 4),
            rest => match number(rest, self.settings.decode_invalid) {
                Some((number, length)) => (Token::Scalar(Value::Number(number)), length),
                None if matches!(rest[0], b'-' | b'0'..=b'9') => (Token::Invalid("invalid number"), 0),
                None => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += length;
        Ok(token)
    }

    fn string(&mut self) -> Result<Token<'a>> {
        self.at += 1;
        let mut text = Cow::Borrowed(&[][..]);
        let problem = loop {
            let rest = self.rest();
            let plain = &rest[..memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len())];
            if text.is_empty() {
                text = Cow::Borrowed(plain)
            } else {
                text.to_mut().extend_from_slice(plain)
            }
            self.at += plain.len();
            let (character, length) = match self.rest() {
                [b'"', ..] => {
                    self.at += 1;
                    return self.call.meter.charge_bytes(text.len()).map(|()| Token::String(text));
                }
                rest @ [b'\\', b'u', ..] => match unicode_escape(rest) {
                    Some(escape) => escape,
                    None => break "invalid unicode escape code",
                },
                [b'\\', rest @ ..] => match b"\"\\/bfnrt".iter().position(|letter| rest.first() == Some(letter)) {
                    Some(index) => (char::from(b"\"\\/\x08\x0c\n\r\t"[index]), 2),
                    None => break "invalid escape code",
                },
                _ => break "unexpected end of string",
            };
            self.call.meter.charge(2)?;
            text.to_mut().extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.at += length;
        };
        self.token_start = self.at;
        Ok(Token::Invalid(problem))
    }
}

/// The character of a `\u` escape or of a surrogate pair, and the length of the escape.
fn unicode_escape(input: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = input.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit: u16, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    };
    let character = char::decode_utf16(std::iter::once(unit(0)?).chain(unit(6))).next()?.ok()?;
    Some((character, 6 * character.len_utf16()))
}

/// The number at the start of `input`, and its length. `is_lenient` adds what C accepts and JSON does not: a plus sign, leading
/// zeros, hexadecimal integers, infinity and NaN.
fn number(input: &[u8], is_lenient: bool) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(input[0], b'-' | b'+'));
    let digits = &input[sign..];
    let word = ["infinity", "inf", "nan"]
        .into_iter()
        .find(|word| digits.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes())));
    let is_json = input[0] != b'+' && word.is_none() && !matches!(digits, [b'0', b'0'..=b'9' | b'x' | b'X', ..]);
    if !is_json && !is_lenient || input[0] == b'.' {
        return None;
    }
    if let [b'0', b'x' | b'X', hex @ ..] = digits
        && hex.first().is_some_and(u8::is_ascii_hexdigit)
    {
        let values = hex.iter().map_while(|digit| char::from(*digit).to_digit(16));
        let (value, length) =
            values.fold((0.0, sign + 2), |(value, length), digit| (value * 16.0 + f64::from(digit), length + 1));
        return Some((if input[0] == b'-' { -value } else { value }, length));
    }
    let length = sign + word.map_or_else(|| decimal_length(digits), str::len);
    Some((str::from_utf8(&input[..length]).ok()?.parse().ok()?, length))
}

fn decimal_length(input: &[u8]) -> usize {
    let after_digits = |from: usize| from + input[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let whole = after_digits(0);
    let mantissa = if input.get(whole) == Some(&b'.') { after_digits(whole + 1) } else { whole };
    match input[mantissa..] {
        [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => after_digits(mantissa + 2),
        _ => mantissa,
    }
}
