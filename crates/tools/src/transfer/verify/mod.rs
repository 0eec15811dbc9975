//! `--verify`: compares the keys of a source and a target, a page of keys at a time.
//!
//! Each side is read with the commands that a client uses, such as `HSCAN` and `JSON.GET`. Two
//! `DUMP` payloads would pass through the decoder that made the copy, so its mistakes would be on
//! both sides. A `reading` takes one key through those commands, and reduces the replies to a
//! `summary`. Only one page of a value is in memory at a time.

mod bloom;
mod collections;
mod hyperloglog;
mod json;
mod pages;
pub mod reading;
mod stream;
mod string;
mod summary;

use std::time::Instant;

use bytes::Bytes;
use keyval_os::output::say;
use serde_json::json;

use self::reading::Reading;
use self::summary::KeyState;
use super::Side;
use super::indexes::IndexDefinition;
use super::libraries::Code;
use crate::backup::scalars::Blob;
use keyval_engine::values::Kind;

/// The most differences that are listed. Further ones are only counted.
const MAX_LISTED: u64 = 1_000;

/// How far expiry times may differ if a side reports only a key's remaining TTL.
const INEXACT_EXPIRY_TOLERANCE_MS: u64 = 2_000;

/// How the differences are printed.
#[derive(Clone, Copy)]
pub enum Listing {
    Text,
    Json,
    None,
}

impl Listing {
    pub fn of(json: bool) -> Self {
        if json { Self::Json } else { Self::Text }
    }

    fn print(self, text: std::fmt::Arguments<'_>, json: serde_json::Value) {
        match self {
            Self::Text => say(text),
            Self::Json => say(json),
            Self::None => {}
        }
    }
}

/// What a comparison must know of the two sides.
pub struct Sides {
    /// What the differences call the target, such as `the mesh`.
    pub target_name: &'static str,
    /// Whether both have `PEXPIRETIME`.
    pub has_exact_expiry: bool,
    /// The Unix time in milliseconds.
    pub clock: fn() -> u64,
    /// How far a side's clock may be ahead of that. What expires within this time is not compared.
    pub clock_lead_ms: u64,
}

struct Difference {
    key: Bytes,
    what: String,
    /// Whether the target lacks the key.
    is_missing: bool,
}

pub struct Comparison {
    listing: Listing,
    sides: Sides,
    keys: u64,
    differences: u64,
    /// How many of the differences are keys that the target lacks.
    pub missing: u64,
    /// The types whose keys the target is not meant to have.
    pub skipped: Vec<Kind>,
    /// The keys of the last page that differ.
    pub differing_keys: Vec<Bytes>,
}

impl Comparison {
    pub fn new(listing: Listing, sides: Sides) -> Self {
        Self { listing, sides, keys: 0, differences: 0, missing: 0, skipped: Vec::new(), differing_keys: Vec::new() }
    }

