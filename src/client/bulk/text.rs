//! Decompresses a file, removes its byte-order mark and converts its encoding to UTF-8.
//!
//! Compression and encoding are detected from the first bytes, because stdin has no file name to go by. UTF-8
//! input is passed on without validation, because keys and values may be arbitrary bytes. In other encodings,
//! bytes that cannot be decoded cause an error and are never replaced by a substitute character.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use flate2::bufread::MultiGzDecoder;

use super::format::invalid;
use super::redis_files::RedisFile;

/// The maximum number of bytes that are inspected to detect compression and encoding.
const HEAD: usize = 1024;

/// The size of the read buffers in bytes.
const BUFFER: usize = 64 * 1024;

const GZIP: &[u8] = b"\x1f\x8b\x08";

/// The signatures of unsupported file types, each with a description and advice for the user. No dump starts
/// with one of these signatures.
const UNSUPPORTED: [(&[u8], &str); 6] = [
    (
        b"PK\x03\x04",
        "a spreadsheet workbook or a zip archive: save it as CSV, or unpack it first",
    ),
    (
        b"\xd0\xcf\x11\xe0",
        "a spreadsheet workbook: save it as CSV first",
    ),
    (
        b"\x28\xb5\x2f\xfd",
        "compressed with zstd: decompress it first",
    ),
    (b"\xfd7zXZ\0", "compressed with xz: decompress it first"),
    (b"\xff\xfe\0\0", "encoded in UTF-32: save it as UTF-8 first"),
    (b"\0\0\xfe\xff", "encoded in UTF-32: save it as UTF-8 first"),
];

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
    /// Opens `input` and reads its first bytes. The encoding is detected unless the caller has `given` one.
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
        let unsupported = UNSUPPORTED
            .iter()
            .find(|(start, _)| head.starts_with(start));
        if let (Some((_, what)), None) = (unsupported, given) {
            return Err(invalid(format!("the file is {what}")));
        }
        // A byte-order mark overrides the encoding that the user gave. The exception is UTF-8, with which the
        // user asks for the bytes to be read unchanged.
        let mark = Encoding::for_bom(&head).filter(|(of, _)| given != Some(UTF_8) || *of == UTF_8);
        let encoding = match (mark, given) {
            (Some((encoding, length)), _) => {
                head.drain(..length);
                Some(encoding)
            }
            (None, Some(given)) => Some(given).filter(|given| *given != UTF_8),
            (None, None) => unmarked_utf16(&head),
        };
        let input = BufReader::with_capacity(BUFFER, Cursor::new(head).chain(rest));
        let bytes: Box<dyn BufRead> = match encoding.filter(|encoding| *encoding != UTF_8) {
            None => Box::new(input),
            Some(encoding) => {
                let decoder = encoding.new_decoder_without_bom_handling();
                let decoded = Decoded {
                    input,
                    decoder,
                    has_ended: false,
                    is_malformed: false,
                };
                Box::new(BufReader::with_capacity(BUFFER, decoded))
            }
        };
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

/// Detects UTF-16 that has no byte-order mark, and returns its byte order.
///
/// The bytes count as UTF-16 if more than a quarter of the 16-bit units are ASCII characters, and these units
/// include most of the tab and newline bytes. If there is no tab or line ending, more than three quarters must
/// be ASCII, because in a list of NUL-terminated names half of the units can look like ASCII.
fn unmarked_utf16(head: &[u8]) -> Option<&'static Encoding> {
    let breaks = |bytes: &[u8]| bytes.iter().filter(|byte| b"\t\n".contains(byte)).count();
    let has_break = head.iter().any(|byte| b"\t\n\r".contains(byte));
    let least = head.len() * if has_break { 1 } else { 3 } / 8;
    let fits = |low: usize| {
        let ascii = head
            .as_chunks::<2>()
            .0
            .iter()
            .filter(|unit| unit[1 - low] == 0 && unit[low] != 0);
        let ascii: Vec<u8> = ascii.map(|unit| unit[low]).collect();
        ascii.len() > least.max(1) && breaks(&ascii) * 3 >= breaks(head) * 2
    };
    fits(0).then_some(UTF_16LE).or(fits(1).then_some(UTF_16BE))
}

/// Converts text from another encoding to UTF-8. The buffer passed to `read` must have room for at least one
/// character.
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
            "this is not valid {name}: the file is truncated or uses a different encoding"
        )))
    }
}
