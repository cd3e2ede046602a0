//! Formats the nodes of a store as the rows of a table.

use super::{NodeStatus, StoreStatus};
use crate::status::table::{cell, percent, table};

/// The heading of a column with its alignment, and the function that returns a node's cell.
type Column = (&'static str, fn(&NodeStatus) -> String);

#[rustfmt::skip]
const COLUMNS: [Column; 9] = [
    ("<LOCATION", |node| node.location.to_string()),
    ("<STATE", |node| node.state().to_owned()),
    ("<PROGRAM", |node| cell(node.program())),
    (">PRIMARY", |node| cell(node.stat(|stats| stats.primary_keys))),
    (">KEYS", |node| cell(node.stat(|stats| stats.keys))),
    (">BYTES", |node| cell(node.stat(|stats| stats.bytes))),
    (">RING", |node| percent(node.share)),
    (">OPEN", |node| cell(node.server().and_then(|server| server.open))),
    (">CALLS", |node| cell(node.server().and_then(|server| server.calls))),
];

/// These columns follow if any node has a Redis port.
#[rustfmt::skip]
const REDIS_COLUMNS: [Column; 2] = [
    (">CLIENTS", |node| cell(node.redis().and_then(|redis| redis.server.open))),
    (">COMMANDS", |node| cell(node.redis().and_then(|redis| redis.server.calls))),
];

const TAGS: Column = ("<TAGS", |node| node.tags.to_string());

impl StoreStatus {
    /// Returns the headings, a row for each node on the ring, and a row for each other member that is down.
    pub(super) fn rows(&self) -> String {
        let mut columns = Vec::from(COLUMNS);
        if self.nodes.iter().any(|node| node.redis().is_some()) {
            columns.extend(REDIS_COLUMNS);
        }
        columns.push(TAGS);
        let cells = |node| columns.iter().map(|(_, cell)| cell(node)).collect();
        let mut rows: Vec<Vec<String>> = self.nodes.iter().map(cells).collect();
        let out_of_service = self.out_of_service();
        for member in &self.down {
            if self.nodes.iter().all(|node| node.location != *member) {
                let is_out = out_of_service.contains_key(member.name());
                let state = if is_out { "out of service" } else { "down" };
                let mut row = vec![member.to_string(), state.to_owned()];
                row.resize(columns.len() - 1, "-".to_owned());
                rows.push(row);
            }
        }
        table(columns.iter().map(|(head, _)| *head), rows.into_iter())
    }
}
