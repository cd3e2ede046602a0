//! Decompresses a file, and converts its text to UTF-8.
//!
//! The text is in the encoding that its byte-order mark names, or else in the one that the user gave, or else in UTF-8.
//! Bytes that cannot be decoded cause an error, and are never replaced by a substitute character.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use flate2::bufread::MultiGzDecoder;

use super::format::invalid;
use super::redis_files::RedisFile;

/// The maximum number of bytes that are inspected for the signature of the file.
const HEAD: usize = 1024;

/// The size of the read buffers in bytes.
const BUFFER: usize = 64 * 1024;

const GZIP: &[u8] = b"\x1f\x8b\x08";

/// Reports a failure to decompress as an error in the content of the file, and not as one of the disk.
struct Unzipped<R>(MultiGzDecoder<R>);

impl<R: BufRead> Read for Unzipped<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.read(bytes).map_err(|e| match e.raw_os_error() {
            Some(_) => e,
            None => invalid(format!(
                "the gzip file is truncated, corrupt or padded: {e}"
            )),
        })
    }
}

/// The decompressed and decoded content of a file.
pub(super) struct Text<'a> {
    pub bytes: Box<dyn BufRead + 'a>,
    is_gzipped: bool,
    /// Set if the content is not text after all, but a file of a Redis server.
    pub redis_file: Option<RedisFile>,
    /// The encoding of the file, or `None` for UTF-8 without a byte-order mark.
    pub encoding: Option<&'static Encoding>,
}

impl<'a> Text<'a> {
    /// Opens `input` and reads its first bytes. The caller may have been `given` its encoding.
    pub fn open(input: impl Read + 'a, given: Option<&'static Encoding>) -> io::Result<Text<'a>> {
        let mut rest: Box<dyn Read + 'a> = Box::new(input);
        let mut head = read_head(&mut rest)?;
        let is_gzipped = head.starts_with(GZIP);
        if is_gzipped {
            let zipped = BufReader::with_capacity(BUFFER, Cursor::new(head).chain(rest));
            rest = Box::new(Unzipped(MultiGzDecoder::new(zipped)));
            head = read_head(&mut rest)?;
        }
        let redis_file = RedisFile::of(&head);
        let marked = Encoding::for_bom(&head).map(|(encoding, _)| encoding);
        let decoded = Decoded {
            input: BufReader::with_capacity(BUFFER, Cursor::new(head).chain(rest)),
            decoder: given.unwrap_or(UTF_8).new_decoder(),
            has_ended: false,
            is_malformed: false,
        };
        let bytes = Box::new(BufReader::with_capacity(BUFFER, decoded));
        let encoding = marked.or(given.filter(|given| *given != UTF_8));
        Ok(Text {
            bytes,
            is_gzipped,
            redis_file,
            encoding,
        })
    }

    /// Describes the encoding and the compression, as in "; UTF-16LE; gzipped". Returns an empty string for an
    /// uncompressed UTF-8 file without a byte-order mark.
    pub fn describe(&self) -> String {
        let encoding = self
            .encoding
            .map(|encoding| format!("; {}", encoding.name()));
        encoding.unwrap_or_default() + if self.is_gzipped { "; gzipped" } else { "" }
    }
}

/// Reads up to [`HEAD`] bytes from the start of the input. For plain text it stops waiting after the first
/// line, because a person may be typing the input.
fn read_head(input: &mut Box<dyn Read + '_>) -> io::Result<Vec<u8>> {
    let (mut head, mut bytes) = (Vec::new(), [0; HEAD]);
    while head.len() < HEAD && (!head.contains(&b'\n') || head.contains(&0)) {
        match input.read(&mut bytes[head.len()..]) {
            Ok(0) => {
                // A terminal reports the end of input only once, and a second read would block.
                *input = Box::new(io::empty());
                break;
            }
            Err(e) if e.kind() == ErrorKind::Interrupted => (),
            read => head.extend_from_slice(&bytes[head.len()..][..read?]),
        }
    }
    Ok(head)
}

/// Converts text to UTF-8. The buffer passed to `read` must have room for at least one character.
struct Decoded<R> {
    input: R,
    decoder: Decoder,
    has_ended: bool,
    /// True once invalid input has been found. The text before it is returned first, so that the error is
    /// reported with the correct line number.
    is_malformed: bool,
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, text: &mut [u8]) -> io::Result<usize> {
        while !self.is_malformed {
            if self.has_ended {
                return Ok(0);
            }
            let bytes = self.input.fill_buf()?;
            self.has_ended = bytes.is_empty();
            let (result, read, written) =
                self.decoder
                    .decode_to_utf8_without_replacement(bytes, text, self.has_ended);
            self.input.consume(read);
            self.is_malformed = matches!(result, DecoderResult::Malformed(..));
            if written > 0 {
                return Ok(written);
            }
        }
        let name = self.decoder.encoding().name();
        Err(invalid(format!(
            "this is not valid {name}: name the file's encoding, as in --encoding windows-1252, unless the file is \
             truncated or is not text"
        )))
    }
}
