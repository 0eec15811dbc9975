//! The Rust functions that `sandbox.lua` builds on.

use std::rc::Rc;

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, Result, Table, Value};

use super::strings;
use crate::limits::STEPS_PER_CHECK;
use crate::native::{Call, Module, State};
use crate::{MAX_SOURCE_BYTES, errors};

/// Lua shows no more than this of a chunk's name.
const MAX_CHUNK_NAME_BYTES: usize = 80;

/// The size of an element in the array part of a table.
const ELEMENT_BYTES: usize = 16;

pub(crate) fn natives(lua: &Lua, state: &Rc<State>) -> Result<Table> {
    let module = Module::new(lua, state)?;
    module.define("charge", |call| call.meter.charge(STEPS_PER_CHECK as usize))?;
    module.define("charge_elements", |call| {
        let count = call.number(0)? as usize;
        call.meter.allow_bytes(count.saturating_mul(ELEMENT_BYTES))?;
        call.meter.charge(count)
    })?;
    module.define("collectgarbage", collectgarbage)?;
    module.define("loadstring", loadstring)?;
    module.define("gmatch", |call| Ok((call.bytes(0)?, call.bytes(1)?)))?;
    module.define("next_match", strings::next_match)?;
    // These two run inside error handlers, also after the script was stopped, so they are not charged.
    let (normalizing, reporting) = (state.clone(), state.clone());
    let normalize = lua.create_function(move |lua, error| {
        let error = errors::normalize(lua, &normalizing.meter, error)?;
        Ok((error, normalizing.meter.stopped().is_some()))
    })?;
    let report = lua.create_function(move |lua, error| {
        let error = errors::normalize(lua, &reporting.meter, error)?;
        reporting.failure.set(Some((errors::reply_text(lua, error)?, errors::script_frame(lua))));
        Ok(())
    })?;
    module.table.raw_set("normalize", normalize)?;
    module.table.raw_set("report", report)?;
    Ok(module.table)
}

/// Lua's compiler takes time quadratic in the jumps of one expression or block, and no hook can stop it.
const MAX_JUMPS: usize = 10_000;

/// An upper bound, which also counts strings and comments.
fn jumps(source: &[u8]) -> usize {
    let words = source.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    words.filter(|word| matches!(*word, b"and" | b"or" | b"elseif" | b"break")).count()
}

/// Compiles source text. Bytecode is refused, because Lua does not verify it.
pub(crate) fn compile(lua: &Lua, source: &[u8], name: &str, environment: Table) -> Result<Function> {
    if jumps(source) > MAX_JUMPS {
        let message = format!("the source has more than {MAX_JUMPS} of the words and, or, elseif and break");
        return Err(mlua::Error::SyntaxError { message, incomplete_input: false });
    }
    lua.load(source).set_mode(ChunkMode::Text).set_name(name).set_environment(environment).into_function()
}

/// loadstring(source, name, environment)
fn loadstring(call: &Call<'_>) -> Result<(Option<Function>, Option<String>)> {
    let (source, name) = (call.bytes(0)?, call.bytes(1)?);
    let Value::Table(environment) = call.value(2) else { return Err(call.wrong_type(2, "table")) };
    if source.len() > MAX_SOURCE_BYTES {
        return Ok((None, Some("the source is too long".into())));
    }
    call.meter.charge(STEPS_PER_CHECK as usize + 10 * source.len())?;
    match compile(call.lua, &source, &errors::line(&name[..name.len().min(MAX_CHUNK_NAME_BYTES)]), environment) {
        Ok(function) => Ok((Some(function), None)),
        Err(mlua::Error::SyntaxError { message, .. }) => Ok((None, Some(message))),
        Err(error) => Err(error),
    }
}

/// The options that tune the collector have no effect, because they would outlast the script.
fn collectgarbage(call: &Call<'_>) -> Result<Value> {
    let option = call.as_bytes(0)?;
    match option.as_deref().unwrap_or(b"collect") {
        b"count" => Ok(Value::Number(call.lua.used_memory() as f64 / 1024.0)),
        b"collect" => {
            call.meter.charge_bytes(call.lua.used_memory())?;
            call.lua.gc_collect().map(|()| Value::Integer(0))
        }
        b"step" => call.lua.gc_step().map(Value::Boolean),
        b"stop" | b"restart" | b"setpause" | b"setstepmul" => Ok(Value::Integer(0)),
        other => Err(call.bad_argument(0, format_args!("invalid option '{}'", errors::text(other)))),
    }
}
