//! The value of `notify-keyspace-events`: which events are published, and on which channels.

use std::fmt::{self, Write};

use serde::{Deserialize, Serialize};

/// A set of event classes and channel kinds. The bits are stored in the dictionary, so they never change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceEvents(u16);

impl KeyspaceEvents {
    /// No notifications.
    pub const NONE: Self = Self(0);
    /// `g`: commands for any type, such as `DEL` and `RENAME`.
    pub const GENERIC: Self = Self(1);
    /// `$`: string commands.
    pub const STRING: Self = Self(1 << 1);
    /// `l`: list commands.
    pub const LIST: Self = Self(1 << 2);
    /// `s`: set commands.
    pub const SET: Self = Self(1 << 3);
    /// `h`: hash commands.
    pub const HASH: Self = Self(1 << 4);
    /// `z`: sorted set commands.
    pub const SORTED_SET: Self = Self(1 << 5);
    /// `x`: expired keys.
    pub const EXPIRED: Self = Self(1 << 6);
    /// `e`: evicted keys.
    pub const EVICTED: Self = Self(1 << 7);
    /// `t`: stream commands.
    pub const STREAM: Self = Self(1 << 8);
    /// `d`: module commands.
    pub const MODULE: Self = Self(1 << 9);
    /// `n`: new keys.
    pub const NEW_KEY: Self = Self(1 << 10);
    /// `K`: publish on `__keyspace@<db>__:<key>`.
    pub const KEYSPACE: Self = Self(1 << 11);
    /// `E`: publish on `__keyevent@<db>__:<event>`.
    pub const KEYEVENT: Self = Self(1 << 12);
    /// `m`: reads of missing keys.
    pub const KEY_MISS: Self = Self(1 << 13);
    /// `o`: keys whose whole value is replaced.
    pub const OVERWRITTEN: Self = Self(1 << 14);
    /// `c`: keys that get a value of another type.
    pub const TYPE_CHANGED: Self = Self(1 << 15);
    /// `A`: every class except `n`, `m`, `o` and `c`.
    pub const ALL: Self = Self(Self::NEW_KEY.0 - 1);

    /// The letter of each bit, lowest first.
    const LETTERS: &[u8] = b"g$lshzxetdnKEmoc";

    /// The order in which Redis prints the letters.
    const PRINTED: &[u8] = b"g$lshzxetdnocKEm";

    /// Parses letters like `KEA`. None if one is unknown.
    pub fn parse(letters: &[u8]) -> Option<Self> {
        letters.iter().try_fold(Self::NONE, |events, letter| match letter {
            b'A' => Some(events.and(Self::ALL)),
            _ => Some(events.and(Self(1 << Self::LETTERS.iter().position(|known| known == letter)?))),
        })
    }

    /// The union of two sets.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all of `other` is set.
    #[inline]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether anything is published. That takes a channel kind and a class.
    #[inline]
    pub const fn is_enabled(self) -> bool {
        let channels = Self::KEYSPACE.0 | Self::KEYEVENT.0;
        self.0 & channels != 0 && self.0 & !channels != 0
    }
}

/// Prints as Valkey does, which omits `n` after `A`. Redis omits `o` and `c` there too, but a
/// program that reads the value and sets it again would then lose them.
impl fmt::Display for KeyspaceEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = *self;
        if self.has(Self::ALL) {
            f.write_char('A')?;
            rest.0 &= !Self::ALL.and(Self::NEW_KEY).0;
        }
        let mut letters = Self::PRINTED.iter().filter(|letter| Self::parse(&[**letter]).is_some_and(|it| rest.has(it)));
        letters.try_for_each(|letter| f.write_char(char::from(*letter)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(letters: &str) -> KeyspaceEvents {
        KeyspaceEvents::parse(letters.as_bytes()).expect("known letters")
    }

    #[test]
    fn flags_print_in_the_order_of_valkey() {
        let cases = [
            ("", ""),
            ("KEA", "AKE"),
            ("Kx", "xK"),
            ("Kocg", "gocK"),
            ("Kg$lshzxetdmn", "AKm"),
            ("Elshzxe$gtmn", "g$lshzxetnEm"),
        ];
        for (given, printed) in cases {
            assert_eq!(parsed(given).to_string(), printed);
        }
        assert_eq!(KeyspaceEvents::parse(b"KQ"), None);
    }

    #[test]
    fn publishing_takes_a_channel_kind_and_a_class() {
        assert_eq!(["KE", "A", "Ex", "Km"].map(|letters| parsed(letters).is_enabled()), [false, false, true, true]);
        assert!(parsed("A").has(KeyspaceEvents::STREAM) && !parsed("A").has(KeyspaceEvents::NEW_KEY));
    }
}
