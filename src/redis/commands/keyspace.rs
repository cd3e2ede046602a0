//! The commands that read all keys of the cluster. None of them is a snapshot: a key that is written or deleted
//! meanwhile may or may not be included. In a script or a transaction, they also see the changes that it has made.

use std::collections::BTreeMap;

use super::definition::Handler::AllKeys;
use super::definition::{Access, Command, command};
use super::operation::procedure::Survey;
use super::rights::{Requirement, matching};
use crate::auth::Names;
use crate::base::budget::{Reservation, Use};
use crate::diststore::BusTopic;
use crate::protocol::databases::Database;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::scan::pages::Priority;
use crate::redis::state::cursors;
use crate::redis::wire::arguments::{cursor, integer, is};
use crate::redis::wire::glob::{self, Matcher};
use crate::redis::wire::reply::{
    MAX_WORKING_BYTES, Outcome, Reply, SYNTAX_ERROR, TOO_MUCH_DATA, quoted,
};
use crate::sys::random_bits;

const ALL: Requirement = |rights, _| rights.need_keys(Names::ALL);
const SCANNED: Requirement = |rights, arguments| rights.need_keys(scanned(&arguments[1..]));
const MATCHING: Requirement = |rights, arguments| rights.need_keys(matching(arguments[0]));

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("randomkey", 1, "", AllKeys(Access::Read, ALL, random_key)),
    command("scan", -2, "cursor,[MATCH pattern],[COUNT count],[TYPE type]", AllKeys(Access::Read, SCANNED, scan)),
    command("keys", 2, "pattern", AllKeys(Access::Read, MATCHING, keys)),
    command("dbsize", 1, "", AllKeys(Access::Read, ALL, size)),
];

/// The number of keys in a page of `SCAN` without `COUNT`. Each page takes a call to every member.
const DEFAULT_COUNT: usize = 100;

/// The types of Redis. No key here is a stream.
const TYPES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];

/// The number of keys in a page of a listing by prefix. A larger page would wait for other listings.
const SORTED_PAGE: usize = 1_000;

/// About the most memory that a page of a listing takes, and the memory for each key in a short page.
pub(crate) const PAGE_BYTES: usize = 4 * 1024 * 1024;
const KEY_BYTES: usize = 256;

