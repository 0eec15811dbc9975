//! Conversions between replies and Lua values.
//!
//! A script sees a reply as a client of its protocol would: RESP2, unless it has called `server.setresp(3)`.

use bstr::BStr;
use bytes::Bytes;
use keyval_messages::client::Reply;
use mlua::{IntoLua, Result, Table, Value};

use crate::errors;
use crate::native::{Call, State, VALUE_HEAP_BYTES, number};

/// Tables in a result are nested at most this deeply, so that the reply fits the nesting limit of the peer protocol.
const MAX_REPLY_DEPTH: usize = 16;

/// The steps that converting one value counts as.
const VALUE_STEPS: usize = 20;

/// The reply of a command as a Lua value.
pub(crate) fn reply_value(call: &Call<'_>, reply: &Reply) -> Result<Value> {
    match reply {
        Reply::Integer(_) | Reply::Null => to_lua(call, reply),
        _ => call.allocating(heap_bytes(reply, call.state.resp3.get()), || to_lua(call, reply)),
    }
}

/// The most that the value of a reply takes in the Lua heap.
fn heap_bytes(reply: &Reply, resp3: bool) -> usize {
    let contents = match reply.in_protocol(resp3) {
        Reply::Bulk(bytes) => bytes.len(),
        Reply::Simple(text) | Reply::Error(text) => text.len(),
        Reply::Decimal(text) | Reply::Verbatim(text) => text.len(),
        Reply::Array(elements) | Reply::Set(elements) => elements.iter().map(|it| heap_bytes(it, resp3)).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => {
            pairs.iter().map(|(first, second)| heap_bytes(first, resp3) + heap_bytes(second, resp3)).sum()
        }
        _ => 0,
    };
    VALUE_HEAP_BYTES + contents
}

fn to_lua(call: &Call<'_>, reply: &Reply) -> Result<Value> {
    call.meter.charge(VALUE_STEPS)?;
    let reply = reply.in_protocol(call.state.resp3.get());
    match reply {
        Reply::Simple(text) => tagged(call, "ok", &**text),
        Reply::Error(text) => tagged(call, "err", &**text),
        Reply::Integer(integer) => Ok(Value::Number(*integer as f64)),
        Reply::Bulk(bytes) => call.string(bytes),
        Reply::Array(elements) => array_of_replies(call, elements.len(), |index| &elements[index]),
        _ if call.state.resp3.get() => resp3_to_lua(call, reply),
        _ => resp2_to_lua(call, reply),
    }
}

fn resp2_to_lua(call: &Call<'_>, reply: &Reply) -> Result<Value> {
    match reply {
        Reply::Set(members) => array_of_replies(call, members.len(), |index| &members[index]),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            array_of_replies(call, 2 * pairs.len(), |index| [&pairs[index / 2].0, &pairs[index / 2].1][index % 2])
        }
        Reply::NestedMap(pairs) => array_of_pairs(call, pairs),
        Reply::Double(number) => {
            let mut text = Vec::new();
            (call.state.format_double)(*number, &mut text);
            call.string(&text)
        }
        Reply::Decimal(text) | Reply::Verbatim(text) => call.string(text.as_bytes()),
        Reply::Boolean(truth) => Ok(Value::Integer((*truth).into())),
        _ => Ok(Value::Boolean(false)),
    }
}

fn resp3_to_lua(call: &Call<'_>, reply: &Reply) -> Result<Value> {
    match reply {
        Reply::Set(members) => {
            let set = call.lua.create_table()?;
            members.iter().try_for_each(|member| set.raw_set(to_lua(call, member)?, true))?;
            tagged(call, "set", set)
        }
        Reply::Map(pairs) | Reply::NestedMap(pairs) => {
            let map = call.lua.create_table()?;
            pairs.iter().try_for_each(|(key, value)| map.raw_set(to_lua(call, key)?, to_lua(call, value)?))?;
            tagged(call, "map", map)
        }
        Reply::Pairs(pairs) => array_of_pairs(call, pairs),
        Reply::Double(number) => tagged(call, "double", *number),
        Reply::Decimal(digits) => tagged(call, "double", digits.parse().unwrap_or(f64::NAN)),
        Reply::Verbatim(text) => {
            tagged(call, "verbatim_string", call.lua.create_table_from([("format", "txt"), ("string", text)])?)
        }
        Reply::Boolean(truth) => Ok(Value::Boolean(*truth)),
        _ => Ok(Value::Nil),
    }
}

fn tagged(call: &Call<'_>, tag: &str, value: impl IntoLua) -> Result<Value> {
    call.lua.create_table_from([(tag, value)]).map(Value::Table)
}

