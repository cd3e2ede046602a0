//! Matches keys and channels against patterns: `*`, `?`, `[a-c]`, `[^a]` and `\` for an escape.

use super::reply::Reply;
use crate::node::redis_errors::Refusal;

/// The longest pattern, in bytes.
const MAX_PATTERN: usize = 4096;

/// Usual patterns take one or two steps for each byte, but a contrived one can take as many steps as it has bytes. A
/// matcher may take this many steps, and earns more with each byte that it is given.
const FREE_STEPS: usize = 1 << 20;
const STEPS_PER_BYTE: usize = 32;

const TOO_SLOW: Reply = Reply::refusal(
    Refusal::OverLimit,
    "ERR the pattern takes too long to match; shorten what follows its stars",
);

pub(crate) fn checked(pattern: &[u8]) -> Result<&[u8], Reply> {
    if pattern.len() > MAX_PATTERN {
        return Err(Reply::refused(
            Refusal::OverLimit,
            format!("a pattern may have at most {MAX_PATTERN} bytes"),
        ));
    }
    Ok(pattern)
}

/// Matches the texts of one command, in a time that grows only with their length.
pub(crate) struct Matcher<'a> {
    pattern: &'a [u8],
    steps_left: usize,
}

impl Matcher<'_> {
    pub fn new(pattern: &[u8]) -> Matcher<'_> {
        Matcher {
            pattern,
            steps_left: FREE_STEPS,
        }
    }

    /// Returns true if the pattern matches all of `text`. Fails if it runs out of steps.
    pub fn matches(&mut self, mut text: &[u8]) -> Result<bool, Reply> {
        self.steps_left = self.steps_left.saturating_add(STEPS_PER_BYTE * text.len());
        let mut pattern = self.pattern;
        // Only the last star is ever tried again, because it can take whatever an earlier star could take.
        let mut after_star: Option<(&[u8], &[u8])> = None;
        loop {
            if let [b'*', rest @ ..] = pattern {
                self.spend(1)?;
                pattern = rest;
                after_star = Some((pattern, text));
                continue;
            }
            let [byte, other_bytes @ ..] = text else {
                return Ok(pattern.is_empty());
            };
            let (is_match, rest) = match_one(pattern, *byte);
            // A class is quicker than as many single bytes.
            self.spend(1 + (pattern.len() - rest.len()) / 4)?;
            if is_match {
                (pattern, text) = (rest, other_bytes);
                continue;
            }
            let Some((star_pattern, [_, star_text @ ..])) = after_star else {
                return Ok(false);
            };
            (pattern, text) = (star_pattern, star_text);
            after_star = Some((pattern, text));
        }
    }

    fn spend(&mut self, steps: usize) -> Result<(), Reply> {
        if steps > self.steps_left {
            return Err(TOO_SLOW);
        }
        self.steps_left -= steps;
        Ok(())
    }
}

/// Returns bytes with which every match of the pattern starts.
pub(crate) fn prefix(pattern: &[u8]) -> &[u8] {
    let special = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    &pattern[..special.unwrap_or(pattern.len())]
}

/// Returns whether the first element of the pattern matches `byte`, and the rest of the pattern.
fn match_one(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', class @ ..] => {
            let (is_member, rest) = match_class(class, byte);
            (!is_member, rest)
        }
        [b'[', class @ ..] => match_class(class, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    }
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

    fn matches(pattern: &[u8], text: &[u8]) -> Result<bool, Reply> {
        Matcher::new(pattern).matches(text)
    }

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
            assert_eq!(
                matches(pattern, matching.as_bytes()),
                Ok(true),
                "{matching}"
            );
            assert!(matching.as_bytes().starts_with(prefix(pattern)));
            assert_eq!(matches(pattern, other.as_bytes()), Ok(false), "{other}");
        }
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let pattern = "a*".repeat(100) + "b";
        assert_eq!(matches(pattern.as_bytes(), &[b'a'; 1000]), Ok(false));
    }

    #[test]
    fn only_a_contrived_pattern_runs_out_of_steps_whether_the_texts_are_long_or_many() {
        let (run, text) = ("a".repeat(500), vec![b'a'; 1 << 18]);
        for length in [1024, text.len()] {
            let search = |pattern: &str| {
                let mut matcher = Matcher::new(pattern.as_bytes());
                text.chunks(length)
                    .try_for_each(|text| matcher.matches(text).map(drop))
            };
            assert_eq!(search("*[a-z0-9]?b*"), Ok(()));
            assert_eq!(search(&format!("*{run}b*")), Err(TOO_SLOW));
            assert_eq!(search(&format!("*[^{run}]")), Err(TOO_SLOW));
        }
    }
}
