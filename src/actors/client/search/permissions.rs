//! Checks a user's access to the keys of an index, which the arguments of a command do not name.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use keyval_acl::{KeyAccess, User};
use keyval_commands::Spec;
use keyval_messages::client::Reply;
use keyval_search::Definition;
use keyval_types::Database;

type DenialLogger = Rc<dyn Fn(&[u8])>;

/// A user, and the command that it has sent.
pub struct Permissions {
    pub user: Arc<User>,
    pub spec: &'static Spec,
    /// A rule such as `+ft.search|books` allows a command only with this argument.
    pub first_argument: Option<Bytes>,
    pub database: Database,
    /// Records in `ACL LOG` that the user lacks access to the keys with this prefix.
    pub log_denial: DenialLogger,
}

impl Permissions {
    /// As for any command, a single selector must allow all of it: the command, the database and
    /// every prefix of the indexes.
    pub(super) fn check(&self, indexes: &[&Definition], access: KeyAccess) -> Result<(), Reply> {
        let categories: Vec<_> = self.spec.all_categories().collect();
        let prefixes: Vec<_> = indexes.iter().flat_map(|definition| definition.prefixes()).collect();
        // The log names the prefix at which the furthest selector has stopped.
        let mut furthest = 0;
        for selector in self.user.selectors() {
            if selector.allows_database(self.database)
                && selector.allows_command(self.spec.name, &categories, self.first_argument.as_deref())
            {
                match prefixes.iter().position(|prefix| !selector.allows_prefix(prefix, access)) {
                    Some(denied) => furthest = furthest.max(denied),
                    None => return Ok(()),
                }
            }
        }
        (self.log_denial)(prefixes[furthest]);
        Err(Reply::error("NOPERM User does not have the required permissions to query the index"))
    }
}
