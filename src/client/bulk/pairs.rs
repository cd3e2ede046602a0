//! Reads key-value pairs from a file in any supported format, and explains what is wrong with bad lines.

use std::io::Read;

use super::attributes::OtherFields;
use super::format::{Format, Pair, ReadOptions};
use super::json::{self, Object};
use super::lines::{Lines, Sample, unreadable};
use super::marks::{Mark, Tally, check_format};
use super::table::{Origin, TableReader};
use super::text::Text;
use super::tsv::{BadLine, is_too_large};
use crate::base::error::Error;
use crate::protocol::limits::MAX_KEY;

enum Parser {
    Table(Box<TableReader>),
    Json,
}

/// Reads the pairs of a file.
pub(crate) struct Pairs<'a> {
    lines: Lines<'a>,
    parser: Parser,
    options: ReadOptions,
    others: OtherFields,
    tally: Tally,
    /// The number of the line on which the most recent row starts. Numbers start at 1.
    pub line: u64,
    /// A description of the detected format, for the user.
    pub description: String,
    /// The number of rows without a pair. These are rows that consist only of separators, and JSON objects for
    /// keys that `storeget` did not find.
    pub empty: u64,
    /// The key on the last line, if that line does not end with a newline and so may have been truncated.
    pub unterminated: Option<Vec<u8>>,
    /// True if the file has ended before its first line.
    pub is_empty: bool,
}

impl<'a> Pairs<'a> {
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
        let mut others = OtherFields::new(options);
        let parser = parser_of(&sample, options, &mut others).map_err(Error::Usage)?;
        let description = match &parser {
            Parser::Table(table) => table.describe() + &packing,
            Parser::Json => format!("JSON Lines{packing}"),
        };
        Ok(Pairs {
            lines,
            parser,
            options: options.clone(),
            others,
            tally: Tally::default(),
            line: 0,
            description,
            empty: 0,
            unterminated: None,
            is_empty: false,
        })
    }

    /// Returns true if the lines are just keys, tabs and values. This is the default format, so the user does not need
    /// to see its description.
    pub fn is_like_dump(&self) -> bool {
        matches!(&self.parser, Parser::Table(table) if table.is_like_dump())
    }

    /// Returns the warnings that name the ignored and the applied fields of the rows so far.
    pub fn field_warnings(&self) -> Vec<String> {
        self.others.warnings()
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
                self.is_empty |= self.line == 1;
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
            Parser::Json => Object::parse(&self.lines.text)
                .and_then(|object| object.pair(&self.options, &mut self.others)),
            Parser::Table(table) => {
                let parsed = table
                    .read(&mut self.lines, &mut self.others)
                    .map_err(unreadable)?;
                may_be_cut = self.lines.end.is_empty();
                if self.line <= table.top && !may_be_cut {
                    return Ok(Ok(None));
                }
                self.tally.promised = self
                    .tally
                    .promised
                    .saturating_add(table.row.count.unwrap_or(0));
                parsed
            }
        };
        let may_be_dump = matches!(self.options.format, None | Some(Format::Tsv));
        self.tally.rows += 1;
        let bad = match parsed {
            Err(why) => self.explained(&why),
            Ok(Some(pair)) if pair.key.len() > MAX_KEY => {
                BadLine::LongKey(pair.key.len()).to_string()
            }
            Ok(Some(pair)) if is_too_large(&pair.value) => {
                BadLine::LongValue(pair.value.len()).to_string()
            }
            Ok(_) if may_be_cut && self.tally.is_marked() => {
                "the dump was truncated in the middle of this line".into()
            }
            // The count of a dump on stdout is at the end of its first line.
            Ok(_) if may_be_cut && may_be_dump && self.lines.number == 1 => {
                "the only line has no end, so it may be the beginning of a truncated dump: end it with a newline, or \
                 use --format plain-tsv or --format csv"
                    .into()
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
    fn explained(&self, why: &str) -> String {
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
            _ if self.tally.rows == 1
                && matches!(&self.parser, Parser::Table(table) if table.row.len() == 1) =>
            {
                format!("{why}; if this line is a title, use --skip-lines {number}")
            }
            _ => why.to_string(),
        }
    }
}

fn parser_of(
    sample: &Sample,
    options: &ReadOptions,
    others: &mut OtherFields,
) -> Result<Parser, String> {
    let mut first = sample.lines();
    if first.advance().is_ok() {
        check_format(&first.text)?;
    }
    let origin = match (options.format, options.has_header) {
        (Some(Format::Tsv), Some(false)) => Origin::Dump,
        (_, has_header) => match Origin::of(sample) {
            Origin::ShortDump if has_header == Some(true) => Origin::Other,
            origin => origin,
        },
    };
    let may_be_json =
        options.format.is_none() && options.separator.is_none() && origin == Origin::Other;
    let is_json = options.format == Some(Format::Json);
    let looks_like_json = (may_be_json || is_json) && json::begins(sample)?;
    if is_json || looks_like_json {
        return Ok(Parser::Json);
    }
    let table = TableReader::of(sample, origin, options, others)?;
    Ok(Parser::Table(table.into()))
}

#[cfg(test)]
mod tests;
