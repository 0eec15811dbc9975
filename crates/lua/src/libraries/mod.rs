//! The libraries that scripts use, and the replacements for standard functions that could not be stopped.

pub(crate) mod base;
mod bit;
pub(crate) mod json;
mod json_decode;
mod math;
mod msgpack;
mod pattern;
mod strings;
mod structs;

use std::rc::Rc;

use mlua::{Lua, Result, Table};

use crate::api;
use crate::native::{Module, State};

/// The libraries by their global names.
pub(crate) fn all(lua: &Lua, state: &Rc<State>) -> Result<Table> {
    let standard = |name| Ok::<_, mlua::Error>(Module { lua, state, table: lua.globals().get(name)? });
    let os = Module::new(lua, state)?;
    os.define("clock", |call| Ok(call.meter.seconds()))?;
    lua.create_table_from([
        ("server", api::for_scripts(lua, state)?),
        ("string", strings::extend(standard("string")?)?),
        ("math", math::extend(standard("math")?)?),
        ("bit", bit::library(Module::new(lua, state)?)?),
        ("cjson", json::library(Module::new(lua, state)?, &state.json)?),
        ("cmsgpack", msgpack::library(Module::new(lua, state)?)?),
        ("struct", structs::library(Module::new(lua, state)?)?),
        ("os", os.table),
    ])
}
