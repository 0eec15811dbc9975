//! The `cjson` library: its settings and its encoder.

use std::cell::Cell;
use std::io::Write;
use std::ops::RangeInclusive;
use std::rc::Rc;

use mlua::{Result, Table, Value};

use super::json_decode;
use crate::native::{Call, Module, array_shape, number, type_name};

/// The settings of one `cjson` table. Those of the global table last for one run.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    /// Whether an excessively sparse array is encoded as an object. Otherwise it is an error.
    sparse_convert: bool,
    /// An array is excessively sparse if its highest index exceeds `sparse_safe` and this multiple of its entries.
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_max_depth: i64,
    pub(super) decode_max_depth: i64,
    precision: i64,
    /// Has no effect.
    keep_buffer: bool,
    encode_invalid: InvalidNumbers,
    pub(super) decode_invalid: bool,
    /// Whether decoded arrays get a metatable with [`ARRAY_MARK`], so that an empty one is encoded as an array again.
    pub(super) marks_arrays: bool,
}

/// A table whose metatable has this field is encoded as an array.
pub(super) const ARRAY_MARK: &str = "__is_cjson_array";

/// How NaN and the infinities are encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InvalidNumbers {
    Refuse,
    Write,
    Null,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_max_depth: 1000,
            decode_max_depth: 1000,
            precision: 14,
            keep_buffer: true,
            encode_invalid: InvalidNumbers::Refuse,
            decode_invalid: true,
            marks_arrays: false,
        }
    }
}

const NATURAL: RangeInclusive<i64> = 0..=i32::MAX as i64;
const POSITIVE: RangeInclusive<i64> = 1..=i32::MAX as i64;

pub(super) fn library(module: Module<'_>, settings: &Rc<Cell<Settings>>) -> Result<Table> {
    let json = (&module, settings);
    define(json, "encode", |call, settings| encode(call, settings))?;
    define(json, "decode", |call, settings| json_decode::decode(call, settings))?;
    define(json, "encode_max_depth", |call, it| set_integer(call, 0, &mut it.encode_max_depth, POSITIVE))?;
    define(json, "decode_max_depth", |call, it| set_integer(call, 0, &mut it.decode_max_depth, POSITIVE))?;
    define(json, "encode_number_precision", |call, it| set_integer(call, 0, &mut it.precision, 1..=14))?;
    define(json, "encode_keep_buffer", |call, it| set_switch(call, &mut it.keep_buffer))?;
    define(json, "decode_invalid_numbers", |call, it| set_switch(call, &mut it.decode_invalid))?;
    define(json, "decode_array_with_array_mt", |call, it| set_switch(call, &mut it.marks_arrays))?;
    define(json, "encode_invalid_numbers", set_invalid_numbers)?;
    define(json, "encode_sparse_array", |call, it| {
        let convert = set_switch(call, &mut it.sparse_convert)?;
        let ratio = set_integer(call, 1, &mut it.sparse_ratio, NATURAL)?;
        Ok((convert, ratio, set_integer(call, 2, &mut it.sparse_safe, NATURAL)?))
    })?;
    module.define("new", |call| library(Module::new(call.lua, call.state)?, &Rc::default()))?;
    module.table.raw_set("null", Value::NULL)?;
    module.table.raw_set("_NAME", "cjson")?;
    module.table.raw_set("_VERSION", "2.1.0")?;
    Ok(module.table)
}

fn define<R: mlua::IntoLuaMulti + 'static>(
    (module, shared): (&Module<'_>, &Rc<Cell<Settings>>),
    name: &'static str,
    function: fn(&Call<'_>, &mut Settings) -> Result<R>,
) -> Result<()> {
    let shared = shared.clone();
    module.define(name, move |call| {
        let mut settings = shared.get();
        function(call, &mut settings).inspect(|_| shared.set(settings))
    })
}

/// Changes a setting unless the argument is nil, and returns it.
fn set_integer(call: &Call<'_>, index: usize, setting: &mut i64, range: RangeInclusive<i64>) -> Result<i64> {
    *setting = call.integer_or(index, *setting)?;
    if !range.contains(setting) {
        return Err(
            call.bad_argument(index, format_args!("expected integer between {} and {}", range.start(), range.end()))
        );
    }
    Ok(*setting)
}

fn set_switch(call: &Call<'_>, setting: &mut bool) -> Result<bool> {
    *setting = match call.value(0) {
        Value::Nil => *setting,
        Value::Boolean(is_on) => is_on,
        _ => match &*call.bytes(0)? {
            b"on" => true,
            b"off" => false,
            other => return Err(call.bad_argument(0, format_args!("invalid option '{}'", crate::errors::text(other)))),
        },
    };
    Ok(*setting)
}

fn set_invalid_numbers(call: &Call<'_>, settings: &mut Settings) -> Result<Value> {
    if call.as_bytes(0)?.is_some_and(|option| *option == *b"null") {
        settings.encode_invalid = InvalidNumbers::Null;
    } else if !call.value(0).is_nil() {
        let writes = set_switch(call, &mut false)?;
        settings.encode_invalid = if writes { InvalidNumbers::Write } else { InvalidNumbers::Refuse };
    }
    match settings.encode_invalid {
        InvalidNumbers::Null => call.string(b"null"),
        other => Ok(Value::Boolean(other == InvalidNumbers::Write)),
    }
}

fn encode(call: &Call<'_>, settings: &Settings) -> Result<Value> {
    if call.args.len() != 1 {
        return Err(call.bad_argument(0, "expected 1 argument"));
    }
    let mut encoder = Encoder { call, settings, output: Vec::new() };
    encoder.value(&call.args[0], 0)?;
    call.string(&encoder.output)
}

struct Encoder<'a> {
    call: &'a Call<'a>,
    settings: &'a Settings,
    output: Vec<u8>,
}

