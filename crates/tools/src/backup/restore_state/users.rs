//! The steps for the users in which a mesh differs from a backup.

use bytes::Bytes;
use keyval_acl::DEFAULT_USER;

use super::steps::{RestoreStep, Steps};
use crate::backup::Failure;
use crate::backup::scalars::Blob;

/// The rules that take away all permissions of a user, and leave its passwords.
const RESET_PERMISSIONS: &str = "clearselectors resetkeys resetchannels alldbs -@all";

/// A line of `ACL LIST`.
struct User {
    name: Bytes,
    rules: Vec<Bytes>,
}

impl User {
    fn parse(line: &Blob) -> Option<Self> {
        let mut fields = line.0.split(|byte| *byte == b' ').skip(1).map(Bytes::copy_from_slice);
        Some(Self { name: fields.next()?, rules: fields.collect() })
    }

    /// The rules without those that let the user log in.
    fn permissions(&self) -> Vec<Bytes> {
        let is_login = |rule: &Bytes| rule[..] == *b"nopass" || rule[..] == *b"on" || rule.starts_with(b"#");
        self.rules.iter().filter(|rule| !is_login(rule)).cloned().collect()
    }

    fn step(&self, action: &str) -> RestoreStep {
        let mut step = RestoreStep::new(format!("the user {}", self.name.escape_ascii()), &["ACL", action]);
        step.command.push(self.name.clone());
        step
    }

    /// None if the mesh's user of this name is as wanted.
    fn restore(&self, present: Option<&Self>, default_has_node_password: bool) -> Option<RestoreStep> {
        // A password from the old nodes' settings must not override that of the new nodes, and an open mesh must not open a closed one.
        let is_open = self.rules.iter().any(|rule| rule[..] == *b"nopass");
        let keeps_passwords = self.name[..] == *DEFAULT_USER && (default_has_node_password || is_open);
        let rules = if keeps_passwords { self.permissions() } else { self.rules.clone() };
        let is_restored = |present: &Self| {
            if !keeps_passwords {
                return present.rules == rules;
            }
            // Without its passwords the user is not enabled either, so it may stay disabled.
            let mut permissions = present.permissions();
            permissions.retain(|rule| rule[..] != *b"off" || rules.contains(rule));
            permissions == rules
        };
        if present.is_some_and(is_restored) {
            return None;
        }
        let reset = if keeps_passwords { RESET_PERMISSIONS } else { "reset resetchannels" };
        let mut step = self.step("SETUSER");
        step.command.extend(reset.split(' ').map(Bytes::from).chain(rules));
        Some(step)
    }
}

/// A line of `ACL LIST` with the permissions that the former ACL categories of `FT.*` gave its user.
pub fn pin_search_permissions(line: &Blob) -> Result<Blob, Failure> {
    let Some(User { name, rules }) = User::parse(line) else { return Ok(line.clone()) };
    let rules: Vec<&[u8]> = rules.iter().map(|rule| &rule[..]).collect();
    let user = keyval_acl::User::default().with_rules(&rules, &keyval_dispatch::acl::find_name);
    let user = user.map_err(|why| Failure::Input(format!("the backup's user {}: {why}", name.escape_ascii())))?;
    Ok(Blob([b"user ", &name[..], b" ", &user.with_search_permissions_pinned().describe()].concat().into()))
}

/// `login` is the restore's own user.
pub fn add_users(steps: &mut Steps, wanted: &[Blob], present: &[Blob], login: &[u8], default_has_node_password: bool) {
    let wanted: Vec<User> = wanted.iter().filter_map(User::parse).collect();
    let present: Vec<User> = present.iter().filter_map(User::parse).collect();
    let mut changes = Vec::new();
    for user in &wanted {
        let namesake = present.iter().find(|other| other.name == user.name);
        changes.extend(user.restore(namesake, default_has_node_password));
    }
    for user in present.iter().filter(|user| wanted.iter().all(|other| other.name != user.name)) {
        changes.extend(steps.admit(user.step("DELUSER"), true));
    }
    for step in changes {
        if step.command[2][..] == *login {
            steps.own_user = Some(step);
        } else {
            steps.after_keys.push(step);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(users: &[&'static str], login: &str, default_has_node_password: bool) -> Vec<String> {
        let users: Vec<Blob> = users.iter().map(|line| Blob(Bytes::from(*line))).collect();
        let existing = [Blob(Bytes::from("user same on"))];
        let text = |step: &RestoreStep| {
            step.command[2..].iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" ")
        };
        let mut steps = Steps::default();
        add_users(&mut steps, &users, &existing, login.as_bytes(), default_has_node_password);
        steps.all().map(text).collect()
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
