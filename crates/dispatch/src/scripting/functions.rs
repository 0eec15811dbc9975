//! The subcommands of `FUNCTION`.

use bytes::Bytes;
use keyval_dictionary::scripts::LIBRARIES;
use keyval_engine::commands::glob;
use keyval_engine::commands::scripting::{Error, check_library, load_limits};
use keyval_engine::rdb::{self, DecodeError};
use keyval_messages::client::Reply;
use keyval_messages::scripts::{Function, Library, RestorePolicy, ScriptChange};

use super::{Catalog, Step, is_flush_mode};

/// An error quotes at most this much of an argument.
const MAX_QUOTED_BYTES: usize = 128;

/// `FUNCTION LOAD [REPLACE] source`
pub(super) fn load(catalog: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    let (options, source) = arguments[2..].split_at(arguments.len() - 3);
    if let Some(option) = options.iter().find(|option| !option.eq_ignore_ascii_case(b"REPLACE")) {
        return Err(Reply::error(format!("ERR Unknown option given: {}", quoted(option))));
    }
    let libraries = check(catalog, source)?;
    let reply = Reply::text(libraries[0].name.clone());
    let policy = if options.is_empty() { RestorePolicy::Append } else { RestorePolicy::Replace };
    Ok(Step::Change(ScriptChange::AddLibraries { libraries, policy }, reply))
}

/// `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`
pub(super) fn restore(catalog: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    let policy = match &arguments[3..] {
        [] => RestorePolicy::Append,
        [policy] => match &policy.to_ascii_uppercase()[..] {
            b"APPEND" => RestorePolicy::Append,
            b"REPLACE" => RestorePolicy::Replace,
            b"FLUSH" => RestorePolicy::Flush,
            _ => {
                return Err(Reply::error(
                    "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                ));
            }
        },
        _ => return Err(too_many_arguments(arguments)),
    };
    let sources = rdb::decode_libraries(&arguments[2], LIBRARIES.bytes).map_err(|error| match error {
        DecodeError::TooLarge => Reply::error(LIBRARIES.refusal()),
        error => Reply::error(format!("ERR {error}")),
    })?;
    Ok(Step::Change(ScriptChange::AddLibraries { libraries: check(catalog, &sources)?, policy }, Reply::ok()))
}

/// `FUNCTION DUMP`
pub(super) fn dump(catalog: &Catalog<'_>, _: &[Bytes]) -> Result<Step, Reply> {
    let sources = catalog.scripts.libraries.values().map(|library| &library.source);
    Ok(Step::ReplyIfCurrent(Reply::bulk(rdb::encode_libraries(sources))))
}

/// `FUNCTION DELETE library`
pub(super) fn delete(_: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    let name = str::from_utf8(&arguments[2]).ok().filter(|name| name.len() <= LIBRARIES.bytes);
    Ok(Step::Change(ScriptChange::DeleteLibrary(name.unwrap_or_default().into()), Reply::ok()))
}

/// `FUNCTION FLUSH [SYNC | ASYNC]`
pub(super) fn flush(_: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    if arguments.len() > 3 {
        return Err(too_many_arguments(arguments));
    }
    if !is_flush_mode(&arguments[2..]) {
        return Err(Reply::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    Ok(Step::Change(ScriptChange::AddLibraries { libraries: Vec::new(), policy: RestorePolicy::Flush }, Reply::ok()))
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
pub(super) fn list(catalog: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    let (mut options, mut pattern, mut with_code) = (arguments[2..].iter(), None, false);
    while let Some(option) = options.next() {
        if !with_code && option.eq_ignore_ascii_case(b"WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && option.eq_ignore_ascii_case(b"LIBRARYNAME") {
            let text = options.next().ok_or_else(|| Reply::error("ERR library name argument was not given"))?;
            if text.len() > glob::LONGEST {
                return Err(glob::too_long().into());
            }
            pattern = Some(text.to_ascii_lowercase());
        } else {
            return Err(Reply::error(format!("ERR Unknown argument {}", quoted(option))));
        }
    }
    let is_listed = |library: &&Library| {
        pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, library.name.to_ascii_lowercase().as_bytes()))
    };
    let listed = catalog.scripts.libraries.values().filter(is_listed);
    Ok(Step::ReplyIfCurrent(Reply::Array(listed.map(|library| describe_library(library, with_code)).collect())))
}

/// `FUNCTION STATS`
pub(super) fn stats(catalog: &Catalog<'_>, _: &[Bytes]) -> Result<Step, Reply> {
    let libraries = &catalog.scripts.libraries;
    let functions: usize = libraries.values().map(|library| library.functions.len()).sum();
    let counts = [("libraries_count", libraries.len()), ("functions_count", functions)];
    let lua = map(counts.map(|(name, count)| (name, Reply::Integer(count as i64))));
    Ok(Step::ReplyIfCurrent(map([("running_script", Reply::Null), ("engines", map([("LUA", lua)]))])))
}

/// Runs the top level of each library. All share one time limit.
fn check(catalog: &Catalog<'_>, sources: &[Bytes]) -> Result<Vec<Library>, Reply> {
    let (limits, mut libraries, mut bytes) = (load_limits(catalog.clock), Vec::new(), 0);
    for source in sources {
        let library = check_library(source, catalog.redis_version, &limits).map_err(|error| match error {
            Error::Failed(text) => Reply::error(text),
            Error::Stopped(_) => {
                Reply::error("ERR Error registering functions: ERR FUNCTION LOAD timeout or memory limit")
            }
        })?;
        bytes += library.bytes();
        libraries.push(library);
        if !LIBRARIES.allows(libraries.len(), bytes) {
            return Err(Reply::error(LIBRARIES.refusal()));
        }
    }
    Ok(libraries)
}

fn describe_library(library: &Library, with_code: bool) -> Reply {
    let fields = [
        ("library_name", Reply::text(library.name.clone())),
        ("engine", Reply::text("LUA")),
        ("functions", Reply::Array(library.functions.values().map(describe_function).collect())),
    ];
    map(fields.into_iter().chain(with_code.then(|| ("library_code", Reply::Bulk(library.source.clone())))))
}

fn describe_function(function: &Function) -> Reply {
    map([
        ("name", Reply::text(function.name.clone())),
        ("description", function.description.clone().map_or(Reply::Null, Reply::Bulk)),
        ("flags", Reply::Set(function.flags.names().map(|name| Reply::Simple(name.into())).collect())),
    ])
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}

fn too_many_arguments(arguments: &[Bytes]) -> Reply {
    let name = quoted(&arguments[1]);
    Reply::error(format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try FUNCTION HELP."))
}

fn quoted(argument: &[u8]) -> String {
    String::from_utf8_lossy(&argument[..argument.len().min(MAX_QUOTED_BYTES)]).replace(['\r', '\n'], " ")
}
