//! `server.register_function`, which collects the functions of a library while it is loaded.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_messages::scripts::{Function, ScriptFlags};
use mlua::{BorrowedBytes, RegistryKey, Result, Table, Value};

use crate::errors::api_error;
use crate::native::{Call, sequence};
use crate::{Error, MAX_SOURCE_BYTES, header};

/// What a function counts toward [`MAX_SOURCE_BYTES`] besides its name and description.
const FUNCTION_BYTES: usize = 128;

/// The functions that a library has registered so far.
#[derive(Default)]
pub(crate) struct Registered {
    /// By name in lower case.
    pub functions: BTreeMap<String, (Function, RegistryKey)>,
    /// The first reason to refuse the library.
    pub refusal: Option<Error>,
    bytes: usize,
}

struct Registration {
    name: BorrowedBytes,
    callback: mlua::Function,
    description: Option<BorrowedBytes>,
    flags: ScriptFlags,
}

pub(crate) fn register_function(call: &Call<'_>) -> Result<()> {
    let registration = match (call.args.len(), call.value(0)) {
        (1, Value::Table(table)) => named_arguments(call, &table)?,
        (1, _) => {
            return Err(api_error(
                "calling server.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            ));
        }
        (2, _) => positional_arguments(call)?,
        _ => return Err(api_error("wrong number of arguments to server.register_function")),
    };
    let callback = call.lua.create_registry_value(&registration.callback)?;
    let mut registered = call.state.registered.borrow_mut();
    let registered = registered
        .as_mut()
        .ok_or_else(|| api_error("server.register_function can only be called on FUNCTION LOAD command"))?;
    if let Err(refusal) = registered.add(&registration, callback) {
        registered.refusal.get_or_insert(refusal);
    }
    Ok(())
}

impl Registered {
    fn add(&mut self, registration: &Registration, callback: RegistryKey) -> std::result::Result<(), Error> {
        let Registration { name, description, flags, .. } = registration;
        self.bytes += FUNCTION_BYTES + 2 * name.len() + description.as_ref().map_or(0, |text| text.len());
        if self.bytes > MAX_SOURCE_BYTES {
            return Err(Error::failed("The library has too many functions, or their descriptions are too long"));
        }
        let name = header::identifier(name, "Function")?;
        let description = description.as_deref().map(Bytes::copy_from_slice);
        match self
            .functions
            .insert(name.to_ascii_lowercase(), (Function { name, description, flags: *flags }, callback))
        {
            Some(_) => Err(Error::failed("Function already exists in the library")),
            None => Ok(()),
        }
    }
}

fn positional_arguments(call: &Call<'_>) -> Result<Registration> {
    let name =
        call.as_bytes(0)?.ok_or_else(|| api_error("first argument to server.register_function must be a string"))?;
    let Value::Function(callback) = call.value(1) else {
        return Err(api_error("second argument to server.register_function must be a function"));
    };
    Ok(Registration { name, callback, description: None, flags: ScriptFlags::default() })
}

fn named_arguments(call: &Call<'_>, table: &Table) -> Result<Registration> {
    let (mut name, mut callback, mut description, mut flags) = (None, None, None, ScriptFlags::default());
    let wrong = |key, kind| api_error(&format!("{key} argument given to server.register_function must be a {kind}"));
    let string =
        |key, value| call.lua.coerce_string(value)?.map(|text| text.as_bytes()).ok_or_else(|| wrong(key, "string"));
    for entry in table.pairs::<Value, Value>() {
        let (key, value) = entry?;
        let key = key.as_string().map(|key| key.as_bytes().to_ascii_lowercase()).unwrap_or_default();
        match (&key[..], value) {
            (b"function_name", value) => name = Some(string("function_name", value)?),
            (b"description", value) => description = Some(string("description", value)?),
            (b"callback", Value::Function(function)) => callback = Some(function),
            (b"callback", _) => return Err(wrong("callback", "function")),
            (b"flags", value) => flags = parse_flags(call, value)?,
            _ => return Err(api_error("unknown argument given to server.register_function")),
        }
    }
    let name = name.ok_or_else(|| api_error("server.register_function must get a function name argument"))?;
    let callback = callback.ok_or_else(|| api_error("server.register_function must get a callback argument"))?;
    Ok(Registration { name, callback, description, flags })
}

fn parse_flags(call: &Call<'_>, value: Value) -> Result<ScriptFlags> {
    let Value::Table(names) = value else {
        return Err(api_error(
            "flags argument to server.register_function must be a table representing function flags",
        ));
    };
    sequence(&names).try_fold(ScriptFlags::default(), |flags, name| {
        call.meter.charge(10)?;
        let flags = name?.as_string().and_then(|name| flags.with(&name.as_bytes().to_ascii_lowercase()));
        flags.ok_or_else(|| api_error("unknown flag given"))
    })
}
