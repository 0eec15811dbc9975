//! The regular expressions of `=~`, and what they cost in the steps of a search.
//!
//! Matching is linear in the text, but each byte may advance every position of the pattern. The regex crate reports neither that
//! number nor the work of compiling, so both are estimated from the pattern's text, and err on the high side.

use regex::bytes::{Regex, RegexBuilder};

use crate::commands::CommandError;

/// The limits on the compiled size, which are tried in turn so that a small pattern costs little. One `\w` takes about 50 KB.
const SIZE_LIMITS: [usize; 3] = [16 << 10, 256 << 10, 4 << 20];

/// The memory for matching grows with the product of these.
const MAX_POSITIONS: usize = 10_000;
const MAX_GROUPS: usize = 100;

const POSITIONS_PER_STEP: usize = 32;

/// To ignore case in a class, the compiler may visit all of Unicode.
const FOLDING_STEPS: usize = 100_000;

#[derive(Debug)]
pub struct Pattern {
    /// An invalid pattern has no expression, and matches nothing.
    regex: Option<Regex>,
    steps_per_byte: usize,
}

impl Pattern {
    /// Passes the cost of each attempt to `spend` before making it.
    pub fn compile(
        source: &[u8],
        mut spend: impl FnMut(usize) -> Result<(), CommandError>,
    ) -> Result<Self, CommandError> {
        let too_large = || CommandError::other("ERR the regular expression is too large");
        if source.len() > MAX_POSITIONS {
            return Err(too_large());
        }
        let positions = count_positions(source);
        if positions > MAX_POSITIONS || source.iter().filter(|byte| **byte == b'(').count() > MAX_GROUPS {
            return Err(too_large());
        }
        let steps_per_byte = 1 + positions / POSITIONS_PER_STEP;
        for limit in SIZE_LIMITS {
            spend(limit / 8 + 100 * source.len() + FOLDING_STEPS * count_folded_classes(source))?;
            match RegexBuilder::new(&String::from_utf8_lossy(source)).size_limit(limit).build() {
                Err(regex::Error::CompiledTooBig(_)) => {}
                compiled => return Ok(Self { regex: compiled.ok(), steps_per_byte }),
            }
        }
        Err(too_large())
    }

    pub fn steps_for(&self, text: &[u8]) -> usize {
        self.steps_per_byte * (text.len() + 1)
    }

    pub fn is_match(&self, text: &[u8]) -> bool {
        self.regex.as_ref().is_some_and(|regex| regex.is_match(text))
    }
}

/// The length of a pattern with its counted repetitions written out. Unless a count clearly follows a single character or class, it
/// is taken to repeat everything before it.
fn count_positions(source: &[u8]) -> usize {
    let (mut positions, mut follows_single) = (0_usize, false);
    for (at, byte) in source.iter().enumerate() {
        positions = match (*byte, follows_single) {
            (b'{', true) => positions.saturating_add(repetitions(&source[at + 1..])),
            (b'{', false) => positions.saturating_mul(repetitions(&source[at + 1..])),
            _ => positions.saturating_add(1),
        };
        follows_single = byte.is_ascii_graphic() && !b")}?*+".contains(byte);
    }
    positions
}

/// The largest number before the closing brace, and at least 1. A comment could hide that brace, so it counts as no bound.
fn repetitions(after_brace: &[u8]) -> usize {
    let (mut largest, mut number) = (1, 0_usize);
    for byte in after_brace {
        match *byte {
            b'0'..=b'9' => number = number.saturating_mul(10).saturating_add(usize::from(*byte - b'0')),
            b',' => number = 0,
            b'#' => return usize::MAX,
            other if other.is_ascii_graphic() => break,
            _ => {}
        }
        largest = number.max(largest);
    }
    largest
}

/// The classes and the operations on them, if the pattern may have the flag `i`.
fn count_folded_classes(source: &[u8]) -> usize {
    // With the flag `x`, a comment may stand before a group's flags.
    let has_comments = source.contains(&b'#') && source.contains(&b'?');
    let sets_flag = |group: &[u8]| {
        let flags = group.split(|byte| matches!(*byte, b':' | b')')).next().unwrap_or_default();
        flags.contains(&b'?') && flags.contains(&b'i')
    };
    if !has_comments && !source.split(|byte| *byte == b'(').skip(1).any(sets_flag) {
        return 0;
    }
    let is_class =
        |pair: &&[u8]| matches!(**pair, [b'[', _] | [b'\\', b'p' | b'P'] | [b'&', b'&'] | [b'-', b'-'] | [b'~', b'~']);
    source.windows(2).filter(is_class).count()
}
