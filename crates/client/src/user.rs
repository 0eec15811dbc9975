//! The user as which a tool logs in. A tool talks to one mesh, so it applies to every connection of the process.

use std::env;
use std::sync::OnceLock;

use percent_encoding::percent_decode_str;

/// The environment variable that names the user.
pub const USER_VARIABLE: &str = "KEYVAL_USER";

static USER: OnceLock<String> = OnceLock::new();

/// Sets the user of this process. One in the URL `at` overrides `user`.
pub fn log_in_as(user: Option<&str>, at: &str) {
    if let Some(user) = user_in_url(at).or(user.map(str::to_owned)) {
        USER.get_or_init(|| user);
    }
}

/// The user of this process.
pub(crate) fn user() -> Option<String> {
    USER.get().cloned().or_else(|| env::var(USER_VARIABLE).ok())
}

/// The `AUTH` command for a new connection, if it needs one.
pub(crate) fn login_command(user: Option<String>, password: Option<&str>) -> Option<Vec<String>> {
    let (user, password) = (user.filter(|user| !user.is_empty() && user != "default"), password.unwrap_or_default());
    (user.is_some() || !password.is_empty())
        .then(|| ["AUTH".into()].into_iter().chain(user).chain([password.into()]).collect())
}

/// The user that a `redis://USER:PASSWORD@HOST` URL names.
pub fn user_in_url(url: &str) -> Option<String> {
    let (_, rest) = url.split_once("://").filter(|(_, rest)| !rest.starts_with('/'))?;
    let (credentials, _) = rest.rsplit_once('@')?;
    let (user, _) = credentials.split_once(':').filter(|(user, _)| !user.is_empty())?;
    Some(percent_decode_str(user).decode_utf8_lossy().into_owned())
}
