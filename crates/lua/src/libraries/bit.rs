//! The `bit` library: operations on signed 32-bit integers, with the interface of LuaBitOp.

use mlua::{Result, Table};

use crate::native::{Call, Module};

/// Adding this to a double leaves the rounded integer in the low bits of the mantissa.
const ROUNDING_BIAS: f64 = (3u64 << 51) as f64;

type Binary = fn(i32, i32) -> i32;

pub(super) fn library(module: Module<'_>) -> Result<Table> {
    module.define("tobit", |call| bits(call, 0))?;
    module.define("bnot", |call| Ok(!bits(call, 0)?))?;
    module.define("bswap", |call| Ok(bits(call, 0)?.swap_bytes()))?;
    module.define("tohex", tohex)?;
    let folds: [(_, Binary); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operation) in folds {
        module.define(name, move |call| {
            (1..call.args.len()).try_fold(bits(call, 0)?, |result, index| Ok(operation(result, bits(call, index)?)))
        })?;
    }
    let shifts: [(_, Binary); 5] = [
        ("lshift", |value, count| value << count),
        ("rshift", |value, count| (value as u32 >> count) as i32),
        ("arshift", |value, count| value >> count),
        ("rol", |value, count| value.rotate_left(count as u32)),
        ("ror", |value, count| value.rotate_right(count as u32)),
    ];
    for (name, operation) in shifts {
        module.define(name, move |call| Ok(operation(bits(call, 0)?, bits(call, 1)? & 31)))?;
    }
    Ok(module.table)
}

fn bits(call: &Call<'_>, index: usize) -> Result<i32> {
    Ok((call.number(index)? + ROUNDING_BIAS).to_bits() as i32)
}

/// A negative number of digits asks for upper case.
fn tohex(call: &Call<'_>) -> Result<String> {
    let (value, digits) = (bits(call, 0)?, if call.args.len() > 1 { bits(call, 1)? } else { 8 });
    let mut text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    Ok(text.split_off(8 - digits.unsigned_abs().min(8) as usize))
}
