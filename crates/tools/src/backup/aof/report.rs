//! Collects the commands of an append-only file whose replay may not have given the server's result.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_os::output::complain;

use super::ambiguity::Ambiguity;
use super::dataset::Dataset;
use super::replay::REWRITE_ADVICE;
use crate::backup::Failure;
use crate::backup::scalars::Blob;

#[derive(Default)]
pub struct AmbiguityReport {
    /// By the command's name, in upper case.
    uses: BTreeMap<(String, Ambiguity), Uses>,
}

struct Uses {
    count: u64,
    first_database: u64,
    first_key: Blob,
}

impl AmbiguityReport {
    /// Judges a command that is about to run on `dataset`.
    pub fn before(dataset: &mut Dataset, database: u64, arguments: &[Bytes]) -> Option<Ambiguity> {
        let name = arguments[0].to_ascii_lowercase();
        Ambiguity::of(&name, arguments).filter(|ambiguity| match ambiguity {
            Ambiguity::BloomDefaults => !exists(dataset, database, &arguments[1]),
            Ambiguity::EmptiedDocument => exists(dataset, database, &arguments[1]),
            Ambiguity::Lexical => {
                let sorted_set = &arguments[if name == b"zrangestore" { 2 } else { 1 }];
                score_at(dataset, database, sorted_set, "0") != score_at(dataset, database, sorted_set, "-1")
            }
            _ => true,
        })
    }

    /// Records a command that has run, with what [`Self::before`] returned for it.
    pub fn after(&mut self, dataset: &mut Dataset, database: u64, arguments: &[Bytes], ambiguity: Ambiguity) {
        let key = &arguments[1];
        if ambiguity == Ambiguity::EmptiedDocument && has_content(dataset, database, key) {
            return;
        }
        let name = String::from_utf8_lossy(&arguments[0]).to_uppercase();
        let first = || Uses { count: 0, first_database: database, first_key: Blob(key.clone()) };
        self.uses.entry((name, ambiguity)).or_insert_with(first).count += 1;
    }

    /// Prints the commands. Unless `is_accepted`, fails if one of them may have changed other data
    /// than on the server.
    pub fn conclude(&self, is_accepted: bool) -> Result<(), Failure> {
        let mut refused = Vec::new();
        for ((name, ambiguity), Uses { count, first_database, first_key }) in &self.uses {
            let uses = format!("{count} times, first on the key {first_key} of database {first_database}");
            let description = format!("{name} {ambiguity} ({uses})");
            match is_accepted || ambiguity.is_minor() {
                true => complain(format_args!("warning: {description}")),
                false => refused.push(description),
            }
        }
        if refused.is_empty() {
            return Ok(());
        }
        Err(Failure::Input(format!(
            "the replay may differ from the server's data: {}. No key was written; {REWRITE_ADVICE}, or pass \
             --accept-differences",
            refused.join("; ")
        )))
    }
}

fn exists(dataset: &mut Dataset, database: u64, key: &Bytes) -> bool {
    dataset.query(database, &["EXISTS".into(), key.clone()]) == Reply::Integer(1)
}

/// Whether a document is an object or an array that is not empty.
fn has_content(dataset: &mut Dataset, database: u64, key: &Bytes) -> bool {
    let has_length =
        |name: &'static str| matches!(dataset.query(database, &[name.into(), key.clone()]), Reply::Integer(1..));
    ["JSON.OBJLEN", "JSON.ARRLEN"].into_iter().any(has_length)
}

fn score_at(dataset: &mut Dataset, database: u64, key: &Bytes, index: &'static str) -> Option<Reply> {
    match dataset.query(database, &["ZRANGE".into(), key.clone(), index.into(), index.into(), "WITHSCORES".into()]) {
        Reply::Pairs(mut members) => members.pop().map(|(_, score)| score),
        _ => None,
    }
}
