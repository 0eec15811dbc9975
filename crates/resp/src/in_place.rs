//! Reads a complete command in place, without copying it out of the input buffer.

use smallvec::{Array, SmallVec};

use super::Limits;
use super::parser::integer;

/// The most arguments of a [`BorrowedCommand`], including the command name.
const MAX_ARGUMENTS: usize = 5;

/// The arguments of a short command, borrowed from the input buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BorrowedCommand<'a> {
    arguments: [&'a [u8]; MAX_ARGUMENTS],
    count: usize,
    /// The command's length in the input, in bytes.
    pub length: usize,
}

impl<'a> BorrowedCommand<'a> {
    /// The arguments, starting with the command name.
    pub fn arguments(&self) -> &[&'a [u8]] {
        &self.arguments[..self.count]
    }
}

/// The command at the start of `input`, if it is a complete RESP array of a few short arguments. The
/// [`Parser`](super::Parser) would read the same command. None is not an error: the parser must then read the input.
#[inline]
pub fn borrow_command(input: &[u8]) -> Option<BorrowedCommand<'_>> {
    let (count, mut at) = number(input, 0, b'*')?;
    if !(1..=MAX_ARGUMENTS).contains(&count) {
        return None;
    }
    let mut arguments = [&[][..]; MAX_ARGUMENTS];
    for argument in &mut arguments[..count] {
        (*argument, at) = bulk_string(input, at)?;
    }
    Some(BorrowedCommand { arguments, count, length: at })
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
        let (argument, next) = bulk_string(input, position)?;
        list.push(argument);
        position = next;
    }
    Some(position)
}

/// Like [`borrow_command`], for one command with a three-letter lowercase `name` and `N` further arguments, whose prefix is therefore
/// fixed. Returns those arguments and the command's length in bytes.
#[inline(always)]
pub fn borrow_fixed_command<'a, const N: usize>(input: &'a [u8], name: &[u8; 3]) -> Option<([&'a [u8]; N], usize)> {
    const LOWERCASE_BIT: u8 = b'a' - b'A';
    let (front, [first, second, third, b'\r', b'\n', ..]) = input.split_first_chunk::<8>()? else { return None };
    let is_named = [first | LOWERCASE_BIT, second | LOWERCASE_BIT, third | LOWERCASE_BIT] == *name;
    if *front != [b'*', b'1' + N as u8, b'\r', b'\n', b'$', b'3', b'\r', b'\n'] || !is_named {
        return None;
    }
    let (mut arguments, mut at) = ([&[][..]; N], front.len() + name.len() + 2);
    for argument in &mut arguments {
        (*argument, at) = bulk_string(input, at)?;
    }
    Some((arguments, at))
}

/// Like [`borrow_fixed_command`], for a command with any name and from 1 to `max_arguments` further arguments.
pub fn borrow_named_command<'a>(input: &'a [u8], name: &str, max_arguments: usize) -> Option<(Vec<&'a [u8]>, usize)> {
    let (count, at) = number(input, 0, b'*')?;
    let (first, mut at) = bulk_string(input, at)?;
    if !(2..=max_arguments + 1).contains(&count) || !first.eq_ignore_ascii_case(name.as_bytes()) {
        return None;
    }
    let mut arguments = Vec::with_capacity(count - 1);
    for _ in 1..count {
        let (next, end) = bulk_string(input, at)?;
        arguments.push(next);
        at = end;
    }
    Some((arguments, at))
}

/// The bulk string at offset `at`, and the offset after it.
#[inline(always)]
fn bulk_string(input: &[u8], at: usize) -> Option<(&[u8], usize)> {
    let (length, start) = number(input, at, b'$')?;
    let end = start + length;
    if length > Limits::UNAUTHENTICATED.word || input.get(end..end + 2)? != b"\r\n" {
        return None;
    }
    Some((&input[start..end], end + 2))
}

/// The number in the header line at offset `at`, which must start with `sign`, and the offset of the next line.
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

/// The slow path of `number`, for up to five digits. The sign is already checked.
fn long_number(input: &[u8], at: usize) -> Option<(usize, usize)> {
    let line = &input[at..];
    let digits = line.get(1..)?.iter().take(6).position(|byte| *byte == b'\r')?;
    if *line.get(digits + 2)? != b'\n' {
        return None;
    }
    let number = usize::try_from(integer(&line[1..=digits])?).ok()?;
    Some((number, at + digits + 3))
}
