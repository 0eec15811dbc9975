//! Follows the keys that `--skip-unsupported` leaves out through the commands of an append-only file.
//!
//! The dataset lacks such a key, so a command on it would create a value that has only that change.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_engine::rdb;
use keyval_engine::values::{json, stream};

/// The number of a database, and the name of a key.
pub type Name = (u64, Bytes);

/// What becomes of a command.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Apply,
    /// It changes only a skipped key.
    Ignore,
    /// It moves or copies a skipped value to this key, which must be skipped as well.
    Spreads(Name),
    /// It combines a skipped value with other keys.
    Refuse,
}

#[derive(Default)]
pub struct SkippedKeys(BTreeSet<Name>);

impl SkippedKeys {
    pub fn insert(&mut self, name: Name) {
        self.0.insert(name);
    }

    pub fn judge(&mut self, database: u64, arguments: &[Bytes]) -> Verdict {
        if self.0.is_empty() {
            return Verdict::Apply;
        }
        let here = |key: &Bytes| (database, key.clone());
        match (&arguments[0].to_ascii_lowercase()[..], &arguments[1..]) {
            (b"flushall", _) => self.0.clear(),
            (b"flushdb", _) => self.0.retain(|(number, _)| *number != database),
            (b"swapdb", [first, second]) => self.swap(number(first), number(second)),
            (b"del" | b"unlink", keys) => self.forget(keys.iter().map(here)),
            (b"mset", pairs) => self.forget(pairs.iter().step_by(2).map(here)),
            (b"set", [key, _, options @ ..]) if !options.iter().any(needs_old_key) => self.forget([here(key)]),
            (b"delex" | b"setex" | b"psetex" | b"restore" | b"restore-asking", [key, ..]) => self.forget([here(key)]),
            (b"rename" | b"renamenx", [from, to]) => return self.relocate(&here(from), here(to)),
            (b"move", [key, to, ..]) => return self.relocate(&here(key), (number(to), key.clone())),
            (b"copy", [from, to, options @ ..]) => {
                let option = options.windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case(b"db"));
                let to = (option.map_or(database, |pair| number(&pair[1])), to.clone());
                return self.overwrite(to, self.0.contains(&here(from)));
            }
            _ => {
                let Ok(spec) = keyval_dispatch::resolve(arguments) else { return Verdict::Apply };
                let keys: BTreeSet<Name> = keyval_dispatch::keys(spec, arguments).map(here).collect();
                if !keys.is_disjoint(&self.0) {
                    return if keys.is_subset(&self.0) { Verdict::Ignore } else { Verdict::Refuse };
                }
            }
        }
        Verdict::Apply
    }

    fn forget(&mut self, names: impl IntoIterator<Item = Name>) {
        for name in names {
            self.0.remove(&name);
        }
    }

    fn swap(&mut self, first: u64, second: u64) {
        let swapped = |number| match number {
            _ if number == first => second,
            _ if number == second => first,
            _ => number,
        };
        self.0 = std::mem::take(&mut self.0).into_iter().map(|(number, key)| (swapped(number), key)).collect();
    }

    fn relocate(&mut self, from: &Name, to: Name) -> Verdict {
        let is_skipped = self.0.remove(from);
        self.overwrite(to, is_skipped)
    }

    fn overwrite(&mut self, name: Name, with_skipped_value: bool) -> Verdict {
        self.0.remove(&name);
        if with_skipped_value { Verdict::Spreads(name) } else { Verdict::Apply }
    }
}

fn needs_old_key(option: &Bytes) -> bool {
    option.eq_ignore_ascii_case(b"xx") || option.eq_ignore_ascii_case(b"keepttl")
}

/// The server has run the command, so the number is valid.
fn number(argument: &[u8]) -> u64 {
    str::from_utf8(argument).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

/// The key to which a command gives a value that keyval cannot hold, and what that value is.
pub fn unsupported_write(arguments: &[Bytes]) -> Option<(&Bytes, &'static str)> {
    let is_long = |name: &Bytes| name.len() > stream::MAX_NAME_BYTES;
    match (&arguments[0].to_ascii_lowercase()[..], &arguments[1..]) {
        (b"restore" | b"restore-asking", [key, _, payload, ..]) => {
            match rdb::decode_payload(payload, usize::MAX).err()? {
                rdb::DecodeError::Unsupported(why) => Some((key, why)),
                error => (!error.is_damage()).then_some((key, "is restored from a payload of another type or size")),
            }
        }
        (b"xgroup", [_, key, names @ ..]) | (b"xclaim", [key, names @ ..]) => {
            names.iter().any(is_long).then_some((key, stream::LONG_NAME))
        }
        (b"json.set" | b"json.merge" | b"json.arrappend" | b"json.arrinsert" | b"json.strappend", [key, rest @ ..]) => {
            rest.iter().find_map(|text| json::why_unsupported(text)).map(|why| (key, why))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict on the last command, if the key `k` of database 0 was skipped before the first.
    fn verdict(script: &str) -> Verdict {
        let mut skipped = SkippedKeys::default();
        skipped.insert((0, "k".into()));
        let mut last = Verdict::Apply;
        for line in script.split("; ") {
            let arguments: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
            last = skipped.judge(0, &arguments);
        }
        last
    }

    #[test]
    fn a_key_stays_skipped_until_it_is_deleted_or_replaced() {
        for script in ["XADD k 1-1 f v", "XGROUP CREATE k g 0 MKSTREAM", "JSON.SET k $.a 1", "SET k v KEEPTTL"] {
            assert_eq!(verdict(script), Verdict::Ignore, "{script}");
        }
        for first in ["DEL a k", "SET k v", "MSET a 1 k 2", "FLUSHDB", "SWAPDB 0 1", "RENAME a k", "RENAME k a"] {
            assert_eq!(verdict(&format!("{first}; APPEND k v")), Verdict::Apply, "{first}");
        }
    }

    #[test]
    fn a_skipped_value_does_not_reach_another_key_unnoticed() {
        assert_eq!(verdict("RENAME k a"), Verdict::Spreads((0, "a".into())));
        assert_eq!(verdict("COPY k a DB 3"), Verdict::Spreads((3, "a".into())));
        assert_eq!(verdict("MOVE k 2"), Verdict::Spreads((2, "k".into())));
        assert_eq!(verdict("JSON.MSET a $ 1 k $.a 2"), Verdict::Refuse);
    }
}
