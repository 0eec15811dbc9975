//! Finds the keys of commands in which their positions depend on other arguments.
//!
//! Malformed arguments yield no movable keys. The handler then refuses them, without touching a key.

use std::iter::StepBy;
use std::ops::Range;

use keyval_resp as resp;

/// Where a command has keys besides those of its [`KeyPlaces`](super::KeyPlaces).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MovableKeys {
    /// A number of keys, followed by that many keys.
    Counted {
        /// The index of the number.
        at: usize,
    },
    /// A number of keys at index 1, followed by that many keys, each with a value.
    CountedPairs,
    /// The first half of the arguments after `STREAMS`.
    Streams,
    /// The keys that the patterns of `SORT_RO` form from the elements. They are not arguments, and share the first key's slot.
    SortPatterns,
    /// The same for `SORT`, and the argument after its last `STORE` option.
    SortStore,
    /// The argument after the last `STORE` or `STOREDIST` option.
    GeoStore {
        /// The index of the first option.
        from: usize,
    },
}

impl MovableKeys {
    /// The indexes of the movable keys among these arguments.
    #[inline(never)]
    pub fn places(self, args: &[impl AsRef<[u8]>]) -> StepBy<Range<usize>> {
        let step = if self == Self::CountedPairs { 2 } else { 1 };
        let places = match self {
            Self::Counted { at } => counted(args, at, step),
            Self::CountedPairs => counted(args, 1, step),
            Self::Streams => streams(args),
            Self::SortPatterns => None,
            Self::SortStore => destination(args, 2, &["STORE"], &[("LIMIT", 2), ("BY", 1), ("GET", 1)]),
            Self::GeoStore { from } => destination(args, from, &["STORE", "STOREDIST"], &[]),
        };
        places.filter(|places| places.end <= args.len()).unwrap_or(0..0).step_by(step)
    }
}

fn counted(args: &[impl AsRef<[u8]>], at: usize, step: usize) -> Option<Range<usize>> {
    let count = usize::try_from(resp::integer(args.get(at)?.as_ref())?).ok()?;
    Some(at + 1..count.checked_mul(step)?.checked_add(at + 1)?)
}

fn streams(args: &[impl AsRef<[u8]>]) -> Option<Range<usize>> {
    let mut index = 1;
    while !is(args.get(index)?, "STREAMS") {
        index += option_length(&args[index], &[("GROUP", 2), ("COUNT", 1), ("BLOCK", 1), ("CLAIM", 1)]);
    }
    let rest = args.len() - index - 1;
    rest.is_multiple_of(2).then_some(index + 1..index + 1 + rest / 2)
}

/// The argument after the last of the options `names`. The values of the `others` are skipped.
fn destination(
    args: &[impl AsRef<[u8]>],
    from: usize,
    names: &[&str],
    others: &[(&str, usize)],
) -> Option<Range<usize>> {
    let (mut index, mut found) = (from, None);
    while index + 1 < args.len() {
        if names.iter().any(|name| is(&args[index], name)) {
            found = Some(index + 1..index + 2);
            index += 2;
        } else {
            index += option_length(&args[index], others);
        }
    }
    found
}

/// The number of arguments that an option occupies, given the options that have values and how many.
fn option_length(argument: &impl AsRef<[u8]>, options: &[(&str, usize)]) -> usize {
    1 + options.iter().find(|(name, _)| is(argument, name)).map_or(0, |(_, values)| *values)
}

fn is(argument: &impl AsRef<[u8]>, name: &str) -> bool {
    argument.as_ref().eq_ignore_ascii_case(name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::MovableKeys::{Counted, CountedPairs, GeoStore, SortStore, Streams};

    #[test]
    fn movable_keys_are_found_and_malformed_arguments_have_none() {
        for (movable, line, keys) in [
            (Counted { at: 2 }, "ZUNIONSTORE d 2 a b WEIGHTS 1 2", "a b"),
            (Counted { at: 1 }, "ZUNION 3 a b", ""),
            (Counted { at: 1 }, "ZUNION -1 a", ""),
            (Counted { at: 1 }, "ZUNION x a", ""),
            (Counted { at: 1 }, "ZUNION 9223372036854775807 a", ""),
            (CountedPairs, "MSETEX 2 a 1 b 2 NX", "a b"),
            (CountedPairs, "MSETEX 2 a 1 b", ""),
            (Streams, "XREAD COUNT 1 streams a b 0 0", "a b"),
            (Streams, "XREADGROUP GROUP streams streams NOACK STREAMS streams >", "streams"),
            (Streams, "XREAD STREAMS a b 0", ""),
            (Streams, "XREAD COUNT 1 COUNT", ""),
            (SortStore, "SORT k STORE a LIMIT 0 1 STORE store GET store ALPHA", "store"),
            (SortStore, "SORT store ALPHA STORE", ""),
            (GeoStore { from: 5 }, "GEORADIUSBYMEMBER k store 1 km STORE a STOREDIST b", "b"),
        ] {
            let args: Vec<&str> = line.split(' ').collect();
            let found: Vec<&str> = movable.places(&args).map(|index| args[index]).collect();
            assert_eq!(found.join(" "), keys, "{line}");
        }
    }
}