fn array(call: &Call<'_>, length: usize, elements: impl Iterator<Item = Result<Value>>) -> Result<Value> {
    let table = call.lua.create_table_with_capacity(length, 0)?;
    (1..).zip(elements).try_for_each(|(index, element)| table.raw_seti(index, element?))?;
    Ok(Value::Table(table))
}

/// An array of only strings is built without a handle for each.
fn array_of_replies<'r>(call: &Call<'_>, length: usize, element: impl Fn(usize) -> &'r Reply) -> Result<Value> {
    let string = |index| if let Reply::Bulk(bytes) = element(index) { Some(BStr::new(bytes)) } else { None };
    let Some(bytes) = (0..length).map(|index| string(index).map(|it| it.len())).sum() else {
        return array(call, length, (0..length).map(|index| to_lua(call, element(index))));
    };
    call.meter.charge(VALUE_STEPS * length)?;
    call.meter.charge_bytes(bytes)?;
    call.lua.create_sequence_from((0..length).map(|index| string(index).unwrap_or_default())).map(Value::Table)
}

fn array_of_pairs(call: &Call<'_>, pairs: &[(Reply, Reply)]) -> Result<Value> {
    let pair =
        |(first, second): &(Reply, Reply)| array(call, 2, [first, second].into_iter().map(|it| to_lua(call, it)));
    array(call, pairs.len(), pairs.iter().map(pair))
}

/// The result of a script as a reply. Runs no Lua code: tables are read without their metamethods.
pub(crate) fn to_reply(state: &State, value: &Value) -> Result<Reply> {
    ReplyConverter { state, bytes: 0 }.convert(value, 0)
}

struct ReplyConverter<'a> {
    state: &'a State,
    /// The size of the reply so far. A table can hold the same value many times, so the Lua heap does not bound it.
    bytes: usize,
}

impl ReplyConverter<'_> {
    fn convert(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        self.count(size_of::<Reply>())?;
        Ok(match value {
            Value::String(string) => self.bulk(&string.as_bytes())?,
            Value::Integer(integer) => Reply::Integer(*integer),
            Value::Number(number) if number.abs() < i64::MAX as f64 => Reply::Integer(*number as i64),
            Value::Number(_) => Reply::Integer(i64::MIN),
            Value::Boolean(truth) if self.state.resp3.get() => Reply::Boolean(*truth),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth == MAX_REPLY_DEPTH => Reply::error("ERR reached lua stack limit"),
            Value::Table(table) => match self.tagged(table, depth + 1)? {
                Some(reply) => reply,
                None => {
                    let mut elements = Vec::new();
                    table.for_each_value(|element| self.convert(&element, depth + 1).map(|it| elements.push(it)))?;
                    Reply::Array(elements)
                }
            },
            _ => Reply::Null,
        })
    }

    /// The reply for a table such as `{ok = ...}` or `{map = ...}`. None for an array.
    fn tagged(&mut self, table: &Table, depth: usize) -> Result<Option<Reply>> {
        self.state.meter.charge(5 * VALUE_STEPS)?;
        if let Value::String(text) = table.raw_get("err")? {
            self.count(text.as_bytes().len())?;
            return Ok(Some(Reply::error(errors::error_line(&text.as_bytes()))));
        }
        if let Value::String(text) = table.raw_get("ok")? {
            self.count(text.as_bytes().len())?;
            return Ok(Some(Reply::Simple(errors::line(&text.as_bytes()).into())));
        }
        if let Some(number) = number(&table.raw_get("double")?) {
            return Ok(Some(Reply::Double(number)));
        }
        if let Value::String(digits) = table.raw_get("big_number")? {
            return self.bulk(errors::line(&digits.as_bytes()).as_bytes()).map(Some);
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let (Value::String(_), Value::String(text)) = (verbatim.raw_get("format")?, verbatim.raw_get("string")?)
        {
            self.count(text.as_bytes().len())?;
            return Ok(Some(Reply::Verbatim(text.to_string_lossy())));
        }
        self.collection(table, depth)
    }

    fn collection(&mut self, table: &Table, depth: usize) -> Result<Option<Reply>> {
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs = map.pairs().map(|entry| {
                let (key, value) = entry?;
                Ok((self.convert(&key, depth)?, self.convert(&value, depth)?))
            });
            return Ok(Some(Reply::Map(pairs.collect::<Result<_>>()?)));
        }
        let Value::Table(set) = table.raw_get("set")? else { return Ok(None) };
        let members = set.pairs::<Value, Value>().map(|entry| self.convert(&entry?.0, depth));
        Ok(Some(Reply::Set(members.collect::<Result<_>>()?)))
    }

    fn bulk(&mut self, bytes: &[u8]) -> Result<Reply> {
        self.count(bytes.len())?;
        Ok(Reply::Bulk(Bytes::copy_from_slice(bytes)))
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        self.state.meter.allow_bytes(self.bytes)?;
        self.state.meter.charge_bytes(bytes)
    }
}
