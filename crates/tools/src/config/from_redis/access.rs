//! Converts the password, the users and `rename-command`.
//!
//! keyval reads users only from `acl.file`. So `user` lines and renamed commands become the text of such a file, without which the
//! node does not start.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;

use bytes::Bytes;
use keyval_acl::{DEFAULT_USER, PasswordHash, User, check_name, file};
use keyval_dispatch::acl::find_name;
use keyval_os::output::escape_field;

use super::conversion::Conversion;
use super::report::{ACL_PREFIX, Verdict};
use super::syntax::Directive;

type Users = BTreeMap<Bytes, User>;

impl Conversion {
    pub(super) fn access(&mut self) -> Result<(), String> {
        if let Some(protected) = self.take("protected-mode") {
            self.report.convert(&protected, "client.protected", protected.is_yes()?)?;
        }
        if let Some(password) = self.take("requirepass").filter(|it| it.text() != Ok("")) {
            self.report.convert(&password, "client.password", password.text()?)?;
        }
        self.users()?;
        let limits_clients = self.report.value("acl.file").is_some()
            || self.report.value("tls.require_client_cert") == Some("true")
            || self.report.value("client.listen") == Some("off");
        if limits_clients {
            let comment =
                "Generated, because what keeps clients out does not cover the peer port. All nodes need the same one.";
            self.report.set("mesh.secret", hex::encode(rand::random::<[u8; 24]>()), comment);
        }
        Ok(())
    }

    fn users(&mut self) -> Result<(), String> {
        let (lines, acl_file) = (self.take_all("user"), self.take_enabled("aclfile"));
        let (renames, denials) = self.renamed_commands()?;
        let all_channels = self.users_start_with_all_channels()?;
        let users = match (&acl_file, lines.first()) {
            (Some(_), Some(line)) => return Err(line.error("cannot be combined with aclfile, in Redis either")),
            (Some(acl_file), None) if renames.is_empty() && !all_channels => return self.keep_acl_file(acl_file),
            (Some(acl_file), None) => self.read_acl_file(acl_file, all_channels)?,
            (None, _) => parse_users(&lines, all_channels)?,
        };
        if renames.is_empty() && self.adds_nothing(&users) {
            let reason = "The default user has all permissions, and client.password as its password.";
            lines.iter().chain(&acl_file).for_each(|line| self.report.note(Verdict::Unnecessary, line, reason));
            return Ok(());
        }
        let causes: Vec<&Directive> = lines.iter().chain(&acl_file).chain(&renames).collect();
        self.write_acl_file(users, &denials).map_err(|why| causes[0].error(why))?;
        let reason = format!(
            "The users are in the lines that begin with {ACL_PREFIX}. Put them into acl.file, or the node will not start: \
             `sed -n 's/^{ACL_PREFIX}//p' keyval.toml > users.acl`"
        );
        causes.iter().for_each(|cause| self.report.review(cause, &reason));
        Ok(())
    }

    /// Whether `acl-pubsub-default` is `allchannels`. The directive stays in `remaining`, so that the report lists it: it does not
    /// carry over to users created later.
    pub(super) fn users_start_with_all_channels(&self) -> Result<bool, String> {
        let Some(default) = self.remaining.iter().rfind(|it| it.name == "acl-pubsub-default") else { return Ok(false) };
        Ok(default.choice(&["allchannels", "resetchannels"])? == "allchannels")
    }

    /// The `rename-command` lines that concern keyval, and the ACL rules that deny their commands.
    pub(super) fn renamed_commands(&mut self) -> Result<(Vec<Directive>, String), String> {
        let (mut renames, mut denials) = (Vec::new(), String::new());
        for rename in self.take_all("rename-command") {
            let [command, _] = rename.texts()?[..] else {
                return Err(rename.error("expected a command and its new name"));
            };
            let command = command.to_lowercase();
            if keyval_dispatch::lookup(command.as_bytes()).is_none() {
                self.report.note(Verdict::Unnecessary, &rename, "keyval does not have this command.");
                continue;
            }
            let reason = "keyval cannot rename commands, so every user is denied them, except AUTH, HELLO, QUIT and RESET. Give \
                          administrators a user of their own, and deny the others MESH, which controls the mesh (docs/users.md).";
            self.report.review(&rename, reason);
            denials += &format!(" -{command}");
            renames.push(rename);
        }
        Ok((renames, denials))
    }

    fn keep_acl_file(&mut self, acl_file: &Directive) -> Result<(), String> {
        if let Err(why) = self.read_acl_file(acl_file, false) {
            self.report.review(acl_file, format!("The node will not start until it can load this file. {why}"));
        }
        self.report.convert(acl_file, "acl.file", self.path(acl_file)?)
    }

    fn read_acl_file(&self, acl_file: &Directive, all_channels: bool) -> Result<Users, String> {
        read_users(&self.path(acl_file)?, all_channels).map_err(|why| acl_file.error(why))
    }

