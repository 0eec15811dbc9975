//! The users of a mesh, and the changes that its commander commits.
//!
//! A change names the revision that it was computed from, and applies only to that one. So a late copy of it has no effect.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::rule::is_separator;
use crate::user::User;

/// The user of a connection that has not logged in. It always exists.
pub const DEFAULT_USER: &[u8] = b"default";

/// The limit on stored users.
pub const MAX_USERS: usize = 2_000;

/// The limit on their rules together. They are part of every snapshot of the dictionary.
const MAX_TOTAL_BYTES: usize = 1 << 20;

const MAX_NAME_BYTES: usize = 256;

/// How many ids of applied changes are kept.
const RECENT_CHANGES: usize = 64;

/// The stored users. The default user is among them only once it has been changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Users {
    revision: u64,
    users: BTreeMap<Bytes, Arc<User>>,
    /// Lets a new commander recognize a change that its predecessor committed.
    recent_changes: VecDeque<u64>,
}

/// A change of the users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChange {
    /// A random number.
    pub id: u64,
    /// The revision that it applies to.
    pub revision: u64,
    /// What changes.
    pub edit: UserEdit,
}

/// What a command does to the users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserEdit {
    /// Creates or replaces a user.
    Put(Bytes, User),
    /// Deletes users.
    Delete(Vec<Bytes>),
    /// Replaces all users.
    Replace(BTreeMap<Bytes, User>),
}

/// Validates the name of a new user.
///
/// # Errors
/// What is wrong with it.
pub fn check_name(name: &[u8]) -> Result<(), String> {
    match () {
        () if name.iter().any(is_separator) => Err("Usernames can't contain spaces or null characters".into()),
        () if (1..=MAX_NAME_BYTES).contains(&name.len()) => Ok(()),
        () => Err(format!("Usernames must have 1 to {MAX_NAME_BYTES} bytes")),
    }
}

impl Users {
    /// Rises with every change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether there has never been a change.
    pub fn is_unused(&self) -> bool {
        self.revision == 0
    }

    /// A user, on a node whose `client.password` is `node_password`.
    pub fn get(&self, name: &[u8], node_password: Option<&str>) -> Option<Arc<User>> {
        let mut user = match self.users.get(name) {
            Some(user) => user.clone(),
            None => (name == DEFAULT_USER).then(|| Arc::new(User::initial_default()))?,
        };
        if user.has_node_password {
            Arc::make_mut(&mut user).set_node_password(node_password);
        }
        Some(user)
    }

    /// Every user, in the order of their names.
    pub fn all(&self, node_password: Option<&str>) -> BTreeMap<Bytes, Arc<User>> {
        let default = self.get(DEFAULT_USER, node_password).map(|user| (Bytes::from_static(DEFAULT_USER), user));
        self.users.clone().into_iter().chain(default).collect()
    }

    /// Whether a new connection has to log in.
    pub fn require_login(&self, node_password: Option<&str>) -> bool {
        !self.get(DEFAULT_USER, node_password).is_some_and(|user| user.is_open())
    }

    /// Whether this change is among the latest that were applied.
    pub fn has_applied(&self, change: &UserChange) -> bool {
        self.recent_changes.contains(&change.id)
    }

    /// The users after a change.
    ///
    /// # Errors
    /// The text of the error reply, if the change is for another revision or exceeds a limit.
    pub fn with(&self, change: &UserChange) -> Result<Self, String> {
        if change.revision != self.revision {
            return Err("TRYAGAIN the users were changed at the same time; nothing was done".into());
        }
        let mut next = Self { revision: self.revision + 1, ..self.clone() };
        match &change.edit {
            UserEdit::Put(name, user) => next.users.extend([self.stored(name, user)]),
            UserEdit::Delete(names) => names.iter().for_each(|name| drop(next.users.remove(name))),
            UserEdit::Replace(users) => next.users = users.iter().map(|(name, user)| self.stored(name, user)).collect(),
        }
        let bytes: usize = next.users.iter().map(|(name, user)| name.len() + user.describe().len()).sum();
        if next.users.len() > MAX_USERS || bytes > MAX_TOTAL_BYTES {
            let mib = MAX_TOTAL_BYTES >> 20;
            return Err(format!("ERR a mesh stores at most {MAX_USERS} users with {mib} MiB of rules together"));
        }
        next.recent_changes.push_front(change.id);
        next.recent_changes.truncate(RECENT_CHANGES);
        Ok(next)
    }

    /// The change for the next user that [`User::with_search_permissions_pinned`] changes, if any.
    pub fn pin_search_permissions(&self) -> Option<UserChange> {
        self.users.iter().find_map(|(name, user)| {
            let pinned = user.with_search_permissions_pinned();
            (pinned != **user).then(|| UserChange {
                id: 0,
                revision: self.revision,
                edit: UserEdit::Put(name.clone(), pinned),
            })
        })
    }

    fn stored(&self, name: &Bytes, user: &User) -> (Bytes, Arc<User>) {
        let mut user = user.clone();
        user.created = self.get(name, None).map_or(self.revision + 1, |earlier| earlier.created);
        if user.has_node_password {
            user.set_node_password(None);
        }
        (name.clone(), Arc::new(user))
    }
}
