//! Replaces the string functions that can run for much longer than their arguments are long.

use std::ops::Range;

use memchr::memmem;
use mlua::{MultiValue, Result, Table, Value};

use super::pattern::Matcher;
use crate::native::{Call, Module, type_name};

/// A pattern without these bytes is plain text.
const SPECIAL: &[u8] = b"^$*+?.([%-";

pub(super) fn extend(module: Module<'_>) -> Result<Table> {
    module.define("find", find)?;
    module.define("match", match_first)?;
    module.define("gsub", gsub)?;
    module.define("rep", rep)?;
    Ok(module.table)
}

/// string.rep(text, count)
fn rep(call: &Call<'_>) -> Result<Value> {
    let (text, count) = (call.bytes(0)?, call.integer(1)?.max(0) as usize);
    call.meter.allow_bytes(text.len().saturating_mul(count))?;
    call.string(&if text.is_empty() { Vec::new() } else { text.repeat(count) })
}

/// string.find(subject, pattern, start, plain)
fn find(call: &Call<'_>) -> Result<MultiValue> {
    let (subject, pattern) = (call.bytes(0)?, call.bytes(1)?);
    let start = start_offset(call, subject.len())?;
    let mut matcher = Matcher::new(call, &subject, &pattern);
    let found = if is_true(&call.value(3))
        || !pattern.iter().take_while(|byte| **byte != 0).any(|byte| SPECIAL.contains(byte))
    {
        let offset = memmem::find(&subject[start..], &pattern);
        call.meter.charge_bytes(offset.unwrap_or(subject.len() - start) + pattern.len())?;
        offset.map(|offset| start + offset..start + offset + pattern.len())
    } else {
        search(&mut matcher, start, subject.len())?
    };
    let Some(found) = found else { return Ok(MultiValue::from_vec(vec![Value::Nil])) };
    let bounds = [found.start + 1, found.end].map(|position| Ok(Value::Integer(position as i64)));
    bounds.into_iter().chain((0..matcher.capture_count()).map(|index| matcher.capture(index, &found))).collect()
}

/// string.match(subject, pattern, start)
fn match_first(call: &Call<'_>) -> Result<MultiValue> {
    let (subject, pattern) = (call.bytes(0)?, call.bytes(1)?);
    let mut matcher = Matcher::new(call, &subject, &pattern);
    match search(&mut matcher, start_offset(call, subject.len())?, subject.len())? {
        Some(found) => captures(&matcher, &found),
        None => Ok(MultiValue::from_vec(vec![Value::Nil])),
    }
}

/// One step of `string.gmatch`: takes the subject, the pattern and an offset, and returns the next offset and the captures.
pub(super) fn next_match(call: &Call<'_>) -> Result<(usize, MultiValue)> {
    let (subject, pattern, start) = (call.bytes(0)?, call.bytes(1)?, call.integer(2)? as usize);
    let mut matcher = Matcher::new(call, &subject, &pattern);
    match matcher.search(start..subject.len() + 1)? {
        Some(found) => Ok((found.end + usize::from(found.is_empty()), captures(&matcher, &found)?)),
        None => Ok((subject.len() + 1, MultiValue::new())),
    }
}

/// string.gsub(subject, pattern, replacement, limit)
fn gsub(call: &Call<'_>) -> Result<(Value, i64)> {
    let (subject, pattern, limit) = (call.bytes(0)?, call.bytes(1)?, call.integer_or(3, i64::MAX)?);
    let replacement = match call.value(2) {
        value @ (Value::Table(_) | Value::Function(_)) => value,
        value => match call.lua.coerce_string(value)? {
            Some(template) => Value::String(template),
            None => return Err(call.bad_argument(2, "string/function/table expected")),
        },
    };
    let mut matcher = Matcher::new(call, &subject, &pattern);
    let last_start = if matcher.take_anchor() { 0 } else { subject.len() };
    let (mut output, mut copied, mut start, mut count) = (Vec::new(), 0, 0, 0);
    while count < limit
        && let Some(found) = matcher.search(start..last_start + 1)?
    {
        call.meter.append(&mut output, &subject[copied..found.start])?;
        let text = &subject[found.clone()];
        match &replacement {
            Value::String(template) => expand(call, &matcher, (&found, text), &template.as_bytes(), &mut output)?,
            other => {
                let value = call.meter.call_back(output.len(), || look_up(other, &matcher, &found))?;
                substitute(call, value, text, &mut output)?;
            }
        }
        (copied, start, count) = (found.end, found.end + usize::from(found.is_empty()), count + 1);
    }
    call.meter.append(&mut output, &subject[copied..])?;
    Ok((call.string(&output)?, count))
}

/// Asks a function or a table for the replacement. Either may run Lua code.
fn look_up(replacement: &Value, matcher: &Matcher<'_>, found: &Range<usize>) -> Result<Value> {
    match replacement {
        Value::Function(function) => function.call(captures(matcher, found)?),
        Value::Table(table) => table.get(matcher.capture(0, found)?),
        _ => Ok(Value::Nil),
    }
}

/// Appends a replacement string, with the captures in place of `%0` to `%9`.
fn expand(
    call: &Call<'_>,
    matcher: &Matcher<'_>,
    (found, text): (&Range<usize>, &[u8]),
    mut template: &[u8],
    output: &mut Vec<u8>,
) -> Result<()> {
    while let Some(escape) = memchr::memchr(b'%', template) {
        call.meter.append(output, &template[..escape])?;
        match template.get(escape + 1).copied().unwrap_or(0) {
            b'0' => call.meter.append(output, text)?,
            digit @ b'1'..=b'9' => substitute(call, matcher.capture(usize::from(digit - b'1'), found)?, text, output)?,
            byte => output.push(byte),
        }
        template = template.get(escape + 2..).unwrap_or_default();
    }
    call.meter.append(output, template)
}

/// Appends a replacement value. False and nil keep the matched `text`.
fn substitute(call: &Call<'_>, value: Value, text: &[u8], output: &mut Vec<u8>) -> Result<()> {
    if !is_true(&value) {
        return call.meter.append(output, text);
    }
    let kind = type_name(&value);
    let string = call.lua.coerce_string(value)?;
    let string = string.ok_or_else(|| call.error(format_args!("invalid replacement value (a {kind})")))?;
    call.meter.append(output, &string.as_bytes())
}

fn search(matcher: &mut Matcher<'_>, start: usize, length: usize) -> Result<Option<Range<usize>>> {
    let last_start = if matcher.take_anchor() { start } else { length };
    matcher.search(start..last_start + 1)
}

fn captures(matcher: &Matcher<'_>, found: &Range<usize>) -> Result<MultiValue> {
    (0..matcher.capture_count().max(1)).map(|index| matcher.capture(index, found)).collect()
}

/// The third argument as an offset into the subject. A negative position counts from the end.
fn start_offset(call: &Call<'_>, length: usize) -> Result<usize> {
    let position = call.integer_or(2, 1)?;
    let offset = if position < 0 { position + length as i64 } else { position - 1 };
    Ok(offset.clamp(0, length as i64) as usize)
}

fn is_true(value: &Value) -> bool {
    !matches!(value, Value::Nil | Value::Boolean(false))
}
