//! The subcommands of `SCRIPT`.

use bytes::Bytes;
use keyval_dictionary::scripts::{EvictionRisk, is_loaded};
use keyval_engine::commands::scripting::{Sha, no_script};
use keyval_messages::client::Reply;
use keyval_messages::scripts::ScriptChange;

use super::{Catalog, Step, is_flush_mode};

/// SCRIPT LOAD source
pub(super) fn load(catalog: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    let sha = Sha::of(&arguments[2]);
    let stored = catalog.scripts.scripts.get(sha.as_str());
    if stored.is_some_and(|script| is_loaded(script) && !EvictionRisk::of(catalog.scripts).threatens(script)) {
        return Ok(Step::Reply(Reply::text(sha.as_str())));
    }
    catalog.check(sha, &arguments[2])?;
    // The copy does not keep the client's input buffer alive.
    let change = ScriptChange::Load { sha: sha.as_str().into(), source: Bytes::copy_from_slice(&arguments[2]) };
    Ok(Step::Change(change, Reply::text(sha.as_str())))
}

/// `SCRIPT EXISTS sha1 [sha1 ...]`
pub(super) fn exists(catalog: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    let exists = |sha: &Bytes| Sha::parse(sha).and_then(|sha| catalog.source(sha)).is_some();
    let found: Vec<Reply> = arguments[2..].iter().map(|sha| Reply::Integer(exists(sha).into())).collect();
    let step = if found.contains(&Reply::Integer(0)) { Step::ReplyIfCurrent } else { Step::Reply };
    Ok(step(Reply::Array(found)))
}

/// SCRIPT SHOW sha1
pub(super) fn show(catalog: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    let source = Sha::parse(&arguments[2]).and_then(|sha| catalog.source(sha));
    Ok(source.map_or_else(|| Step::ReplyIfCurrent(no_script()), |source| Step::Reply(Reply::Bulk(source))))
}

/// `SCRIPT FLUSH [SYNC | ASYNC]`
pub(super) fn flush(_: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    if !is_flush_mode(&arguments[2..]) {
        return Err(Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    Ok(Step::Change(ScriptChange::FlushScripts, Reply::ok()))
}

/// SCRIPT DEBUG NO
pub(super) fn debug(_: &Catalog<'_>, arguments: &[Bytes]) -> Result<Step, Reply> {
    match &arguments[2].to_ascii_uppercase()[..] {
        b"NO" => Ok(Step::Reply(Reply::ok())),
        b"YES" | b"SYNC" => Err(Reply::error("ERR the Lua debugger is not supported")),
        _ => Err(Reply::error("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}
