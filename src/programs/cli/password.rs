//! Reads passwords from files, variables and the terminal, as editors and shells leave them.

use std::io::{self, IsTerminal, Read, Write};

use ::log::warn;
use encoding_rs::UTF_8;
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

use crate::auth::{MAX_PASSWORD, hash_password};
use crate::base::error::Error;

/// More than the longest password takes in any encoding.
const MAX_INPUT: usize = 4 * MAX_PASSWORD;

/// Reads a password from stdin, and prints its hash.
pub(crate) fn print_password_hash() -> Result<(), Error> {
    let input = if io::stdin().is_terminal() {
        prompt()
    } else {
        read(io::stdin())
    };
    let input = input.map_err(Error::Io)?;
    let password = decode(&input, "the password on stdin")?;
    if password != without_line_ending(&input) {
        warn!(
            "stdin starts with a byte order mark; clients must send the password without it, in UTF-8"
        );
    }
    if password.contains(&b'\n') {
        return Err(Error::Usage(
            "the password on stdin must be one line".into(),
        ));
    }
    super::print(&[hash_password(&password).as_bytes(), b"\n"])
}

/// Reads a line from the terminal without showing it. Even Ctrl-C turns the echo back on.
fn prompt() -> io::Result<Vec<u8>> {
    let before = tcgetattr(io::stdin())?;
    let mut silent = before.clone();
    silent.local_flags.remove(LocalFlags::ECHO);
    silent.local_flags.insert(LocalFlags::ECHONL);
    let _undo = super::undo_at_end(move || _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &before));
    tcsetattr(io::stdin(), SetArg::TCSANOW, &silent)?;
    io::stderr().write_all(b"Password: ")?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(line.into())
}

/// Reads the input for [`decode`].
pub(super) fn read(input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(MAX_INPUT as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the password in `input`, without a byte order mark or a line ending. Any other bytes may be meant, so
/// unusual ones only cause a warning, which starts with `source`.
///
/// # Errors
/// [`Error::Usage`] if the password is empty or too long.
pub(crate) fn decode(input: &[u8], source: &str) -> Result<Vec<u8>, Error> {
    let (text, _, is_malformed) = UTF_8.decode(input);
    let password = without_line_ending(if is_malformed { input } else { text.as_bytes() });
    if password.is_empty() || password.len() > MAX_PASSWORD {
        return Err(Error::Usage(format!(
            "{source} must have 1 to {MAX_PASSWORD} bytes"
        )));
    }
    if let Some(oddity) = oddity(password) {
        warn!("{source} {oddity}; clients must send exactly these bytes");
    }
    Ok(password.to_vec())
}

pub(super) fn without_line_ending(mut line: &[u8]) -> &[u8] {
    while let [rest @ .., b'\r' | b'\n'] = line {
        line = rest;
    }
    line
}

/// Describes a part of the password that its author may not have seen.
fn oddity(password: &[u8]) -> Option<&'static str> {
    match str::from_utf8(password) {
        Ok(text) if text.contains(char::is_control) => {
            Some("has several lines or a control character")
        }
        Ok(text) if text.trim() != text => Some("starts or ends with a space"),
        Ok(_) => None,
        Err(_) => Some("is not text in UTF-8"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_may_come_from_any_editor() {
        let utf16 = |order: fn(u16) -> [u8; 2]| {
            "\u{feff}grün 1\r\n"
                .encode_utf16()
                .flat_map(order)
                .collect()
        };
        let utf8 = ["grün 1", "grün 1\n\n", "grün 1\r", "\u{feff}grün 1\r\n"].map(Vec::from);
        for input in utf8
            .into_iter()
            .chain([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)])
        {
            let password = decode(&input, "it").unwrap();
            assert_eq!((&*password, oddity(&password)), ("grün 1".as_bytes(), None));
        }
        assert!(decode("\u{feff}\r\n".as_bytes(), "it").is_err());
    }

    #[test]
    fn unusual_bytes_are_kept_and_reported() {
        for input in [&b"a "[..], b"a\r\nb", b"gr\xfcn", b"a\0b\0", b"a\x1a"] {
            assert_eq!(decode(input, "it").unwrap(), input);
            assert!(oddity(input).is_some());
        }
    }
}
