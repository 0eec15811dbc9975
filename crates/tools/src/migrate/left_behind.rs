//! Finds what a source keeps outside its keys and a migration cannot copy: some search indexes, other
//! modules' state, and cached scripts.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Result;
use super::indexes::{self, SourceIndexes, text};
use super::source::Source;
use super::source::info::item;
use crate::backup::scalars::Blob;

/// The modules that need no mention. Their data is in keys, whose types are checked, or in search
/// indexes, or they are the scripting engine.
const KNOWN_MODULES: [&str; 7] = ["rejson", "json", "bf", "timeseries", "vectorset", "search", "lua"];

#[derive(Default)]
pub struct LeftBehind {
    indexes: SourceIndexes,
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
        self.indexes.extend(indexes::of_primary(source, primary)?);
        if self.indexes.values().any(Result::is_ok) {
            self.notes.insert(
                "the aliases and PHONETIC options of indexes are not copied, because FT.INFO omits them".into(),
            );
        }
        Ok(())
    }

    /// The names of all search indexes.
    pub fn index_names(&self) -> impl Iterator<Item = &Bytes> {
        self.indexes.keys().map(|(_, name)| name)
    }

    fn list_modules_and_scripts(&mut self, source: &mut Source, primary: &str) -> Result<()> {
        let info = text(&source.call(primary, 0, &["INFO"])?).unwrap_or_default();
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
        self.refused_indexes().map(|(index, _)| index).chain(unlisted).collect()
    }

    /// Each index that keyval cannot create, as the subject of a sentence, with the reason.
    fn refused_indexes(&self) -> impl Iterator<Item = (String, &String)> {
        let refused = self.indexes.iter().filter_map(|((_, name), rebuilt)| Some((name, rebuilt.as_ref().err()?)));
        refused.map(|(name, why)| (format!("the search index {}", Blob(name.clone())), why))
    }

    pub fn problems(&self) -> impl Iterator<Item = String> {
        self.refused_indexes().map(|(index, why)| format!("{index} is not copied: {}", why.escape_debug()))
    }

    /// Everything that a running migration prints.
    pub fn notices(&self) -> Vec<String> {
        let problems = self.problems().map(|problem| format!("warning: {problem}"));
        let unknown = self.unknown.iter().map(|what| format!("warning: could not look for {what}"));
        problems.chain(unknown).chain(self.notes.iter().cloned()).collect()
    }
}
