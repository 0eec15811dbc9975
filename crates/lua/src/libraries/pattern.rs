//! A matcher for Lua patterns that counts its steps and bounds its recursion. Lua's own does neither.

use std::ops::Range;

use mlua::{Result, Value};
use smallvec::SmallVec;

use crate::Stop;
use crate::native::Call;

const MAX_CAPTURES: usize = 32;

/// Each capture and each quantifier of a pattern takes one level of recursion.
const MAX_DEPTH: usize = 200;

#[derive(Clone, Copy)]
enum Capture {
    Open(usize),
    Closed(usize, usize),
    Position(usize),
}

/// Matches one pattern against one subject.
pub(super) struct Matcher<'a> {
    call: &'a Call<'a>,
    subject: &'a [u8],
    pattern: &'a [u8],
    captures: SmallVec<[Capture; 4]>,
    depth: usize,
}

impl<'a> Matcher<'a> {
    /// A pattern ends at its first zero byte.
    pub fn new(call: &'a Call<'a>, subject: &'a [u8], pattern: &'a [u8]) -> Self {
        let pattern = pattern.split(|byte| *byte == 0).next().unwrap_or_default();
        Self { call, subject, pattern, captures: SmallVec::new(), depth: 0 }
    }

    /// Removes a leading `^` from the pattern, and returns whether there was one.
    pub fn take_anchor(&mut self) -> bool {
        self.pattern.strip_prefix(b"^").map(|rest| self.pattern = rest).is_some()
    }

    /// The end of the match that begins exactly at `start`.
    pub fn match_at(&mut self, start: usize) -> Result<Option<usize>> {
        self.captures.clear();
        self.rest(start, 0)
    }

