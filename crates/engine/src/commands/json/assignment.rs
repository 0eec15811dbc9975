//! Puts a value at a path, for `JSON.SET`, `JSON.MSET` and `JSON.MERGE`.

use super::{OTHER_TYPE, check_nesting, edit, outermost, read};
use crate::commands::{CommandError, Txn};
use crate::keyspace::Kind;
use crate::values::json::{Addition, Document, Draft, Location, Parsed, Path, Search, Type};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    IfMissing,
    IfPresent,
}

/// A value for each match of a path, or else for the member that the path names.
pub(super) struct Assignment<'a> {
    pub key: &'a [u8],
    pub path: Path<'a>,
    pub value: Parsed,
    pub condition: Condition,
    /// Whether the value is a merge patch for a match, instead of its replacement.
    pub merges: bool,
    pub event: &'static str,
}

/// Where in a document an assignment puts its value.
pub(super) enum Target {
    Matches(Vec<Location>),
    NewMember(Addition),
    Nowhere,
}

impl Target {
    fn count(&self) -> usize {
        if let Self::Matches(locations) = self { locations.len() } else { 1 }
    }
}

impl Assignment<'_> {
    /// Returns whether it has set a value.
    pub(super) fn apply(&self, txn: &mut Txn<'_>) -> Result<bool, CommandError> {
        if self.patches() || !self.path.is_root() {
            match edit(txn, self.key, self.event, |draft| self.write(&self.target(draft.document())?, draft))? {
                Some(changed) => return Ok(changed > 0),
                None if self.path.is_root() => {}
                None if self.condition == Condition::IfPresent => return Ok(false),
                None => return Err(CommandError::other("ERR new objects must be created at the root")),
            }
        }
        self.replace_document(txn)
    }

    /// The target in the key's current document, for [`Self::apply_at`]. None if the key is missing.
    pub(super) fn find_target(&self, txn: &mut Txn<'_>) -> Result<Option<Target>, CommandError> {
        read(txn, self.key)?.map(|document| self.target(&document)).transpose()
    }

    /// Returns whether it has set every value of a target, which the document may have lost since.
    pub(super) fn apply_at(&self, target: &Target, txn: &mut Txn<'_>) -> Result<bool, CommandError> {
        Ok(edit(txn, self.key, self.event, |draft| self.write(target, draft))? == Some(target.count()))
    }

    /// Whether a match keeps the members that the value does not name.
    fn patches(&self) -> bool {
        self.merges && self.value.node().kind() == Type::Object
    }

    fn replace_document(&self, txn: &mut Txn<'_>) -> Result<bool, CommandError> {
        let expires_ms = match (txn.peek(self.key), self.condition) {
            (Some(old), _) if old.kind() != Kind::Json => return Err(CommandError::other(OTHER_TYPE)),
            (Some(_), Condition::IfMissing) | (None, Condition::IfPresent) => return Ok(false),
            (old, _) => old.and_then(|old| old.expires_ms),
        };
        let draft = Draft::of(self.value.node(), txn.packed_bytes());
        draft.check_size()?;
        let mut editor = draft.store(txn, self.key);
        editor.set_expiry(expires_ms);
        editor.notify(self.event);
        editor.save();
        Ok(true)
    }

    fn target(&self, document: &Document<'_>) -> Result<Target, CommandError> {
        let locations = match self.patches() {
            true => self.patched_locations(document)?,
            false => outermost(document, &self.path, |_| true)?,
        };
        Ok(match (locations.is_empty(), self.condition) {
            (true, Condition::IfPresent) | (false, Condition::IfMissing) => Target::Nowhere,
            (true, _) => Search::new(document).addition(&self.path)?.map_or(Target::Nowhere, Target::NewMember),
            (false, _) => Target::Matches(locations),
        })
    }

    /// A match inside another one outlives the patch of that one, so it is patched too.
    fn patched_locations(&self, document: &Document<'_>) -> Result<Vec<Location>, CommandError> {
        let locations: Vec<Location> =
            Search::new(document).locate(&self.path, |_| true)?.into_iter().flatten().collect();
        // The limit on the document's size does not bound a patch, which may add nothing.
        let repetitions = locations.len().saturating_sub(1);
        Search::new(document).spend(repetitions.saturating_mul(self.value.node().bytes.len() / 2))?;
        Ok(locations)
    }

    /// Returns the number of values that it has set.
    fn write(&self, target: &Target, draft: &mut Draft<'_>) -> Result<usize, CommandError> {
        let value = self.value.node();
        let mut written = 0;
        match target {
            Target::Matches(locations) => {
                for location in locations {
                    draft.update(location, |draft, old| {
                        check_nesting(&self.value, location.len())?;
                        written += 1;
                        Ok(if self.merges { draft.merge(old, value) } else { draft.replace(old, value) })
                    })?;
                }
            }
            Target::NewMember(Addition { object: location, name }) => draft.update(location, |draft, object| {
                if object.kind() != Type::Object || draft.document().member(object, name).is_some() {
                    return Ok(object.bytes.to_vec());
                }
                check_nesting(&self.value, location.len() + 1)?;
                written += 1;
                Ok(draft.add_member(object, name, value))
            })?,
            Target::Nowhere => {}
        }
        Ok(written)
    }
}
