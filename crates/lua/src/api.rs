//! The `server` table, which scripts also know as `redis`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use keyval_messages::client::Reply;
use mlua::{Function, Lua, Result, Table, Value};
use smallvec::SmallVec;

use crate::errors::{self, ErrorReply, api_error};
use crate::limits::{Meter, STEPS_PER_CHECK};
use crate::native::{Call, Module, State, number};
use crate::{Host, Sha, convert, register};

/// An argument buffer that grew beyond this size is freed instead of reused.
const MAX_REUSED_BYTES: usize = 64 << 10;

/// Lines for the node's log are cut to this length.
const MAX_LOG_BYTES: usize = 1024;

/// The steps that a line in the node's log counts as.
const LOG_STEPS: usize = 5_000;

/// Carries a command from `server.call` to the host.
///
/// `server.call` lives as long as the VM, but the host is borrowed for one run. So the command is left here, and a function that is
/// scoped to the run executes it.
#[derive(Default)]
pub(crate) struct Exchange {
    /// The scoped function, which calls [`Exchange::serve`].
    pub host: RefCell<Option<Function>>,
    bytes: RefCell<Vec<u8>>,
    /// Where each argument ends in `bytes`.
    ends: RefCell<Vec<usize>>,
    reply: Cell<Option<Reply>>,
}

impl Exchange {
    /// Executes the command, or only checks that it is allowed. With None it pauses instead, which may happen while a command is
    /// being stored or its reply is waiting, and so touches neither.
    pub fn serve(&self, host: &mut dyn Host, meter: &Meter, executes: Option<bool>) -> Result<()> {
        let Some(executes) = executes else {
            host.pause().map_err(|reason| meter.stop(reason))?;
            meter.begin_slice();
            return Ok(());
        };
        let (bytes, ends) = (self.bytes.borrow(), self.ends.borrow());
        let starts = std::iter::once(&0).chain(ends.iter());
        let args: SmallVec<[&[u8]; 8]> = starts.zip(ends.iter()).map(|(start, end)| &bytes[*start..*end]).collect();
        let reply = match executes {
            true => host.call(&args),
            false => Ok(host.is_allowed(&args).map_or(Reply::Null, Reply::Boolean)),
        };
        self.reply.set(Some(reply.map_err(|reason| meter.stop(reason))?));
        if executes {
            meter.begin_slice();
        }
        Ok(())
    }

    fn send(&self, call: &Call<'_>, executes: bool) -> Result<Reply> {
        if call.args.is_empty() {
            return Ok(Reply::error("ERR Please specify at least one argument for this call"));
        }
        if !self.store_arguments(call)? {
            return Ok(Reply::error("ERR Command arguments must be strings or integers"));
        }
        let host = self.host.borrow().clone().ok_or_else(|| api_error("commands cannot be called here"))?;
        host.call::<()>(executes)?;
        if self.bytes.borrow().capacity() > MAX_REUSED_BYTES {
            self.bytes.take();
        }
        // A command can take long, so the clock is checked after each.
        call.meter.charge(STEPS_PER_CHECK as usize)?;
        Ok(self.reply.take().expect("the host has replied"))
    }

    /// Returns false if an argument is neither a string nor a number.
    fn store_arguments(&self, call: &Call<'_>) -> Result<bool> {
        let (mut bytes, mut ends) = (self.bytes.borrow_mut(), self.ends.borrow_mut());
        bytes.clear();
        ends.clear();
        for argument in &call.args {
            match (argument, number(argument)) {
                (Value::String(string), _) => call.meter.append(&mut bytes, &string.as_bytes())?,
                (_, Some(number)) => (call.state.format_double)(number + 0.0, &mut bytes),
                _ => return Ok(false),
            }
            ends.push(bytes.len());
        }
        Ok(true)
    }
}

/// Redis 7.2.4, which the top level of a library saw in the releases up to 0.5.0.
pub const DEFAULT_REDIS_VERSION: u32 = 0x07_02_04;

pub(crate) fn set_redis_version(api: &Table, version: u32) -> Result<()> {
    let [_, major, minor, patch] = version.to_be_bytes();
    api.raw_set("REDIS_VERSION", format!("{major}.{minor}.{patch}"))?;
    api.raw_set("REDIS_VERSION_NUM", version)
}

