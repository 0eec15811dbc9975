//! Tracks the ACL users in the node's view of the mesh, and tells the sessions when they change.

use std::sync::Arc;

use keyval_acl::Users;
use keyval_dictionary::Dictionary;

use super::Node;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::messages::UsersChanged;
use crate::actors::state::security;
use crate::actors::state::users::Knowledge;

impl Node {
    /// The users, as far as this node knows them.
    pub fn known_users(&self) -> Arc<Users> {
        self.observed().map(|observed| observed.dictionary.users.clone()).unwrap_or_default()
    }

    /// The value of `client.password`.
    pub fn password(&self) -> Option<&str> {
        self.settings.identity().password.as_deref()
    }

    /// Whether this node has an ACL file that is still to be loaded, because the mesh has never had users.
    pub fn awaits_acl_file(&self, dictionary: &Dictionary) -> bool {
        dictionary.users.is_unused() && !self.settings.acl.file.is_empty()
    }

    /// Tells the sessions if the users have changed.
    pub(super) fn follow_users(&self) {
        let Some(observed) = self.observed() else { return };
        let dictionary = &observed.dictionary;
        if self.users.update(
            self.knowledge_from(dictionary),
            dictionary.users.revision(),
            dictionary.operations().is_read_only(),
        ) {
            self.gateways().iter().for_each(|gateway| deliver(&gateway.users_changed, UsersChanged));
            if self.users.knowledge() == Knowledge::Current {
                security::log_unused_password(self);
            }
        }
    }

    /// How up to date the dictionary's users are. They are current once it lists this run of the node, because that admission was
    /// committed after every change made before the process started.
    fn knowledge_from(&self, dictionary: &Dictionary) -> Knowledge {
        match dictionary.roster.get(&self.me.id) {
            _ if self.awaits_acl_file(dictionary) => Knowledge::Unknown,
            Some(member) if member.node.incarnation == self.me.incarnation => Knowledge::Current,
            Some(_) => Knowledge::Stored,
            None if dictionary.gone.contains_key(&self.me.id) => Knowledge::Stored,
            None => Knowledge::Unknown,
        }
    }
}
