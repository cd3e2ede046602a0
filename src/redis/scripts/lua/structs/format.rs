//! `Format`: reads the format string of a function of `struct`, and tells the kind and the place of each field.

use mlua::{Error, Result};

use crate::redis::scripts::lua::binding::Call;
use crate::redis::scripts::lua::budget;

/// The largest size of an integer. Only its low eight bytes have a meaning.
pub(super) const MAX_INTEGER_BYTES: usize = 32;

/// The alignment that `!` sets without a number.
const DEFAULT_ALIGNMENT: usize = 8;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Signed,
    Unsigned,
    Float,
    Double,
    /// `x`: a zero byte that stands for no value.
    Filler,
    /// `c`: a string of a fixed size.
    Chars,
    /// `c0`: a whole string. When it is unpacked, the previous value gives its size.
    Counted,
    /// `s`: a string that ends with a zero byte.
    Terminated,
}

pub(super) struct Field {
    pub kind: Kind,
    /// The size in bytes, or 0 if it depends on the data.
    pub size: usize,
    /// The number of bytes before the field that align it.
    pub padding: usize,
}

/// Every machine uses the sizes and the default byte order of x86-64, so that all nodes agree.
pub(super) struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    pub fn new(call: &'a Call<'a>, text: &'a [u8]) -> Format<'a> {
        Format {
            call,
            rest: text,
            is_big_endian: false,
            alignment: 1,
        }
    }

    /// Returns the next field, given the offset at which the previous one ends. As in C, a zero byte ends the format.
    pub fn next_field(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&option @ 1..) = self.rest.split_off_first() {
            budget::spend_bytes(self.call.lua, 1)?;
            match option {
                b' ' => {}
                b'<' | b'>' => self.is_big_endian = option == b'>',
                b'!' => self.alignment = self.read_alignment()?,
                _ => return self.field(option, offset).map(Some),
            }
        }
        Ok(None)
    }

    /// Turns the bytes of a number from little-endian into the current order, or back.
    pub fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }

    fn field(&mut self, option: u8, offset: usize) -> Result<Field> {
        let (kind, size) = match option {
            b'b' => (Kind::Signed, 1),
            b'B' => (Kind::Unsigned, 1),
            b'h' => (Kind::Signed, 2),
            b'H' => (Kind::Unsigned, 2),
            b'l' => (Kind::Signed, 8),
            b'L' | b'T' => (Kind::Unsigned, 8),
            b'i' => (Kind::Signed, self.read_integer_size()?),
            b'I' => (Kind::Unsigned, self.read_integer_size()?),
            b'f' => (Kind::Float, 4),
            b'd' => (Kind::Double, 8),
            b'x' => (Kind::Filler, 1),
            b's' => (Kind::Terminated, 0),
            b'c' => match self.read_number_or(1)? {
                0 => (Kind::Counted, 0),
                size => (Kind::Chars, size),
            },
            _ => {
                let problem = format!("invalid format option '{}'", char::from(option));
                return Err(self.call.bad_argument(1, &problem));
            }
        };
        let unit = match kind {
            Kind::Chars => 1,
            _ => size.clamp(1, self.alignment),
        };
        // This differs from rounding up if the unit is no power of two, as for `!i3`. It gives Valkey's layout.
        let mask = unit - 1;
        let padding = (unit - (offset & mask)) & mask;
        Ok(Field {
            kind,
            size,
            padding,
        })
    }

    fn read_alignment(&mut self) -> Result<usize> {
        let alignment = self.read_number_or(DEFAULT_ALIGNMENT)?;
        if !alignment.is_power_of_two() {
            let message = format!("alignment {alignment} is not a power of 2");
            return Err(Error::runtime(message));
        }
        Ok(alignment)
    }

    fn read_integer_size(&mut self) -> Result<usize> {
        let size = self.read_number_or(4)?;
        if size > MAX_INTEGER_BYTES {
            return Err(Error::runtime(format!(
                "integral size {size} is larger than limit of {MAX_INTEGER_BYTES}"
            )));
        }
        Ok(size)
    }

    fn read_number_or(&mut self, default: usize) -> Result<usize> {
        if !self.rest.first().is_some_and(u8::is_ascii_digit) {
            return Ok(default);
        }
        let mut number = 0;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            // There may be any number of leading zeros.
            budget::spend(self.call.lua, 1)?;
            (number, self.rest) = (10 * number + u64::from(digit - b'0'), rest);
            if number > i32::MAX as u64 {
                return Err(Error::runtime("integral size overflow"));
            }
        }
        Ok(number as usize)
    }
}