    /// Whether `users` is just the unrestricted default user that `client.password` already gives, as `CONFIG REWRITE` writes it.
    pub(super) fn adds_nothing(&self, users: &Users) -> bool {
        let has_same_login = |user: &User| match self.report.value("client.password") {
            Some(password) => user.passwords().len() == 1 && user.accepts(&PasswordHash::of(password.as_bytes())),
            None => user.is_open(),
        };
        users.iter().all(|(name, user)| name == DEFAULT_USER && user.is_unrestricted() && has_same_login(user))
    }

    pub(super) fn write_acl_file(&mut self, mut users: Users, denials: &str) -> Result<(), String> {
        if !users.contains_key(DEFAULT_USER) && !denials.is_empty() {
            let login = self.report.value("client.password").map_or("nopass".into(), |it| format!(">{it}"));
            let rules = ["on", &login, "~*", "&*", "+@all"].map(str::as_bytes);
            let user = User::default().with_rules(&rules, &find_name).map_err(|error| error.to_string())?;
            users.insert(DEFAULT_USER.into(), user);
        }
        for (name, user) in &users {
            let line = String::from_utf8(file::line(name, user)).ok().filter(|line| escape_field(line) == *line);
            let line = line.ok_or("a user's name or rules are not printable text; move the users to an aclfile")?;
            self.report.acl_lines.push(with_denials(&line, denials));
        }
        self.report.set(
            "acl.file",
            "users.acl",
            "Create this file from the lines below the settings, and give its full path.",
        );
        Ok(())
    }
}

/// The users of an ACL file.
pub(super) fn read_users(path: &str, all_channels: bool) -> Result<Users, String> {
    let mut text = Vec::new();
    let read = File::open(path).and_then(|it| it.take(file::MAX_FILE_BYTES as u64 + 1).read_to_end(&mut text));
    match read {
        Ok(bytes) if bytes <= file::MAX_FILE_BYTES => {
            file::parse(path, &if all_channels { file_with_all_channels(&text) } else { text }, &find_name)
        }
        Ok(_) => Err(format!("{path} is larger than {} MiB", file::MAX_FILE_BYTES >> 20)),
        Err(error) => Err(format!("{path}: {error}")),
    }
}

/// Parses `user` directives into ACL users. Passwords are replaced with their hashes.
pub(super) fn parse_users(lines: &[Directive], all_channels: bool) -> Result<Users, String> {
    let mut users = Users::new();
    for line in lines {
        let (name, rules) = line.arguments.split_first().ok_or_else(|| line.error("expected a name and rules"))?;
        check_name(name).map_err(|why| line.error(why))?;
        let rules = if all_channels { with_all_channels(rules) } else { rules.to_vec() };
        let rules: Vec<&[u8]> = rules.iter().map(Vec::as_slice).collect();
        let user = User::default().with_rules(&rules, &find_name).map_err(|error| line.error(file::describe(error)))?;
        if users.insert(name.clone().into(), user).is_some() {
            return Err(line.error("this user is defined twice"));
        }
    }
    Ok(users)
}

/// Adds `allchannels` to ACL rules wherever `acl-pubsub-default allchannels` implies it: at the start, after `reset`, and in each
/// selector.
fn with_all_channels(rules: &[impl AsRef<[u8]>]) -> Vec<Vec<u8>> {
    let spell_out = |rule: &[u8]| match rule {
        [b'(', rest @ ..] => vec![[b"(allchannels ", rest].concat()],
        _ if rule.eq_ignore_ascii_case(b"reset") => vec![rule.to_vec(), b"allchannels".to_vec()],
        _ => vec![rule.to_vec()],
    };
    std::iter::once(b"allchannels".to_vec()).chain(rules.iter().flat_map(|rule| spell_out(rule.as_ref()))).collect()
}

/// Applies [`with_all_channels`] to each user of an ACL file.
fn file_with_all_channels(text: &[u8]) -> Vec<u8> {
    let convert = |line: &[u8]| {
        let words: Vec<&[u8]> = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
        let [b"user", name, rules @ ..] = &words[..] else { return line.to_vec() };
        [b"user", *name, &with_all_channels(rules).join(&b' ')].join(&b' ')
    };
    text.split(|byte| *byte == b'\n').map(convert).collect::<Vec<_>>().join(&b'\n')
}

/// Appends the `denials` to the main rules of a `user` line and to each of its selectors, because any one of them could allow a
/// command.
fn with_denials(line: &str, denials: &str) -> String {
    // The first two words are `user` and the name. No rule but a selector begins with a parenthesis.
    let name_end = line.match_indices(' ').nth(1).map_or(line.len(), |(place, _)| place);
    let (start, rules) = line.split_at(name_end);
    let mut parts = rules.split(" (");
    let root = parts.next().unwrap_or_default();
    let selectors: String = parts.map(|it| format!(" ({}{denials})", it.strip_suffix(')').unwrap_or(it))).collect();
    format!("{start}{root}{denials}{selectors}")
}
