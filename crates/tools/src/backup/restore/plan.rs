//! The first phase of a restore, and the writes that precede its keys.

use std::path::Path;

use keyval_os::output::complain;

use super::account::Account;
use super::functions::LibraryPlan;
use super::search_indexes::IndexPlan;
use super::{Arguments, exact};
use crate::backup::Failure;
use crate::backup::connection::Connection;
use crate::backup::restore_state::StateRestore;
use crate::backup::source::Source;
use crate::backup::state::MeshState;

/// What a restore is going to do.
pub struct Plan<'a> {
    pub state: StateRestore<'a>,
    pub libraries: LibraryPlan,
    pub indexes: IndexPlan<'a>,
    exact: Option<exact::Plan>,
}

impl<'a> Plan<'a> {
    /// Checks what could fail, without writing.
    pub fn make(
        source: &mut Source,
        saved: &'a MeshState,
        account: &mut Account,
        arguments: &'a Arguments,
        connection: &mut Connection,
    ) -> Result<Self, Failure> {
        let Arguments { policy, selection, .. } = arguments;
        let state = StateRestore::plan(arguments.parts.names(), policy.exact, saved, connection)?;
        // Libraries belong to no key or database, so the restore of a part has none.
        let libraries = match selection.is_whole() {
            true => LibraryPlan::make(source.libraries(), policy, connection)?,
            false => LibraryPlan::default(),
        };
        let indexes = IndexPlan::make(saved, selection, policy, connection)?;
        account.warnings.extend([&state.warnings()[..], &libraries.warnings, &indexes.warnings].concat());
        if !policy.exact {
            let has_users = saved.users.as_ref().is_some_and(|users| users.len() > 1);
            if selection.is_whole() && has_users && !account.includes.contains(&"users") {
                account.warnings.push("the backup's users were not restored; --users restores them".to_owned());
            }
            return Ok(Self { state, libraries, indexes, exact: None });
        }
        account.warnings.extend(state.unchosen_differences(connection).filter(|_| selection.is_whole()));
        let mut exact = exact::Plan::make(source, selection, connection)?;
        if !arguments.cache.cache {
            exact.footprint.check(account.includes.contains(&"settings").then_some(saved), connection)?;
        }
        let exact::Plan { surplus, changed, missing, .. } = exact;
        complain(format_args!("planned: {surplus} keys to delete, {changed} to replace and {missing} to add"));
        account.deleted = Some(surplus);
        Ok(Self { state, libraries, indexes, exact: Some(exact) })
    }

    /// Writes what precedes the keys.
    pub fn begin(
        &mut self,
        arguments: &Arguments,
        connection: &mut Connection,
        undo: &mut Option<String>,
    ) -> Result<(), Failure> {
        if self.exact.is_some() {
            let backup = exact::save_mesh(arguments.precautions.save.as_deref(), connection)?;
            let command = undo.insert(arguments.undo_command(&backup, connection.address()));
            complain(format_args!("writing. If it is interrupted, run it again, or undo it with: {command}"));
        }
        self.libraries.write(connection)?;
        if let Some(exact) = &mut self.exact {
            exact.delete_differing(connection)?;
        }
        self.state.begin(connection)
    }
}

impl Arguments {
    /// The shell command that restores this backup into the same mesh. It has no password.
    fn undo_command(&self, backup: &Path, address: &str) -> String {
        let backup = std::path::absolute(backup).unwrap_or_else(|_| backup.to_owned());
        let backup = backup.to_string_lossy();
        let parts: Vec<String> = self.parts.names().iter().map(|part| format!("--{part}")).collect();
        let user = keyval_client::user_in_url(&self.at).or_else(|| self.user.clone());
        let scheme = self.at.split_once("://").map(|(scheme, _)| format!("{scheme}://")).unwrap_or_default();
        let at = format!("{scheme}{address}");
        let mut arguments = vec!["keyval", "restore", &backup, "--exact"];
        arguments.extend(parts.iter().map(String::as_str).chain(self.cache.cache.then_some("--cache")));
        arguments.extend(["--at", &at].into_iter().chain(user.iter().flat_map(|user| ["--user", user])));
        arguments.extend(self.tls.to_flags());
        arguments.into_iter().map(quote_for_shell).collect::<Vec<_>>().join(" ")
    }
}

fn quote_for_shell(argument: &str) -> String {
    shlex::try_quote(argument).expect("an argument of a process has no zero byte").into_owned()
}
