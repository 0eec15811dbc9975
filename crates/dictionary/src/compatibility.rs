//! The stored value `compatibility`, with which releases up to 0.7.0 keep the defaults of an earlier one.
//!
//! This release has one set of defaults, so it serves only with [`Compatibility::NEWEST`]. A leader
//! commits that value before it commands (`election::upgrade`). The dictionary still stores and
//! replays every value, because logs, snapshots and backups have them.

use std::fmt;
use std::str::FromStr;

use keyval_types::FeatureLevel;
use serde::{Deserialize, Serialize};

/// A release that changed defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Compatibility {
    /// Releases 0.1.0 and 0.2.0, which derive no memory limit from a container.
    #[serde(rename = "0.2")]
    V0_2,
    /// Release 0.3.0.
    #[serde(rename = "0.3")]
    V0_3,
    /// Release 0.4.0, the last with other ACL categories of `FT.*`.
    #[serde(rename = "0.4")]
    V0_4,
    /// Release 0.5.0.
    #[serde(rename = "0.5")]
    V0_5,
    /// Release 0.6.0.
    #[serde(rename = "0.6")]
    V0_6,
    /// Release 0.7.0.
    #[serde(rename = "0.7")]
    V0_7,
}

impl Compatibility {
    /// The name of the mesh-wide setting.
    pub const KEY: &str = "compatibility";

    /// The value of a mesh that serves.
    pub const NEWEST: Self = Self::V0_7;

    const ALL: [Self; 6] = [Self::V0_2, Self::V0_3, Self::V0_4, Self::V0_5, Self::V0_6, Self::V0_7];

    /// The value of a mesh that is founded at this feature level. Below level 10 none is stored.
    pub(crate) fn of_level(level: FeatureLevel) -> Self {
        match level.0 {
            ..9 => Self::V0_2,
            9 => Self::V0_3,
            10 => Self::V0_4,
            11 => Self::V0_5,
            12 => Self::V0_6,
            _ => Self::V0_7,
        }
    }

    /// The feature level at which every node can read the value from the dictionary.
    pub(crate) fn required_level(self) -> FeatureLevel {
        FeatureLevel(match self {
            Self::V0_2 | Self::V0_3 | Self::V0_4 => 10,
            Self::V0_5 => 11,
            Self::V0_6 => 12,
            Self::V0_7 => 13,
        })
    }

    /// Whether the users' rules were written for the ACL categories that `FT.*` had up to 0.4.0.
    pub fn has_former_categories(self) -> bool {
        self < Self::V0_5
    }

    /// The value as an operator writes it.
    pub fn name(self) -> &'static str {
        ["0.2", "0.3", "0.4", "0.5", "0.6", "0.7"][self as usize]
    }
}

impl fmt::Display for Compatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Compatibility {
    type Err = String;

    /// Also accepts a release's full version, such as `0.3.0` or `v0.3.1`.
    fn from_str(text: &str) -> Result<Self, String> {
        let version = text.trim().trim_start_matches(['v', 'V']);
        let is_patch = |rest: &str| rest.strip_prefix('.').is_some_and(|patch| patch.parse::<u16>().is_ok());
        let is_named =
            |value: &Self| version.strip_prefix(value.name()).is_some_and(|it| it.is_empty() || is_patch(it));
        Self::ALL.into_iter().find(is_named).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("{} must be one of {names}, not {}", Self::KEY, text.escape_debug())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_read_in_the_usual_forms_of_a_version() {
        for text in ["0.3", "0.3.0", "v0.3.12", " 0.3\n"] {
            assert_eq!(text.parse(), Ok(Compatibility::V0_3), "{text:?}");
        }
        for text in ["", "0.30", "0.3.", "0.8", "3", "0.3.x"] {
            let error = text.parse::<Compatibility>().unwrap_err();
            assert!(error.contains("one of 0.2, 0.3, 0.4, 0.5, 0.6, 0.7"), "{error}");
        }
    }
}