    /// The first match that begins within `starts`.
    pub fn search(&mut self, starts: Range<usize>) -> Result<Option<Range<usize>>> {
        for start in starts {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// The number of captures in the last match.
    pub fn capture_count(&self) -> usize {
        self.captures.len()
    }

    /// A capture of the last match. Without captures, the first is the `whole` match.
    pub fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Value> {
        match self.captures.get(index) {
            Some(Capture::Closed(start, end)) => self.call.string(&self.subject[*start..*end]),
            Some(Capture::Position(position)) => Ok(Value::Integer(*position as i64 + 1)),
            Some(Capture::Open(_)) => Err(self.call.error("unfinished capture")),
            None if index == 0 => self.call.string(&self.subject[whole.clone()]),
            None => Err(self.call.error("invalid capture index")),
        }
    }

    /// Matches the pattern from `item` on against the subject from `at` on.
    fn rest(&mut self, at: usize, item: usize) -> Result<Option<usize>> {
        if self.depth == MAX_DEPTH {
            return Err(self.call.meter.stop(Stop::Recursion));
        }
        self.depth += 1;
        let end = self.items(at, item);
        self.depth -= 1;
        end
    }

    fn items(&mut self, mut at: usize, mut item: usize) -> Result<Option<usize>> {
        loop {
            self.call.meter.charge(1)?;
            let advanced = match self.pattern[item..] {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', ..] => return self.open(Capture::Position(at), at, item + 2),
                [b'(', ..] => return self.open(Capture::Open(at), at, item + 1),
                [b')', ..] => return self.close(at, item + 1),
                [b'%', b'b', open, close, ..] => self.balanced(at, open, close)?.map(|end| (end, item + 4)),
                [b'%', b'b', ..] => return Err(self.call.error("unbalanced pattern")),
                [b'%', b'f', ..] => self.frontier(at, item + 2)?.map(|next| (at, next)),
                [b'%', digit @ b'0'..=b'9', ..] => self.back_reference(at, digit)?.map(|end| (end, item + 2)),
                _ => {
                    let class = self.class(item)?;
                    let next = item + class.len();
                    match self.pattern.get(next) {
                        Some(b'*') => return self.longest(at, class, 0, next + 1),
                        Some(b'+') => return self.longest(at, class, 1, next + 1),
                        Some(b'-') => return self.shortest(at, class, next + 1),
                        Some(b'?') => {
                            if self.accepts(at, class)?
                                && let Some(end) = self.rest(at + 1, next + 1)?
                            {
                                return Ok(Some(end));
                            }
                            Some((at, next + 1))
                        }
                        _ => self.accepts(at, class)?.then_some((at + 1, next)),
                    }
                }
            };
            let Some(advanced) = advanced else { return Ok(None) };
            (at, item) = advanced;
        }
    }

    fn longest(&mut self, at: usize, class: &[u8], least: usize, next: usize) -> Result<Option<usize>> {
        let mut count = 0;
        while self.accepts(at + count, class)? {
            count += 1;
        }
        for count in (least..=count).rev() {
            if let Some(end) = self.rest(at + count, next)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, class: &[u8], next: usize) -> Result<Option<usize>> {
        loop {
            let end = self.rest(at, next)?;
            if end.is_some() || !self.accepts(at, class)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, next: usize) -> Result<Option<usize>> {
        if self.captures.len() == MAX_CAPTURES {
            return Err(self.call.error("too many captures"));
        }
        self.captures.push(capture);
        let end = self.rest(at, next)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, next: usize) -> Result<Option<usize>> {
        let open = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            _ => None,
        });
        let (index, start) = open.ok_or_else(|| self.call.error("invalid pattern capture"))?;
        self.captures[index] = Capture::Closed(start, at);
        let end = self.rest(at, next)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1;
        for (index, byte) in self.subject.iter().enumerate().skip(at + 1) {
            self.call.meter.charge(1)?;
            unclosed += if *byte == close { -1 } else { i64::from(*byte == open) };
            if unclosed == 0 {
                return Ok(Some(index + 1));
            }
        }
        Ok(None)
    }

    /// The item after the set, if the subject enters the set at `at`. The subject is taken to lie between zero bytes.
    fn frontier(&self, at: usize, item: usize) -> Result<Option<usize>> {
        if self.pattern.get(item) != Some(&b'[') {
            return Err(self.call.error("missing '[' after '%f' in pattern"));
        }
        let set = self.class(item)?;
        let has = |index: usize| class_has(set, self.subject.get(index).copied().unwrap_or(0));
        Ok((!has(at.wrapping_sub(1)) && has(at)).then_some(item + set.len()))
    }

    fn back_reference(&self, at: usize, digit: u8) -> Result<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(Capture::Closed(start, end)) => {
                self.call.meter.charge_bytes(end - start)?;
                Ok(self.subject[at..].starts_with(&self.subject[*start..*end]).then_some(at + end - start))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err(self.call.error("invalid capture index")),
        }
    }

    /// The character class that begins at `item`: a byte, an escape or a set.
    fn class(&self, item: usize) -> Result<&'a [u8]> {
        let rest = &self.pattern[item..];
        let mut length = match rest {
            [b'%'] => return Err(self.call.error("malformed pattern (ends with '%')")),
            [b'%', ..] => return Ok(&rest[..2]),
            [b'[', b'^', ..] => 2,
            [b'[', ..] => 1,
            _ => return Ok(&rest[..1]),
        };
        // The first byte of a set is a member even if it is `]`.
        while let Some(byte) = rest.get(length) {
            length += if *byte == b'%' { 2 } else { 1 };
            if rest.get(length) == Some(&b']') {
                self.call.meter.charge(length)?;
                return Ok(&rest[..=length]);
            }
        }
        Err(self.call.error("malformed pattern (missing ']')"))
    }

    #[inline]
    fn accepts(&self, at: usize, class: &[u8]) -> Result<bool> {
        self.call.meter.charge(class.len())?;
        Ok(self.subject.get(at).is_some_and(|byte| class_has(class, *byte)))
    }
}

fn class_has(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => escape_has(*letter, byte),
        [b'[', b'^', members @ .., b']'] => !set_has(members, byte),
        [b'[', members @ .., b']'] => set_has(members, byte),
        _ => class == [byte],
    }
}

fn set_has(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (escape_has(*letter, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

fn escape_has(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member != letter.is_ascii_uppercase()
}
