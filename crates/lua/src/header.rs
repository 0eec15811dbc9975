//! The first line of a script (`#!lua flags=...`) or of a library (`#!lua name=...`).

use keyval_messages::scripts::ScriptFlags;

use crate::Error;
use crate::errors::text;

/// The limit on the source of one script or library. The compiler cannot be interrupted.
pub const MAX_SOURCE_BYTES: usize = 1 << 20;

/// The flags in the shebang of a script. None if it has no shebang.
///
/// # Errors
/// When the shebang is malformed.
pub fn script_flags(source: &[u8]) -> Result<Option<ScriptFlags>, Error> {
    if !source.starts_with(b"#!") {
        return Ok(None);
    }
    let (engine, options) = split(source).ok_or_else(|| Error::failed("Invalid script shebang"))?;
    let mut flags = ScriptFlags::default();
    for option in options {
        let unknown = || Error::failed(format!("Unknown lua shebang option: {}", text(option)));
        let names = option.strip_prefix(b"flags=").ok_or_else(unknown)?;
        for name in names.split(|byte| *byte == b',').filter(|_| !names.is_empty()) {
            let unexpected = || Error::failed(format!("Unexpected flag in script shebang: {}", text(name)));
            flags = flags.with(name).ok_or_else(unexpected)?;
        }
    }
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(Error::failed(format!("Could not find scripting engine '{}'", text(engine))));
    }
    Ok(Some(flags))
}

/// The name in the header of a library.
pub(crate) fn library_name(source: &[u8]) -> Result<String, Error> {
    if !source.starts_with(b"#!") {
        return Err(Error::failed("Missing library metadata"));
    }
    let (engine, options) = split(source).ok_or_else(|| Error::failed("Invalid library metadata"))?;
    let mut name = None;
    for option in options {
        let Some((_, value)) = option.split_at_checked(5).filter(|(key, _)| key.eq_ignore_ascii_case(b"name=")) else {
            return Err(Error::failed(format!("Invalid metadata value given: {}", text(option))));
        };
        if name.replace(value).is_some() {
            return Err(Error::failed("Invalid metadata value, name argument was given multiple times"));
        }
    }
    let name = name.ok_or_else(|| Error::failed("Library name was not given"))?;
    let name = identifier(name, "Library")?;
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(Error::failed(format!("Engine '{}' not found", text(engine))));
    }
    Ok(name)
}

/// Checks the name of a library or function.
pub(crate) fn identifier(name: &[u8], kind: &str) -> Result<String, Error> {
    if name.is_empty() || !name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
        return Err(Error::failed(format!(
            "{kind} names can only contain letters, numbers, or underscores(_) and must be at least one character long"
        )));
    }
    Ok(text(name))
}

/// The source without its shebang. The line break stays, so that line numbers do not change.
pub(crate) fn body(source: &[u8]) -> &[u8] {
    if source.starts_with(b"#!") { &source[line_end(source).unwrap_or(source.len())..] } else { source }
}

/// The engine and the options of a shebang. None if the line does not end.
fn split(source: &[u8]) -> Option<(&[u8], impl Iterator<Item = &[u8]>)> {
    let mut parts = source[2..line_end(source)?].split(u8::is_ascii_whitespace);
    Some((parts.next()?, parts.filter(|part| !part.is_empty())))
}

fn line_end(source: &[u8]) -> Option<usize> {
    source.iter().position(|byte| *byte == b'\n')
}
