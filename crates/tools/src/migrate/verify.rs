//! `keyval migrate --verify`: compares both sides, a page of keys at a time.
//!
//! The first pass compares every key of the source. The second looks for keys that only the mesh has.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_engine::rdb::DecodeError;
use keyval_os::output::say;
use keyval_types::Database;
use serde_json::json;

use super::source::Source;
use super::summary::Summary;
use super::target::Target;
use super::{Result, libraries};
use crate::backup::scalars::Blob;

/// The most differences that are listed. Further ones are only counted.
const MAX_LISTED: u64 = 1_000;

/// How far expiry times may differ if the source reports only a key's remaining TTL, as before Redis 7.0.
const INEXACT_EXPIRY_TOLERANCE_MS: u64 = 2_000;

type Summarized = Result<Option<Summary>, DecodeError>;

struct Comparison {
    json: bool,
    keys: u64,
    differences: u64,
}

/// Compares the source with the mesh and prints the differences. Returns whether there are none.
pub fn run(source: &mut Source, target: &mut Target, json: bool) -> Result<bool> {
    let mut comparison = Comparison { json, keys: 0, differences: 0 };
    let patterns = target.selection.patterns.clone();
    let in_source = source.databases()?;
    for (from, to) in target.scope(&in_source)? {
        if in_source.contains(&from) {
            source.scan(from, &patterns, |source, _, keys| comparison.compare(source, target, (from, to), keys))?;
        }
        target.scan(to, |target, keys| {
            if in_source.contains(&from) {
                let keys = source.doubtful(from, keys)?;
                return comparison.compare(source, target, (from, to), keys);
            }
            keys.into_iter().for_each(|key| comparison.report(from, key, "only in the mesh"));
            Ok(())
        })?;
    }
    comparison.compare_libraries(source, target)?;
    let Comparison { keys, differences, .. } = comparison;
    match json {
        true => say(json!({ "keys": keys, "differences": differences })),
        false => say(format_args!("compared {keys} keys: {differences} differences")),
    }
    Ok(differences == 0)
}

impl Comparison {
    /// Compares a page of keys. Those that differ are read a second time, because they may have expired between the reads of the
    /// two sides.
    fn compare(
        &mut self,
        source: &mut Source,
        target: &mut Target,
        pair: (u64, Database),
        keys: Vec<Bytes>,
    ) -> Result<()> {
        self.keys += keys.len() as u64;
        let suspects: Vec<Bytes> = differences(source, target, pair, &keys)?.into_iter().map(|(key, _)| key).collect();
        for (key, what) in differences(source, target, pair, &suspects)? {
            self.report(pair.0, key, &what);
        }
        Ok(())
    }

    fn compare_libraries(&mut self, source: &mut Source, target: &mut Target) -> Result<()> {
        let ours = libraries::of_mesh(target)?;
        for (name, _) in libraries::of_source(source)?.into_iter().filter(|(name, code)| ours.get(name) != Some(code)) {
            let (name, what) = (Blob(name), "missing or different in the mesh");
            self.differences += 1;
            match self.json {
                true => say(json!({ "library": name, "difference": what })),
                false => say(format_args!("function library {name}: {what}")),
            }
        }
        Ok(())
    }

    fn report(&mut self, database: u64, key: Bytes, what: &str) {
        self.differences += 1;
        match self.json {
            _ if self.differences > MAX_LISTED => {}
            true => say(json!({ "database": database, "key": Blob(key), "difference": what })),
            false => say(format_args!("database {database}, key `{}`: {what}", key.escape_ascii())),
        }
    }
}

fn differences(
    source: &mut Source,
    target: &mut Target,
    (from, to): (u64, Database),
    keys: &[Bytes],
) -> Result<Vec<(Bytes, String)>> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let time_ms = target.latest_ms();
    let tolerance_ms = if source.has_exact_expiry { 0 } else { INEXACT_EXPIRY_TOLERANCE_MS };
    let mut theirs: BTreeMap<Bytes, Summarized> = BTreeMap::new();
    source.dump(from, keys, |dump| {
        theirs.insert(dump.name.clone(), Summary::of(&dump, time_ms));
        Ok(())
    })?;
    let ours = target.dump(to, keys, |dump| Summary::of(&dump, time_ms))?;
    let difference = |(key, ours): (&Bytes, Summarized)| match (&theirs[key], &ours) {
        (Ok(theirs), Ok(ours)) => {
            Summary::difference(theirs.as_ref(), ours.as_ref(), tolerance_ms).map(|what| (key.clone(), what.to_owned()))
        }
        (Err(why), _) | (_, Err(why)) => Some((key.clone(), why.to_string())),
    };
    Ok(keys.iter().zip(ours).filter_map(difference).collect())
}
