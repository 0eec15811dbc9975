//! Reads a complete command in place, without copying it out of the input buffer.

use smallvec::{Array, SmallVec};

use super::Limits;
use super::parser::integer;

/// So many words at most.
const WORDS: usize = 5;

/// The words of a short command, in the buffer they arrived in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Glance<'a> {
    words: [&'a [u8]; WORDS],
    count: usize,
    /// How many bytes of the input it takes.
    pub length: usize,
}

impl<'a> Glance<'a> {
    /// The words, name first.
    pub fn words(&self) -> &[&'a [u8]] {
        &self.words[..self.count]
    }
}

/// The command that the input begins with, if it is whole, short, and written as clients' libraries write it. None says
/// nothing about the input: that is for the [`Parser`](super::Parser), which takes the same command to be the same.
#[inline]
pub fn glance(input: &[u8]) -> Option<Glance<'_>> {
    let (count, mut at) = number(input, 0, b'*')?;
    if !(1..=WORDS).contains(&count) {
        return None;
    }
    let mut words = [&[][..]; WORDS];
    for place in &mut words[..count] {
        (*place, at) = word(input, at)?;
    }
    Some(Glance { words, count, length: at })
}

/// Appends the arguments of the command at the start of `input` to `list`, and returns the command's length in bytes.
///
/// Returns None unless the command is complete, is a RESP array, and has at most `max_arguments` arguments of at most 16 KiB. The
/// [`Parser`](super::Parser) must then read the input, and `list` may hold some of the arguments.
#[inline(always)]
pub fn borrow_arguments<'a, A>(input: &'a [u8], max_arguments: usize, list: &mut SmallVec<A>) -> Option<usize>
where
    A: Array<Item = &'a [u8]>,
{
    let (count, mut position) = number(input, 0, b'*').filter(|(count, _)| (1..=max_arguments).contains(count))?;
    for _ in 0..count {
        let (argument, next) = word(input, position)?;
        list.push(argument);
        position = next;
    }
    Some(position)
}

/// Like [`glance`] for one command alone, whose name has these three small letters, and which has so many words behind that: up to its first word it is known
/// byte by byte. Gives those words, and how many bytes of the input it takes.
#[inline(always)]
pub fn glance_for<'a, const N: usize>(input: &'a [u8], name: &[u8; 3]) -> Option<([&'a [u8]; N], usize)> {
    const SMALL: u8 = b'a' - b'A';
    let (front, [first, second, third, b'\r', b'\n', ..]) = input.split_first_chunk::<8>()? else { return None };
    let is_named = [first | SMALL, second | SMALL, third | SMALL] == *name;
    if *front != [b'*', b'1' + N as u8, b'\r', b'\n', b'$', b'3', b'\r', b'\n'] || !is_named {
        return None;
    }
    let (mut words, mut at) = ([&[][..]; N], front.len() + name.len() + 2);
    for place in &mut words {
        (*place, at) = word(input, at)?;
    }
    Some((words, at))
}

/// The same for one command alone, which may have so many words behind its name. Gives those, and how many bytes of the input it takes.
pub fn glance_along<'a>(input: &'a [u8], name: &str, most: usize) -> Option<(Vec<&'a [u8]>, usize)> {
    let (count, at) = number(input, 0, b'*')?;
    let (first, mut at) = word(input, at)?;
    if !(2..=most + 1).contains(&count) || !first.eq_ignore_ascii_case(name.as_bytes()) {
        return None;
    }
    let mut words = Vec::with_capacity(count - 1);
    for _ in 1..count {
        let (next, behind) = word(input, at)?;
        words.push(next);
        at = behind;
    }
    Some((words, at))
}

/// The word that begins here, and where the next one does.
#[inline(always)]
fn word(input: &[u8], at: usize) -> Option<(&[u8], usize)> {
    let (length, start) = number(input, at, b'$')?;
    let end = start + length;
    if length > Limits::STRANGER.word || input.get(end..end + 2)? != b"\r\n" {
        return None;
    }
    Some((&input[start..end], end + 2))
}

/// The number in the line that begins here with this sign, and where the next line begins. Five digits are enough.
#[inline(always)]
fn number(input: &[u8], at: usize, sign: u8) -> Option<(usize, usize)> {
    match *input.get(at..)? {
        [first, ..] if first != sign => None,
        [_, ones @ b'0'..=b'9', b'\r', b'\n', ..] => Some((usize::from(ones - b'0'), at + 4)),
        [_, tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((usize::from((tens - b'0') * 10 + (ones - b'0')), at + 5))
        }
        _ => long_number(input, at),
    }
}

/// The same behind the right sign, for any number of digits.
fn long_number(input: &[u8], at: usize) -> Option<(usize, usize)> {
    let line = &input[at..];
    let digits = line.get(1..)?.iter().take(6).position(|byte| *byte == b'\r')?;
    if *line.get(digits + 2)? != b'\n' {
        return None;
    }
    let number = usize::try_from(integer(&line[1..=digits])?).ok()?;
    Some((number, at + digits + 3))
}
