//! Decides which columns of a table hold the key, the value and their attributes.

use std::collections::BTreeMap;

use super::rows::Row;
use crate::client::bulk::attributes::{Attribute, Layout, OtherFields};
use crate::client::bulk::format::ReadOptions;
use crate::client::bulk::json::{object_of, quoted};

/// The column names of a CSV dump.
pub(in crate::client::bulk) const DUMP_HEADER: [&str; 4] =
    ["key", "value", "expires_at", "encoding"];

pub(super) struct Columns {
    /// The name of each column that a row must have, or its number if the name is missing or already taken.
    pub names: Vec<String>,
    key: usize,
    /// `None` if the value is a JSON object of all other columns.
    value: Option<usize>,
    pub attributes: BTreeMap<Attribute, usize>,
    pub layout: Layout,
}

impl Columns {
    /// Selects the columns that the user asked for, or the obvious columns if the user did not choose. If there
    /// is no obvious choice, the error names the options to use.
    pub fn of(
        header: Option<&Row>,
        data: &[Row],
        options: &ReadOptions,
        others: &mut OtherFields,
    ) -> Result<Columns, String> {
        let names = names_of(header, data, options.is_ragged);
        let all = format!("the table has the columns {names:?}").replace(['[', ']'], "");
        let find = |name: &str| {
            let found = header.map(|header| header.named(name)).unwrap_or_default();
            match (name.parse::<usize>(), &found[..]) {
                (Ok(number), _) if (1..=names.len()).contains(&number) => Ok(number - 1),
                (_, [at]) if *at < names.len() => Ok(*at),
                (_, []) => Err(format!("--columns: there is no column {name:?}; {all}")),
                _ => Err(format!(
                    "--columns: several columns are named {name:?}; give the number of one instead"
                )),
            }
        };
        let (key, value) = match (&options.columns[..], find("key").ok(), find("value").ok()) {
            ([key, value], ..) => (find(key)?, Some(find(value)?)),
            ([key], ..) => (find(key)?, None),
            (_, key, _) if options.rest_as_json => (key.unwrap_or(0), None),
            (_, Some(key), Some(value)) => (key, Some(value)),
            _ if names.len() > 2 => {
                return Err(format!(
                    "{all}: select two columns with --columns KEY,VALUE, or keep all columns with --columns KEY \
                     --rest-as-json"
                ));
            }
            (_, Some(1), _) | (_, _, Some(0)) => (1, Some(0)),
            _ => (0, Some(1)),
        };
        let rest = (0..names.len()).filter(|at| *at != key && value != Some(*at));
        Ok(Columns {
            attributes: others.attributes(rest.map(|at| (names[at].as_str(), at))),
            layout: Layout::of(names == DUMP_HEADER),
            names,
            key,
            value,
        })
    }

    /// Returns the key and the value of a row, whose fields `field` returns.
    pub fn select(
        &self,
        field: impl Fn(usize) -> Result<Vec<u8>, String>,
    ) -> Result<(Vec<u8>, Vec<u8>), String> {
        if let Some(at) = self.value {
            return Ok((field(self.key)?, field(at)?));
        }
        let mut members = Vec::new();
        for at in (0..self.names.len()).filter(|at| *at != self.key) {
            // Every field becomes a string, because the postal code `08123` must keep its leading zero.
            let text = String::from_utf8(field(at)?)
                .or(Err("JSON cannot hold a field that is not text"))?;
            members.push((&self.names[at], quoted(&text)));
        }
        Ok((field(self.key)?, object_of(members)))
    }

    /// Returns the minimum number of fields that a row needs in order to contain its key and its value.
    pub fn needed(&self) -> usize {
        self.key.max(self.value.unwrap_or(0)) + 1
    }

    pub fn describe(&self) -> String {
        let name = |at: usize| format!("column {:?}", self.names[at]);
        let values = self.value.map_or("all other columns, as JSON".into(), name);
        format!("keys from {}, values from {values}", name(self.key))
    }
}

fn names_of(header: Option<&Row>, data: &[Row], is_ragged: bool) -> Vec<String> {
    let mut lengths = data.iter().map(Row::len).filter(|length| *length > 1);
    let usual = if is_ragged {
        lengths.max()
    } else {
        lengths.next()
    };
    // A trailing separator on every row does not add a column.
    let filled = data.iter().chain(header).map(Row::filled).max();
    let width = header.map(Row::len).or(usual).min(filled).unwrap_or(0);
    let mut names = Vec::new();
    for at in 0..width.max(2) {
        let name = header.map(|header| header.name(at));
        let name = name.filter(|name| !name.is_empty() && !names.contains(name));
        names.push(name.unwrap_or_else(|| (at + 1).to_string()));
    }
    names
}
