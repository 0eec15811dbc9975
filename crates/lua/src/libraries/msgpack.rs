//! The `cmsgpack` library: MessagePack without the binary and extension types.

use mlua::{MultiValue, Result, Table, Value};

use crate::native::{Call, Module, array_shape};

/// Tables that are nested deeper are packed as nil, which also ends cycles.
const MAX_PACKED_DEPTH: usize = 16;

const NIL: u8 = 0xc0;

pub(super) fn library(module: Module<'_>) -> Result<Table> {
    module.define("pack", pack)?;
    module.define("unpack", |call| unpack(call, 0, 0))?;
    module.define("unpack_one", |call| unpack(call, 1, call.integer_or(1, 0)?))?;
    module.define("unpack_limit", |call| unpack(call, call.integer(1)?, call.integer_or(2, 0)?))?;
    module.table.raw_set("_NAME", "cmsgpack")?;
    module.table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(module.table)
}

fn pack(call: &Call<'_>) -> Result<Value> {
    if call.args.is_empty() {
        return Err(call.error("bad argument #0 to 'pack' (MessagePack pack needs input.)"));
    }
    let mut packer = Packer { call, output: Vec::new() };
    call.args.iter().try_for_each(|value| packer.value(value, 0))?;
    call.string(&packer.output)
}

struct Packer<'a> {
    call: &'a Call<'a>,
    output: Vec<u8>,
}

impl Packer<'_> {
    /// Writes a marker, and the low `width` bytes of `payload`.
    fn write(&mut self, marker: u8, payload: u64, width: usize) -> Result<()> {
        self.output.push(marker);
        self.call.meter.append(&mut self.output, &payload.to_be_bytes()[8 - width..])
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.call.meter.charge(10)?;
        match *value {
            Value::Boolean(truth) => self.write(0xc2 + u8::from(truth), 0, 0),
            Value::Integer(integer) => self.integer(integer),
            Value::Number(0.0) => self.integer(0),
            Value::Number(number) if f64::from(number as f32) == number => {
                self.write(0xca, (number as f32).to_bits().into(), 4)
            }
            Value::Number(number) => self.write(0xcb, number.to_bits(), 8),
            Value::String(ref string) => self.string(&string.as_bytes()),
            Value::Table(ref table) if depth < MAX_PACKED_DEPTH => self.table(table, depth + 1),
            _ => self.write(NIL, 0, 0),
        }
    }

    fn integer(&mut self, integer: i64) -> Result<()> {
        let (marker, width) = match integer {
            -32..=127 => (integer as u8, 0),
            0x80..=0xff => (0xcc, 1),
            0x100..=0xffff => (0xcd, 2),
            0x1_0000..=0xffff_ffff => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..=-33 => (0xd0, 1),
            -0x8000..=-0x81 => (0xd1, 2),
            -0x8000_0000..=-0x8001 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.write(marker, integer as u64, width)
    }

    fn string(&mut self, bytes: &[u8]) -> Result<()> {
        let (marker, width) = match bytes.len() {
            length @ 0..32 => (0xa0 | length as u8, 0),
            32..=0xff => (0xd9, 1),
            0x100..=0xffff => (0xda, 2),
            _ => (0xdb, 4),
        };
        self.write(marker, bytes.len() as u64, width)?;
        self.call.meter.append(&mut self.output, bytes)
    }

    /// The header of an array or a map, given its marker for short lengths and that for 16-bit lengths.
    fn header(&mut self, short: u8, long: u8, length: usize) -> Result<()> {
        match length {
            0..16 => self.write(short | length as u8, 0, 0),
            16..=0xffff => self.write(long, length as u64, 2),
            _ => self.write(long + 1, length as u64, 4),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if let Some((length, _)) = array_shape(table, self.call.meter)?.filter(|(count, highest)| count == highest) {
            self.header(0x90, 0xdc, length)?;
            return (1..=length).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        let length = table.pairs::<Value, Value>().try_fold(0, |length, entry| entry.map(|_| length + 1))?;
        self.header(0x80, 0xde, length)?;
        table.for_each(|key, value| self.value(&key, depth).and_then(|()| self.value(&value, depth)))
    }
}

/// Unpacks `limit` values from `offset` on, and returns them after the next offset, which is -1 at the end. If both are 0, it
/// returns just all values.
fn unpack(call: &Call<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let input = call.bytes(0)?;
    let length = input.len();
    if limit < 0 || offset < 0 {
        return Err(
            call.error(format_args!("Invalid request to unpack with offset of {offset} and limit of {length}."))
        );
    }
    let too_far = || call.error(format_args!("Start offset {offset} greater than input length {length}."));
    let mut unpacker = Unpacker { call, rest: input.get(offset as usize..).ok_or_else(too_far)? };
    let (takes_all, mut values) = (limit == 0 && offset == 0, MultiValue::new());
    while !unpacker.rest.is_empty() && (takes_all || (values.len() as i64) < limit) {
        call.push_result(&mut values, unpacker.value(0)?)?;
    }
    if !takes_all {
        let next = if unpacker.rest.is_empty() { -1 } else { (length - unpacker.rest.len()) as i64 };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

struct Unpacker<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        self.rest.split_off(..length as usize).ok_or_else(|| self.call.error("Missing bytes in input."))
    }

    fn unsigned(&mut self, width: u64) -> Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.call.meter.charge(20)?;
        let marker = self.unsigned(1)?;
        let length = match marker {
            0x80..=0x9f => marker & 0xf,
            0xa0..=0xbf => marker & 0x1f,
            0xd9..=0xdb => self.unsigned(1 << (marker - 0xd9))?,
            0xdc..=0xdf => self.unsigned(2 << (marker & 1))?,
            _ => return self.scalar(marker),
        };
        if matches!(marker, 0xa0..=0xbf | 0xd9..=0xdb) {
            return self.call.string(self.take(length)?);
        }
        self.call.meter.allow_depth(depth + 1)?;
        let (table, is_map) = (self.call.lua.create_table()?, matches!(marker, 0x80..=0x8f | 0xde | 0xdf));
        for index in 1..=length as i64 {
            let key = if is_map { self.value(depth + 1)? } else { Value::Integer(index) };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn scalar(&mut self, marker: u64) -> Result<Value> {
        Ok(match marker {
            0..=0x7f | 0xe0.. => Value::Integer((marker as i8).into()),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
            0xca => Value::Number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Integer(self.unsigned(1 << (marker - 0xcc))? as i64),
            0xd0..=0xd3 => {
                let width = 1 << (marker - 0xd0);
                Value::Integer((self.unsigned(width)? << (64 - 8 * width)) as i64 >> (64 - 8 * width))
            }
            _ => return Err(self.call.error("Bad data format in input.")),
        })
    }
}
