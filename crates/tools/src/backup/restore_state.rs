//! Gives a mesh the users, settings and key groups of a backup, as far as the operator has asked for them.
//!
//! The order matters. Groups and the pin of database 0 come before the keys, which then need not
//! move. So do the memory limits and rules: the mesh's own could evict keys that the backup's keep,
//! and a limit that was set afterwards would evict keys once the restore has reported success. The
//! other settings come after the keys, so that they cannot refuse the restore's connections. Users
//! come last, and the restore's own user is the very last command, so that no later one needs the
//! login that it may have ended.

use bytes::Bytes;
use clap::Args;
use keyval_acl::DEFAULT_USER;
use keyval_client::ClientError;
use keyval_commands::mesh::{SavedRule, SettingsReport};
use keyval_control::compatibility::Compatibility;
use keyval_engine::commands::groups::Pattern;
use keyval_messages::client::Reply;

use super::Failure;
use super::connection::Connection;
use super::scalars::Blob;
use super::state::{self, MeshState};

/// The rules that take away all permissions of a user, and leave its passwords.
const RESET_PERMISSIONS: &str = "clearselectors resetkeys resetchannels alldbs -@all";

/// The parameters that decide whether the mesh keeps a key.
const MEMORY_PARAMETERS: [&str; 2] = ["maxmemory", "maxmemory-policy"];

/// What `keyval restore` restores besides keys and function libraries.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Parts {
    /// Also restore the users, replacing those of the same names. A client.password of the nodes is not part of a backup.
    #[arg(long)]
    users: bool,
    /// Also restore the mesh-wide settings: those of CONFIG SET, the memory rules of databases, and databases.pin_zero and the like.
    #[arg(long)]
    settings: bool,
    /// Also restore the key groups that operators added or kept, with their memory rules.
    #[arg(long)]
    groups: bool,
    /// The same as --users --settings --groups.
    #[arg(long)]
    all: bool,
}

impl Parts {
    /// The chosen parts, named as their flags.
    pub fn names(self) -> Vec<&'static str> {
        let parts = [("users", self.users), ("settings", self.settings), ("groups", self.groups)];
        parts.into_iter().filter_map(|(name, is_chosen)| (is_chosen || self.all).then_some(name)).collect()
    }
}

/// One command, and what it restores.
#[derive(Debug)]
struct Step {
    what: String,
    command: Vec<Bytes>,
}

impl Step {
    fn new(what: String, words: &[&str]) -> Self {
        Self { what, command: words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect() }
    }

    fn with_patterns(mut self, patterns: &[Pattern]) -> Self {
        for pattern in patterns {
            let kind = if matches!(pattern, Pattern::Key(_)) { "KEY" } else { "PREFIX" };
            self.command.extend([Bytes::from(kind), Bytes::copy_from_slice(pattern.start())]);
        }
        self
    }
}

/// The commands that restore the chosen parts.
#[derive(Debug, Default)]
pub struct StateRestore {
    before_keys: Vec<Step>,
    /// These run between `before_keys` and the keys. Those that protect a part of the keys come first.
    memory: Vec<Step>,
    after_keys: Vec<Step>,
    /// What the mesh has refused so far, each with the reason.
    refused: Vec<String>,
    /// The settings that differ from the backup's and are left to the operator.
    warnings: Vec<String>,
}

impl StateRestore {
    /// Changes nothing yet. Fails if the backup lacks a chosen part, or if the connection's user may not see the users.
    pub fn plan(parts: Parts, state: &MeshState, connection: &mut Connection) -> Result<Self, Failure> {
        let (chosen, present) = (parts.names(), state.parts());
        if let Some(part) = chosen.iter().find(|part| !present.contains(part)) {
            let why = match &state.warnings[..] {
                [] => "only backups of keyval 0.3.0 and later have them".to_owned(),
                warnings => warnings.join("; "),
            };
            return Err(Failure::Input(format!("cannot restore the {part}: {why}. Nothing was restored")));
        }
        let mut plan = Self::default();
        if let Some(report) = state.settings.as_ref().filter(|_| chosen.contains(&"settings")) {
            let (current, compatibility) = current_settings(connection)?;
            plan.warnings = differences(report, &current);
            plan.add_compatibility(state.compatibility.as_deref(), compatibility.as_deref());
            plan.add_settings(report);
        }
        if let Some(report) = state.settings.as_ref().filter(|_| chosen.contains(&"groups")) {
            plan.add_groups(report);
        }
        if let Some(users) = state.users.as_ref().filter(|_| chosen.contains(&"users")) {
            let existing = state::lines(connection.call_with_retry(&["ACL", "LIST"])?)?;
            let Reply::Bulk(login) = connection.call_with_retry(&["ACL", "WHOAMI"])? else {
                return Err(Failure::BadReply("ACL WHOAMI".into()));
            };
            let has_node_password = state.settings.as_ref().is_some_and(|report| report.default_has_node_password);
            plan.after_keys.extend(user_steps(users, &existing, &login, has_node_password));
        }
        Ok(plan)
    }

