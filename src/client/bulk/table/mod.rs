//! Reads key-value pairs from a TSV or CSV file.
//!
//! The first lines of the file, called the sample, determine how the whole file is read. `dialect` decides how rows are
//! split into fields, `header` finds where the data begins, and `columns` selects the key and the value. None of them
//! chooses between two readings that would store different pairs. They name the options that decide instead.

mod columns;
mod dialect;
mod header;
mod origin;
mod rows;

use std::io;

use super::attributes::OtherFields;
use super::format::{Expiry, Format, Pair, Parsed, ReadOptions};
use super::lines::{Lines, Sample};
use super::tsv::{BYTE_ORDER_MARK, BadLine};
use columns::Columns;
use dialect::{Dialect, name_of};
use rows::Row;

pub(super) use columns::DUMP_HEADER;
pub(super) use origin::Origin;

pub(super) struct TableReader {
    dialect: Dialect,
    /// The latest row.
    pub row: Row,
    columns: Columns,
    header: Option<Row>,
    /// The line on which the last row above the data starts, or 0 if there is no such row.
    pub top: u64,
    /// True if some fields of the sample have spaces around them, and the file is not in the format of a dump.
    is_padded: bool,
    is_ragged: bool,
}

impl TableReader {
    /// Creates a reader for the table that starts with `sample`. Returns an error if the table has two readings.
    pub fn of(
        sample: &Sample,
        origin: Origin,
        options: &ReadOptions,
        others: &mut OtherFields,
    ) -> Result<TableReader, String> {
        let (dialect, rows) = Dialect::of(sample, origin, options)?;
        let (header, data) = header::split(&rows, dialect.origin, options)?;
        let above = &rows[..rows.len() - data.len()];
        let has_dump_format =
            dialect.origin != Origin::Other || options.format == Some(Format::Tsv);
        Ok(TableReader {
            dialect,
            row: Row::default(),
            columns: Columns::of(header, data, options, others)?,
            header: header.cloned(),
            top: above.last().map_or(0, |row| row.line),
            is_padded: !has_dump_format && data.iter().any(Row::is_padded),
            is_ragged: options.is_ragged,
        })
    }

    /// Returns true if the lines are just keys, tabs and values.
    pub fn is_like_dump(&self) -> bool {
        self.dialect.splitter.separator == b'\t' && self.top == 0 && !self.is_padded
    }

    pub fn describe(&self) -> String {
        let top = match (&self.header, self.top) {
            (Some(_), line) => format!("header in line {line}"),
            (None, 0) => "no header".into(),
            (None, line) => format!("no header, comments up to line {line}"),
        };
        let mut parts = vec![self.dialect.name(), top, self.columns.describe()];
        if self.is_padded {
            parts.push("with the spaces around fields, which --trim removes".into());
        }
        parts.join("; ")
    }

    /// Reads the row that begins with the current line.
    pub fn read(&mut self, lines: &mut Lines<'_>, others: &mut OtherFields) -> io::Result<Parsed> {
        self.dialect.splitter.split(lines, &mut self.row)?;
        let row = &self.row;
        // In a dump, a line with only a tab is the empty key with an empty value.
        let is_empty = row.filled() == 0 && self.dialect.origin == Origin::Other;
        if is_empty || row.line <= self.top {
            return Ok(Ok(None));
        }
        Ok(self.pair(row, others).map(Some))
    }

    fn pair(&self, row: &Row, others: &mut OtherFields) -> Result<Pair, String> {
        self.dialect.check_quotes(row)?;
        self.check(row)?;
        let field = |at| self.dialect.decode(row.field(at));
        let (key, value) = self.columns.select(field)?;
        let expiry = row.expires_at.map(Expiry::At);
        let mut pair = Pair { key, value, expiry };
        for (attribute, at) in &self.columns.attributes {
            others.apply(*attribute, self.columns.layout, row.field(*at), &mut pair)?;
        }
        Ok(pair)
    }

    /// Checks that the row is well formed, has the right number of fields, and does not repeat the header.
    fn check(&self, row: &Row) -> Result<(), String> {
        let (width, fields) = (self.columns.names.len(), row.len());
        let is_header = |header: &Row| header.fields().eq(row.fields());
        Err(match row.fault {
            Some(fault) => fault.into(),
            _ if fields == 1 => format!(
                "there is no {} between a key and a value",
                name_of(self.dialect.splitter.separator)
            ),
            _ if self.is_ragged && fields < self.columns.needed() => {
                format!("there are {fields} fields, so the key or the value is missing")
            }
            _ if !self.is_ragged && (fields < width || row.filled() > width) => format!(
                "there are {fields} fields, but the table has {width} columns; use --ragged to allow rows of \
                 different lengths"
            ),
            _ if row.field(0).starts_with(BYTE_ORDER_MARK) => BadLine::ByteOrderMark.to_string(),
            _ if self.header.as_ref().is_some_and(is_header) => {
                "this line repeats the header".into()
            }
            _ => return Ok(()),
        })
    }
}
