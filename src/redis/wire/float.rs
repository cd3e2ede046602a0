//! Floating-point numbers as text, and the arithmetic of `INCRBYFLOAT`.
//!
//! Redis adds in C's `long double`, whose precision depends on the processor, and prints 17 decimal places. Its
//! users therefore expect 0.1 and 0.2 to make 0.3, which an `f64` does not give. This module adds decimal numbers
//! with 17 places exactly, and uses `f64` only for the numbers that are too large for that.

const PLACES: u32 = 17;

/// The longest text that can be a number, in bytes.
const MAX_LENGTH: usize = 5 * 1024;

/// A number from an argument or a value. It may be infinite.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Float {
    approximate: f64,
    /// The number in units of its last decimal place, if that fits.
    units: Option<i128>,
}

impl Float {
    pub fn parse(bytes: &[u8]) -> Option<Float> {
        if bytes.len() > MAX_LENGTH {
            return None;
        }
        let text = str::from_utf8(bytes).ok()?;
        let approximate: f64 = text.parse().ok()?;
        let is_out_of_range = approximate.is_infinite() && bytes.iter().any(u8::is_ascii_digit);
        if approximate.is_nan() || is_out_of_range {
            return None;
        }
        let units = units_of(text);
        Some(Float { approximate, units })
    }

    pub fn is_infinite(self) -> bool {
        self.approximate.is_infinite()
    }

    /// Returns the sum as text without an exponent, or None if it is not finite.
    pub fn plus(self, other: Float) -> Option<String> {
        if let (Some(one), Some(other)) = (self.units, other.units)
            && let Some(sum) = one.checked_add(other)
        {
            let (sign, unit) = (if sum < 0 { "-" } else { "" }, 10_u128.pow(PLACES));
            let (whole, fraction) = (sum.unsigned_abs() / unit, sum.unsigned_abs() % unit);
            let text = format!("{sign}{whole}.{fraction:017}");
            return Some(text.trim_end_matches('0').trim_end_matches('.').into());
        }
        let sum = self.approximate + other.approximate;
        sum.is_finite().then(|| sum.to_string())
    }
}

/// Converts the text of a valid `f64` to units of the last decimal place, rounded to the nearest.
fn units_of(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let mantissa = mantissa.trim_start_matches(['+', '-']);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let exponent: i16 = exponent.parse().ok()?;
    // This many digits are kept, and the next digit decides the rounding.
    let kept = whole.len() as i64 + i64::from(exponent) + i64::from(PLACES);
    let mut digits = whole.chars().chain(fraction.chars());
    let mut next_digit = || digits.next().unwrap_or('0').to_digit(10).map(i128::from);
    let mut units: i128 = 0;
    for _ in 0..kept {
        units = units.checked_mul(10)?.checked_add(next_digit()?)?;
    }
    if kept >= 0 && next_digit()? >= 5 {
        units = units.checked_add(1)?;
    }
    Some(if text.starts_with('-') { -units } else { units })
}

/// Parses a number as leniently as Valkey parses the end of a range. Empty text is 0.
pub(crate) fn parse_double(bytes: &[u8]) -> Option<f64> {
    if bytes.is_empty() {
        return Some(0.0);
    }
    let number: f64 = str::from_utf8(bytes).ok()?.parse().ok()?;
    (!number.is_nan()).then_some(number)
}

/// Parses a number that an `f64` can hold without an overflow or an underflow.
pub(crate) fn parse_score(bytes: &[u8]) -> Option<f64> {
    let score = parse_double(bytes)?;
    let mut mantissa = bytes
        .iter()
        .take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let is_out_of_range =
        (score == 0.0 || score.is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!bytes.is_empty() && !is_out_of_range).then_some(score)
}

/// Returns a number with all its digits, in the notation that Valkey chooses for arguments and doubles.
pub(crate) fn double_text(number: f64) -> String {
    if number != 0.0 && number.fract() == 0.0 && number.abs() <= (1u64 << 62) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific.to_lowercase();
    };
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    let decimals = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32 - 1 - exponent;
    if (-7..7).contains(&decimals) || exponent.abs() < 4 {
        number.to_string()
    } else {
        format!("{mantissa}e{exponent:+}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(one: &str, other: &str) -> Option<String> {
        let [one, other] = [one, other].map(|text| Float::parse(text.as_bytes()).unwrap());
        one.plus(other)
    }

    #[test]
    fn decimal_numbers_are_added_exactly() {
        for (one, other, sum) in [
            ("0.1", "0.2", "0.3"),
            ("1", "-1.1", "-0.1"),
            ("5.0e3", "2.0E2", "5200"),
            ("-.5", "+0.5", "0"),
            ("0", "6e-18", "0.00000000000000001"),
            ("0", "-9e-19", "0"),
            ("9223372036854775807", "1", "9223372036854775808"),
            ("1e22", "1e22", "20000000000000000000000"),
        ] {
            assert_eq!(add(one, other).as_deref(), Some(sum));
        }
        assert_eq!(add("1", "+inf"), None);
        assert_eq!(add("1e308", "1e308"), None);
    }

    #[test]
    fn other_text_is_not_a_number() {
        for text in ["", " 1", "1 ", "1\0", "nan", "1e99999", ".", "1e"] {
            assert!(Float::parse(text.as_bytes()).is_none(), "{text:?}");
        }
    }
}
