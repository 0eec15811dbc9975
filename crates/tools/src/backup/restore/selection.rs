//! The options of `keyval restore` that choose keys.

use std::ffi::OsString;

use clap::Args;
use keyval_types::{Database, glob};

use crate::backup::scalars::Blob;

/// Which keys are restored.
#[derive(Clone, Debug, Args)]
pub struct Selection {
    /// Restore only the keys that match this glob-style pattern, and fail if there is none. May be repeated.
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// Restore only the keys of this database. May be repeated.
    #[arg(long, value_name = "NUMBER", value_parser = parse_database)]
    database: Vec<Database>,
}

fn parse_database(text: &str) -> Result<Database, String> {
    text.parse().ok().and_then(Database::new).ok_or_else(|| format!("expected a number below {}", Database::COUNT))
}

impl Selection {
    pub fn has_database(&self, database: Database) -> bool {
        self.database.is_empty() || self.database.contains(&database)
    }

    pub fn has_key(&self, key: &[u8]) -> bool {
        self.patterns.is_empty() || self.patterns.iter().any(|pattern| glob::matches(pattern.as_encoded_bytes(), key))
    }

    pub fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    pub fn is_whole(&self) -> bool {
        self.patterns.is_empty() && self.database.is_empty()
    }
}

/// The patterns and databases of a selection that no key has been found for.
pub struct Unmatched(Selection);

impl Unmatched {
    pub fn new(selection: &Selection) -> Self {
        Self(selection.clone())
    }

    pub fn note(&mut self, database: Database, key: &[u8]) {
        self.0.patterns.retain(|pattern| !glob::matches(pattern.as_encoded_bytes(), key));
        self.0.database.retain(|other| *other != database);
    }

    /// An empty database is no error, because a script may go through all of them.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.database.iter().map(|database| format!("there is no key to restore in database {database}"))
    }

    pub fn error(&self) -> Option<String> {
        let quote = |pattern: &OsString| Blob::copy_of(pattern.as_encoded_bytes()).to_string();
        let patterns: Vec<String> = self.0.patterns.iter().map(quote).collect();
        (!patterns.is_empty()).then(|| format!("no key that has not expired matches {}", patterns.join(" or ")))
    }
}
