//! Finds what a source keeps outside its keys and a migration cannot copy: search indexes, other
//! modules' state, and cached scripts.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_client::command;
use keyval_messages::client::Reply;

use super::source::info::item;
use super::source::{Source, items};
use super::{Error, Result};
use crate::backup::scalars::Blob;

/// The modules that need no mention. Their data is in keys, whose types are checked, or in search
/// indexes, or they are the scripting engine.
const KNOWN_MODULES: [&str; 7] = ["rejson", "json", "bf", "timeseries", "vectorset", "search", "lua"];

#[derive(Default)]
pub struct LeftBehind {
    /// The names of the search indexes, without which the programs that query them fail.
    pub indexes: BTreeSet<Bytes>,
    /// What programs may or may not rely on.
    pub notes: BTreeSet<String>,
    /// What the source did not reveal.
    pub unknown: BTreeSet<String>,
    may_have_other_indexes: bool,
}

impl LeftBehind {
    /// Asks every primary. One that does not reply adds to `unknown`.
    pub fn of(source: &mut Source) -> Self {
        let mut found = Self::default();
        for primary in source.primaries() {
            if let Err(error) = found.list_indexes(source, &primary) {
                found.unknown.insert(format!("search indexes, which are not copied (FT._LIST: {error})"));
                found.may_have_other_indexes = true;
            }
            if let Err(error) = found.list_modules_and_scripts(source, &primary) {
                found.unknown.insert(format!("modules and cached scripts, which are not copied (INFO: {error})"));
            }
        }
        found
    }

    fn list_indexes(&mut self, source: &mut Source, primary: &str) -> Result<()> {
        // Valkey's module has indexes in every database. Redis's has them only in database 0.
        let mut databases = source.databases()?;
        databases.insert(0);
        for database in databases {
            match source.pipeline(primary, database, &[command(&["FT._LIST"])])?.remove(0) {
                Reply::Error(why) if why.starts_with("ERR unknown command") => break,
                Reply::Error(why) if database == 0 => return Err(Error::refusal(&why)),
                reply => self.indexes.extend(items(reply).into_iter().filter_map(text)),
            }
        }
        Ok(())
    }

    fn list_modules_and_scripts(&mut self, source: &mut Source, primary: &str) -> Result<()> {
        let info = text(source.call(primary, 0, &["INFO"])?).unwrap_or_default();
        for line in String::from_utf8_lossy(&info).lines() {
            match line.split_once(':') {
                Some(("module", details)) => {
                    let name = item(details, "name").filter(|name| !KNOWN_MODULES.contains(&&*name.to_lowercase()));
                    let note = |name: &str| format!("the module {} and its state are not copied", name.escape_debug());
                    self.notes.extend(name.map(note));
                }
                Some(("number_of_cached_scripts", count)) if count != "0" => {
                    self.notes.insert("cached scripts are not copied; clients must load them again on NOSCRIPT".into());
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// What clients must do without, each as the object of a sentence.
    pub fn not_copied(&self) -> Vec<String> {
        let unlisted = self.may_have_other_indexes.then(|| "search indexes, if the source has any".to_owned());
        self.index_descriptions().into_iter().chain(unlisted).collect()
    }

    /// Each index, as the subject of a sentence.
    fn index_descriptions(&self) -> Vec<String> {
        self.indexes.iter().map(|name| format!("the search index {}", Blob(name.clone()))).collect()
    }

    pub fn problems(&self) -> impl Iterator<Item = String> {
        self.index_descriptions().into_iter().map(|index| format!("{index} is not copied: keyval has no FT.* commands"))
    }

    /// Everything that a running migration prints.
    pub fn notices(&self) -> Vec<String> {
        let problems = self.problems().map(|problem| format!("warning: {problem}"));
        let unknown = self.unknown.iter().map(|what| format!("warning: could not look for {what}"));
        problems.chain(unknown).chain(self.notes.iter().cloned()).collect()
    }
}

/// Redis's module replies with simple strings, and Valkey's with bulk strings.
fn text(reply: Reply) -> Option<Bytes> {
    match reply {
        Reply::Bulk(name) => Some(name),
        Reply::Simple(name) => Some(name.into_owned().into()),
        _ => None,
    }
}
