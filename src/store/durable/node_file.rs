//! `NodeFile`: reads and writes `node.json`, which holds a node's [`State`] and the format of its data directory.
//!
//! | format | The directory may have |
//! |---|---|
//! | 1 | Rows with values, tombstones and expiries. |
//! | 2 | Nodes with zones in its state. |
//! | 3 | Rows with the [intents, commit records and receipts](crate::protocol::transactions) of transactions. |
//! | 4 | Rows with links to large values, and the rows of the [archive](super::archive). |
//!
//! The file states the lowest format that covers all that the directory has ever held.
//!
//! # Changing the format
//!
//! Older versions ignore unknown files and unknown fields in `node.json`, and they drop those fields when they
//! save. An addition that is safe to ignore and drop does not need a new format.
//!
//! For any other change, including a new [row](super::row) flag, raise `FORMAT`. Save the new number before the feature
//! is first used. Keep reading all older formats, and add a sample directory for each to `tests/data/released`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use md5::{Digest, Md5};
use serde_json::{Value, json};

use super::engine::SyncMode;
use super::provenance::Provenance;
use crate::auth::TrustList;
use crate::base::location::Location;
use crate::protocol::placement::{Placement, ProcessId};
use crate::store::rebalance::Saved;
use crate::sys::{Mutex, sync_all, sync_directory};

const WITH_ZONES: u64 = 2;

/// The newest directory format.
const FORMAT: u64 = Rows::WithLargeValues as u64;

/// What the rows may include, and the format that this needs. Each kind includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Rows {
    #[default]
    Plain = 1,
    WithTransactions = 3,
    WithLargeValues = 4,
}

pub(super) const STATE: &str = "node.json";
const NEW_STATE: &str = "node.json.new";

/// The state that a node saves so that it can rejoin its cluster after a restart.
#[derive(Debug, Clone, PartialEq)]
pub struct State {
    /// The name of the cluster: the service type, a slash, and the cluster id.
    pub network: String,
    /// The number of replicas of each key.
    pub replicas: usize,
    /// The rebalance state, which determines the keys that the node holds.
    pub saved: Saved,
    /// The sync mode in which the entries are written.
    pub sync: SyncMode,
    /// The trusted networks that the node has adopted. Their origin may not return after a power cut.
    pub(crate) trust: Option<Arc<TrustList>>,
}

#[derive(Default, Clone)]
struct Contents {
    /// None while the directory is new. Earlier releases save no provenance.
    saved: Option<(State, Option<Provenance>)>,
    rows: Rows,
}

/// Shared between threads.
pub(crate) struct NodeFile {
    directory: PathBuf,
    /// What the file holds. The lock is held while the file is replaced.
    contents: Mutex<Contents>,
}

impl NodeFile {
    /// Reads the file in `directory`, if there is one. An error says why it cannot be used.
    pub fn open(directory: &Path) -> Result<NodeFile, String> {
        let path = directory.join(STATE);
        let contents = match fs::read(&path) {
            Ok(bytes) => read_state(&bytes).map_err(|why| format!("{} {why}", path.display()))?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => Contents::default(),
            Err(e) => {
                let shown = directory.display();
                return Err(format!("cannot use the data directory {shown}: {e}"));
            }
        };
        Ok(NodeFile {
            directory: directory.to_owned(),
            contents: Mutex::new(contents),
        })
    }

    pub fn saved(&self) -> Option<(State, Option<Provenance>)> {
        self.contents.lock().saved.clone()
    }

    /// Replaces the saved state atomically and durably. Blocks for two syncs.
    pub fn save(&self, state: &State, provenance: Option<&Provenance>) -> io::Result<()> {
        let mut contents = self.contents.lock();
        self.replace(state, provenance, contents.rows)?;
        contents.saved = Some((state.clone(), provenance.cloned()));
        Ok(())
    }

    /// Replaces the saved list of trusted networks, if there is one. Blocks for two syncs if that is a change.
    pub fn update_trust(&self, list: Arc<TrustList>) -> io::Result<()> {
        let mut contents = self.contents.lock();
        let rows = contents.rows;
        match &mut contents.saved {
            Some((state, provenance))
                if state.trust.as_ref().is_some_and(|saved| *saved != list) =>
            {
                state.trust = Some(list);
                self.replace(state, provenance.as_ref(), rows)
            }
            _ => Ok(()),
        }
    }

    /// Raises the format unless it is high enough. Blocks for two syncs if that is a change.
    pub fn allow(&self, rows: Rows) -> io::Result<()> {
        let mut contents = self.contents.lock();
        let rows = rows.max(contents.rows);
        if contents.rows != rows
            && let Some((state, provenance)) = &contents.saved
        {
            self.replace(state, provenance.as_ref(), rows)?;
        }
        contents.rows = rows;
        Ok(())
    }

    fn replace(
        &self,
        state: &State,
        provenance: Option<&Provenance>,
        rows: Rows,
    ) -> io::Result<()> {
        let new = self.directory.join(NEW_STATE);
        let mut file = File::create(&new)?;
        file.write_all(&write_state(state, provenance, rows))?;
        // Mutation: `sync_all(&file)` → `io::Result::Ok(())` fails `gone_on_alone`.
        sync_all(&file)?;
        fs::rename(&new, self.directory.join(STATE))?;
        // Mutation: `sync_directory(&self.directory)` → `Ok(())` fails `any_step_of_a_join`.
        sync_directory(&self.directory)
    }
}

