//! What the Lua functions that are written in Rust have in common: the state of the run, and Lua's rules for arguments.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;

use mlua::{BorrowedBytes, IntoLuaMulti, Lua, MultiValue, Result, Table, Value};

use crate::api::Exchange;
use crate::libraries::json;
use crate::limits::Meter;
use crate::register::Registered;
use crate::{FormatDouble, errors};

/// The most values that a function may return. Lua's stack holds 8,000.
const MAX_RESULTS: usize = 7_900;

/// The steps that a call of a Rust function counts as.
const CALL_STEPS: usize = 20;

/// The most that a value takes in the Lua heap besides its bytes, together with its place in a table.
pub(crate) const VALUE_HEAP_BYTES: usize = 256;

/// The state of the current run.
pub(crate) struct State {
    pub meter: Meter,
    pub format_double: FormatDouble,
    /// Whether the script has chosen RESP3.
    pub resp3: Cell<bool>,
    /// The state of `math.random`.
    pub random: Cell<u64>,
    /// The settings of the global `cjson`.
    pub json: Rc<Cell<json::Settings>>,
    pub exchange: Exchange,
    /// The functions of the library that is being loaded. None at other times.
    pub registered: RefCell<Option<Registered>>,
    /// The text of the uncaught error, and where it was raised.
    pub failure: Cell<Option<(String, Option<SourceLine>)>>,
}

/// The name of a chunk, and a line in it.
type SourceLine = (String, usize);

/// One call of a Rust function. Argument indexes begin at 0.
pub(crate) struct Call<'a> {
    pub lua: &'a Lua,
    pub state: &'a Rc<State>,
    pub meter: &'a Meter,
    pub args: MultiValue,
    name: &'static str,
}

/// Fills a table with Rust functions.
pub(crate) struct Module<'a> {
    pub lua: &'a Lua,
    pub state: &'a Rc<State>,
    pub table: Table,
}

impl<'a> Module<'a> {
    pub fn new(lua: &'a Lua, state: &'a Rc<State>) -> Result<Self> {
        Ok(Self { lua, state, table: lua.create_table()? })
    }

    pub fn define<R: IntoLuaMulti>(
        &self,
        name: &'static str,
        function: impl Fn(&Call<'_>) -> Result<R> + 'static,
    ) -> Result<()> {
        let state = self.state.clone();
        let function = self.lua.create_function(move |lua, args: MultiValue| {
            state.meter.charge(CALL_STEPS + args.len())?;
            function(&Call { lua, state: &state, meter: &state.meter, args, name })
        })?;
        self.table.raw_set(name, function)
    }
}

impl Call<'_> {
    /// An argument, or nil if it is missing.
    pub fn value(&self, index: usize) -> Value {
        self.args.get(index).cloned().unwrap_or_default()
    }

    /// An error that names the line of the caller.
    pub fn error(&self, message: impl Display) -> mlua::Error {
        let position = errors::frame(self.lua, 1).map(|(chunk, line)| format!("{chunk}:{line}: "));
        mlua::Error::runtime(format!("{}{message}", position.unwrap_or_default()))
    }

    pub fn bad_argument(&self, index: usize, problem: impl Display) -> mlua::Error {
        let is_method = self.lua.inspect_stack(0, |frame| frame.names().name_what == Some("method")) == Some(true);
        let number = index + usize::from(!is_method);
        self.error(format_args!("bad argument #{number} to '{}' ({problem})", self.name))
    }

    pub fn wrong_type(&self, index: usize, expected: &str) -> mlua::Error {
        let found = self.args.get(index).map_or("no value", type_name);
        self.bad_argument(index, format_args!("{expected} expected, got {found}"))
    }

    /// An argument that is a string or a number, as bytes.
    pub fn bytes(&self, index: usize) -> Result<BorrowedBytes> {
        self.as_bytes(index)?.ok_or_else(|| self.wrong_type(index, "string"))
    }

    /// Like [`Call::bytes`]. None for other types.
    pub fn as_bytes(&self, index: usize) -> Result<Option<BorrowedBytes>> {
        match self.args.get(index) {
            Some(Value::String(string)) => Ok(Some(string.as_bytes())),
            _ => Ok(self.lua.coerce_string(self.value(index))?.map(|string| string.as_bytes())),
        }
    }

    /// An argument that is a number or a numeric string.
    pub fn number(&self, index: usize) -> Result<f64> {
        self.as_number(index)?.ok_or_else(|| self.wrong_type(index, "number"))
    }

    /// Like [`Call::number`]. None for other values.
    pub fn as_number(&self, index: usize) -> Result<Option<f64>> {
        match self.args.get(index).and_then(number) {
            Some(number) => Ok(Some(number)),
            None => self.lua.coerce_number(self.value(index)),
        }
    }

    pub fn integer(&self, index: usize) -> Result<i64> {
        Ok(self.number(index)? as i64)
    }

    pub fn integer_or(&self, index: usize, default: i64) -> Result<i64> {
        if self.args.get(index).is_none_or(Value::is_nil) { Ok(default) } else { self.integer(index) }
    }

    /// A new Lua string.
    pub fn string(&self, bytes: &[u8]) -> Result<Value> {
        self.meter.charge_bytes(bytes.len())?;
        self.allocating(VALUE_HEAP_BYTES + bytes.len(), || self.lua.create_string(bytes).map(Value::String))
    }

    /// Does work that runs no Lua code, and lets the heap grow by at most `max_bytes`. If those fit,
    /// the memory limit is lifted meanwhile. Under it, `mlua` wraps each operation that may allocate
    /// in a protected call, which costs several times as much as the operation.
    pub fn allocating<T>(&self, max_bytes: usize, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let limit = self.lua.set_memory_limit(0)?;
        if limit == 0 {
            return work();
        }
        if self.lua.used_memory().saturating_add(max_bytes) > limit {
            self.lua.set_memory_limit(limit)?;
        }
        let result = work();
        self.lua.set_memory_limit(limit)?;
        result
    }

    /// Adds a value to a list of results whose length the script controls.
    pub fn push_result(&self, results: &mut MultiValue, value: Value) -> Result<()> {
        if results.len() >= MAX_RESULTS {
            return Err(self.error("too many results"));
        }
        results.push_back(value);
        Ok(())
    }
}

/// A Lua number. `mlua` presents the whole ones as integers.
pub(crate) fn number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(integer) => Some(integer as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// The name that Lua's `type` returns.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// The number of entries of a table and its highest key, if all keys are positive integers.
pub(crate) fn array_shape(table: &Table, meter: &Meter) -> Result<Option<(usize, usize)>> {
    let (mut count, mut highest) = (0, 0);
    for entry in table.pairs::<Value, Value>() {
        meter.charge(10)?;
        let Value::Integer(key @ 1..) = entry?.0 else { return Ok(None) };
        (count, highest) = (count + 1, highest.max(key as usize));
    }
    Ok(Some((count, highest)))
}

/// The elements of a table up to the first nil. `Table::sequence_values` panics when `mlua` runs out of references.
pub(crate) fn sequence(table: &Table) -> impl Iterator<Item = Result<Value>> {
    (1i64..).map(|index| table.raw_get(index)).take_while(|element| !matches!(element, Ok(Value::Nil)))
}