    /// The defaults decide the memory limits, so they come before the keys. A mesh of 0.3.0 has no `current` value, and cannot
    /// change it.
    fn add_compatibility(&mut self, saved: Option<&str>, current: Option<&str>) {
        let key = Compatibility::KEY;
        let saved = saved.unwrap_or(Compatibility::V0_3.name());
        if let Some(current) = current.filter(|current| *current != saved) {
            self.before_keys.push(Step::new(format!("the setting {key}"), &["MESH", "CONFIGURE", key, saved]));
            self.warnings.push(format!(
                "{key} was {current}, and is now {saved} as in the backup's mesh; `keyval ctl {key}` lists what that changes"
            ));
        }
    }

    fn add_settings(&mut self, report: &SettingsReport) {
        let configure =
            |key: &str, value: &str| Step::new(format!("the setting {key}"), &["MESH", "CONFIGURE", key, value]);
        self.before_keys.push(configure("databases.pin_zero", &report.pin_zero.to_string()));
        for (key, value) in &report.settings {
            self.after_keys.push(configure(key, value));
        }
        for (database, rule) in &report.databases {
            self.memory.push(memory_step("database", &database.to_string(), rule));
        }
        // One command sets the limit and the policy, so that neither meets the mesh's other one.
        let mut memory = Vec::new();
        for (name, value) in &report.parameters {
            match MEMORY_PARAMETERS.contains(&name.as_str()) {
                true => memory.extend([name.as_str(), value]),
                false => {
                    self.after_keys.push(Step::new(format!("the parameter {name}"), &["CONFIG", "SET", name, value]));
                }
            }
        }
        if !memory.is_empty() {
            let command = [&["CONFIG", "SET"], &memory[..]].concat();
            self.memory.push(Step::new(format!("the parameters {}", memory.join(" ")), &command));
        }
    }

    fn add_groups(&mut self, report: &SettingsReport) {
        if !report.forbidden.is_empty() {
            let step = Step::new("the forbidden patterns".into(), &["MESH", "GROUP", "FORBID"]);
            self.before_keys.push(step.with_patterns(&report.forbidden));
        }
        for group in &report.groups {
            let step = Step::new(format!("the group {}", group.name), &["MESH", "GROUP", "ADD", &group.name]);
            self.before_keys.push(step.with_patterns(&group.patterns));
            if let Some(rule) = &group.memory {
                self.memory.insert(0, memory_step("group", &group.name, rule));
            }
        }
    }

    /// Runs the commands that precede the keys.
    pub fn begin(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        self.refused = run(&self.before_keys, connection)?;
        self.refused.extend(run(&self.memory, connection)?);
        Ok(())
    }

    /// Adds advice to a failure to write the keys, if a limit of the backup may have caused it.
    pub fn explain(&self, failure: Failure) -> Failure {
        match failure {
            Failure::Mesh(ClientError::Refused(why)) if why.starts_with("OOM") && !self.memory.is_empty() => {
                Failure::Input(format!(
                    "{why}. The mesh now has the backup's memory limits; add nodes, or raise the limits and restore \
                     with --over and without --all, --settings and --groups"
                ))
            }
            other => other,
        }
    }

    /// Runs the remaining commands. A refusal does not stop the others, and all refusals are reported together. Returns the
    /// warnings.
    pub fn finish(mut self, connection: &mut Connection) -> Result<Vec<String>, Failure> {
        self.refused.extend(run(&self.after_keys, connection)?);
        if self.refused.is_empty() {
            return Ok(self.warnings);
        }
        let refused = self.refused.join("; ");
        Err(Failure::Input(format!("RestoreIncomplete: the keys are restored, but the mesh refused {refused}")))
    }
}

/// The settings of the mesh, and its `compatibility`. They are empty if it refuses to list them.
fn current_settings(connection: &mut Connection) -> Result<(SettingsReport, Option<String>), Failure> {
    let Ok(Reply::Bulk(json)) = state::try_call(connection, &["MESH", "SETTINGS"])? else {
        return Ok(Default::default());
    };
    let report = serde_json::from_slice(&json).map_err(|error| Failure::BadReply(error.to_string()))?;
    Ok((report, state::compatibility_in(&json)))
}

