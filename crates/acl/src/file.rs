//! ACL files: one line `user NAME RULE...` for each user.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::channel_default::ChannelDefault;
use crate::rule::{self, Catalog, Invalid, InvalidRule};
use crate::user::User;
use crate::users::check_name;

/// The limit on a file.
pub const MAX_FILE_BYTES: usize = 4 << 20;

const MAX_REPORTED_ERRORS: usize = 10;

/// A user's line, without a line break.
pub fn line(name: &[u8], user: &User) -> Vec<u8> {
    [b"user", name, &user.describe()].join(&b' ')
}

/// The users of a file. `path` appears in errors.
///
/// # Errors
/// What is wrong in the first invalid lines.
pub fn parse(path: &str, text: &[u8], catalog: Catalog<'_>) -> Result<BTreeMap<Bytes, User>, String> {
    parse_under(path, text, catalog, ChannelDefault::default())
}

/// Like [`parse`], under a value of `acl-pubsub-default`.
///
/// # Errors
/// What is wrong in the first invalid lines.
pub fn parse_under(
    path: &str,
    text: &[u8],
    catalog: Catalog<'_>,
    channels: ChannelDefault,
) -> Result<BTreeMap<Bytes, User>, String> {
    let mut users = BTreeMap::new();
    let lines = text.split(|byte| *byte == b'\n').zip(1..);
    let error = |(line, number): (&[u8], u32)| {
        Some(format!("{path}:{number}: {}. ", add(&mut users, line, catalog, channels).err()?))
    };
    let errors: String = lines.filter_map(error).take(MAX_REPORTED_ERRORS).collect();
    if errors.is_empty() { Ok(users) } else { Err(errors.trim_end().into()) }
}

fn add(
    users: &mut BTreeMap<Bytes, User>,
    line: &[u8],
    catalog: Catalog<'_>,
    channels: ChannelDefault,
) -> Result<(), String> {
    match &rule::split(line).collect::<Vec<_>>()[..] {
        [] | [[b'#', ..], ..] => Ok(()),
        [b"user", name, rules @ ..] => {
            check_name(name)?;
            let user = User::new(channels).with_rules_under(rules, catalog, channels).map_err(describe)?;
            match users.insert(Bytes::copy_from_slice(name), user) {
                Some(_) => Err(format!("Duplicate user '{}'", String::from_utf8_lossy(name))),
                None => Ok(()),
            }
        }
        _ => Err("A line should start with user keyword followed by the username".into()),
    }
}

/// The text of an error. It quotes only the rules for commands, because any other invalid text could be a password.
pub fn describe(error: InvalidRule) -> String {
    match error {
        InvalidRule::Rule(rule, why @ Invalid::UnknownName) => format!("Error in applying operation '{rule}': {why}"),
        InvalidRule::Rule(_, why) => why.to_string(),
        InvalidRule::Unclosed(_) => "Unmatched parenthesis in selector definition".into(),
        InvalidRule::TooLong => error.to_string(),
    }
}