/// The table that running scripts and functions see.
pub(crate) fn for_scripts(lua: &Lua, state: &Rc<State>) -> Result<Table> {
    let module = common(lua, state)?;
    module.define("call", |call| match call.state.exchange.send(call, true)? {
        Reply::Error(text) => Err(mlua::Error::external(ErrorReply(text.into_owned()))),
        reply => convert::reply_value(call, &reply),
    })?;
    module.define("pcall", |call| convert::reply_value(call, &call.state.exchange.send(call, true)?))?;
    module.define("acl_check_cmd", acl_check_cmd)?;
    module.define("error_reply", error_reply)?;
    module.define("status_reply", status_reply)?;
    module.define("sha1hex", sha1hex)?;
    module.define("setresp", setresp)?;
    module.define("set_repl", set_repl)?;
    module.define("replicate_commands", |_| Ok(true))?;
    // Outside a debugging session these do nothing.
    module.define("breakpoint", |_| Ok(false))?;
    module.define("debug", |_| Ok(()))?;
    for (name, value) in [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)] {
        module.table.raw_set(name, value)?;
    }
    Ok(module.table)
}

/// The table that a library sees while it is loaded.
pub(crate) fn for_loading(lua: &Lua, state: &Rc<State>) -> Result<Table> {
    let module = common(lua, state)?;
    module.define("register_function", register::register_function)?;
    Ok(module.table)
}

fn common<'a>(lua: &'a Lua, state: &'a Rc<State>) -> Result<Module<'a>> {
    let module = Module::new(lua, state)?;
    module.define("log", log)?;
    for (level, name) in ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].into_iter().enumerate() {
        module.table.raw_set(name, level)?;
    }
    for (name, text) in [("SERVER_NAME", "keyval"), ("VALKEY_VERSION", "9.1.0")] {
        module.table.raw_set(name, text)?;
    }
    set_redis_version(&module.table, DEFAULT_REDIS_VERSION)?;
    module.table.raw_set("VALKEY_VERSION_NUM", 0x09_01_00)?;
    Ok(module)
}

fn acl_check_cmd(call: &Call<'_>) -> Result<bool> {
    match call.state.exchange.send(call, false)? {
        Reply::Boolean(is_allowed) => Ok(is_allowed),
        Reply::Error(text) => Err(mlua::Error::external(ErrorReply(text.into_owned()))),
        _ => Err(api_error("Invalid command passed to server.acl_check_cmd()")),
    }
}

fn error_reply(call: &Call<'_>) -> Result<Table> {
    let (1, Value::String(message)) = (call.args.len(), call.value(0)) else { return wrong_arguments(call) };
    let message = message.as_bytes();
    let text = errors::error_line(message.strip_prefix(b"-").unwrap_or(&message));
    // A single word is a message without an error code.
    call.lua.create_table_from([("err", if text.contains(' ') { text } else { format!("ERR {text}") })])
}

fn status_reply(call: &Call<'_>) -> Result<Table> {
    let (1, Value::String(status)) = (call.args.len(), call.value(0)) else { return wrong_arguments(call) };
    call.lua.create_table_from([("ok", status)])
}

fn wrong_arguments(call: &Call<'_>) -> Result<Table> {
    call.lua.create_table_from([("err", "ERR wrong number or type of arguments")])
}

fn sha1hex(call: &Call<'_>) -> Result<Value> {
    if call.args.len() != 1 {
        return Err(api_error("wrong number of arguments"));
    }
    let bytes = call.as_bytes(0)?;
    let bytes = bytes.as_deref().unwrap_or_default();
    call.meter.charge(bytes.len())?;
    call.string(Sha::of(bytes).as_str().as_bytes())
}

fn setresp(call: &Call<'_>) -> Result<()> {
    if call.args.len() != 1 {
        return Err(api_error("server.setresp() requires one argument."));
    }
    let Some(version @ (2 | 3)) = call.as_number(0)?.map(|number| number as i64) else {
        return Err(api_error("RESP version must be 2 or 3."));
    };
    call.state.resp3.set(version == 3);
    Ok(())
}

/// Only checks its argument. Every write is replicated, because replicas must stay equal.
fn set_repl(call: &Call<'_>) -> Result<()> {
    if call.args.len() != 1 {
        return Err(api_error("server.set_repl() requires one argument."));
    }
    match call.as_number(0)?.unwrap_or_default() as i64 {
        0..=3 => Ok(()),
        _ => Err(api_error("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    }
}

fn log(call: &Call<'_>) -> Result<()> {
    if call.args.len() < 2 {
        return Err(api_error("server.log() requires two arguments or more."));
    }
    let level = call.as_number(0)?.ok_or_else(|| api_error("First argument must be a number (log level)."))?;
    call.meter.charge(LOG_STEPS)?;
    let mut line = Vec::new();
    for index in 1..call.args.len() {
        if let Some(part) = call.as_bytes(index)? {
            line.extend(b" ".iter().chain(part.iter()).take(MAX_LOG_BYTES - line.len()));
        }
    }
    let line = errors::line(&line);
    match level as i64 {
        0 | 1 => tracing::debug!("script:{line}"),
        2 => tracing::info!("script:{line}"),
        3 => tracing::warn!("script:{line}"),
        _ => return Err(api_error("Invalid log level.")),
    }
    Ok(())
}
