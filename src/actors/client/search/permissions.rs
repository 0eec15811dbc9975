//! Checks a user's access to the keys of an index, which the arguments of a command do not name.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use keyval_acl::{KeyAccess, User};
use keyval_dispatch::{IndexAccess, Spec};
use keyval_messages::client::Reply;
use keyval_search::Definition;
use keyval_types::Database;

type DenialLogger = Rc<dyn Fn(&[u8])>;

/// A user, and the command that it has sent.
pub struct Permissions {
    pub user: Arc<User>,
    pub spec: &'static Spec,
    pub first_argument: Option<Bytes>,
    pub database: Database,
    /// Records in `ACL LOG` that the user lacks access to the keys with this prefix.
    pub log_denial: DenialLogger,
}

impl Permissions {
    /// Whether the user has access to all keys of an index, so that it may learn the index's name.
    pub(super) fn sees(&self, index: &Definition) -> bool {
        let mut selectors = self.user.selectors().filter(|selector| selector.allows_database(self.database));
        selectors.any(|it| index.prefixes().iter().all(|prefix| it.allows_prefix(prefix, KeyAccess::default())))
    }

    pub(super) fn check(&self, indexes: &[&Definition], access: KeyAccess) -> Result<(), Reply> {
        if self.user.is_unrestricted() {
            return Ok(());
        }
        let prefixes: Vec<_> = indexes.iter().flat_map(|definition| definition.prefixes()).collect();
        let first_argument = self.first_argument.as_deref();
        let command = IndexAccess { spec: self.spec, first_argument, database: self.database, access };
        let Some(prefix) = command.denied_prefix(&self.user, &prefixes) else { return Ok(()) };
        (self.log_denial)(prefix);
        Err(Reply::error(IndexAccess::DENIED))
    }
}
