//! Parses the options that are sizes, with the units of Redis and Kubernetes.

use std::ops::RangeInclusive;

const EXPECTED: &str = "expected a number of bytes, or a size such as 512mb or 1.5gb (kb, mb, gb and tb are \
    powers of 1024, like Ki and KiB; k, m, g and t are powers of 1000)";

/// Parses a size such as `4096`, `2gb` or `1.5Gi`, and rounds it down to whole bytes.
pub(crate) fn size(text: &str) -> Result<usize, String> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = bytes_in(&text[number.len()..]).ok_or(EXPECTED)?;
    let number = number.trim_prefix('+').trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = [whole, fraction].concat();
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    // A fraction of a byte means that the unit was forgotten.
    if !is_number || (unit == 1 && !fraction.is_empty()) {
        return Err(EXPECTED.into());
    }
    scale(&digits, fraction.len(), unit).ok_or("the size is too large".into())
}

/// Returns a parser for the sizes in `range`.
pub(crate) fn size_in(
    range: RangeInclusive<usize>,
) -> impl Fn(&str) -> Result<usize, String> + Clone {
    move |text| match size(text)? {
        bytes if range.contains(&bytes) => Ok(bytes),
        bytes => Err(format!(
            "the size must be from {} to {} bytes, but is {bytes}",
            range.start(),
            range.end()
        )),
    }
}

fn bytes_in(unit: &str) -> Option<u128> {
    let unit = unit.to_ascii_lowercase();
    if unit.is_empty() || unit == "b" {
        return Some(1);
    }
    let (prefix, rest) = unit.split_at(1);
    let power = "kmgt".find(prefix)? as u32 + 1;
    match rest {
        "" => Some(1000_u128.pow(power)),
        "b" | "i" | "ib" => Some(1024_u128.pow(power)),
        _ => None,
    }
}

/// Multiplies `unit` by a number whose last `decimals` digits follow the point. Returns None on an overflow.
fn scale(digits: &str, decimals: usize, unit: u128) -> Option<usize> {
    let product = digits.parse::<u128>().ok()?.checked_mul(unit)?;
    usize::try_from(product / 10_u128.checked_pow(decimals as u32)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_mean_what_they_mean_in_redis_and_kubernetes() {
        for (texts, bytes) in [
            ("2,+2,002,2b,2B", 2),
            ("2k,2K", 2_000),
            ("2m,2M", 2_000_000),
            ("2g,2G,0.002t", 2_000_000_000),
            ("2kb,2KB,2Ki,2KiB,2.0001kb", 2 << 10),
            ("2mb,2Mi,2 MiB", 2 << 20),
            ("1.5gb,1.50Gi,1536mb", 3 << 29),
            (&usize::MAX.to_string(), usize::MAX),
        ] {
            for text in texts.split(',') {
                assert_eq!(size(text), Ok(bytes), "{text}");
            }
        }
    }

    #[test]
    fn other_text_is_refused_with_the_reason() {
        for text in "|gb|.gb|-1|1.5|1,5gb|1.2.3k|2x|2gbit|2ib|1e9|2µ|50%|1g5m".split('|') {
            assert_eq!(size(text), Err(EXPECTED.into()), "{text}");
        }
        for text in ["16777216tb", &"9".repeat(50)] {
            assert_eq!(size(text), Err("the size is too large".into()));
        }
    }
}
