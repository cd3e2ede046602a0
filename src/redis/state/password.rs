//! `Password`: the secret that Redis clients must send.

use std::hint::black_box;

/// A password. It has no `Debug`, so that it cannot end up in a log.
pub(crate) struct Password(Vec<u8>);

impl Password {
    pub fn new(bytes: Vec<u8>) -> Password {
        assert!(!bytes.is_empty(), "a password must not be empty");
        Password(bytes)
    }

    /// Returns true if `given` is the password. The time taken does not depend on how much of it is right.
    pub fn matches(&self, given: &[u8]) -> bool {
        let mut difference = given.len() ^ self.0.len();
        for (index, byte) in given.iter().enumerate() {
            let expected = self.0[index % self.0.len()];
            // Without `black_box`, the compiler could stop at the first difference.
            difference = black_box(difference | usize::from(byte ^ expected));
        }
        difference == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_password_matches() {
        let password = Password::new(b"abc".to_vec());
        assert!(password.matches(b"abc"));
        for wrong in ["", "ab", "abd", "xbc", "abca", "abcabc"] {
            assert!(!password.matches(wrong.as_bytes()), "{wrong}");
        }
    }
}