fn write_state(state: &State, provenance: Option<&Provenance>, rows: Rows) -> Vec<u8> {
    let nodes = |nodes: &mut dyn Iterator<Item = &ProcessId>| -> Vec<String> {
        nodes.map(ToString::to_string).collect()
    };
    let saved = &state.saved;
    let placed = saved
        .placement
        .iter()
        .flat_map(|placement| placement.members());
    let has_zones = saved
        .processes
        .iter()
        .chain(placed)
        .any(|node| node.zone.is_some());
    let format = (rows as u64).max(if has_zones { WITH_ZONES } else { 1 });
    let mut text = json!({
        "format": format,
        "network": state.network,
        "replicas": state.replicas,
        "stops_on_split": !saved.may_have_served_alone,
        "is_synced_always": state.sync == SyncMode::Always,
        "lives": nodes(&mut saved.processes.iter()),
        "placement": saved.placement.as_ref().map(|placement| nodes(&mut placement.members())),
        "settlement": saved.switch_number,
    });
    if let Some(provenance) = provenance {
        text["identity"] = provenance.to_json();
    }
    if let Some(list) = &state.trust {
        text["trust"] = trust_json(list);
    }
    // Sort explicitly, because the order of a map depends on a serde_json feature that any crate can enable.
    text.sort_all_objects();
    text["checksum"] = checksum(&text.to_string()).into();
    format!("{text:#}\n").into_bytes()
}

/// Returns the md5 of `state`, which is the compact JSON of all fields except the checksum.
fn checksum(state: &str) -> String {
    hex::encode(Md5::digest(state))
}

/// Returns the text that a file's checksum covers: all other fields, in file order, as compact JSON.
fn checked_text(file: &str, checksum: &str) -> String {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let mut text = file.to_owned();
    text.retain(|character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_quoted || !character.is_whitespace()
    });
    let field = format!(r#""checksum":"{checksum}""#);
    text.replace(&format!("{field},"), "")
        .replace(&format!(",{field}"), "")
}

/// Parses and verifies the contents of `node.json`.
///
/// # Errors
/// Fails if the file is damaged or has a newer format.
fn read_state(bytes: &[u8]) -> Result<Contents, String> {
    let damaged = || "is damaged".to_owned();
    let state: Value = serde_json::from_slice(bytes).map_err(|_| damaged())?;
    let format = state["format"].as_u64().ok_or_else(damaged)?;
    if format > FORMAT {
        return Err(format!(
            "has format {format}, but this version only reads formats up to {FORMAT}; use a newer version"
        ));
    }
    let written = state["checksum"].as_str().ok_or_else(damaged)?;
    if written != checksum(&checked_text(&String::from_utf8_lossy(bytes), written)) {
        return Err(damaged());
    }
    let provenance = Provenance::from_json(&state["identity"]);
    Ok(Contents {
        saved: Some((parse_state(&state).ok_or_else(damaged)?, provenance)),
        rows: match format {
            ..=WITH_ZONES => Rows::Plain,
            FORMAT => Rows::WithLargeValues,
            _ => Rows::WithTransactions,
        },
    })
}

fn parse_state(state: &Value) -> Option<State> {
    let node = |text: &Value| {
        let mut parts = text.as_str()?.splitn(3, '@');
        let location: Location = parts.next()?.parse().ok()?;
        let generation = parts.next()?.parse().ok()?;
        let zone = parts.next().map(|zone| u32::from_str_radix(zone, 16));
        Some(ProcessId {
            zone: zone.transpose().ok()?,
            ..ProcessId::new(location, generation)
        })
    };
    let nodes = |field: &str| {
        let nodes = state[field].as_array()?.iter();
        nodes.map(node).collect::<Option<Vec<_>>>()
    };
    let placement = match state["placement"].is_null() {
        true => None,
        false => Some(Arc::new(Placement::new(nodes("placement")?))),
    };
    let saved = Saved {
        processes: nodes("lives")?,
        placement,
        switch_number: state["settlement"].as_u64()?,
        may_have_served_alone: !state["stops_on_split"].as_bool()?,
    };
    Some(State {
        network: state["network"].as_str()?.to_owned(),
        replicas: state["replicas"].as_u64()?.try_into().ok()?,
        saved,
        sync: match state["is_synced_always"].as_bool()? {
            true => SyncMode::Always,
            false => SyncMode::Interval,
        },
        trust: trust_list(&state["trust"]).map(Arc::new),
    })
}

pub(crate) fn trust_json(list: &TrustList) -> Value {
    json!({ "networks": list.names(), "origin": list.origin.name() })
}

pub(crate) fn trust_list(list: &Value) -> Option<TrustList> {
    let networks = list["networks"]
        .as_array()?
        .iter()
        .filter_map(Value::as_str);
    TrustList::parse(networks, list["origin"].as_str()?.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_read_in_whatever_order_its_fields_were_written() {
        let fields = concat!(
            r#""format":1,"network":"a \" b\\","replicas":3,"stops_on_split":false,"#,
            r#""is_synced_always":true,"lives":[],"placement":null,"settlement":7"#
        );
        let sum = checksum(&format!("{{{fields}}}"));
        let file = format!(r#"{{ {fields}, "checksum": "{sum}" }}"#);
        let (state, _) = read_state(file.as_bytes()).unwrap().saved.unwrap();
        assert_eq!(state.network, r#"a " b\"#);
        let written = read_state(&write_state(&state, None, Rows::Plain)).unwrap();
        assert_eq!(written.saved, Some((state, None)));
        assert!(read_state(file.replace("a ", "a").as_bytes()).is_err());
    }
}
