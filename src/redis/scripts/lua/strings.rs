//! Replaces the functions of `string` whose originals can run for hours without reaching the hook.

use std::ops::Range;

use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};

use super::binding::{Call, define};
use super::budget::{self, append};
use super::pattern::{Capture, CaptureKind, Matcher};

/// Replaces functions in `string`. Adds `search` to `helpers`, from which `sandbox.lua` builds the others.
pub(super) fn replace(lua: &Lua, string: &Table, helpers: &Table) -> Result<()> {
    define(lua, string, "rep", rep)?;
    define(lua, string, "find", find)?;
    define(lua, string, "gsub", gsub)?;
    define(lua, string, "match", |call| match search(call, 1)? {
        Some((_, captures)) => Ok(captures),
        None => Value::Nil.into_lua_multi(call.lua),
    })?;
    define(lua, helpers, "search", |call| {
        with_positions(call.lua, search(call, 1)?)
    })
}

/// The place of a match, and its captures.
type Found = (Range<usize>, MultiValue);

fn rep(call: &Call<'_>) -> Result<LuaString> {
    let (piece, count) = (call.string(1)?.as_bytes(), call.number(2)? as usize);
    let length = piece.len().saturating_mul(count);
    // The result exists twice while Lua copies it.
    budget::require_room(call.lua, length.saturating_mul(2))?;
    budget::spend_bytes(call.lua, length)?;
    call.lua.create_string(piece.repeat(count))
}

fn find(call: &Call<'_>) -> Result<MultiValue> {
    let (subject, pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let mut significant = pattern.iter().take_while(|&&byte| byte != 0);
    if !call.is_true(4) && significant.any(|byte| b"$%(*+-.?[^".contains(byte)) {
        return with_positions(call.lua, search(call, 0)?);
    }
    let from = start_offset(call, subject.len())?;
    let skipped = memchr::memmem::find(&subject[from..], &pattern);
    budget::spend_bytes(
        call.lua,
        skipped.unwrap_or(subject.len() - from) + pattern.len(),
    )?;
    let range = skipped.map(|skipped| from + skipped..from + skipped + pattern.len());
    with_positions(call.lua, range.map(|range| (range, MultiValue::new())))
}

/// Finds the first match. If `least_captures` is 1, a pattern without captures captures the whole match.
fn search(call: &Call<'_>, least_captures: usize) -> Result<Option<Found>> {
    let (subject, pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let mut matcher = Matcher::new(call.lua, &subject, &pattern)?;
    let Some(whole) = matcher.search(start_offset(call, subject.len())?)? else {
        return Ok(None);
    };
    let mut values = MultiValue::new();
    for index in 0..matcher.captures.len().max(least_captures) {
        let Capture { kind, range } = capture(&matcher, index, &whole)?;
        values.push_back(match kind {
            CaptureKind::Position => Value::Number((range.start + 1) as f64),
            _ => Value::String(call.lua.create_string(&subject[range])?),
        });
    }
    Ok(Some((whole, values)))
}

/// Implements `gsub` for a replacement that is a string.
fn gsub(call: &Call<'_>) -> Result<(LuaString, i64)> {
    let lua = call.lua;
    let (subject, pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let most = call.integer_or(4, i64::MAX)?;
    let Some(template) = lua.coerce_string(call.value(3).clone())? else {
        return Err(call.bad_argument(3, "string/function/table expected"));
    };
    let template = template.as_bytes();
    let mut matcher = Matcher::new(lua, &subject, &pattern)?;
    let (mut result, mut count, mut copied, mut from) = (Vec::new(), 0, 0, 0);
    while count < most
        && let Some(whole) = matcher.search(from)?
    {
        append(lua, &mut result, &subject[copied..whole.start])?;
        let mut rest = &*template;
        while let Some(percent) = memchr::memchr(b'%', rest) {
            append(lua, &mut result, &rest[..percent])?;
            match *rest.get(percent + 1).unwrap_or(&0) {
                b'0' => append(lua, &mut result, &subject[whole.clone()])?,
                digit @ b'1'..=b'9' => {
                    let Capture { kind, range } = capture(&matcher, (digit - b'1').into(), &whole)?;
                    if kind == CaptureKind::Position {
                        append(lua, &mut result, (range.start + 1).to_string().as_bytes())?;
                    } else {
                        append(lua, &mut result, &subject[range])?;
                    }
                }
                other => append(lua, &mut result, &[other])?,
            }
            rest = rest.get(percent + 2..).unwrap_or_default();
        }
        append(lua, &mut result, rest)?;
        (count, copied, from) = (count + 1, whole.end, whole.end.max(whole.start + 1));
        if matcher.is_anchored {
            break;
        }
    }
    append(lua, &mut result, &subject[copied..])?;
    budget::require_room(lua, 2 * result.len())?;
    Ok((lua.create_string(result)?, count))
}

/// Returns a finished capture. In a pattern without captures, the whole match counts as the first.
fn capture(matcher: &Matcher<'_>, index: usize, whole: &Range<usize>) -> Result<Capture> {
    match matcher.captures.get(index) {
        Some(capture) if capture.kind != CaptureKind::Unfinished => Ok(capture.clone()),
        Some(_) => Err(Error::runtime("unfinished capture")),
        None if index == 0 => Ok(Capture {
            kind: CaptureKind::Text,
            range: whole.clone(),
        }),
        None => Err(Error::runtime("invalid capture index")),
    }
}

/// Returns the offset for the third argument, which counts from 1, or from the end if it is negative.
fn start_offset(call: &Call<'_>, length: usize) -> Result<usize> {
    let (start, length) = (call.integer_or(3, 1)?, length as i64);
    let offset = if start < 0 { length + start } else { start - 1 };
    Ok(offset.clamp(0, length) as usize)
}

fn with_positions(lua: &Lua, found: Option<Found>) -> Result<MultiValue> {
    match found {
        Some((range, captures)) => (range.start + 1, range.end, captures).into_lua_multi(lua),
        None => Value::Nil.into_lua_multi(lua),
    }
}
