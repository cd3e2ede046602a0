//! The commands on the bits of a string. Bit 0 is the highest bit of the first byte.

use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};

use super::definition::{Access, Call, Command, KeyUse, Touch, across, reads, writes};
use super::key_state::KeyState;
use super::meter::Meter;
use super::operation::procedure::procedure;
use super::operation::{Growth, OnExpiry, Operation, Parsed};
use super::strings::{clamped_range, range_of};
use crate::protocol::updates::parse_number;
use crate::redis::wire::arguments::{integer, is};
use crate::redis::wire::reply::{Outcome, Reply, SYNTAX_ERROR, count};

const FIELDS: &str = "key,[GET type offset|SET type offset value|INCRBY type offset amount|OVERFLOW WRAP|SAT|FAIL ...]";

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    reads("getbit", 3, "key,offset", get_bit),
    writes("setbit", 4, "key,offset,bit", set_bit),
    reads("bitcount", -2, "key,[start [end [BYTE|BIT]]]", count_bits),
    reads("bitpos", -3, "key,bit,[start [end [BYTE|BIT]]]", find_bit),
    writes("bitfield", -2, FIELDS, bit_field),
    reads("bitfield_ro", -2, "key,[GET type offset ...]", bit_field),
    across("bitop", -4, "AND|OR|XOR|NOT,destination,key,[key ...]", COMBINES, combine),
];

const COMBINES: KeyUse = (Access::Write, [2, -1, 1], |words| {
    Touch::storing(words[1], &words[2..])
});

/// An integer of up to 64 bits at any offset.
#[derive(Clone, Copy)]
struct Field {
    offset: u64,
    width: u64,
    is_signed: bool,
}

impl Field {
    fn bit(offset: &[u8]) -> Result<Field, Reply> {
        Ok(Field {
            offset: bit_offset(offset, 1)?,
            width: 1,
            is_signed: false,
        })
    }

