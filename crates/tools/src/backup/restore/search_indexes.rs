//! Restores search indexes and their aliases, beside those that the mesh may have.

use keyval_types::Database;

use super::policy::Policy;
use super::selection::Selection;
use crate::backup::connection::Connection;
use crate::backup::scalars::Blob;
use crate::backup::{Failure, indexes};
use crate::transfer::indexes::IndexDefinition;

/// Creates the chosen indexes. Of two with one alias, the first gets it. Returns the warnings.
pub fn restore(
    saved: &[IndexDefinition],
    selection: &Selection,
    policy: &Policy,
    connection: &mut Connection,
) -> Result<Vec<String>, Failure> {
    let is_wanted = |number: u64| Database::new(number as i64).is_some_and(|it| selection.has_database(it));
    let mut definitions: Vec<_> = saved.iter().filter(|index| is_wanted(index.db)).cloned().collect();
    if definitions.is_empty() {
        return Ok(Vec::new());
    }
    let mut warnings = Vec::new();
    if selection.has_patterns() {
        // The user of a partial restore need not be allowed to list the indexes.
        let existing = indexes::fetch(connection)?.unwrap_or_default();
        definitions.retain(|index| !existing.iter().any(|other| other.has_name_of(index)));
        let count = definitions.len();
        warnings.extend((count > 0).then(|| format!("{count} search indexes were not restored, because of --match")));
        return Ok(warnings);
    }
    let mut taken = match policy.overwrites() {
        true => Vec::new(),
        false => indexes::fetch(connection)?.map_err(Failure::Input)?,
    };
    definitions.retain_mut(|index| {
        let Some(kept) = yield_to(index, &taken) else {
            warnings.push(format!("the search index {} was not restored, because another has its name", index.name()));
            return false;
        };
        *index = kept;
        taken.push(index.clone());
        true
    });
    if !policy.dry_run {
        indexes::load(connection, &definitions)?;
    }
    Ok(warnings)
}

/// The index without the aliases that others have taken. None if another has its name.
fn yield_to(index: &IndexDefinition, others: &[IndexDefinition]) -> Option<IndexDefinition> {
    let mut kept = index.clone();
    for other in others.iter().filter(|other| other.db == index.db && other.arguments != index.arguments) {
        let is_taken = |name: &Blob| other.name() == *name || other.aliases.contains(name);
        if is_taken(&index.name()) {
            return None;
        }
        kept.aliases.retain(|alias| !is_taken(alias));
    }
    Some(kept)
}
