//! Errors on their way from a script to its `pcall` or to the client.
//!
//! `mlua` raises the error of a Rust function as userdata. Scripts expect a string or a table, so every function that catches errors
//! passes them through [`normalize`].

use mlua::{Function, Lua, Value};

use crate::Stop;
use crate::limits::Meter;

/// The chunk name of `sandbox.lua`. Its lines mean nothing to the author of a script.
pub(crate) const SANDBOX: &str = "sandbox";

/// Error and status texts are cut to this length.
const MAX_TEXT_BYTES: usize = 1 << 20;

/// The number of stack frames that are searched for a line of the script.
const MAX_FRAMES: usize = 16;

/// Why a script or library did not produce a result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It is invalid or raised an error. The text is the error reply. Its writes so far stay.
    #[error("{0}")]
    Failed(String),
    /// It was stopped, and must be rolled back.
    #[error("the script was stopped: {0:?}")]
    Stopped(Stop),
}

impl Error {
    pub(crate) fn failed(message: impl AsRef<str>) -> Self {
        Self::Failed(format!("ERR {}", line(message.as_ref().as_bytes())))
    }
}

/// An error reply, which a script sees as the table `{err = text}`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ErrorReply(pub String);

/// The error of the `server` API with this message.
pub(crate) fn api_error(message: &str) -> mlua::Error {
    mlua::Error::external(ErrorReply(format!("ERR {message}")))
}

/// Bytes as text for a message.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT_BYTES)]).into_owned()
}

/// Bytes as the text of a simple string or error: up to the first zero byte, and on one line.
pub(crate) fn line(bytes: &[u8]) -> String {
    text(bytes.split(|byte| *byte == 0).next().unwrap_or_default()).replace(['\r', '\n'], " ")
}

/// Like [`line()`], without trailing line breaks.
pub(crate) fn error_line(bytes: &[u8]) -> String {
    let end = bytes.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1);
    line(&bytes[..end])
}

/// The chunk name and line of a stack frame, if it runs Lua code.
pub(crate) fn frame(lua: &Lua, level: usize) -> Option<(String, usize)> {
    lua.inspect_stack(level, |frame| Some((frame.source().short_src?.into_owned(), frame.current_line()?))).flatten()
}

/// The innermost frame that belongs to the script.
pub(crate) fn script_frame(lua: &Lua) -> Option<(String, usize)> {
    (1..MAX_FRAMES).filter_map(|level| frame(lua, level)).find(|(chunk, _)| chunk != SANDBOX)
}

/// The value that a script may see of an error. Stops the run if the error reports exhausted memory or stack.
pub(crate) fn normalize(lua: &Lua, meter: &Meter, error: Value) -> mlua::Result<Value> {
    let error = match error {
        Value::Error(error) => match cause(&error).downcast_ref::<ErrorReply>() {
            Some(ErrorReply(text)) => Value::Table(lua.create_table_from([("err", text.as_str())])?),
            None => Value::String(lua.create_string(message(&error))?),
        },
        error => error,
    };
    let Value::String(string) = &error else { return Ok(error) };
    let bytes = string.as_bytes();
    if let Some(reason) = exhaustion(&bytes)
        && !is_raised_by_script(lua)
    {
        meter.stop(reason);
    }
    let Some(rest) = without_sandbox_position(&bytes) else { return Ok(error) };
    let position = script_frame(lua).map(|(chunk, line)| format!("{chunk}:{line}: ")).unwrap_or_default();
    lua.create_string([position.as_bytes(), rest].concat()).map(Value::String)
}

/// Whether an error handler is running for a call of `error` or `assert`. The script has then chosen the text, which proves nothing.
fn is_raised_by_script(lua: &Lua) -> bool {
    let Some(raiser) = lua.inspect_stack(1, |frame| frame.function()) else { return false };
    ["error", "assert"].into_iter().any(|name| lua.globals().raw_get::<Function>(name).is_ok_and(|it| it == raiser))
}

/// The error reply for a normalized error that the script did not catch.
pub(crate) fn reply_text(lua: &Lua, error: Value) -> mlua::Result<String> {
    let message = match error {
        Value::Table(table) => match lua.coerce_string(table.raw_get("err")?)? {
            Some(text) => return Ok(error_line(&text.as_bytes())),
            None => "unknown error".into(),
        },
        Value::String(text) => error_line(&text.as_bytes()),
        other => other.to_string()?,
    };
    Ok(format!("ERR {message}"))
}

/// The limit that one of Lua's own error messages reports.
pub(crate) fn exhaustion(message: &[u8]) -> Option<Stop> {
    if message == b"not enough memory" {
        return Some(Stop::Memory);
    }
    let endings: [&[u8]; 3] = [b": stack overflow", b"C stack overflow", b"error in error handling"];
    endings.iter().any(|ending| message.ends_with(ending)).then_some(Stop::Recursion)
}

/// The message of an error, without what `mlua` adds to it.
pub(crate) fn message(error: &mlua::Error) -> String {
    match cause(error) {
        mlua::Error::MemoryError(_) => "not enough memory".into(),
        mlua::Error::StackError => "too many values for the Lua stack".into(),
        mlua::Error::RuntimeError(message) | mlua::Error::SyntaxError { message, .. } => {
            message.split("\nstack traceback:").next().unwrap_or_default().into()
        }
        other => other.to_string(),
    }
}

fn cause(mut error: &mlua::Error) -> &mlua::Error {
    while let mlua::Error::CallbackError { cause, .. } | mlua::Error::BadArgument { cause, .. } = error {
        error = cause;
    }
    error
}

fn without_sandbox_position(message: &[u8]) -> Option<&[u8]> {
    let rest = message.strip_prefix(SANDBOX.as_bytes())?.strip_prefix(b":")?;
    rest[rest.iter().take_while(|byte| byte.is_ascii_digit()).count()..].strip_prefix(b": ")
}