    /// Compares a page of keys. `read` completes the readings of one side.
    ///
    /// Keys that differ are read a second time, because they or their fields may have expired
    /// between the two sides. That pass leaves out what could expire while it runs.
    pub fn compare<E>(
        &mut self,
        database: u64,
        keys: &[Bytes],
        mut read: impl FnMut(Side, &mut [Reading]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.keys += keys.len() as u64;
        let start = Instant::now();
        let suspects: Vec<Bytes> = self.differing(keys, 0, &mut read)?.into_iter().map(|it| it.key).collect();
        let margin_ms = 2 * start.elapsed().as_millis() as u64;
        self.differing_keys.clear();
        for Difference { key, what, is_missing } in self.differing(&suspects, margin_ms, &mut read)? {
            self.missing += u64::from(is_missing);
            self.differing_keys.push(key.clone());
            self.report(database, key, &what);
        }
        Ok(())
    }

    fn differing<E>(
        &self,
        keys: &[Bytes],
        margin_ms: u64,
        mut read: impl FnMut(Side, &mut [Reading]) -> Result<(), E>,
    ) -> Result<Vec<Difference>, E> {
        let horizon_ms = (self.sides.clock)() + self.sides.clock_lead_ms + margin_ms;
        let mut in_source: Vec<Reading> =
            keys.iter().map(|key| Reading::new(key.clone(), horizon_ms, self.sides.has_exact_expiry)).collect();
        read(Side::Source, &mut in_source)?;
        let mut in_target: Vec<Reading> = in_source.iter().map(Reading::counterpart).collect();
        read(Side::Target, &mut in_target)?;
        let difference = |(source, target): (&Reading, &Reading)| {
            let what = self.difference(source.state(), target.state(), horizon_ms)?;
            let is_missing = matches!((source.state(), target.state()), (KeyState::Present(_), KeyState::Absent));
            Some(Difference { key: source.key().clone(), what, is_missing })
        };
        Ok(in_source.iter().zip(&in_target).filter_map(difference).collect())
    }

    fn difference(&self, source: &KeyState, target: &KeyState, horizon_ms: u64) -> Option<String> {
        let target_name = self.sides.target_name;
        let tolerance_ms = if self.sides.has_exact_expiry { 0 } else { INEXACT_EXPIRY_TOLERANCE_MS };
        match (source, target) {
            (KeyState::Unreadable(why), _) => Some(format!("cannot be read in the source: {why}")),
            (_, KeyState::Unreadable(why)) => Some(format!("cannot be read in {target_name}: {why}")),
            (KeyState::Absent, KeyState::Absent) => None,
            (KeyState::Present(source), KeyState::Absent) if self.skipped.contains(&source.kind) => None,
            // Inexact expiry times of one key may lie on either side of the horizon.
            (KeyState::Present(key), KeyState::Absent) | (KeyState::Absent, KeyState::Present(key))
                if key.expires_ms.is_some_and(|time| time <= horizon_ms + tolerance_ms) =>
            {
                None
            }
            (KeyState::Present(_), KeyState::Absent) => Some(format!("missing in {target_name}")),
            (KeyState::Absent, KeyState::Present(_)) => Some(format!("only in {target_name}")),
            (KeyState::Present(source), KeyState::Present(target)) => {
                source.difference(target, tolerance_ms).map(str::to_owned)
            }
        }
    }

    pub fn compare_indexes(&mut self, source: &[IndexDefinition], target: &[IndexDefinition]) {
        let what = format!("missing or different in {}", self.sides.target_name);
        let is_copy = |index: &IndexDefinition, other: &IndexDefinition| {
            index.db == other.db
                && index.arguments == other.arguments
                && index.aliases.iter().all(|alias| other.aliases.contains(alias))
        };
        for index in source.iter().filter(|index| !target.iter().any(|other| is_copy(index, other))) {
            let json = json!({ "db": index.db, "index": index.name(), "difference": what });
            self.differences += 1;
            self.listing.print(format_args!("search index {}: {what}", index.name()), json);
        }
    }

    pub fn compare_libraries(&mut self, source: Code, target: &Code) {
        let what = format!("missing or different in {}", self.sides.target_name);
        for (name, _) in source.into_iter().filter(|(name, code)| target.get(name) != Some(code)) {
            let name = Blob(name);
            let json = json!({ "library": name, "difference": what });
            self.differences += 1;
            self.listing.print(format_args!("function library {name}: {what}"), json);
        }
    }

    fn report(&mut self, database: u64, key: Bytes, what: &str) {
        self.differences += 1;
        if self.differences <= MAX_LISTED {
            let json = json!({ "database": database, "key": Blob(key.clone()), "difference": what });
            self.listing.print(format_args!("database {database}, key `{}`: {what}", key.escape_ascii()), json);
        }
    }

    /// Prints the totals, and returns the number of differences.
    pub fn finish(self) -> u64 {
        let Self { listing, keys, differences, .. } = self;
        let json = json!({ "keys": keys, "differences": differences });
        listing.print(format_args!("compared {keys} keys: {differences} differences"), json);
        differences
    }
}
