//! `math.random` with a generator of its own: POSIX `lrand48`, so that a seed gives the same numbers as in Valkey.

use mlua::{Result, Table};

use crate::native::{Call, Module};

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const STATE_MASK: u64 = (1 << 48) - 1;
const LARGEST: u64 = i32::MAX as u64;

pub(super) fn extend(module: Module<'_>) -> Result<Table> {
    module.define("random", random)?;
    module.define("randomseed", |call| {
        call.state.random.set(u64::from(call.integer(0)? as u32) << 16 | 0x330E);
        Ok(())
    })?;
    Ok(module.table)
}

fn random(call: &Call<'_>) -> Result<f64> {
    let state = call.state.random.get().wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & STATE_MASK;
    call.state.random.set(state);
    let fraction = ((state >> 17) % LARGEST) as f64 / LARGEST as f64;
    let (low, high) = match call.args.len() {
        0 => return Ok(fraction),
        1 => (1.0, call.number(0)?.trunc()),
        2 => (call.number(0)?.trunc(), call.number(1)?.trunc()),
        _ => return Err(call.error("wrong number of arguments")),
    };
    if low > high {
        return Err(call.bad_argument(call.args.len() - 1, "interval is empty"));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}
