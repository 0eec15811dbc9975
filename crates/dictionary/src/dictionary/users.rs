//! Applies changes to the ACL users that the dictionary stores.

use std::sync::Arc;

use keyval_acl::{UserChange, UserEdit, Users};
use keyval_messages::events::{Event, EventKind};
use keyval_types::FeatureLevel;

use crate::dictionary::Dictionary;

impl Dictionary {
    /// Computes the ACL users that would result from a change, without applying it.
    ///
    /// # Errors
    /// The text of the error reply, when the change is refused.
    pub fn changed_users(&self, change: &UserChange) -> Result<Users, String> {
        self.require_feature_level(FeatureLevel::SECURITY).map_err(|why| format!("ERR changing users {why}"))?;
        self.users.with(change)
    }

    pub(super) fn change_users(&mut self, change: &UserChange) -> Result<Vec<Event>, String> {
        self.users = Arc::new(self.changed_users(change)?);
        // Clients may read events without the permission for `ACL USERS`, so the event text must not name a user.
        let text = match &change.edit {
            UserEdit::Put(..) => "ACL SETUSER changed a user",
            UserEdit::Delete(_) => "ACL DELUSER deleted users",
            UserEdit::Replace(_) => "an ACL file replaced the users",
        };
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text.to_owned())])
    }
}
