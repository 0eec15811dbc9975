//! Splits a list of rules, and reports those that are invalid.

use std::borrow::Cow;

/// The limit on a user as `ACL LIST` prints it.
pub(crate) const MAX_USER_BYTES: usize = 16 << 10;

/// Looks up a name in lower case: `get`, `client|id` or `@read`.
pub type Catalog<'a> = &'a dyn Fn(&str) -> Option<NameKind>;

/// What a name in a rule refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameKind {
    /// A category, a subcommand, or a command without subcommands.
    Simple,
    /// A command with subcommands.
    Container,
}

/// Why a rule is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum Invalid {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownName,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    PatternAfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
         'resetchannels' to start with an empty list of channels"
    )]
    PatternAfterAllChannels,
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    Hash,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error("The provided database ID is out of range")]
    Database,
}

/// Why a list of rules is refused. Passwords in the quoted rule are redacted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRule {
    /// This rule is invalid.
    #[error("Error in ACL SETUSER modifier '{0}': {1}")]
    Rule(String, Invalid),
    /// The selector that begins like this is not closed.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Unclosed(String),
    /// The rules are too long.
    #[error("the rules of a user cannot be longer than {} KiB", MAX_USER_BYTES >> 10)]
    TooLong,
}

/// The rules, with the parts of each selector joined.
pub(crate) fn join_selectors<'a>(rules: &[&'a [u8]]) -> Result<Vec<Cow<'a, [u8]>>, InvalidRule> {
    let (mut joined, mut rest) = (Vec::new(), rules);
    while let [first, ..] = rest {
        let mut count = 1;
        if first.starts_with(b"(") {
            count +=
                rest.iter().position(|it| it.ends_with(b")")).ok_or_else(|| InvalidRule::Unclosed(quote(first)))?;
        }
        joined.push(if count == 1 { Cow::Borrowed(*first) } else { Cow::Owned(rest[..count].join(&b' ')) });
        rest = &rest[count..];
    }
    Ok(joined)
}

/// A rule for an error message, cut off where a password begins.
pub(crate) fn quote(rule: &[u8]) -> String {
    let starts_password = |&at: &usize| b"><#!".contains(&rule[at]) && (at == 0 || b"( ".contains(&rule[at - 1]));
    match (0..rule.len()).find(starts_password) {
        Some(at) => format!("{}(redacted)", String::from_utf8_lossy(&rule[..=at])),
        None => String::from_utf8_lossy(rule).into_owned(),
    }
}

/// Whether a byte separates rules in a file, so that no name or pattern may contain it.
pub(crate) fn is_separator(byte: &u8) -> bool {
    matches!(byte, 0 | b'\t'..=b'\r' | b' ')
}

/// The rules in a line or selector.
pub(crate) fn split(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(is_separator).filter(|rule| !rule.is_empty())
}