/// A warning for each setting that is not restored and has another value in the mesh.
fn differences(saved: &SettingsReport, current: &SettingsReport) -> Vec<String> {
    let difference = |(key, was): (&String, &String)| {
        let is = current.sizing.get(key).filter(|is| *is != was)?;
        Some(format!(
            "{key} stays {is}, but was {was} in the backup's mesh; `keyval ctl config set {key} {was}` changes it"
        ))
    };
    saved.sizing.iter().filter_map(difference).collect()
}

/// Returns the refusals.
fn run(steps: &[Step], connection: &mut Connection) -> Result<Vec<String>, Failure> {
    let mut refused = Vec::new();
    for Step { what, command } in steps {
        let reply = state::try_call(connection, command.as_slice()).map_err(|failure| {
            Failure::Input(format!("could not restore {what}: {failure}; run the command again with --over"))
        })?;
        refused.extend(reply.err().map(|why| format!("{what} ({why})")));
    }
    Ok(refused)
}

fn memory_step(kind: &str, name: &str, rule: &SavedRule) -> Step {
    let policy = rule.policy.as_deref().unwrap_or("default");
    let limit = rule.limit.map_or_else(|| "none".to_owned(), |limit| limit.to_string());
    let words = ["MESH", "MEMORY", "SET", kind, name, "POLICY", policy, "LIMIT", &limit];
    Step::new(format!("the memory rule of {kind} {name}"), &words)
}

/// The commands for the users that differ from the mesh's. `login` is the restore's own user.
fn user_steps(users: &[Blob], existing: &[Blob], login: &[u8], default_has_node_password: bool) -> Vec<Step> {
    let changed = users.iter().filter(|line| !existing.contains(line));
    let mut steps: Vec<Step> = changed.filter_map(|line| user_step(&line.0, default_has_node_password)).collect();
    steps.sort_by_key(|step| step.command[2][..] == *login);
    steps
}

/// Turns a line of `ACL LIST` into `ACL SETUSER`.
fn user_step(line: &Bytes, default_has_node_password: bool) -> Option<Step> {
    let mut words = line.split(|byte| *byte == b' ').skip(1).map(Bytes::copy_from_slice);
    let name = words.next()?;
    let mut rules: Vec<Bytes> = words.collect();
    // A password from the old nodes' settings must not override that of the new nodes, and an open mesh must not open a closed one.
    let is_open = rules.iter().any(|rule| rule[..] == *b"nopass");
    let keeps_passwords = name[..] == *DEFAULT_USER && (default_has_node_password || is_open);
    if keeps_passwords {
        rules.retain(|rule| rule[..] != *b"nopass" && rule[..] != *b"on" && !rule.starts_with(b"#"));
    }
    let reset = if keeps_passwords { RESET_PERMISSIONS } else { "reset resetchannels" };
    let mut step = Step::new(format!("the user {}", name.escape_ascii()), &["ACL", "SETUSER"]);
    step.command.push(name);
    step.command.extend(reset.split(' ').map(Bytes::from).chain(rules));
    Some(step)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(users: &[&'static str], login: &str, default_has_node_password: bool) -> Vec<String> {
        let users: Vec<Blob> = users.iter().map(|line| Blob(Bytes::from(*line))).collect();
        let existing = [Blob(Bytes::from("user same on"))];
        let text = |step: Step| {
            step.command[2..].iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" ")
        };
        user_steps(&users, &existing, login.as_bytes(), default_has_node_password).into_iter().map(text).collect()
    }

    #[test]
    fn another_replication_factor_is_named_and_not_restored() {
        let report = |factor: &str| {
            let sizing = [("replication.factor", factor), ("replication.min_copies", "1")];
            let sizing = sizing.map(|(key, value)| (key.to_owned(), value.to_owned()));
            SettingsReport { sizing: sizing.into(), ..SettingsReport::default() }
        };
        let warnings = differences(&report("3"), &report("2"));
        assert!(warnings.len() == 1 && warnings[0].contains("config set replication.factor 3"), "{warnings:?}");
        let mut plan = StateRestore::default();
        plan.add_settings(&report("3"));
        assert!(plan.after_keys.is_empty());
    }

    #[test]
    fn the_own_user_is_changed_last_and_an_equal_one_not_at_all() {
        let users = ["user admin off", "user same on", "user shop on #ab"];
        assert_eq!(
            commands(&users, "admin", false),
            ["shop reset resetchannels on #ab", "admin reset resetchannels off"]
        );
    }

    #[test]
    fn the_default_user_gets_only_passwords_that_a_rule_gave_it() {
        let kept = [format!("default {RESET_PERMISSIONS} +get")];
        assert_eq!(commands(&["user default on #ab +get"], "default", true), kept);
        assert_eq!(commands(&["user default on nopass +get"], "default", false), kept);
        assert_eq!(commands(&["user default on #ab"], "default", false), ["default reset resetchannels on #ab"]);
    }
}
