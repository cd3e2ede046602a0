//! `Password`: the secret that Redis clients must send.

use crate::auth::Fingerprint;

/// A password in each of its accepted spellings. It has no `Debug`, so that it cannot end up in a log.
pub(crate) struct Password(Vec<Fingerprint>);

impl Password {
    pub fn new(spellings: &[&[u8]]) -> Password {
        Password(spellings.iter().copied().map(Fingerprint::of).collect())
    }

    pub fn matches(&self, given: &[u8]) -> bool {
        self.0.contains(&Fingerprint::of(given))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_password_matches() {
        let password = Password::new(&[b"abc"]);
        assert!(password.matches(b"abc"));
        for wrong in ["", "ab", "abd", "xbc", "abca", "abcabc"] {
            assert!(!password.matches(wrong.as_bytes()), "{wrong}");
        }
    }
}