    fn parse(kind: &[u8], offset: &[u8]) -> Result<Field, Reply> {
        let (width, is_signed) = match (kind.first(), kind.get(1..).and_then(parse_number)) {
            (Some(b'i'), Some(width @ 1..=64)) => (width, true),
            (Some(b'u'), Some(width @ 1..=63)) => (width, false),
            _ => {
                return Err(Reply::error(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = match offset {
            [b'#', index @ ..] => bit_offset(index, width)?,
            _ => bit_offset(offset, 1)?,
        };
        Ok(Field {
            offset,
            width: width as u64,
            is_signed,
        })
    }

    fn bytes(self) -> Range<usize> {
        (self.offset / 8) as usize..(self.offset + self.width).div_ceil(8) as usize
    }

    fn values(self) -> RangeInclusive<i128> {
        let least = if self.is_signed {
            -(1 << (self.width - 1))
        } else {
            0
        };
        least..=least + (1 << self.width) - 1
    }

    /// Returns the value that the lowest bits of `number` have in this field.
    fn wrap(self, number: i128) -> i64 {
        let least = *self.values().start();
        (least + (number - least).rem_euclid(1 << self.width)) as i64
    }

    /// Returns the field's bytes as one number, and how many of its bits follow the field.
    fn window(self, state: &KeyState) -> Result<(i128, u64), Reply> {
        let part = state.part(self.bytes())?;
        let bytes = (0..self.bytes().len()).map(|at| *part.get(at).unwrap_or(&0));
        let number = bytes.fold(0, |number, byte| number << 8 | i128::from(byte));
        Ok((
            number,
            8 * self.bytes().end as u64 - self.offset - self.width,
        ))
    }

    fn get(self, state: &KeyState) -> Result<i64, Reply> {
        let (window, shift) = self.window(state)?;
        Ok(self.wrap(window >> shift))
    }

    fn set(self, state: &mut KeyState, value: i64) -> Result<(), Reply> {
        let (window, shift) = self.window(state)?;
        let mask = ((1 << self.width) - 1) << shift;
        let bytes = ((window & !mask) | (i128::from(value) << shift & mask)).to_be_bytes();
        state.overwrite(
            self.bytes().start,
            &bytes[bytes.len() - self.bytes().len()..],
        )
    }
}

/// Parses an offset that is counted in steps of this many bits.
fn bit_offset(argument: &[u8], step: i64) -> Result<u64, Reply> {
    match parse_number(argument).map(|steps| u32::try_from(steps.saturating_mul(step))) {
        Some(Ok(offset)) => Ok(offset.into()),
        _ => Err(Reply::error(
            "ERR bit offset is not an integer or out of range",
        )),
    }
}

fn get_bit(call: &Call<'_>) -> Parsed {
    let field = Field::bit(call.rest[0])?;
    Operation::read(move |state| field.get(state).map(Reply::Integer))
}

fn set_bit(call: &Call<'_>) -> Parsed {
    let field = Field::bit(call.rest[0])?;
    let Some(bit @ 0..=1) = parse_number(call.rest[1]) else {
        return Err(Reply::error("ERR bit is not an integer or out of range"));
    };
    Operation::update(
        Growth::To(field.bytes().end),
        OnExpiry::Inherits,
        move |state| {
            let old = field.get(state)?;
            field.set(state, bit)?;
            Ok(Reply::Integer(old))
        },
    )
}

/// The range of `BITCOUNT` or `BITPOS`.
struct Span {
    first: i64,
    last: i64,
    /// The number of bits for which one position stands.
    unit: usize,
}

impl Span {
    fn parse(words: &[&[u8]]) -> Result<Span, Reply> {
        if words.len() > 3 {
            return Err(SYNTAX_ERROR);
        }
        let first = words.first().map_or(Ok(0), |first| integer(first))?;
        let unit = match words.get(2) {
            Some(unit) if is(unit, "bit") => 1,
            Some(unit) if !is(unit, "byte") => return Err(SYNTAX_ERROR),
            _ => 8,
        };
        let last = words.get(1).map_or(Ok(-1), |last| integer(last))?;
        Ok(Span { first, last, unit })
    }

    /// Reads the part of the string that the span covers.
    fn read<'a>(
        &self,
        state: &'a KeyState,
        meter: &mut Meter<'_>,
        resolve: fn(usize, i64, i64) -> Range<usize>,
    ) -> Result<Bits<'a>, Reply> {
        let positions = resolve(state.string_len()? * 8 / self.unit, self.first, self.last);
        let (start, end) = (positions.start * self.unit, positions.end * self.unit);
        let (bytes, skipped) = (start / 8..end.div_ceil(8), start / 8 * 8);
        meter.spend(bytes.len() / 8 + state.copied_for(bytes.len()))?;
        Ok(Bits {
            string: state.part(bytes)?,
            bits: start - skipped..end - skipped,
            skipped,
        })
    }
}

/// Some bits in a part of a string.
struct Bits<'a> {
    string: Cow<'a, [u8]>,
    bits: Range<usize>,
    /// The number of bits before that part.
    skipped: usize,
}

/// Divides bits into those before the first whole byte, the whole bytes, and the bits after them.
fn split(bits: Range<usize>) -> [Range<usize>; 3] {
    let start = bits.start.next_multiple_of(8).min(bits.end);
    let end = (bits.end / 8 * 8).max(start);
    [bits.start..start, start / 8..end / 8, end..bits.end]
}

fn is_set(string: &[u8], bit: usize) -> bool {
    string[bit / 8] & (0x80 >> (bit % 8)) != 0
}

fn count_bits(call: &Call<'_>) -> Parsed {
    let span = Span::parse(call.rest)?;
    Operation::metered_read(move |state, meter| {
        let Bits { string, bits, .. } = span.read(state, meter, range_of)?;
        let [head, bytes, tail] = split(bits);
        let (words, rest) = string[bytes].as_chunks();
        let in_words = words
            .iter()
            .map(|word| u64::from_ne_bytes(*word).count_ones());
        let in_bytes: u32 = in_words
            .chain(rest.iter().map(|byte| byte.count_ones()))
            .sum();
        let at_ends = head.chain(tail).filter(|bit| is_set(&string, *bit)).count();
        Ok(count(in_bytes as usize + at_ends))
    })
}

fn find_bit(call: &Call<'_>) -> Parsed {
    let (wanted, byte_without) = match integer(call.rest[0])? {
        0 => (false, 0xff),
        1 => (true, 0),
        _ => return Err(Reply::error("ERR The bit argument must be 1 or 0.")),
    };
    let (span, has_end) = (Span::parse(&call.rest[1..])?, call.rest.len() > 2);
    Operation::metered_read(move |state, meter| {
        if !state.exists() {
            return Ok(Reply::Integer(-i64::from(wanted)));
        }
        let Bits {
            string,
            bits,
            skipped,
        } = span.read(state, meter, clamped_range)?;
        let [head, bytes, _] = split(bits.clone());
        let without = string[bytes]
            .iter()
            .take_while(|byte| **byte == byte_without);
        let rest = head.end + 8 * without.count()..bits.end;
        Ok(
            match head.chain(rest).find(|bit| is_set(&string, *bit) == wanted) {
                Some(bit) => count(skipped + bit),
                // Without an end, the string counts as padded with zeros.
                None if !wanted && !has_end && !bits.is_empty() => count(skipped + bits.end),
                None => Reply::Integer(-1),
            },
        )
    })
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

/// One part of a `BITFIELD` command.
struct Step {
    field: Field,
    action: Action,
    overflow: Overflow,
}

impl Step {
    fn parse_all(mut words: &[&[u8]]) -> Result<Vec<Step>, Reply> {
        let (mut steps, mut overflow) = (Vec::new(), Overflow::Wrap);
        while let [verb, arguments @ ..] = words {
            let (field, action, rest) = match (verb.to_ascii_lowercase().as_slice(), arguments) {
                (b"get", [kind, at, rest @ ..]) => (Field::parse(kind, at)?, Action::Get, rest),
                (b"set", [kind, at, value, rest @ ..]) => {
                    (Field::parse(kind, at)?, Action::Set(integer(value)?), rest)
                }
                (b"incrby", [kind, at, by, rest @ ..]) => {
                    (Field::parse(kind, at)?, Action::Add(integer(by)?), rest)
                }
                (b"overflow", [mode, rest @ ..]) => {
                    overflow = match mode.to_ascii_lowercase().as_slice() {
                        b"wrap" => Overflow::Wrap,
                        b"sat" => Overflow::Saturate,
                        b"fail" => Overflow::Fail,
                        _ => return Err(Reply::error("ERR Invalid OVERFLOW type specified")),
                    };
                    words = rest;
                    continue;
                }
                _ => return Err(SYNTAX_ERROR),
            };
            steps.push(Step {
                field,
                action,
                overflow,
            });
            words = rest;
        }
        Ok(steps)
    }

    fn run(&self, state: &mut KeyState) -> Outcome {
        let (old, values) = (self.field.get(state)?, self.field.values());
        let exact = match self.action {
            Action::Get => return Ok(Reply::Integer(old)),
            Action::Set(value) if self.field.is_signed => i128::from(value),
            // For Redis, a negative value is too large for an unsigned field, and not too small.
            Action::Set(value) => i128::from(value as u64),
            Action::Add(amount) => i128::from(old) + i128::from(amount),
        };
        let new = match self.overflow {
            Overflow::Fail if !values.contains(&exact) => return Ok(Reply::Nil),
            Overflow::Saturate => exact.clamp(*values.start(), *values.end()) as i64,
            Overflow::Wrap | Overflow::Fail => self.field.wrap(exact),
        };
        if new != old {
            self.field.set(state, new)?;
        }
        Ok(Reply::Integer(if matches!(self.action, Action::Set(_)) {
            old
        } else {
            new
        }))
    }
}

fn bit_field(call: &Call<'_>) -> Parsed {
    let steps = Step::parse_all(call.rest)?;
    let written = steps.iter().filter(|step| step.action != Action::Get);
    let Some(end) = written.map(|step| step.field.bytes().end).max() else {
        return Operation::metered_read(move |state, meter| {
            state.string_len()?;
            let values = meter.collect(steps.iter(), |_, step| {
                step.field.get(state).map(Reply::Integer)
            });
            values.map(Reply::Array)
        });
    };
    if call.name == "bitfield_ro" {
        return Err(Reply::error(
            "ERR BITFIELD_RO only supports the GET subcommand",
        ));
    }
    Operation::update(Growth::To(end), OnExpiry::Inherits, move |state| {
        // No step can fail once the string has its final length.
        state.check_length(end)?;
        if state.string_len()? < end {
            state.overwrite(end, &[])?;
        }
        let replies = steps.iter().map(|step| step.run(state));
        replies.collect::<Result<_, _>>().map(Reply::Array)
    })
}

/// Parses `BITOP`. The shorter strings count as if they were filled up with zeros.
fn combine(call: &Call<'_>) -> Parsed {
    // The result begins with the first byte, and the function adds each source to it.
    let (start, add): (u8, fn(u8, u8) -> u8) =
        match call.arguments[0].to_ascii_lowercase().as_slice() {
            b"and" => (u8::MAX, |one, other| one & other),
            b"or" => (0, |one, other| one | other),
            b"xor" => (0, |one, other| one ^ other),
            b"not" if call.rest.len() == 1 => (u8::MAX, |one, other| one ^ other),
            b"not" => {
                return Err(Reply::error(
                    "ERR BITOP NOT must be called with a single source key.",
                ));
            }
            _ => return Err(SYNTAX_ERROR),
        };
    let stored = call.stored_each(&call.arguments[1..])?;
    procedure(stored.clone(), move |keys, meter| {
        let states = Result::<Vec<_>, _>::from_iter(stored[1..].iter().map(|key| keys.read(key)))?;
        let length = states.iter().map(KeyState::len).max().unwrap_or(0);
        meter.spend(length.saturating_mul(1 + states.len()))?;
        let mut result = vec![start; length];
        for state in &states {
            let source = state.string()?.unwrap_or_default();
            let (covered, rest) = result.split_at_mut(source.len());
            covered
                .iter_mut()
                .zip(source)
                .for_each(|(byte, other)| *byte = add(*byte, *other));
            rest.iter_mut().for_each(|byte| *byte = add(*byte, 0));
        }
        let mut state = keys.blank();
        if length > 0 {
            state.replace(&result);
        }
        keys.write(&stored[0], &state)?;
        Ok(count(length))
    })
}
