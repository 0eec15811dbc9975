//! Copies the source's ACL users, with the hashes of their passwords.
//!
//! Two users of the mesh are never changed: `default`, whose password protects the mesh and may protect its peer port, and the one
//! that the migration is logged in as.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_acl::{DEFAULT_USER, Invalid, InvalidRule, User, check_name, file};
use keyval_dispatch::acl::find_name;
use keyval_messages::client::Reply;
use keyval_types::Database;

use super::source::{Source, strings};
use super::target::Target;
use super::{Error, Result};
use crate::backup::scalars::Blob;

/// Each user by name, or why keyval cannot have it.
pub type Users = BTreeMap<Bytes, Result<User, String>>;

/// The users of all primaries.
pub fn of_source(source: &mut Source) -> Result<Users> {
    // Redis 6.0 has no rules for channels, and allows them all.
    let implied = if source.product.starts_with("Redis 6.0.") { "allchannels" } else { "" };
    let mut users = Users::new();
    for primary in source.primaries() {
        let lines = match source.call(&primary, 0, &["ACL", "LIST"]) {
            Err(Error::Source(_)) if predates_users(&source.product) => continue,
            reply => strings(reply?),
        };
        for (name, user) in lines.iter().filter_map(|line| parse(line, implied)) {
            let differs = users.get(&name).is_some_and(|known| rules(known) != rules(&user));
            users.insert(name, if differs { Err("its rules differ between the primaries".into()) } else { user });
        }
    }
    Ok(users)
}

fn predates_users(product: &str) -> bool {
    ["Redis 2.", "Redis 3.", "Redis 4.", "Redis 5."].iter().any(|old| product.starts_with(old))
}

fn rules(user: &Result<User, String>) -> Option<Vec<u8>> {
    user.as_ref().ok().map(User::describe)
}

/// Parses a line of `ACL LIST`. Rules for commands and categories that keyval lacks are dropped, because they allow and deny nothing.
fn parse(line: &Bytes, implied_rule: &str) -> Option<(Bytes, Result<User, String>)> {
    let mut words = line.split(|byte| *byte == b' ').skip(1);
    let name = line.slice_ref(words.next()?);
    let mut rules = vec![implied_rule.as_bytes()];
    for word in words {
        let rule = word.strip_suffix(b")").unwrap_or(word);
        rules.push(if names_unknown_command(rule) { &word[rule.len()..] } else { word });
    }
    let user = check_name(&name).and_then(|()| User::default().with_rules(&rules, &find_name).map_err(file::describe));
    Some((name, user))
}

fn names_unknown_command(rule: &[u8]) -> bool {
    matches!(User::default().with_rules(&[rule], &find_name), Err(InvalidRule::Rule(_, Invalid::UnknownName)))
}

/// What to do about the source's `default` user, unless it is open to everyone.
pub fn default_user_advice(users: &Users) -> Option<&'static str> {
    let is_plain = users.get(DEFAULT_USER)?.as_ref().is_ok_and(|user| user.is_open() && user.is_unrestricted());
    (!is_plain).then_some(
        "the password and rules of the user `default` are not copied, because they protect the mesh itself; set client.password, \
         or run ACL SETUSER default",
    )
}

pub struct UserCopier {
    /// The users that this migration has written, and so may change and delete.
    owned: BTreeSet<Bytes>,
    /// Whether other users of the same names are overwritten too (`--replace`).
    replace: bool,
}

impl UserCopier {
    pub fn new(replace: bool) -> Self {
        Self { owned: BTreeSet::new(), replace }
    }

    /// Makes the mesh's users equal to `theirs`. Returns what the operator should know.
    pub fn copy(&mut self, theirs: &Users, target: &mut Target) -> Result<Vec<String>> {
        let mut notices: Vec<String> = default_user_advice(theirs).map(str::to_owned).into_iter().collect();
        for name in self.owned.iter().filter(|name| !theirs.contains_key(*name)) {
            target.call(Database::ZERO, &[&b"ACL"[..], b"DELUSER", name])?;
        }
        self.owned.retain(|name| theirs.contains_key(name));
        if theirs.keys().all(|name| name == DEFAULT_USER) {
            return Ok(notices);
        }
        let lines = strings(target.call(Database::ZERO, &["ACL", "LIST"])?);
        let ours: Users = lines.iter().filter_map(|line| parse(line, "")).collect();
        let login = target.call(Database::ZERO, &["ACL", "WHOAMI"])?;
        for (name, user) in theirs.iter().filter(|(name, _)| *name != DEFAULT_USER) {
            let may_overwrite = self.replace || self.owned.contains(name);
            let outcome = match (user, ours.get(name)) {
                (Err(why), _) => Err(why.clone()),
                (_, Some(existing)) if rules(existing) == rules(user) => continue,
                _ if matches!(&login, Reply::Bulk(login) if login == name) => {
                    Err("the migration is logged in to the mesh under that name".to_owned())
                }
                (_, Some(_)) if !may_overwrite => {
                    Err("the mesh has another user of that name, which --replace overwrites".to_owned())
                }
                (Ok(user), _) => self.write(name, user, target).map_err(|error| error.to_string()),
            };
            let (name, is_open) = (Blob(name.clone()), user.as_ref().is_ok_and(User::is_open));
            notices.push(match outcome {
                Ok(()) if is_open => format!("warning: copied the user {name}, which logs in without a password"),
                Ok(()) => format!("copied the user {name}"),
                Err(why) => format!("warning: the user {name} was not copied: {why}"),
            });
        }
        Ok(notices)
    }

    fn write(&mut self, name: &Bytes, user: &User, target: &mut Target) -> Result<()> {
        let rules = user.describe();
        let mut arguments = vec![&b"ACL"[..], b"SETUSER", &name[..], b"reset"];
        arguments.extend(rules.split(|byte| *byte == b' '));
        target.call(Database::ZERO, &arguments)?;
        self.owned.insert(name.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(line: &'static str) -> Vec<u8> {
        parse(&Bytes::from(line), "").unwrap().1.unwrap().describe()
    }

    #[test]
    fn rules_for_commands_that_keyval_lacks_are_dropped() {
        assert_eq!(
            converted("user a on nopass ~k* -@all +graph.query +get +@graph (~x -@all +set +graph.list)"),
            converted("user a on nopass ~k* -@all +get (~x -@all +set)")
        );
    }
}
