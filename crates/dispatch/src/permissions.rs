//! Logins, and the check of each command against its user's rules.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use keyval_acl::{DEFAULT_USER, PasswordHash, User, Users};
use keyval_engine::commands::permissions::{self, Denial, Request};
use keyval_engine::commands::{Args, Call};
use keyval_messages::client::Reply;
use keyval_types::Database;

use super::errors;
use super::spec::{Flags, Spec, Work, is_search, movable_keys};
use super::view::{ConnectionState, View};

impl View {
    /// The users, as far as this node knows them.
    pub fn users(&self) -> Arc<Users> {
        self.published.as_ref().map(|published| published.dictionary.users.clone()).unwrap_or_default()
    }

    /// The user with this name.
    pub fn user(&self, name: &[u8]) -> Option<Arc<User>> {
        self.users().get(name, self.me.password.as_deref())
    }
}

impl ConnectionState {
    /// The name of its user.
    pub fn user_name(&self) -> &[u8] {
        self.user.as_deref().unwrap_or(DEFAULT_USER)
    }
}

/// Changes the connection's user, if the password is right.
pub(super) fn log_in(state: &mut ConnectionState, view: &View, name: &[u8], password: &[u8]) -> Result<(), Reply> {
    let password = PasswordHash::of(password);
    if !view.user(name).is_some_and(|user| user.accepts(&password)) {
        return Err(errors::wrong_pass());
    }
    (state.authenticated, state.user) = (true, Some(Bytes::copy_from_slice(name)));
    Ok(())
}

/// The user as which this command tries to log in, if it does.
pub fn login_name<'a>(spec: &Spec, arguments: &'a [Bytes]) -> Option<&'a [u8]> {
    match (spec.name, arguments) {
        ("auth", [_, name, _]) => Some(name),
        ("auth", _) => Some(DEFAULT_USER),
        ("hello", _) => arguments.windows(3).find(|it| it[0].eq_ignore_ascii_case(b"AUTH")).map(|it| &it[1][..]),
        _ => None,
    }
}

/// Whether the command is a subcommand of `ACL` that the session runs in the background, because it may need the commander.
pub fn runs_alone(spec: &Spec) -> bool {
    spec.name.starts_with("acl|") && (spec.flags.has(Flags::ADMIN) || spec.name == "acl|genpass")
}

/// Whether a transaction refuses the command, because its reply may have to wait.
pub(super) fn is_refused_in_transaction(spec: &Spec, arguments: &[Bytes]) -> bool {
    let has_action = runs_alone(spec) && !matches!(spec.own_name(), "getuser" | "list" | "users" | "dryrun");
    has_action || login_name(spec, arguments).is_some()
}

/// Whether a command reads or changes what the mesh shares, or controls the node, so that a node must know the mesh's users before it runs it.
pub fn reaches_mesh(spec: &Spec) -> bool {
    match spec.work {
        Work::Connection(_) if !is_search(spec) => {
            // These two only read, and help to find out why a node does not join.
            let is_admin = spec.flags.has(Flags::ADMIN) && !matches!(spec.name, "config|get" | "client|list");
            is_admin || runs_alone(spec) || matches!(spec.name, "config|set" | "save" | "bgsave" | "bgrewriteaof")
        }
        Work::Mesh => spec.flags.has(Flags::ADMIN),
        _ => true,
    }
}

/// Checks a command against a user's rules.
///
/// # Errors
/// What the user lacks.
pub fn check<'a>(user: &User, spec: &'static Spec, args: Args<'a>, database: Database) -> Result<(), Denial<'a>> {
    Request { spec, movable_keys: movable_keys(spec), args, database }.check(user)
}

/// Checks the patterns of a `SORT`, which unlike its keys are checked only when it runs.
///
/// # Errors
/// The error reply.
pub fn check_patterns(user: &User, spec: &Spec, args: Args<'_>, database: Database) -> Result<(), Reply> {
    let Work::Data(_, command) = spec.work else { return Ok(()) };
    permissions::check_sort_patterns(user, Call { command, args }, database).map_err(Reply::error)
}

/// The reply to a command that is denied.
pub fn denied(denial: Denial<'_>, user: &[u8]) -> Reply {
    Reply::error(format!("NOPERM {}", denial.message(user)))
}

/// The reply to a command that was allowed when it was queued, and is denied at `EXEC`.
pub fn denied_at_exec(denial: Denial<'_>) -> Reply {
    let reason = match denial {
        Denial::Database { .. } => "",
        Denial::Command(_) => " to execute the command or subcommand",
        Denial::Key(..) => " to touch the specified keys",
        Denial::Channel(..) => " to access one of the channels used as arguments",
    };
    Reply::error(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no \
         longer allowed for the following reason: no permission{reason}"
    ))
}
