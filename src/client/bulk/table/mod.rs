//! Reads key-value pairs from a TSV or CSV file.
//!
//! The first lines of the file, called the sample, determine how the whole file is read. `origin` guesses what
//! wrote the file, `dialect` decides how rows are split into fields, `header` finds where the data begins, and
//! `columns` selects the key and the value. These decisions never change afterwards. A later row that does not
//! fit them is reported as a bad row. `escaped` warns about backslashes that may have been misread.

mod columns;
mod dialect;
mod escaped;
mod header;
mod origin;
mod rows;

use std::io;

use super::attributes::OtherFields;
use super::format::{BadRow, Expiry, Pair, Parsed, ReadOptions};
use super::json::{object_of, quoted};
use super::lines::{Lines, NOT_UTF8, Sample};
use super::tsv::{BYTE_ORDER_MARK, BadLine, unescape};
use columns::{Columns, Values};
use dialect::{Dialect, Quoting, ambiguity, name_of};
use escaped::Escaped;
use header::Preamble;
use rows::{Row, Splitter};

pub(super) use columns::DUMP_HEADER;
pub(super) use origin::Origin;

pub(super) struct TableReader {
    dialect: Dialect,
    splitter: Splitter,
    columns: Columns,
    header: Option<Row>,
    /// The line on which the last row of the preamble starts, or 0 if there is no preamble.
    pub top: u64,
    /// If true, a line with only a tab is the empty key with an empty value. If false, it is an empty
    /// spreadsheet row and is skipped.
    has_empty_pair: bool,
    /// If rows may differ in length, this is the minimum number of fields in a row.
    ragged: Option<usize>,
    /// True if escapes are decoded although the user has not asked for that and the file may not be a dump.
    guesses_escapes: bool,
    /// The rows that this guess has changed so far.
    escaped: Option<Escaped>,
}

impl TableReader {
    /// Creates a reader for a TSV dump.
    pub fn of_dump() -> TableReader {
        TableReader {
            dialect: Dialect::DUMP,
            splitter: Dialect::DUMP.splitter(),
            columns: Columns::two(),
            header: None,
            top: 0,
            has_empty_pair: true,
            ragged: None,
            guesses_escapes: false,
            escaped: None,
        }
    }

    /// Creates a reader for the table that starts with `sample`. Returns an error if the format is ambiguous,
    /// and adds a message to `warnings` for each guess that may be wrong.
    pub fn of(
        sample: &Sample,
        origin: Origin,
        options: &ReadOptions,
        warnings: &mut Vec<String>,
    ) -> Result<TableReader, String> {
        let dialect = Dialect::of(sample, origin, options, warnings)?;
        let origin = match dialect.quoting {
            Quoting::Escapes | Quoting::Unknown => origin,
            Quoting::Quotes | Quoting::Plain => Origin::Other,
        };
        let rows = dialect.splitter().rows_of(sample);
        if rows.is_empty() {
            return Ok(TableReader {
                dialect,
                splitter: dialect.splitter(),
                ..TableReader::of_dump()
            });
        }
        let top = Preamble::of(&rows, origin, options, warnings)?;
        let is_foreign = origin.is_foreign() || top.header.is_some();
        let is_padded = |row: &&Row| {
            let mut fields = row.fields().enumerate();
            fields.any(|(at, field)| !row.is_quoted(at) && field.trim_ascii() != field)
        };
        if let Some(Row { line, .. }) = top.data.iter().find(is_padded).filter(|_| is_foreign) {
            warnings.push(format!(
                "line {line} has spaces around a field, and such spaces will be stored: use --trim to remove them"
            ));
        }
        let is_binary = |row: &&Row| row.fields().any(|field| str::from_utf8(field).is_err());
        if let Some(Row { line, .. }) = top.data.iter().find(is_binary)
            && dialect.quoting == Quoting::Escapes
            && options.encoding.is_none()
        {
            warnings.push(format!(
                "line {line} is not valid UTF-8 and will be stored unchanged: use --encoding to convert it"
            ));
        }
        let columns = Columns::of(&top, options)?;
        Ok(TableReader {
            dialect,
            splitter: dialect.splitter(),
            ragged: options.is_ragged.then(|| columns.needed()),
            guesses_escapes: dialect.quoting == Quoting::Escapes
                && options.format.is_none()
                && origin != Origin::Dump,
            escaped: None,
            columns,
            header: top.header.cloned(),
            top: rows[..rows.len() - top.data.len()]
                .last()
                .map_or(0, |row| row.line),
            has_empty_pair: origin == Origin::Dump
                || !is_foreign && rows.iter().filter(|row| row.filled() == 0).count() <= 1,
        })
    }

    /// Returns true if every line is parsed as a line of a TSV dump.
    pub fn is_like_dump(&self) -> bool {
        self.dialect.quoting == Quoting::Escapes && self.top == 0
    }

    /// Returns a warning if escapes were decoded in the rows so far, and the user may not have meant them as such.
    pub fn escape_warning(&self) -> Option<String> {
        self.escaped.as_ref().map(Escaped::warning)
    }

