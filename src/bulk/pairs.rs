//! `Pairs`: the pairs of a file in any format, and its bad lines.

use std::io::{BufRead, Read};

use super::format::{Format, Pair, Parsed, ReadOptions};
use super::json::{self, Object};
use super::lines::{Lines, Sample, unreadable};
use super::marks::{Mark, Tally, check_format};
use super::table::{Origin, TableReader};
use super::text::Text;
use super::tsv::BadLine;
use crate::error::Error;
use crate::store::limits::{MAX_KEY, MAX_VALUE};

enum Parser {
    TableReader(Box<TableReader>),
    Json(ReadOptions),
}

/// Reads the pairs of a file.
pub(crate) struct Pairs<'a> {
    lines: Lines<'a>,
    parser: Parser,
    tally: Tally,
    /// The number of the line in which the last row begins, from 1.
    pub line: u64,
    /// How the file is read, in words.
    pub description: String,
    /// What may not be meant as it is read.
    pub warnings: Vec<String>,
    /// Rows of bare separators, and objects of keys that were not found.
    pub empty: u64,
    /// The key of the last line, if that may have been cut off.
    pub unterminated: Option<Vec<u8>>,
}

impl<'a> Pairs<'a> {
    /// The pairs of a file that is known to have the format of a dump.
    pub fn of_dump(input: impl BufRead + 'a) -> Pairs<'a> {
        Pairs::new(
            Lines::new(input),
            Parser::TableReader(TableReader::of_dump().into()),
        )
    }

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

    /// Finds out the format from the first `sampled` lines.
    ///
    /// # Errors
    /// [`Error::Usage`] if it is ambiguous or unknown; [`Error::Io`] if the input cannot be read.
    pub fn open(
        input: impl Read + 'a,
        options: &ReadOptions,
        sampled: u64,
    ) -> Result<Pairs<'a>, Error> {
        let text = Text::open(input, options.encoding).map_err(unreadable)?;
        let (packing, mut lines) = (text.describe(), Lines::new(text.bytes));
        let sample = lines.sample(options.skip_lines, sampled);
        let mut sample = sample.map_err(|e| lines.located(unreadable(e)))?;
        sample.is_unix &= text.encoding.is_none();
        let mut warnings = Vec::new();
        let parser = parser_of(&sample, options, &mut warnings).map_err(Error::Usage)?;
        let description = match &parser {
            Parser::TableReader(table) => table.describe() + &packing,
            Parser::Json(_) => format!("JSON Lines{packing}"),
        };
        Ok(Pairs {
            description,
            warnings,
            ..Pairs::new(lines, parser)
        })
    }

    /// Is each line read as one of a dump? Then the description is no news.
    pub fn is_like_dump(&self) -> bool {
        matches!(&self.parser, Parser::TableReader(table) if table.is_like_dump())
    }

    /// The next pair, or why the next row is bad. None at the end.
    ///
    /// # Errors
    /// The rest of the file cannot be read.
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

    fn read_row(&mut self) -> Result<Parsed, Error> {
        let mut may_be_cut = false;
        let parsed = match &mut self.parser {
            Parser::Json(options) => {
                Object::parse(&self.lines.text).and_then(|object| object.pair(options))
            }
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
        let bad = match &parsed {
            Err(why) => self.explained(why),
            Ok(Some(pair)) if pair.key.len() > MAX_KEY => {
                BadLine::LongKey(pair.key.len()).to_string()
            }
            Ok(Some(pair)) if pair.value.len() > MAX_VALUE => {
                BadLine::LongValue(pair.value.len()).to_string()
            }
            Ok(_) if may_be_cut && self.tally.awaits_end => {
                "the dump was cut off in this line".into()
            }
            Ok(pair) => {
                self.empty += u64::from(pair.is_none());
                self.unterminated = pair
                    .as_ref()
                    .filter(|_| may_be_cut)
                    .map(|pair| pair.key.clone());
                return Ok(parsed);
            }
        };
        Ok(Err(bad))
    }

    /// Why the last row is bad, with the likely cause.
    fn explained(&self, why: &str) -> String {
        let Lines {
            text, end, number, ..
        } = &self.lines;
        match &text[..] {
            [b'`', b'`', b'`', ..] => "this is a code fence of Markdown: remove it".into(),
            _ if *number > self.line => format!("{why}; the row ends in line {number}"),
            _ if end.is_empty() => format!("{why}; was the file cut off in this line?"),
            [b'#', ..] | [b'/', b'/', ..] => format!("{why}; is it a comment?"),
            _ if self.tally.rows == 1 && why.ends_with("a key and a value") => {
                format!("{why}; if it is a title, give --skip-lines {number}")
            }
            _ => why.into(),
        }
    }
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
        options.format.is_none() && options.separator.is_none() && origin == Origin::Other;
    let is_json = options.format == Some(Format::Json);
    let looks_like_json = (may_be_json || is_json) && json::begins(sample)?;
    if is_json || looks_like_json {
        return Ok(Parser::Json(options.clone()));
    }
    Ok(Parser::TableReader(
        TableReader::of(sample, origin, options, warnings)?.into(),
    ))
}

#[cfg(test)]
mod tests;
