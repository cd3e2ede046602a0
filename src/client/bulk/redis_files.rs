//! Recognizes the files of a Redis server, and says how to load them.
//!
//! They are not parsed here. Their encodings change between releases, and the server that wrote them can read them.

use std::path::Path;

use memchr::memmem;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RedisFile {
    Snapshot,
    /// An append-only file, or its manifest.
    Log,
}

impl RedisFile {
    /// Recognizes a file by its first bytes. No dump that `storeload` reads begins in one of these ways.
    pub(super) fn of(head: &[u8]) -> Option<RedisFile> {
        let after = |start: &str| after_digits(head.strip_prefix(start.as_bytes())?);
        if let Some([0xf5..=0xff, ..]) = after("REDIS").or(after("VALKEY")) {
            // A log can begin with a snapshot. Loading it as one would lose all later writes.
            let flags = [&b"aof-base\xc0\x01"[..], b"aof-preamble\xc0\x01"];
            if flags.iter().any(|flag| memmem::find(head, flag).is_some()) {
                return Some(RedisFile::Log);
            }
            return Some(RedisFile::Snapshot);
        }
        let has_commands = matches!(
            after("*").or(after("#TS:")),
            Some([b'\r', b'\n', b'$' | b'*', ..])
        );
        let line = head.split(|byte| *byte == b'\n').next()?;
        let words = Vec::from_iter(line.split(|byte| *byte == b' '));
        let is_manifest = matches!(words[..], [b"file", _, b"seq", _, b"type", [_], ..])
            && !line.contains(&b'\t');
        (has_commands || is_manifest).then_some(RedisFile::Log)
    }

    /// Recognizes a directory by the names in it. A log counts first, because it is more recent than a snapshot.
    pub fn in_directory(path: &Path) -> Option<RedisFile> {
        let mut found = None;
        for entry in path.read_dir().ok()?.flatten() {
            match entry.file_name().to_string_lossy().rsplit('.').next() {
                Some("aof" | "appendonlydir") => return Some(RedisFile::Log),
                Some("rdb") => found = Some(RedisFile::Snapshot),
                _ => (),
            }
        }
        found
    }

    pub fn advice(self) -> String {
        let (what, copy, option) = match self {
            RedisFile::Snapshot => (
                "a Redis snapshot (RDB)",
                "the file, uncompressed and named dump.rdb,",
                "",
            ),
            RedisFile::Log => (
                "a log of Redis commands (AOF)",
                "the whole appendonlydir, or else the single file, uncompressed and named appendonly.aof,",
                " --appendonly yes",
            ),
        };
        format!(
            "this is {what}, which a Redis server must open: copy {copy} into an empty directory, start \
             `redis-server --bind 127.0.0.1 --port 6390{option}` there (or valkey-server, if Valkey wrote it), \
             and run `storeload redis://127.0.0.1:6390`"
        )
    }
}

/// Returns the bytes after a number, if they begin with one.
fn after_digits(bytes: &[u8]) -> Option<&[u8]> {
    let digits = bytes
        .iter()
        .take_while(|byte| byte.is_ascii_digit())
        .count();
    (digits > 0).then(|| &bytes[digits..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_redis_are_told_from_each_other_and_from_similar_pairs() {
        for (head, expected) in [
            (
                &b"REDIS0010\xfa\x08aof-base\xc0\0"[..],
                Some(RedisFile::Snapshot),
            ),
            (b"VALKEY080\xfa", Some(RedisFile::Snapshot)),
            (
                b"REDIS0009\xfa\x0caof-preamble\xc0\x01",
                Some(RedisFile::Log),
            ),
            (b"#TS:1700000000\r\n*2\r\n", Some(RedisFile::Log)),
            (b"REDIS0010\tvalue\n", None),
            ("REDIS1🍎\tvalue\n".as_bytes(), None),
            (b"*2\t$6\r\n", None),
            (b"file a\t seq 1 type b\n", None),
        ] {
            assert_eq!(RedisFile::of(head), expected, "{}", head.escape_ascii());
        }
    }
}
