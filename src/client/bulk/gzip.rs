//! Decompresses the same files that the `gzip` command accepts.
//!
//! A file consists of one or more compressed members, which may be followed by zeros. Tapes, block devices and
//! `dd conv=sync` add such padding. The decoder of `flate2` for several members takes it for a damaged member.

use std::io::{self, BufRead, Read};

use flate2::bufread::GzDecoder;

use super::format::invalid;

/// The decompressed content of a file. Reports a failure to decompress as an error in the content of the file.
pub(super) struct Unzipped<R> {
    /// The current member, or `None` after the last one.
    member: Option<GzDecoder<R>>,
}

impl<R: BufRead> Unzipped<R> {
    pub fn new(input: R) -> Unzipped<R> {
        Unzipped {
            member: Some(GzDecoder::new(input)),
        }
    }

    fn read_members(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let read = member.read(bytes)?;
            if read > 0 || bytes.is_empty() {
                return Ok(read);
            }
            if has_member(member.get_mut())? {
                let input = self.member.take().map(GzDecoder::into_inner);
                self.member = input.map(GzDecoder::new);
            } else {
                self.member = None;
            }
        }
        Ok(0)
    }
}

impl<R: BufRead> Read for Unzipped<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.read_members(bytes)
            .map_err(|e| match e.raw_os_error() {
                Some(_) => e,
                None => invalid(format!("the gzip file is truncated or corrupt: {e}")),
            })
    }
}

/// Returns true if another member follows. Otherwise reads the padding, if there is any, to the end of the input.
fn has_member(input: &mut impl BufRead) -> io::Result<bool> {
    if input.fill_buf()?.first().is_some_and(|byte| *byte != 0) {
        return Ok(true);
    }
    for byte in input.bytes() {
        // Zeros in the middle of a file are not padding. They may be all that is left of a member.
        if byte? != 0 {
            return Err(io::Error::other("there is more data after a run of zeros"));
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use flate2::{Compression, read::GzEncoder};

    use super::*;

    fn zipped(text: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut encoder = GzEncoder::new(text.as_bytes(), Compression::fast());
        encoder.read_to_end(&mut bytes).unwrap();
        bytes
    }

    fn unzipped(parts: &[&[u8]]) -> io::Result<String> {
        let file = parts.concat();
        io::read_to_string(Unzipped::new(BufReader::with_capacity(7, &file[..])))
    }

    #[test]
    fn all_members_are_read_and_zeros_at_the_end_are_ignored() {
        let (a, empty, b) = (zipped("a"), zipped(""), zipped("b"));
        for length in [0, 1, 512] {
            assert_eq!(unzipped(&[&a, &empty, &b, &vec![0; length]]).unwrap(), "ab");
        }
    }

    #[test]
    fn zeros_do_not_hide_damage() {
        let (a, zeros) = (zipped("apple"), [0; 512]);
        for parts in [
            [&a[..], &zeros, &a],
            [&a, b"garbage", &zeros],
            [&a, &a[..a.len() - 8], &zeros],
        ] {
            let error = unzipped(&parts).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
        }
    }
}
