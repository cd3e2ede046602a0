//! Reads key-value pairs from a file in any supported format, and explains what is wrong with bad lines.

use std::io::Read;

use super::attributes::{OtherFields, Refuted};
use super::format::{BadRow, Format, Pair, ReadOptions};
use super::json::{self, Object};
use super::lines::{Lines, Sample, unreadable};
use super::marks::{Mark, Tally, check_format};
use super::table::{Origin, TableReader};
use super::text::Text;
use super::tsv::{BadLine, is_too_large};
use crate::base::error::Error;
use crate::protocol::limits::MAX_KEY;

enum Parser {
    TableReader(Box<TableReader>),
    Json(ReadOptions, OtherFields),
}

impl Parser {
    fn other_fields(&mut self) -> &mut OtherFields {
        match self {
            Parser::TableReader(table) => table.other_fields(),
            Parser::Json(_, others) => others,
        }
    }
}

/// Reads the pairs of a file.
pub(crate) struct Pairs<'a> {
    lines: Lines<'a>,
    parser: Parser,
    tally: Tally,
    /// The number of the line on which the most recent row starts. Numbers start at 1.
    pub line: u64,
    /// A description of the detected format, for the user.
    pub description: String,
    /// Warnings about parts of the file that may be read differently from what the user intends.
    pub warnings: Vec<String>,
    /// The number of rows without a pair. These are rows that consist only of separators, and JSON objects for
    /// keys that `storeget` did not find.
    pub empty: u64,
    /// The key on the last line, if that line does not end with a newline and so may have been truncated.
    pub unterminated: Option<Vec<u8>>,
}

impl<'a> Pairs<'a> {
    fn new(lines: Lines<'a>, parser: Parser) -> Pairs<'a> {
        Pairs {
            lines,
            parser,
            tally: Tally::default(),
            line: 0,
            description: String::new(),
            warnings: Vec::new(),
            empty: 0,
            unterminated: None,
        }
    }

    /// Opens a file and detects its format from the first `sampled` lines.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] if the format is ambiguous or unknown, and [`Error::Io`] if the input cannot
    /// be read.
    pub fn open(
        input: impl Read + 'a,
        options: &ReadOptions,
        sampled: u64,
    ) -> Result<Pairs<'a>, Error> {
        let text = Text::open(input, options.encoding).map_err(unreadable)?;
        if let Some(file) = text.redis_file {
            return Err(Error::Usage(file.advice()));
        }
        let (packing, mut lines) = (text.describe(), Lines::new(text.bytes));
        let sample = lines.sample(options.skip_lines, sampled);
        let mut sample = sample.map_err(|e| lines.located(unreadable(e)))?;
        sample.is_unix &= text.encoding.is_none();
        let mut warnings = Vec::new();
        let mut parser = parser_of(&sample, options, &mut warnings).map_err(Error::Usage)?;
        parser.other_fields().dismiss(refuted_by(&sample, options)?);
        let description = match &parser {
            Parser::TableReader(table) => table.describe() + &packing,
            Parser::Json(..) => format!("JSON Lines{packing}"),
        };
        Ok(Pairs {
            description,
            warnings,
            ..Pairs::new(lines, parser)
        })
    }

    /// Returns true if every line is parsed as a line of a TSV dump. This is the default format, so the user
    /// does not need to see its description.
    pub fn is_like_dump(&self) -> bool {
        matches!(&self.parser, Parser::TableReader(table) if table.is_like_dump())
    }

    /// Returns a warning if escapes were decoded in the rows so far, although the file may not be a dump.
    pub fn escape_warning(&self) -> Option<String> {
        match &self.parser {
            Parser::TableReader(table) => table.escape_warning(),
            Parser::Json(..) => None,
        }
    }

    /// Returns a warning that names the ignored and the applied fields of the rows so far, if there are any.
    pub fn field_warning(&self) -> Option<String> {
        match &self.parser {
            Parser::TableReader(table) => table.field_warning(),
            Parser::Json(_, others) => others.warning(),
        }
    }

    /// Returns the fields, such as `db`, that the rows so far have shown to mean something else.
    pub fn refuted(&mut self) -> Refuted {
        self.parser.other_fields().refuted.clone()
    }

    /// Ignores these fields in every row.
    pub fn dismiss(&mut self, refuted: Refuted) {
        self.parser.other_fields().dismiss(refuted);
    }

