//! How `cjson` spells numbers and escapes.

/// The bytes that have a short escape, each with the letter that follows the backslash.
pub(super) const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (8, b'b'),
    (12, b'f'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
];

/// Decodes the `\uXXXX` at the start of `text`, or two of them if they are a surrogate pair.
pub(super) fn unicode_escape(text: &[u8]) -> Option<char> {
    let add_digit =
        |unit: u16, &digit: &u8| Some(unit << 4 | char::from(digit).to_digit(16)? as u16);
    let unit = |escape: &[u8; 6]| escape.strip_prefix(b"\\u")?.iter().try_fold(0, add_digit);
    char::decode_utf16(text.as_chunks().0.iter().map_while(unit))
        .next()?
        .ok()
}

/// Returns a finite number with at most this many significant digits, as `%g` prints it in C.
pub(super) fn rounded(number: f64, digits: usize) -> String {
    let sign = if number.is_sign_negative() { "-" } else { "" };
    let (magnitude, whole) = (number.abs(), number.abs() as u64);
    if whole as f64 == magnitude && whole < 10u64.pow(digits as u32) {
        return format!("{sign}{whole}");
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("the number is finite");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    if (-4..digits as i32).contains(&exponent) {
        let rounded: f64 = scientific.parse().expect("Rust reads what it prints");
        return rounded.to_string();
    }
    let mantissa = mantissa.trim_end_matches('0').trim_end_matches('.');
    format!("{mantissa}e{exponent:+03}")
}

/// Returns the length of the number that C's `strtod` finds at the start of `text`, or 0 if there is none.
pub(super) fn number_length(text: &[u8]) -> usize {
    let sign = sign_length(text);
    let rest = &text[sign..];
    let starts_with = |word: &str| {
        let start = rest.get(..word.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    };
    if let Some(word) = ["infinity", "inf", "nan"]
        .iter()
        .find(|word| starts_with(word))
    {
        return sign + word.len();
    }
    if starts_with("0x")
        && let Some(length) = magnitude_length(&rest[2..], 16, b'p')
    {
        return sign + 2 + length;
    }
    magnitude_length(rest, 10, b'e').map_or(0, |length| sign + length)
}

/// Returns true if `text` starts like `+1`, `01`, `0x1`, `inf` or `nan`, which C reads but JSON forbids.
pub(super) fn is_invalid_number(text: &[u8]) -> bool {
    matches!(
        text.trim_prefix(b"-"),
        [b'+' | b'i' | b'I' | b'n' | b'N', ..] | [b'0', b'0'..=b'9' | b'x' | b'X', ..]
    )
}

fn sign_length(text: &[u8]) -> usize {
    usize::from(matches!(text, [b'+' | b'-', ..]))
}

/// Returns the length of the digits at the start of `text`, with their fraction and exponent.
fn magnitude_length(text: &[u8], radix: u32, exponent_mark: u8) -> Option<usize> {
    let skip_digits = |from: usize, radix| {
        let is_digit = |byte: &&u8| char::from(**byte).is_digit(radix);
        from + text[from..].iter().take_while(is_digit).count()
    };
    let mut end = skip_digits(0, radix);
    if text.get(end) == Some(&b'.') {
        end = skip_digits(end + 1, radix);
    }
    if matches!(text[..end], [] | [b'.']) {
        return None;
    }
    if text.get(end).map(u8::to_ascii_lowercase) == Some(exponent_mark) {
        let exponent = end + 1 + sign_length(&text[end + 1..]);
        if text.get(exponent).is_some_and(u8::is_ascii_digit) {
            end = skip_digits(exponent, 10);
        }
    }
    Some(end)
}
