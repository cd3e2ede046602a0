//! `Text`: the bytes of a file without its compression, its byte-order mark and its encoding.
//!
//! The first bytes decide, not the name: stdin has none. UTF-8 is passed on unchecked, because keys and
//! values may be any bytes. Nothing is ever replaced: what cannot be decoded is an error.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use flate2::read::MultiGzDecoder;

/// The most bytes that are looked at.
const HEAD: usize = 1024;

/// Bytes that are read at once.
const BUFFER: usize = 64 * 1024;

const GZIP: &[u8] = b"\x1f\x8b\x08";

/// How files begin that are not read, and what they are. No dump begins so.
const UNSUPPORTED: [(&[u8], &str); 6] = [
    (
        b"PK\x03\x04",
        "a workbook or a zip archive: save it as CSV, or unpack it",
    ),
    (b"\xd0\xcf\x11\xe0", "a workbook: save it as CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed by zstd: unpack it"),
    (b"\xfd7zXZ\0", "compressed by xz: unpack it"),
    (b"\xff\xfe\0\0", "in UTF-32: save it as UTF-8"),
    (b"\0\0\xfe\xff", "in UTF-32: save it as UTF-8"),
];

/// The text of a file.
pub(super) struct Text<'a> {
    pub bytes: Box<dyn BufRead + 'a>,
    is_gzipped: bool,
    /// None for UTF-8 without a byte-order mark.
    pub encoding: Option<&'static Encoding>,
}

impl<'a> Text<'a> {
    /// Reads the start of `input`. Its encoding is found out unless it is `given`.
    pub fn open(input: impl Read + 'a, given: Option<&'static Encoding>) -> io::Result<Text<'a>> {
        let mut rest: Box<dyn Read + 'a> = Box::new(input);
        let mut head = read_head(&mut rest)?;
        let is_gzipped = head.starts_with(GZIP);
        if is_gzipped {
            rest = Box::new(Unzipped(MultiGzDecoder::new(Cursor::new(head).chain(rest))));
            head = read_head(&mut rest)?;
        }
        let unsupported = UNSUPPORTED
            .iter()
            .find(|(start, _)| head.starts_with(start));
        if let (Some((_, what)), None) = (unsupported, given) {
            return Err(invalid(format!("the file is {what}")));
        }
        // A mark knows better than the user, unless the bytes are to be taken as they are.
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
            encoding,
        })
    }

    /// What is special about it, each part after a semicolon.
    pub fn describe(&self) -> String {
        let encoding = self
            .encoding
            .map(|encoding| format!("; {}", encoding.name()));
        encoding.unwrap_or_default() + if self.is_gzipped { "; gzipped" } else { "" }
    }
}

/// The first bytes. Does not wait for more than a line of plain text: somebody may be typing.
fn read_head(input: &mut Box<dyn Read + '_>) -> io::Result<Vec<u8>> {
    let (mut head, mut bytes) = (Vec::new(), [0; HEAD]);
    while head.len() < HEAD && (!head.contains(&b'\n') || head.contains(&0)) {
        match input.read(&mut bytes[head.len()..]) {
            Ok(0) => {
                // A terminal says so only once.
                *input = Box::new(io::empty());
                break;
            }
            Err(e) if e.kind() == ErrorKind::Interrupted => (),
            read => head.extend_from_slice(&bytes[head.len()..][..read?]),
        }
    }
    Ok(head)
}

/// The UTF-16 in which a quarter of the characters are ASCII, with most tabs and newlines among them.
/// Without a tab or a line end it takes three quarters: names that end with zero bytes can have half.
fn unmarked_utf16(head: &[u8]) -> Option<&'static Encoding> {
    let breaks = |bytes: &[u8]| bytes.iter().filter(|byte| b"\t\n".contains(byte)).count();
    let has_break = head.iter().any(|byte| b"\t\n\r".contains(byte));
    let least = head.len() * if has_break { 1 } else { 3 } / 8;
    let fits = |low: usize| {
        let ascii = head
            .chunks_exact(2)
            .filter(|unit| unit[1 - low] == 0 && unit[low] != 0);
        let ascii: Vec<u8> = ascii.map(|unit| unit[low]).collect();
        ascii.len() > least.max(1) && breaks(&ascii) * 3 >= breaks(head) * 2
    };
    fits(0).then_some(UTF_16LE).or(fits(1).then_some(UTF_16BE))
}

/// An error in the content of a file, not in reading it.
pub(super) fn invalid(message: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

/// Unpacks gzip, with errors that say so.
struct Unzipped<R>(MultiGzDecoder<R>);

impl<R: Read> Read for Unzipped<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.read(bytes).map_err(|e| match e.raw_os_error() {
            Some(_) => e,
            None => invalid(format!("the gzip file is cut off or damaged: {e}")),
        })
    }
}

/// Turns an encoding into UTF-8. Needs a buffer with room for a character.
struct Decoded<R> {
    input: R,
    decoder: Decoder,
    has_ended: bool,
    /// Reported after the text before it, so that the error has the right line.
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
            "this is not {name}: the file is cut off, or has another encoding"
        )))
    }
}
