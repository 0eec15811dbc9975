//! Reads secrets from files, as Docker and Kubernetes provide them.

use std::env;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::password_variable;

const MAX_SECRET_BYTES: u64 = 64 << 10;

/// The text of a secret file, without a byte order mark and trailing line breaks.
///
/// # Errors
/// When the file is unreadable, too large, not UTF-8, or empty. An empty secret would silently turn protection off.
pub fn read_secret(path: &Path) -> Result<String, String> {
    let secret = read_text(path).map_err(|error| error.to_string())?;
    if secret.is_empty() { Err("the file is empty".into()) } else { Ok(secret) }
}

/// Like [`read_secret`], but a missing or empty file gives an empty text.
///
/// # Errors
/// When the file is unreadable, too large or not UTF-8.
pub fn read_optional_secret(path: &Path) -> Result<String, String> {
    match read_text(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read.map_err(|error| error.to_string()),
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    if keyval_os::text::to_utf8(File::open(path)?).take(MAX_SECRET_BYTES + 1).read_to_string(&mut text)? as u64
        > MAX_SECRET_BYTES
    {
        return Err(io::Error::other("the file is larger than 64 KiB"));
    }
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// `password`, or else the contents of the file that `KEYVAL__CLIENT__PASSWORD_FILE` names.
///
/// # Errors
/// When that file cannot be used.
pub fn password_or_file(password: Option<&str>) -> Result<Option<String>, String> {
    if let Some(password) = password.filter(|password| !password.is_empty()) {
        return Ok(Some(password.to_owned()));
    }
    let name = variable(["KEYVAL__CLIENT__PASSWORD_FILE", "KEYVAL_CLIENT_PASSWORD_FILE"]);
    let path = env::var(name).ok().filter(|path| !path.is_empty());
    path.map(|path| read_secret(Path::new(&path)).map_err(|why| format!("{name} = {path}: {why}"))).transpose()
}

/// The password of nodes that inherit this process's environment. They report an unusable file themselves.
pub fn password_from_environment() -> Option<String> {
    password_or_file(env::var(password_variable()).ok().as_deref()).ok().flatten()
}

/// The spelling of a variable that is set, or else the first.
pub(crate) fn variable(spellings: [&'static str; 2]) -> &'static str {
    spellings.into_iter().find(|name| env::var_os(name).is_some()).unwrap_or(spellings[0])
}
