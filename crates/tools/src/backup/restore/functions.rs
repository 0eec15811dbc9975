//! Plans, writes and compares the function libraries of a restore.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::scripting::{DEFAULT_REDIS_VERSION, check_library, load_limits};
use keyval_engine::rdb;
use keyval_os::clock::wall_ms;

use super::policy::Policy;
use crate::backup::connection::Connection;
use crate::backup::permissions::Permissions;
use crate::backup::scalars::Blob;
use crate::backup::{Failure, libraries};

/// The default changes nothing.
#[derive(Default)]
pub struct LibraryPlan {
    /// The sources that the mesh is to have.
    wanted: Vec<Bytes>,
    /// Whether it is to have no others.
    is_exact: bool,
    /// None if the mesh has them already.
    command: Option<Vec<Bytes>>,
    pub warnings: Vec<String>,
}

impl LibraryPlan {
    /// Fails if a library that stays has a function of the same name as one that is restored.
    pub fn make(saved: &[Bytes], policy: &Policy, connection: &mut Connection) -> Result<Self, Failure> {
        let mut plan = Self { wanted: saved.to_vec(), is_exact: policy.exact, ..Self::default() };
        if saved.is_empty() && !policy.exact {
            return Ok(plan);
        }
        let existing = libraries::fetch(connection)?;
        if !policy.overwrites() {
            let is_taken = |source: &mut Bytes| !existing.contains(source) && has_namesake(source, &existing);
            let kept = plan.wanted.extract_if(.., is_taken);
            plan.warnings =
                kept.map(|it| format!("the library {} stays, and differs from the backup's", name(&it))).collect();
        }
        if plan.differences(&existing).is_empty() {
            return Ok(plan);
        }
        if !policy.exact {
            check_clashes(&existing, &plan.wanted)?;
        }
        let mode = if policy.exact { "FLUSH" } else { "REPLACE" };
        let command =
            vec!["FUNCTION".into(), "RESTORE".into(), rdb::encode_libraries(&plan.wanted).into(), mode.into()];
        Permissions::of(connection)?.check(0, &command)?;
        plan.command = Some(command);
        Ok(plan)
    }

    /// Changes all libraries or none.
    pub fn write(&self, connection: &mut Connection) -> Result<(), Failure> {
        self.command.iter().try_for_each(|command| connection.call_with_retry(command).map(drop))
    }

    /// Names each library in which the mesh differs from the plan.
    pub fn compare(&self, connection: &mut Connection) -> Result<Vec<String>, Failure> {
        if self.wanted.is_empty() && !self.is_exact {
            return Ok(Vec::new());
        }
        Ok(self.differences(&libraries::fetch(connection)?))
    }

    fn differences(&self, existing: &[Bytes]) -> Vec<String> {
        let missing = self.wanted.iter().filter(|source| !existing.contains(source));
        let surplus = existing.iter().filter(|source| self.is_exact && !has_namesake(source, &self.wanted));
        missing.chain(surplus).map(|source| format!("the library {} differs from the source", name(source))).collect()
    }
}

fn name(source: &Bytes) -> Blob {
    Blob(libraries::name(source))
}

fn has_namesake(source: &Bytes, others: &[Bytes]) -> bool {
    others.iter().any(|other| libraries::name(other) == libraries::name(source))
}

/// Empty if the library does not load here. The mesh then decides.
fn function_names(source: &[u8]) -> Vec<String> {
    let library = check_library(source, DEFAULT_REDIS_VERSION, &load_limits(|| Duration::from_millis(wall_ms())));
    library.map(|library| library.functions.into_keys().collect()).unwrap_or_default()
}

fn check_clashes(existing: &[Bytes], wanted: &[Bytes]) -> Result<(), Failure> {
    let mut owners = HashMap::new();
    for staying in existing.iter().filter(|source| !has_namesake(source, wanted)) {
        owners.extend(function_names(staying).into_iter().map(|function| (function, staying)));
    }
    for source in wanted.iter().filter(|_| !owners.is_empty()) {
        if let Some((function, owner)) = function_names(source).iter().find_map(|it| owners.get_key_value(it)) {
            return Err(Failure::Input(format!(
                "the function {function} of the library {} is now in {}. Nothing was restored. Delete that library, \
                 or replace the whole mesh with --exact",
                name(source),
                name(owner)
            )));
        }
    }
    Ok(())
}
