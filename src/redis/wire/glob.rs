//! Matches keys and channels against patterns: `*`, `?`, `[a-c]`, `[^a]` and `\` for an escape.

use super::reply::Reply;
use crate::node::redis_errors::Refusal;

/// The longest pattern, in bytes. Matching takes at most this many steps for each byte of a key.
const MAX_PATTERN: usize = 4096;

pub(crate) fn checked(pattern: &[u8]) -> Result<&[u8], Reply> {
    if pattern.len() > MAX_PATTERN {
        return Err(Reply::refused(
            Refusal::OverLimit,
            format!("a pattern may have at most {MAX_PATTERN} bytes"),
        ));
    }
    Ok(pattern)
}

/// Returns true if the pattern matches all of `text`.
pub(crate) fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // Only the last star is ever tried again, because it can take whatever an earlier star could take.
    let mut after_star: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            pattern = rest;
            after_star = Some((pattern, text));
            continue;
        }
        let [byte, other_bytes @ ..] = text else {
            return pattern.is_empty();
        };
        if let Some(rest) = match_one(pattern, *byte) {
            (pattern, text) = (rest, other_bytes);
            continue;
        }
        let Some((star_pattern, [_, star_text @ ..])) = after_star else {
            return false;
        };
        (pattern, text) = (star_pattern, star_text);
        after_star = Some((pattern, text));
    }
}

/// Returns bytes with which every match of the pattern starts.
pub(crate) fn prefix(pattern: &[u8]) -> &[u8] {
    let special = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    &pattern[..special.unwrap_or(pattern.len())]
}

/// Returns the rest of the pattern if its first element matches `byte`.
fn match_one(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_match, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', class @ ..] => {
            let (is_member, rest) = match_class(class, byte);
            (!is_member, rest)
        }
        [b'[', class @ ..] => match_class(class, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    };
    is_match.then_some(rest)
}

/// Returns whether `byte` is in the class that follows a bracket, and the pattern after the class.
fn match_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_member = false;
    loop {
        let (first, last, rest) = match class {
            [] => return (is_member, class),
            [b']', rest @ ..] => return (is_member, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [first, b'-', last, rest @ ..] => (first.min(last), first.max(last), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_member |= (*first..=*last).contains(&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_what_it_describes() {
        for (pattern, matching, other) in [
            ("a*c*", "abbcd", "abb"),
            ("*ab", "aab", "aba"),
            ("h?llo", "hello", "hllo"),
            ("[c-a]x", "bx", "dx"),
            ("[^ab]", "c", "a"),
            (r"a\*", "a*", "ab"),
            (r"[\]]", "]", "a"),
            ("", "", "a"),
        ] {
            let pattern = pattern.as_bytes();
            assert!(matches(pattern, matching.as_bytes()), "{matching}");
            assert!(matching.as_bytes().starts_with(prefix(pattern)));
            assert!(!matches(pattern, other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let pattern = "a*".repeat(100) + "b";
        assert!(!matches(pattern.as_bytes(), &[b'a'; 1000]));
    }
}
