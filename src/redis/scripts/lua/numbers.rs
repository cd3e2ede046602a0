//! The library `bit`, and random numbers whose state belongs to one run.

use mlua::{Error, Lua, Result, Table};

use super::binding::{Call, define};
use crate::base::rng::Rng;

pub(super) fn bit_library(lua: &Lua) -> Result<Table> {
    let bit = lua.create_table()?;
    let unary = |name, apply: fn(i32) -> i32| {
        define(lua, &bit, name, move |call| Ok(apply(bits(call, 1)?)))
    };
    unary("tobit", |x| x)?;
    unary("bnot", |x| !x)?;
    unary("bswap", i32::swap_bytes)?;
    let fold = |name, apply: fn(i32, i32) -> i32| {
        define(lua, &bit, name, move |call| {
            let step = |result, position| Ok(apply(result, bits(call, position)?));
            (2..=call.arguments.len()).try_fold(bits(call, 1)?, step)
        })
    };
    fold("band", |x, y| x & y)?;
    fold("bor", |x, y| x | y)?;
    fold("bxor", |x, y| x ^ y)?;
    let shift = |name, apply: fn(i32, u32) -> i32| {
        define(lua, &bit, name, move |call| {
            Ok(apply(bits(call, 1)?, bits(call, 2)? as u32 % 32))
        })
    };
    shift("lshift", |x, count| x << count)?;
    shift("rshift", |x, count| (x as u32 >> count) as i32)?;
    shift("arshift", |x, count| x >> count)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;
    define(lua, &bit, "tohex", tohex)?;
    Ok(bit)
}

/// Replaces the functions of `math` that share their state with the whole process.
pub(super) fn replace_random(lua: &Lua, math: &Table) -> Result<()> {
    define(lua, math, "random", random)?;
    define(lua, math, "randomseed", |call| {
        seed(call.lua, call.number(1)? as i64 as u64);
        Ok(())
    })
}

pub(super) fn seed(lua: &Lua, seed: u64) {
    lua.set_app_data(Rng::new(seed));
}

/// Returns the low 32 bits of an argument.
fn bits(call: &Call<'_>, position: usize) -> Result<i32> {
    let number = call.number(position)?.round_ties_even();
    Ok((number % (1u64 << 32) as f64) as i64 as i32)
}

fn tohex(call: &Call<'_>) -> Result<String> {
    let mut digits = format!("{:08x}", bits(call, 1)?);
    let width = call.integer_or(2, 8)?;
    if width < 0 {
        digits.make_ascii_uppercase();
    }
    Ok(digits.split_off(8 - width.unsigned_abs().min(8) as usize))
}

fn random(call: &Call<'_>) -> Result<f64> {
    let generator = call.lua.app_data_mut::<Rng>();
    let fraction = generator.expect("a run has started").fraction();
    let (low, high) = match call.arguments.len() {
        0 => return Ok(fraction),
        1 => (1.0, call.number(1)?.trunc()),
        2 => (call.number(1)?.trunc(), call.number(2)?.trunc()),
        _ => return Err(Error::runtime("wrong number of arguments")),
    };
    if low > high {
        return Err(call.bad_argument(call.arguments.len(), "interval is empty"));
    }
    Ok(low + (fraction * (high - low + 1.0)).floor())
}
