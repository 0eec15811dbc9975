//! Changes that tests of other machines make to a dictionary without going through the commander.

use std::sync::Arc;

use keyval_keymap::GroupTable;

use super::Dictionary;

impl Dictionary {
    /// The dictionary with another table of groups, whose ranges need not exist.
    pub fn with_unchecked_groups(&self, table: GroupTable) -> Self {
        Self { groups: Arc::new(table), ..self.clone() }
    }
}
