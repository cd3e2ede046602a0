//! Decides which columns of a table hold the key, the value and their attributes.

use std::collections::BTreeMap;

use super::header::{CHOOSE_COLUMNS, Preamble, name_at, named};
use super::rows::Row;
use crate::base::plural::counted;
use crate::client::bulk::attributes::{Attribute, Layout, OtherFields};
use crate::client::bulk::format::ReadOptions;

/// The column names of a CSV dump.
pub(in crate::client::bulk) const DUMP_HEADER: [&str; 4] =
    ["key", "value", "expires_at", "encoding"];

/// Where the value of a row comes from.
#[derive(PartialEq, Eq)]
pub(super) enum Values {
    Column(usize),
    /// The value is a JSON object built from all columns except the key column.
    Rest,
}

pub(super) struct Columns {
    /// The name of each column that a row must have. A column whose name is missing or already taken is named
    /// by its number.
    pub names: Vec<String>,
    pub key: usize,
    pub values: Values,
    pub attributes: BTreeMap<Attribute, usize>,
    pub layout: Layout,
    pub others: OtherFields,
}

impl Columns {
    /// Returns the default layout, with the key in the first column and the value in the second.
    pub fn two() -> Columns {
        Columns {
            names: vec!["1".into(), "2".into()],
            key: 0,
            values: Values::Column(1),
            attributes: BTreeMap::new(),
            layout: Layout::Foreign,
            others: OtherFields::default(),
        }
    }

    /// Selects the columns that the user asked for, or the obvious columns if the user did not choose. If there
    /// is no obvious choice, the error names the options to use.
    pub fn of(top: &Preamble<'_>, options: &ReadOptions) -> Result<Columns, String> {
        let names = names_of(top, options.is_ragged);
        let all = match top.header {
            Some(_) => format!("the columns {names:?}").replace(['[', ']'], ""),
            None => format!("{} and no header", counted(names.len(), "column")),
        };
        let find = |name: &str| {
            let found = top
                .header
                .map(|header| named(header, name))
                .unwrap_or_default();
            match (name.parse::<usize>(), &found[..]) {
                (Ok(number), _) if (1..=names.len()).contains(&number) => Ok(number - 1),
                (_, [at]) if *at < names.len() => Ok(*at),
                (_, []) => Err(format!(
                    "--columns: there is no column {name:?}; the table has {all}"
                )),
                _ => Err(format!(
                    "--columns: several columns are named {name:?}; select the column by its number instead"
                )),
            }
        };
        let (key, values) = match (&options.columns[..], find("key").ok(), find("value").ok()) {
            ([key, value], ..) => (find(key)?, Values::Column(find(value)?)),
            ([key], ..) => (find(key)?, Values::Rest),
            (_, key, _) if options.rest_as_json => (key.unwrap_or(0), Values::Rest),
            (_, Some(key), Some(value)) => (key, Values::Column(value)),
            _ if names.len() > 2 => {
                return Err(format!("the table has {all}: {CHOOSE_COLUMNS}"));
            }
            (_, Some(1), _) | (_, _, Some(0)) => (1, Values::Column(0)),
            _ => (0, Values::Column(1)),
        };
        let rest = (0..names.len()).filter(|at| *at != key && values != Values::Column(*at));
        let mut others = OtherFields::new(options);
        let attributes = others.attributes(rest.map(|at| (names[at].as_str(), at)));
        let layout = if names == DUMP_HEADER {
            Layout::Dump
        } else {
            Layout::Foreign
        };
        Ok(Columns {
            names,
            key,
            values,
            attributes,
            layout,
            others,
        })
    }

    /// Returns the minimum number of fields that a row needs in order to contain its key and its value.
    pub fn needed(&self) -> usize {
        match self.values {
            Values::Column(at) => self.key.max(at) + 1,
            Values::Rest => self.key + 1,
        }
    }

    pub fn describe(&self) -> String {
        let name = |at: usize| self.names[at].escape_debug();
        let values = match self.values {
            Values::Column(at) => format!("column \"{}\"", name(at)),
            Values::Rest => "all other columns, as JSON".into(),
        };
        format!(
            "keys from column \"{}\", values from {values}",
            name(self.key)
        )
    }
}

fn names_of(top: &Preamble<'_>, is_ragged: bool) -> Vec<String> {
    let mut lengths = Vec::from_iter(top.data.iter().map(Row::len).filter(|length| *length > 1));
    lengths.sort_unstable();
    let usual = lengths.get(lengths.len().saturating_sub(1) / 2).copied();
    let usual = if is_ragged { lengths.pop() } else { usual };
    let length = top.header.map(Row::len).or(usual).unwrap_or(0);
    // A trailing separator on every row does not add a column.
    let filled = top.data.iter().chain(top.header).map(Row::filled).max();
    let mut names = Vec::new();
    for at in 0..length.min(filled.unwrap_or(0)).max(2) {
        let name = top.header.map(|header| name_at(header, at));
        let name = name.filter(|name| !name.is_empty() && !names.contains(name));
        names.push(name.unwrap_or_else(|| (at + 1).to_string()));
    }
    names
}
