//! The Redis version that a mesh reports. Client libraries decide by it which commands they may use.

use std::fmt;
use std::str::FromStr;

use crate::dictionary::Dictionary;

/// The major, minor and patch number of a Redis release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedisVersion([u8; 3]);

impl RedisVersion {
    /// The parameter of `CONFIG SET`.
    pub const PARAMETER: &str = "redis-version";

    /// What a new mesh reports. keyval lacks the `HOTKEYS` command of Redis 8.6, and the arrays of 8.8.
    pub const DEFAULT: &str = "8.4.0";

    /// The version in effect in a mesh.
    pub fn of(dictionary: &Dictionary) -> Self {
        match dictionary.config.remembered.get(Self::PARAMETER) {
            Some(text) => text.parse().unwrap_or_default(),
            None => Self::default(),
        }
    }

    /// The first of its numbers.
    pub fn major(self) -> u8 {
        self.0[0]
    }

    /// The version as scripts see it in `redis.REDIS_VERSION_NUM`, with a byte for each number.
    pub fn to_number(self) -> u32 {
        let [major, minor, patch] = self.0;
        u32::from_be_bytes([0, major, minor, patch])
    }
}

impl Default for RedisVersion {
    fn default() -> Self {
        Self::DEFAULT.parse().expect("a valid version")
    }
}

impl fmt::Display for RedisVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

impl FromStr for RedisVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers: Result<Vec<u8>, _> = text.split('.').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[major, minor, patch]) => Ok(Self([major, minor, patch])),
            _ => Err(format!("argument must be three numbers up to 255, such as {}", Self::DEFAULT)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_three_small_numbers() {
        assert_eq!("7.2.4".parse().map(RedisVersion::to_number), Ok(0x07_02_04));
        for text in ["", "8", "8.4", "8.4.0.1", "8.4.256", "8.4.0\r\nrole:slave"] {
            assert!(text.parse::<RedisVersion>().is_err(), "{text:?}");
        }
    }
}
