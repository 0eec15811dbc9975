//! What a node's sessions share about users: the signal that they have changed, the ACL log, and the handling of failed logins.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyval_acl::User;
use keyval_acl::log::Log;
use keyval_engine::commands::permissions::FastPermissions;
use keyval_types::Instant;

use crate::actors::runtime::sync::lock;

/// The delay of the reply to a failed login.
pub const FAILED_LOGIN_DELAY: Duration = Duration::from_millis(100);

/// At most one failed login is logged per interval of this length.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How up to date this node's copy of the ACL users is. It only ever advances to a later variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Knowledge {
    /// The node has not joined yet, or the mesh has not loaded its ACL file yet.
    #[default]
    Unknown,
    /// The node has restarted and has the users from its disk, but may have missed changes.
    Stored,
    /// The node has applied every change from before its start.
    Current,
}

#[derive(Debug, Default)]
pub struct NodeUsers {
    pub log: Mutex<Log>,
    /// Held while this node changes the users or writes the ACL file, so that its own `ACL` commands do not conflict with each other.
    pub turn: tokio::sync::Mutex<()>,
    /// Whether the log has reported that `client.password` has no effect. Cleared when it has one again.
    pub(super) has_logged_unused_password: AtomicBool,
    /// The mesh's `read_only`, which sessions apply together with their permissions.
    is_read_only: AtomicBool,
    /// Rises whenever `known` or `is_read_only` changes.
    generation: AtomicU64,
    /// How up to date this node's users are, and their revision.
    known: Mutex<(Knowledge, u64)>,
    /// The precomputed permissions of restricted users, by user name. Emptied when the users change.
    permissions: Mutex<BTreeMap<Vec<u8>, Arc<FastPermissions>>>,
    /// When the next failed login may be logged, and how many have gone unlogged since the last one.
    reports: Mutex<(Instant, u64)>,
}

impl NodeUsers {
    /// A counter that rises whenever the users change. A session compares it to see whether its cached user is still valid.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub fn knowledge(&self) -> Knowledge {
        lock(&self.known).0
    }

    /// Records the revision of the users and how up to date they are. Returns whether sessions must look again.
    pub(super) fn update(&self, knowledge: Knowledge, revision: u64, is_read_only: bool) -> bool {
        let mut known = lock(&self.known);
        let updated = (knowledge.max(known.0), revision.max(known.1));
        let is_new = std::mem::replace(&mut *known, updated) != updated;
        let is_new = self.is_read_only.swap(is_read_only, Ordering::Relaxed) != is_read_only || is_new;
        if is_new {
            lock(&self.permissions).clear();
            self.generation.fetch_add(1, Ordering::Release);
        }
        is_new
    }

    /// The permissions of a restricted user, shared by its connections.
    pub fn permissions(&self, name: &[u8], user: &Arc<User>) -> Arc<FastPermissions> {
        let mut all = lock(&self.permissions);
        let known = all.get(name).filter(|known| known.user() == user).cloned();
        known.unwrap_or_else(|| {
            let permissions = Arc::new(FastPermissions::new(user.clone()));
            all.insert(name.to_vec(), permissions.clone());
            permissions
        })
    }

    /// Logs a failed login, unless another was logged just before. `user` is None for an unknown name, which may be a password.
    pub fn report_failed_login(&self, now: Instant, client: impl Display, user: Option<&[u8]>) {
        let mut reports = lock(&self.reports);
        if now < reports.0 {
            reports.1 += 1;
            return;
        }
        let (_, unreported) = std::mem::replace(&mut *reports, (now + REPORT_INTERVAL, 0));
        let user = user.unwrap_or(b"(unknown)").escape_ascii();
        tracing::warn!(%client, %user, unreported, "a login failed");
    }
}
