//! HTTP Basic authentication for the console.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyval_acl::PasswordHash;

use crate::actors::state::node::Node;
use crate::actors::state::users::Knowledge;

/// What the console makes of a request's credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Allowed,
    Missing,
    Wrong,
}

/// Checks a request for a page that needs a user once any password is set. Wrong credentials are logged.
pub fn check(node: &Node, request: &[u8]) -> Verdict {
    let users = node.known_users().all(node.password());
    let is_open = users.get(keyval_acl::DEFAULT_USER).is_some_and(|user| user.is_open());
    let may_have_users = node.users.knowledge() == Knowledge::Unknown
        && (node.settings.acl.protect_monitoring || !node.settings.acl.file.is_empty());
    if is_open && !may_have_users && users.values().all(|user| user.passwords().is_empty()) {
        return Verdict::Allowed;
    }
    let Some((name, password)) = credentials(request) else { return Verdict::Missing };
    let user = users.get(&name[..]);
    // A user without a password would open the console to everyone.
    if user.is_some_and(|user| user.accepts(&password) && !user.is_nopass()) {
        return Verdict::Allowed;
    }
    node.users.report_failed_login(node.now().instant, "console", user.map(|_| &name[..]));
    Verdict::Wrong
}

fn credentials(request: &[u8]) -> Option<(Vec<u8>, PasswordHash)> {
    let request = String::from_utf8_lossy(request);
    let mut headers =
        request.lines().skip(1).take_while(|line| !line.is_empty()).filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case("authorization"))?;
    let (_, encoded) = value.trim().split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = STANDARD.decode(encoded.trim()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((decoded[..colon].to_vec(), PasswordHash::of(&decoded[colon + 1..])))
}
