//! Plans, writes and compares the search indexes of a restore, and their aliases.

use keyval_types::Database;

use super::policy::Policy;
use super::selection::Selection;
use crate::backup::connection::Connection;
use crate::backup::permissions::Permissions;
use crate::backup::scalars::Blob;
use crate::backup::state::MeshState;
use crate::backup::{Failure, indexes};
use crate::transfer::indexes::IndexDefinition;

pub struct IndexPlan<'a> {
    selection: &'a Selection,
    wanted: Vec<IndexDefinition>,
    /// Whether the chosen databases are to have no other indexes or aliases.
    is_exact: bool,
    pub warnings: Vec<String>,
}

impl<'a> IndexPlan<'a> {
    /// Chooses the indexes. Of two with one alias, the first gets it.
    pub fn make(
        saved: &MeshState,
        selection: &'a Selection,
        policy: &Policy,
        connection: &mut Connection,
    ) -> Result<Self, Failure> {
        let is_exact = policy.exact && saved.has_indexes() && !selection.has_patterns();
        let mut plan = Self { selection, wanted: Vec::new(), is_exact, warnings: Vec::new() };
        if policy.exact && !saved.has_indexes() {
            plan.warnings.push("the source has no search indexes, so those of the mesh stay".into());
        }
        let mut definitions: Vec<_> = saved.indexes.iter().filter(|index| plan.is_chosen(index)).cloned().collect();
        if definitions.is_empty() && !is_exact {
            return Ok(plan);
        }
        if selection.has_patterns() {
            // The user of a partial restore need not be allowed to list the indexes.
            let existing = indexes::fetch(connection)?.unwrap_or_default();
            definitions.retain(|index| !existing.iter().any(|other| other.has_name_of(index)));
            let count = definitions.len();
            plan.warnings
                .extend((count > 0).then(|| format!("{count} search indexes were not restored, because of --match")));
            return Ok(plan);
        }
        let existing = indexes::fetch(connection)?.map_err(Failure::Input)?;
        let mut taken = if policy.overwrites() { Vec::new() } else { existing.clone() };
        for index in definitions {
            let Some(kept) = yield_to(&index, &taken) else {
                plan.warnings
                    .push(format!("the search index {} was not restored, because another has its name", index.name()));
                continue;
            };
            taken.push(kept.clone());
            plan.wanted.push(kept);
        }
        let mut permissions = Permissions::of(connection)?;
        if let Some(index) = plan.missing(&existing).next() {
            let arguments = index.arguments.iter().map(|argument| argument.0.clone());
            permissions.check(index.db, &["FT.CREATE".into()].into_iter().chain(arguments).collect::<Vec<_>>())?;
        }
        if let Some(index) = plan.surplus(&existing).next() {
            permissions.check(index.db, &["FT.DROPINDEX".into(), index.name().0])?;
        }
        Ok(plan)
    }

    fn is_chosen(&self, index: &IndexDefinition) -> bool {
        Database::new(index.db as i64).is_some_and(|database| self.selection.has_database(database))
    }

    pub fn write(&self, connection: &mut Connection) -> Result<(), Failure> {
        match self.is_exact {
            true => indexes::replace(connection, &self.wanted, |index| self.is_chosen(index)),
            false => indexes::load(connection, &self.wanted),
        }
    }

    /// Names each index in which the mesh differs from the plan.
    pub fn compare(&self, connection: &mut Connection) -> Result<Vec<String>, Failure> {
        if self.wanted.is_empty() && !self.is_exact {
            return Ok(Vec::new());
        }
        let existing = indexes::fetch(connection)?.map_err(Failure::Input)?;
        let describe = |index: &IndexDefinition| {
            format!("the search index {} in database {} differs from the source", index.name(), index.db)
        };
        let mut differences: Vec<String> =
            self.missing(&existing).chain(self.surplus(&existing)).map(describe).collect();
        differences.dedup();
        Ok(differences)
    }

    fn missing(&self, existing: &[IndexDefinition]) -> impl Iterator<Item = &IndexDefinition> {
        self.wanted.iter().filter(move |index| !existing.iter().any(|other| covers(other, index)))
    }

    fn surplus<'e>(&self, existing: &'e [IndexDefinition]) -> impl Iterator<Item = &'e IndexDefinition> {
        let is_surplus = move |index: &&IndexDefinition| !self.wanted.iter().any(|other| covers(other, index));
        existing.iter().filter(move |index| self.is_exact && self.is_chosen(index)).filter(is_surplus)
    }
}

/// Whether one index has the definition of the other, and all its aliases.
fn covers(one: &IndexDefinition, other: &IndexDefinition) -> bool {
    one.db == other.db
        && one.arguments == other.arguments
        && other.aliases.iter().all(|alias| one.aliases.contains(alias))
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
