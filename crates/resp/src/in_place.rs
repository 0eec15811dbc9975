//! Reads a complete command in place, without copying it out of the input buffer.

use smallvec::{Array, SmallVec};

use super::Limits;
use super::parser::integer;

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
