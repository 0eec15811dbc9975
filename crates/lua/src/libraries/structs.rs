//! The `struct` library, which packs values into binary records by a format string.

use mlua::{MultiValue, Result, Table, Value};

use crate::native::{Call, Module, number};

const MAX_INTEGER_BYTES: usize = 32;

pub(super) fn library(module: Module<'_>) -> Result<Table> {
    module.define("pack", pack)?;
    module.define("unpack", unpack)?;
    module.define("size", size)?;
    Ok(module.table)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A fixed number of bytes. A size of 0 takes the length from the value or from the previous field.
    Bytes,
    /// Bytes up to a zero byte.
    Terminated,
}

struct Field {
    kind: Kind,
    size: usize,
    /// The bytes of padding before the field.
    padding: usize,
}

/// Reads a format string field by field.
struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Call<'a>, format: &'a [u8]) -> Self {
        Self { call, rest: format, is_big_endian: false, alignment: 1 }
    }

    /// The next field, for a record that has `offset` bytes so far.
    fn next(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&option @ 1..) = self.rest.split_off_first() {
            self.call.meter.charge(5)?;
            let Some((kind, size)) = self.option(option)? else { continue };
            let alignment = if kind == Kind::Bytes { 1 } else { size.clamp(1, self.alignment) };
            return Ok(Some(Field { kind, size, padding: (alignment - (offset & (alignment - 1))) & (alignment - 1) }));
        }
        Ok(None)
    }

    /// The kind and size of the field that an option stands for. None if it only changes the format.
    fn option(&mut self, option: u8) -> Result<Option<(Kind, usize)>> {
        let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
        Ok(Some(match option {
            b'b' | b'B' => (integer, 1),
            b'h' | b'H' => (integer, 2),
            b'l' | b'L' | b'T' => (integer, 8),
            b'i' | b'I' => match self.count(4)? {
                size @ ..=MAX_INTEGER_BYTES => (integer, size),
                size => {
                    return Err(self
                        .call
                        .error(format_args!("integral size {size} is larger than limit of {MAX_INTEGER_BYTES}")));
                }
            },
            b'f' => (Kind::Float, 4),
            b'd' => (Kind::Float, 8),
            b'x' => (Kind::Padding, 1),
            b'c' => (Kind::Bytes, self.count(1)?),
            b's' => (Kind::Terminated, 0),
            _ => return self.configure(option).map(|()| None),
        }))
    }

    fn configure(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.count(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                alignment => return Err(self.call.error(format_args!("alignment {alignment} is not a power of 2"))),
            },
            _ => return Err(self.call.bad_argument(0, format_args!("invalid format option '{}'", char::from(option)))),
        }
        Ok(())
    }

    fn count(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) = self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        let count =
            digits.iter().try_fold(0i32, |count, digit| count.checked_mul(10)?.checked_add((digit - b'0').into()));
        let count = count.ok_or_else(|| self.call.error("integral size overflow"))?;
        Ok(if digits.is_empty() { default } else { count as usize })
    }

    /// Appends a number of `size` bytes.
    fn write(&self, bits: u64, size: usize, output: &mut Vec<u8>) {
        let start = output.len();
        output.extend(bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(size));
        if self.is_big_endian {
            output[start..].reverse();
        }
    }

    /// The low 64 bits of a number.
    fn read(&self, bytes: &[u8]) -> u64 {
        let shift_in = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        if self.is_big_endian { bytes.iter().fold(0, shift_in) } else { bytes.iter().rev().fold(0, shift_in) }
    }
}

/// struct.pack(format, value...)
fn pack(call: &Call<'_>) -> Result<Value> {
    let format = call.bytes(0)?;
    let (mut format, mut output, mut index) = (Format::new(call, &format), Vec::new(), 0);
    while let Some(Field { kind, size, padding }) = format.next(output.len())? {
        call.meter.append(&mut output, &[0; MAX_INTEGER_BYTES][..padding])?;
        index += usize::from(kind != Kind::Padding);
        match kind {
            Kind::Padding => output.push(0),
            Kind::Bytes | Kind::Terminated => {
                let bytes = call.bytes(index)?;
                let bytes = if size == 0 { Some(&*bytes) } else { bytes.get(..size) };
                call.meter
                    .append(&mut output, bytes.ok_or_else(|| call.bad_argument(index + 1, "string too short"))?)?;
                output.extend((kind == Kind::Terminated).then_some(0));
            }
            _ if index >= call.args.len() => return Err(call.bad_argument(index, "number expected, got nil")),
            Kind::Float if size == 4 => format.write((call.number(index)? as f32).to_bits().into(), size, &mut output),
            Kind::Float => format.write(call.number(index)?.to_bits(), size, &mut output),
            Kind::Signed | Kind::Unsigned => format.write(call.number(index)? as i128 as u64, size, &mut output),
        }
    }
    call.string(&output)
}

/// struct.unpack(format, data, position). Returns the values and the next position.
fn unpack(call: &Call<'_>) -> Result<MultiValue> {
    let (format, data, position) = (call.bytes(0)?, call.bytes(1)?, call.integer_or(2, 1)?);
    if position < 1 {
        return Err(call.bad_argument(2, "offset must be 1 or greater"));
    }
    let (mut format, mut values, mut at) = (Format::new(call, &format), MultiValue::new(), position as usize - 1);
    let too_short = || call.bad_argument(1, "data string too short");
    while let Some(Field { kind, size, padding }) = format.next(at)? {
        let rest = data.get(at + padding..).ok_or_else(too_short)?;
        let size = match kind {
            Kind::Bytes if size == 0 => {
                let length = values.pop_back().as_ref().and_then(number);
                let length = length.ok_or_else(|| call.error("format 'c0' needs a previous size"))?;
                usize::try_from(length as i64).map_err(|_| too_short())?
            }
            Kind::Terminated => 1 + memchr::memchr(0, rest).ok_or_else(|| call.error("unfinished string in data"))?,
            _ => size,
        };
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        at += padding + size;
        let value = match kind {
            Kind::Padding => continue,
            Kind::Bytes => call.string(bytes)?,
            Kind::Terminated => call.string(&bytes[..size - 1])?,
            Kind::Float if size == 4 => Value::Number(f32::from_bits(format.read(bytes) as u32).into()),
            Kind::Float => Value::Number(f64::from_bits(format.read(bytes))),
            Kind::Unsigned => Value::Number(format.read(bytes) as f64),
            Kind::Signed => {
                let unused = 64 - 8 * size.clamp(1, 8);
                Value::Integer((format.read(bytes) << unused) as i64 >> unused)
            }
        };
        call.push_result(&mut values, value)?;
    }
    values.push_back(Value::Number(at as f64 + 1.0));
    Ok(values)
}

/// struct.size(format)
fn size(call: &Call<'_>) -> Result<usize> {
    let format = call.bytes(0)?;
    let (mut format, mut total) = (Format::new(call, &format), 0);
    while let Some(Field { kind, size, padding }) = format.next(total)? {
        match kind {
            Kind::Terminated => return Err(call.bad_argument(0, "option 's' has no fixed size")),
            Kind::Bytes if size == 0 => return Err(call.bad_argument(0, "option 'c0' has no fixed size")),
            _ => total += padding + size,
        }
    }
    Ok(total)
}