    pub fn field_warning(&self) -> Option<String> {
        self.columns.others.warning()
    }

    pub fn other_fields(&mut self) -> &mut OtherFields {
        &mut self.columns.others
    }

    pub fn describe(&self) -> String {
        let top = match (&self.header, self.top) {
            (Some(_), line) => format!("header in line {line}"),
            (None, 0) => "no header".into(),
            (None, line) => format!("no header, comments up to line {line}"),
        };
        format!(
            "{}; {top}; {}",
            self.dialect.name(),
            self.columns.describe()
        )
    }

    /// Reads the row that begins with the current line.
    pub fn read(&mut self, lines: &mut Lines<'_>) -> io::Result<Parsed> {
        self.splitter.split(lines)?;
        let parsed = self.pair();
        let row = &self.splitter.row;
        if self.guesses_escapes
            && row.line > self.top
            && parsed.is_ok()
            && let Some(field) = self.field_with_backslash(row)
        {
            self.escaped
                .get_or_insert_with(|| Escaped::first(row.line, field))
                .rows += 1;
        }
        Ok(parsed)
    }

    /// Returns the first field that has a backslash, among the fields that become the key and the value.
    fn field_with_backslash<'a>(&self, row: &'a Row) -> Option<&'a [u8]> {
        let is_stored = |at: &usize| match self.columns.values {
            Values::Column(value) => *at == self.columns.key || *at == value,
            Values::Rest => true,
        };
        let mut stored = (0..row.len()).filter(is_stored).map(|at| row.field(at));
        stored.find(|field| field.contains(&b'\\'))
    }

    fn pair(&mut self) -> Parsed {
        let row = &self.splitter.row;
        if row.filled() == 0 && !self.has_empty_pair {
            return Ok(None);
        }
        self.check(row)?;
        let key = self.decode(row.field(self.columns.key))?;
        let value = match self.columns.values {
            Values::Column(at) => self.decode(row.field(at))?,
            Values::Rest => self.rest(row)?,
        };
        let expiry = row.expires_at.map(Expiry::At);
        let mut pair = Pair { key, value, expiry };
        // The header is parsed like a row, but its names are no values.
        if row.line > self.top {
            for (attribute, at) in &self.columns.attributes {
                self.columns.others.apply(
                    *attribute,
                    self.columns.layout,
                    row.field(*at),
                    &mut pair,
                )?;
            }
        }
        Ok(Some(pair))
    }

    /// Checks that the row is well formed, has the right number of fields, and does not repeat the header.
    fn check(&self, row: &Row) -> Result<(), BadRow> {
        let (width, is_escaped) = (
            self.columns.names.len(),
            self.dialect.quoting == Quoting::Escapes,
        );
        let fits = match self.ragged {
            Some(needed) => row.len() >= needed,
            None => row.len() >= width && row.filled() <= width,
        };
        let is_header = |header: &Row| header.fields().eq(row.fields());
        let message = match row.fault {
            Some(fault) => fault.into(),
            _ if row.len() == 1 => {
                let separator = name_of(self.dialect.separator);
                return Err(BadRow::NoSeparator { separator });
            }
            _ if !fits && width == 2 && is_escaped => BadLine::SecondTab.to_string(),
            _ if !fits => {
                let hint = if self.ragged.is_none() {
                    "; use --ragged to allow rows of different lengths"
                } else {
                    ""
                };
                format!(
                    "there are {} fields, but the table has {width} columns{hint}",
                    row.len()
                )
            }
            _ if row.field(0).starts_with(BYTE_ORDER_MARK) => BadLine::ByteOrderMark.to_string(),
            _ if self.header.as_ref().is_some_and(is_header) => {
                "this line repeats the header".into()
            }
            _ => return Ok(()),
        };
        Err(BadRow::Other(message))
    }

    fn decode(&self, field: &[u8]) -> Result<Vec<u8>, String> {
        let bad_escape = |bad| {
            format!("{bad}; use --format plain-tsv to read backslashes as ordinary characters")
        };
        match self.dialect.quoting {
            Quoting::Escapes => unescape(field).map(Vec::from).map_err(bad_escape),
            _ if str::from_utf8(field).is_err() => Err(NOT_UTF8.into()),
            Quoting::Unknown => ambiguity(field).map_or(Ok(field.to_vec()), |why| Err(why.into())),
            Quoting::Quotes | Quoting::Plain => Ok(field.to_vec()),
        }
    }

    /// Builds a JSON object from all fields except the key. Every field becomes a string, even if it looks like
    /// a number, because a field such as the postal code `08123` must keep its leading zero.
    fn rest(&self, row: &Row) -> Result<Vec<u8>, String> {
        let mut members = Vec::new();
        for (at, name) in self.columns.names.iter().enumerate() {
            if at != self.columns.key {
                let field = self.decode(row.field(at))?;
                members.push((name, quoted(str::from_utf8(&field).or(Err(NOT_UTF8))?)));
            }
        }
        Ok(object_of(members))
    }
}
