//! `--verify`: compares the keys of a source and a target, a page at a time, and prints the differences.

use bytes::Bytes;
use keyval_engine::rdb::DecodeError;
use keyval_os::output::say;
use serde_json::json;

use super::Dump;
use super::libraries::Code;
use super::summary::Summary;
use crate::backup::scalars::Blob;

/// The most differences that are listed. Further ones are only counted.
const MAX_LISTED: u64 = 1_000;

/// What is compared of one side's key.
#[derive(Clone)]
pub struct Summarized(Result<Option<Summary>, DecodeError>);

impl Summarized {
    /// Whatever has expired at `time_ms` is left out.
    pub fn of(dump: &Dump, time_ms: u64) -> Self {
        Self(Summary::of(dump, time_ms))
    }
}

pub struct Comparison {
    json: bool,
    /// What the differences call the target, such as `the mesh`.
    target: &'static str,
    /// How far expiry times may differ.
    tolerance_ms: u64,
    keys: u64,
    differences: u64,
}

impl Comparison {
    pub fn new(json: bool, target: &'static str, tolerance_ms: u64) -> Self {
        Self { json, target, tolerance_ms, keys: 0, differences: 0 }
    }

    /// Compares a page of keys. `read` returns the source's and the target's state of each. Those that differ are read a second time,
    /// because they may have expired between the reads of the two sides.
    pub fn compare<E>(
        &mut self,
        database: u64,
        keys: &[Bytes],
        mut read: impl FnMut(&[Bytes]) -> Result<Vec<(Summarized, Summarized)>, E>,
    ) -> Result<(), E> {
        self.keys += keys.len() as u64;
        let suspects: Vec<Bytes> = self.differing(keys, &mut read)?.into_iter().map(|(key, _)| key).collect();
        for (key, what) in self.differing(&suspects, &mut read)? {
            self.report(database, key, &what);
        }
        Ok(())
    }

    fn differing<E>(
        &self,
        keys: &[Bytes],
        read: impl FnOnce(&[Bytes]) -> Result<Vec<(Summarized, Summarized)>, E>,
    ) -> Result<Vec<(Bytes, String)>, E> {
        let pairs = if keys.is_empty() { Vec::new() } else { read(keys)? };
        let pairs = keys.iter().zip(pairs);
        Ok(pairs.filter_map(|(key, (source, target))| Some((key.clone(), self.difference(source, target)?))).collect())
    }

    fn difference(&self, source: Summarized, target: Summarized) -> Option<String> {
        match (source.0, target.0) {
            (Err(why), _) | (_, Err(why)) => Some(why.to_string()),
            (Ok(None), Ok(None)) => None,
            (Ok(Some(_)), Ok(None)) => Some(format!("missing in {}", self.target)),
            (Ok(None), Ok(Some(_))) => Some(format!("only in {}", self.target)),
            (Ok(Some(source)), Ok(Some(target))) => source.difference(&target, self.tolerance_ms).map(str::to_owned),
        }
    }

    /// Reports a key of a database that the source does not have.
    pub fn report_extra(&mut self, database: u64, key: Bytes) {
        let what = format!("only in {}", self.target);
        self.report(database, key, &what);
    }

    pub fn compare_libraries(&mut self, source: Code, target: &Code) {
        for (name, _) in source.into_iter().filter(|(name, code)| target.get(name) != Some(code)) {
            let (name, what) = (Blob(name), format!("missing or different in {}", self.target));
            self.differences += 1;
            match self.json {
                true => say(json!({ "library": name, "difference": what })),
                false => say(format_args!("function library {name}: {what}")),
            }
        }
    }

    fn report(&mut self, database: u64, key: Bytes, what: &str) {
        self.differences += 1;
        match self.json {
            _ if self.differences > MAX_LISTED => {}
            true => say(json!({ "database": database, "key": Blob(key), "difference": what })),
            false => say(format_args!("database {database}, key `{}`: {what}", key.escape_ascii())),
        }
    }

    /// Prints the totals. Returns whether there is no difference.
    pub fn finish(self) -> bool {
        let Self { keys, differences, .. } = self;
        match self.json {
            true => say(json!({ "keys": keys, "differences": differences })),
            false => say(format_args!("compared {keys} keys: {differences} differences")),
        }
        differences == 0
    }
}