impl Encoder<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.call.meter.append(&mut self.output, bytes)
    }

    fn refuse(&self, kind: &str, reason: &str) -> mlua::Error {
        self.call.error(format_args!("Cannot serialise {kind}: {reason}"))
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.call.meter.charge(10)?;
        match (value, number(value)) {
            (_, Some(number)) => self.number(number),
            (Value::String(string), _) => self.string(&string.as_bytes()),
            (Value::Table(table), _) => self.table(table, depth + 1),
            (Value::Boolean(truth), _) => self.write(if *truth { b"true" } else { b"false" }),
            (Value::Nil | Value::LightUserData(_), _) => self.write(b"null"),
            _ => Err(self.refuse(type_name(value), "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        match self.settings.encode_invalid {
            _ if number.is_finite() => write_general(number, self.settings.precision as usize, &mut self.output)?,
            InvalidNumbers::Refuse => return Err(self.refuse("number", "must not be NaN or Inf")),
            InvalidNumbers::Null => self.write(b"null")?,
            InvalidNumbers::Write => self.write(number.to_string().to_ascii_lowercase().as_bytes())?,
        }
        Ok(())
    }

    fn string(&mut self, mut rest: &[u8]) -> Result<()> {
        self.write(b"\"")?;
        while let Some(index) =
            rest.iter().position(|byte| byte.is_ascii_control() || matches!(byte, b'"' | b'\\' | b'/'))
        {
            self.write(&rest[..index])?;
            match b"\"\\/\x08\x0c\n\r\t".iter().position(|byte| *byte == rest[index]) {
                Some(short) => self.output.extend([b'\\', b"\"\\/bfnrt"[short]]),
                None => write!(self.output, "\\u{:04x}", rest[index])?,
            }
            rest = &rest[index + 1..];
        }
        self.write(rest)?;
        self.write(b"\"")
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if depth as i64 > self.settings.encode_max_depth {
            return Err(self.call.error(format_args!("Cannot serialise, excessive nesting ({depth})")));
        }
        self.call.meter.allow_depth(depth)?;
        let Some(length) = self.array_length(table)? else { return self.object(table, depth) };
        self.write(b"[")?;
        for index in 1..=length {
            self.write(if index == 1 { b"" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.write(b"]")
    }

    /// None for a table that is encoded as an object, which includes an empty one without the mark of arrays.
    fn array_length(&self, table: &Table) -> Result<Option<usize>> {
        if let Some(metatable) = table.metatable()
            && metatable.raw_get::<bool>(ARRAY_MARK)?
        {
            return Ok(Some(table.raw_len()));
        }
        let Some((count @ 1.., highest)) = array_shape(table, self.call.meter)? else { return Ok(None) };
        let Settings { sparse_convert, sparse_ratio, sparse_safe, .. } = *self.settings;
        match sparse_ratio > 0 && highest as i64 > sparse_safe.max(sparse_ratio * count as i64) {
            false => Ok(Some(highest)),
            true if sparse_convert => Ok(None),
            true => Err(self.refuse("table", "excessively sparse array")),
        }
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.write(b"{")?;
        for (index, entry) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = entry?;
            self.write(if index == 0 { b"" } else { b"," })?;
            self.key(&key)?;
            self.value(&value, depth)?;
        }
        self.write(b"}")
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        if let Value::String(name) = key {
            self.string(&name.as_bytes())?;
            return self.write(b":");
        }
        let number = number(key).ok_or_else(|| self.refuse(type_name(key), "table key must be a number or string"))?;
        self.write(b"\"")?;
        self.number(number)?;
        self.write(b"\":")
    }
}

/// Writes a finite number like C's `%.{precision}g`.
fn write_general(number: f64, precision: usize, output: &mut Vec<u8>) -> std::io::Result<()> {
    if number.fract() == 0.0 && number.abs() < 10f64.powi(precision as i32) {
        return if number == 0.0 { write!(output, "{number}") } else { write!(output, "{}", number as i64) };
    }
    // The shortest digits that identify a number need no rounding if they fit. Finding them is faster.
    if (1e-4..1e14).contains(&number.abs()) {
        let start = output.len();
        write!(output, "{number}")?;
        if output[start..].iter().filter(|byte| byte.is_ascii_digit()).count() <= precision {
            return Ok(());
        }
        output.truncate(start);
    }
    let trim = |digits: &str| {
        if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }.to_owned()
    };
    let scientific = format!("{number:.*e}", precision - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("scientific notation");
    match exponent.parse::<i32>().expect("an exponent") {
        exponent if (-4..precision as i32).contains(&exponent) => {
            write!(output, "{}", trim(&format!("{number:.*}", (precision as i32 - 1 - exponent) as usize)))
        }
        exponent => write!(output, "{}e{exponent:+03}", trim(mantissa)),
    }
}
