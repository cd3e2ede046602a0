//! `Script`: the source of a script, with its hash and the flags of its shebang.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::node::redis_errors::Refusal;
use crate::redis::wire::reply::{Reply, quoted};

/// The longest source. Lua's compiler cannot be interrupted, and may need a second for this many bytes.
pub(super) const MAX_SOURCE_BYTES: usize = 128 * 1024;

/// A SHA-1 hash in lower-case hexadecimal digits.
pub type Sha = [u8; 40];

/// Returns the hash by which clients name a script.
pub fn sha_of(source: &[u8]) -> Sha {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, source);
    std::array::from_fn(|index| {
        let byte = hash.as_ref()[index / 2];
        let digit = if index % 2 == 0 { byte >> 4 } else { byte & 15 };
        b"0123456789abcdef"[usize::from(digit)]
    })
}

/// A script that may not have been compiled yet.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::redis) struct Script {
    pub sha: Sha,
    pub source: Box<[u8]>,
    /// Whether the shebang has the flag `no-writes`. The host must enforce it.
    pub is_read_only: bool,
    shebang_length: usize,
}

impl Script {
    /// Checks the size and the shebang of a source, without compiling it.
    pub fn new(source: &[u8]) -> Result<Script, Reply> {
        if source.len() > MAX_SOURCE_BYTES {
            return Err(Reply::refusal(
                Refusal::OverLimit,
                "ERR the script is longer than 128 KiB; pass its data as arguments",
            ));
        }
        let (mut shebang_length, mut is_read_only) = (0, false);
        if source.starts_with(b"#!") {
            shebang_length =
                memchr::memchr(b'\n', source).ok_or(Reply::error("ERR Invalid script shebang"))?;
            is_read_only = forbids_writes(&source[2..shebang_length])?;
        }
        Ok(Script {
            sha: sha_of(source),
            source: source.into(),
            is_read_only,
            shebang_length,
        })
    }

    /// Returns the Lua code. It includes the shebang's line ending, so that line numbers stay right.
    pub(super) fn code(&self) -> &[u8] {
        &self.source[self.shebang_length..]
    }
}

/// Checks the text after `#!`, and returns whether it has the flag `no-writes`.
fn forbids_writes(shebang: &[u8]) -> Result<bool, Reply> {
    let mut words = shebang.split(u8::is_ascii_whitespace);
    let engine = words.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case(b"lua") {
        let message = format!("Could not find scripting engine '{}'", quoted(engine));
        return Err(Reply::failure(message));
    }
    let mut is_read_only = false;
    for option in words.filter(|word| !word.is_empty()) {
        let Some(flags) = option.strip_prefix(b"flags=") else {
            let message = format!("Unknown lua shebang option: {}", quoted(option));
            return Err(Reply::failure(message));
        };
        for flag in flags.split(|&byte| byte == b',') {
            match flag {
                b"no-writes" => is_read_only = true,
                b"" | b"allow-oom" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
                _ => {
                    let message = format!("Unexpected flag in script shebang: {}", quoted(flag));
                    return Err(Reply::failure(message));
                }
            }
        }
    }
    Ok(is_read_only)
}