/// The keys that a script or a transaction has changed, with their types. The members list them as they were before.
struct Changed(BTreeMap<KeyBytes, Option<&'static str>>);

impl Changed {
    fn of(survey: &Survey<'_>) -> Changed {
        Changed(
            survey
                .changes()
                .into_iter()
                .map(|it| (it.key, it.type_name))
                .collect(),
        )
    }

    fn remove_from(&self, mut keys: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        keys.retain(|key| !self.0.contains_key(&key[..]));
        keys
    }

    /// Returns those that have a value now, which must be of the `wanted` type if one is given.
    fn with_value(&self, wanted: Option<&str>) -> Vec<Vec<u8>> {
        let is_wanted = |name: &str| wanted.is_none_or(|wanted| name == wanted);
        let keys = self
            .0
            .iter()
            .filter(|(_, name)| name.is_some_and(is_wanted));
        keys.map(|(key, _)| key.to_vec()).collect()
    }
}

/// Waits for the memory to list up to this many keys at a time.
fn reserve_page(survey: &Survey<'_>, keys: usize) -> Result<Reservation, Reply> {
    let mut memory = survey.memory.sibling();
    memory.cover(keys.saturating_mul(KEY_BYTES).min(PAGE_BYTES), Use::Buffer)?;
    Ok(memory)
}

fn scan(survey: &mut Survey<'_>, arguments: &[&[u8]]) -> Outcome {
    let cursor = cursor(arguments[0])?;
    let (mut pattern, mut count, mut wanted_type): (&[u8], _, _) = (b"*", None, None);
    for option in arguments[1..].chunks(2) {
        match *option {
            [name, given] if is(name, "match") => pattern = glob::checked(given)?,
            [name, given] if is(name, "count") && integer(given)? > 0 => {
                count = usize::try_from(integer(given)?).ok()
            }
            [name, kind] if is(name, "type") => {
                wanted_type = TYPES.into_iter().find(|known| is(kind, known));
                if wanted_type.is_none() {
                    let kind = quoted(kind);
                    return Err(Reply::failure(format!("unknown type name '{kind}'")));
                }
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
    let _page = reserve_page(survey, count.unwrap_or(0))?;
    let (mut keys, mut next) = (Vec::new(), 0);
    if let Some(prefix) = survey.database.stored(glob::prefix(pattern)) {
        (keys, next) = scan_page(survey, &prefix, cursor, count)?;
    }
    let (mut matcher, changed) = (Matcher::new(pattern), Changed::of(survey));
    keys = select(survey.database, &mut matcher, changed.remove_from(keys))?;
    if let Some(wanted) = wanted_type {
        let memory = reserve_page(survey, usize::MAX)?;
        keys = survey.catalog.of_type(keys, wanted, memory)?;
    }
    if next == 0 {
        keys.extend(select(
            survey.database,
            &mut matcher,
            changed.with_value(wanted_type),
        )?);
    }
    let names = keys.iter().map(|key| name_of(survey, key));
    Ok(Reply::Array(vec![
        Reply::string(&next.to_string()),
        Reply::Array(names.collect()),
    ]))
}

/// Returns the stored keys with a prefix at the position `cursor` of a `SCAN`, and the next cursor.
fn scan_page(
    survey: &Survey<'_>,
    prefix: &[u8],
    cursor: u64,
    count: Option<usize>,
) -> Result<(Vec<Vec<u8>>, u64), Reply> {
    let (service, catalog) = (survey.service, survey.catalog);
    // A walk around the ring visits all keys. If few keys have the prefix, one sorted page replaces the walk.
    let few = count.unwrap_or(SORTED_PAGE).min(SORTED_PAGE);
    if cursor == 0
        && !prefix.is_empty()
        && let Some(keys) = catalog.list_if_few(prefix, few)?
    {
        return Ok((keys, 0));
    }
    let Some(point) = cursors::point_of(cursor) else {
        return Ok((Vec::new(), 0));
    };
    let mut key = service.cursors.key_of(cursor);
    if key.is_none() && cursors::stands_for_key(cursor) {
        key = service.find(BusTopic::FIND_CURSOR, &cursor.to_be_bytes());
    }
    // If no member remembers the key, the scan goes back, and so repeats keys instead of missing some.
    let first = key.as_deref().map_or(Key { point, bytes: b"" }, Key::new);
    let page = catalog.list_from(first, prefix, count.unwrap_or(DEFAULT_COUNT))?;
    let passed = page
        .keys
        .last()
        .map_or(first.point, |last| Key::new(last).point);
    let next = page
        .next
        .map_or(0, |next| service.cursors.before(Key::new(&next), passed));
    Ok((page.keys, next))
}

/// Returns the stored keys that are in the database, and whose names match.
fn select(
    database: Database,
    matcher: &mut Matcher<'_>,
    keys: impl IntoIterator<Item = Vec<u8>>,
) -> Result<Vec<Vec<u8>>, Reply> {
    let mut selected = Vec::new();
    for key in keys {
        if Database::of(&key) == Some(database) && matcher.matches(database.name(&key))? {
            selected.push(key);
        }
    }
    Ok(selected)
}

fn name_of(survey: &Survey<'_>, key: &[u8]) -> Reply {
    Reply::Bytes(survey.database.name(key).into())
}

fn keys(survey: &mut Survey<'_>, arguments: &[&[u8]]) -> Outcome {
    let (pattern, mut names, mut bytes) = (glob::checked(arguments[0])?, Vec::new(), 0);
    let Some(prefix) = survey.database.stored(glob::prefix(pattern)) else {
        return Ok(Reply::Array(names));
    };
    let mut memory = reserve_page(survey, usize::MAX)?;
    let (mut matcher, changed) = (Matcher::new(pattern), Changed::of(survey));
    for key in select(survey.database, &mut matcher, changed.with_value(None))? {
        names.push(name_of(survey, &key));
    }
    survey.catalog.walk(&prefix, Priority::Low, &mut |keys| {
        for key in select(survey.database, &mut matcher, changed.remove_from(keys))? {
            let name = name_of(survey, &key);
            bytes += name.stored_bytes() + size_of::<Reply>();
            names.push(name);
        }
        if bytes > MAX_WORKING_BYTES {
            return Err(TOO_MUCH_DATA);
        }
        // The names are copied once more when the reply is encoded.
        Ok(memory.cover(PAGE_BYTES + 2 * bytes, Use::Buffer)?)
    })?;
    Ok(Reply::Array(names))
}

/// Runs `RANDOMKEY`, which picks among the keys that follow a random point.
fn random_key(survey: &mut Survey<'_>, _: &[&[u8]]) -> Outcome {
    let (prefix, random) = (survey.database.prefix(), random_bits());
    let changed = Changed::of(survey);
    for mut cursor in [cursors::at(random as u32), 0] {
        loop {
            let keys;
            (keys, cursor) = scan_page(survey, &prefix, cursor, None)?;
            let mut keys = select(
                survey.database,
                &mut Matcher::new(b"*"),
                changed.remove_from(keys),
            )?;
            keys.extend(changed.with_value(None));
            if !keys.is_empty() {
                return Ok(name_of(survey, &keys[(random >> 32) as usize % keys.len()]));
            }
            if cursor == 0 {
                break;
            }
        }
    }
    Ok(Reply::Nil)
}

fn size(survey: &mut Survey<'_>, _: &[&[u8]]) -> Outcome {
    let stored = survey.catalog.count(survey.database)?;
    let changes = survey.changes().into_iter();
    let added = changes.map(|it| i64::from(it.type_name.is_some()) - i64::from(it.had_value));
    Ok(Reply::Integer((stored + added.sum::<i64>()).max(0)))
}

/// Returns the names that `SCAN` visits with these options, of which the last `MATCH` counts.
fn scanned<'a>(options: &[&'a [u8]]) -> Names<'a> {
    let last = options
        .as_chunks()
        .0
        .iter()
        .rfind(|[name, _]| is(name, "match"));
    last.map_or(Names::ALL, |[_, pattern]| {
        Names::Prefix(glob::prefix(pattern))
    })
}