    /// Returns the next pair, or a message that explains why the next row is bad. Returns `None` at the end of
    /// the file.
    ///
    /// # Errors
    /// An error means that the rest of the file cannot be read. After a bad row, reading can continue.
    pub fn next(&mut self) -> Result<Option<Result<Pair, String>>, Error> {
        loop {
            self.line = self.lines.number + 1;
            if !self.lines.advance().map_err(unreadable)? {
                return Ok(self.tally.check(None).err().map(Err));
            }
            check_format(&self.lines.text).map_err(Error::Usage)?;
            let parsed = match Mark::of(&self.lines.text) {
                Some(mark) => self.tally.check(Some(mark)).map(|()| None),
                None if self.lines.is_blank() => continue,
                None => self.read_row()?,
            };
            if let Some(row) = parsed.transpose() {
                return Ok(Some(row));
            }
        }
    }

    /// Parses the row that starts on the current line. The inner error is the message for a bad row.
    fn read_row(&mut self) -> Result<Result<Option<Pair>, String>, Error> {
        let mut may_be_cut = false;
        let parsed = match &mut self.parser {
            Parser::Json(options, others) => Object::parse(&self.lines.text)
                .map_err(BadRow::from)
                .and_then(|object| object.pair(options, others)),
            Parser::TableReader(table) => {
                let parsed = table.read(&mut self.lines).map_err(unreadable)?;
                if self.line <= table.top {
                    return Ok(Ok(None));
                }
                may_be_cut = self.lines.end.is_empty();
                parsed
            }
        };
        self.tally.rows += 1;
        let bad = match parsed {
            Err(why) => self.explained(&why),
            Ok(Some(pair)) if pair.key.len() > MAX_KEY => {
                BadLine::LongKey(pair.key.len()).to_string()
            }
            Ok(Some(pair)) if is_too_large(&pair.value) => {
                BadLine::LongValue(pair.value.len()).to_string()
            }
            Ok(_) if may_be_cut && self.tally.awaits_end => {
                "the dump was truncated in the middle of this line".into()
            }
            Ok(pair) => {
                self.empty += u64::from(pair.is_none());
                self.unterminated = match &pair {
                    Some(pair) if may_be_cut => Some(pair.key.clone()),
                    _ => None,
                };
                return Ok(Ok(pair));
            }
        };
        Ok(Err(bad))
    }

    /// Returns the message for the most recent bad row, with a hint about the likely cause.
    fn explained(&self, why: &BadRow) -> String {
        let Lines {
            text, end, number, ..
        } = &self.lines;
        match &text[..] {
            [b'`', b'`', b'`', ..] => {
                "this line is a Markdown code fence: remove it from the file".into()
            }
            _ if *number > self.line => format!("{why}; this row continues until line {number}"),
            _ if end.is_empty() => format!("{why}; the file may have been truncated in this line"),
            [b'#', ..] | [b'/', b'/', ..] => format!("{why}; if this line is a comment, remove it"),
            _ if self.tally.rows == 1 && matches!(why, BadRow::NoSeparator { .. }) => {
                format!("{why}; if this line is a title, use --skip-lines {number}")
            }
            _ => why.to_string(),
        }
    }
}

/// Returns the fields that the rows of the sample show to mean something else.
fn refuted_by(sample: &Sample, options: &ReadOptions) -> Result<Refuted, Error> {
    let parser = parser_of(sample, options, &mut Vec::new()).map_err(Error::Usage)?;
    let mut trial = Pairs::new(sample.lines(), parser);
    while let Ok(Some(_)) = trial.next() {}
    Ok(trial.refuted())
}

fn parser_of(
    sample: &Sample,
    options: &ReadOptions,
    warnings: &mut Vec<String>,
) -> Result<Parser, String> {
    let mut first = sample.lines();
    if first.advance().is_ok() {
        check_format(&first.text)?;
    }
    let origin = match (options.format, options.has_header) {
        (Some(Format::Tsv), Some(false)) => Origin::Dump,
        _ => Origin::of(sample),
    };
    let may_be_json =
        options.format.is_none() && options.separator.is_none() && origin.is_foreign();
    let is_json = options.format == Some(Format::Json);
    let looks_like_json = (may_be_json || is_json) && json::begins(sample)?;
    if is_json || looks_like_json {
        return Ok(Parser::Json(options.clone(), OtherFields::new(options)));
    }
    Ok(Parser::TableReader(
        TableReader::of(sample, origin, options, warnings)?.into(),
    ))
}

#[cfg(test)]
mod tests;
