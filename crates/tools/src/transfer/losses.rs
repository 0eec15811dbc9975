//! The keys that a target has lost during a restore, import, migration or mirror, and whether the
//! tool may succeed nevertheless.

use std::fmt;

use clap::Args;
use keyval_os::output::complain;
use serde::Serialize;

/// The flag `--cache`, which every tool that copies keys has.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct CacheFlag {
    /// The target is a cache: if it evicts or loses keys, say how many, but do not fail.
    #[arg(long)]
    pub cache: bool,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Losses {
    /// The evictions that the target has counted, whether or not the keys were part of the copy.
    #[serde(skip_serializing_if = "is_zero")]
    pub evicted: u64,
    /// The copied keys that were found missing or changed. They are looked for only if the count of
    /// evictions is in doubt, and may include evicted ones.
    #[serde(skip_serializing_if = "is_zero")]
    pub missing: u64,
    /// Why it is unknown whether keys are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Losses {
    pub fn is_empty(&self) -> bool {
        self.evicted == 0 && self.missing == 0 && self.unchecked.is_none()
    }

    /// Whether the tool may succeed. The losses of a cache are printed as a warning.
    pub fn are_accepted(&self, CacheFlag { cache }: CacheFlag) -> bool {
        if cache && !self.is_empty() {
            complain(format_args!("warning: {self}"));
        }
        cache || self.is_empty()
    }

    /// The error message. `repeat` says how to make the copy again.
    pub fn explain(&self, repeat: &str) -> String {
        let remedy = if self.evicted > 0 { "give the target more memory" } else { "check the target" };
        let writers = if self.missing > 0 { ". Keys that other clients have changed meanwhile count too" } else { "" };
        format!("{self}; {remedy} and {repeat}, or pass --cache if it is a cache{writers}")
    }
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { evicted, missing, unchecked } = self;
        let reasons = [
            (*evicted > 0).then(|| format!("the target evicted {evicted} keys")),
            (*missing > 0).then(|| format!("{missing} keys are missing or different in the target")),
            unchecked.clone(),
        ];
        let reasons: Vec<String> = reasons.into_iter().flatten().collect();
        let verb = if evicted + missing > 0 { "is" } else { "may be" };
        write!(f, "the copy {verb} incomplete, because {}", reasons.join(", and "))
    }
}
