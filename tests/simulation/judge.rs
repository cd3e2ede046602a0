//! `Judge`: records the calls of all clients, and checks the replies against the store's guarantees. It knows
//! nothing about how the store works.
//!
//! * The calls of each key are linearizable. So nothing acknowledged is lost, and no write runs twice.
//! * A write that was refused without a doubt, or whose condition was not met, is never read.
//! * What a listing or an unmet condition tells of a key was true at some moment of the call.
//! * A value with a time to live goes once, and neither early nor late.
//! * A version names one value.
//! * A watch yields only what a read could have returned since it yielded the previous state of the key.
//!
//! The promises also hold across a network partition in which clients call only one side. Whatever the nodes of
//! the other side do by themselves must therefore leave no trace once the partition has healed.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write};
use std::ops::Range;
use std::time::Duration;

use log::debug;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use thrifty_p2p::client::{Conditional, StoreClient, Versioned};
use thrifty_p2p::error::Error;

use crate::kernel::{self, now};
use crate::linearizable::{Kind, Operation, Verdict, check};

/// The most states that the search for an order visits.
const LIMIT: usize = 1_000_000;

/// Shared by all simulated processes. Never locked while a thread blocks.
#[derive(Default)]
pub struct Judge(Mutex<Records>);

#[derive(Default)]
struct Records {
    keys: BTreeMap<String, KeyRecords>,
    last_value: u64,
}

#[derive(Default)]
struct KeyRecords {
    operations: Vec<Operation>,
    values: BTreeMap<i64, u64>,
    /// When values with a time to live are gone at the latest.
    expiries: BTreeMap<u64, Duration>,
    /// Calls that were told a version without its value, with their starts and ends.
    sightings: Vec<(i64, Duration, Duration)>,
    /// Each call with its answer, for people.
    calls: String,
}

fn operation(start: Duration, end: Option<Duration>, kind: Kind) -> Operation {
    // No virtual time passes between two calls, and times that touch would count as concurrent.
    let start = start.as_nanos() as u64 + 1;
    let end = end.map(|end| end.as_nanos() as u64);
    Operation { start, end, kind }
}

/// The bytes of a value.
pub fn bytes_of(value: u64) -> Vec<u8> {
    value.to_string().into_bytes()
}

pub fn value_of(bytes: &Option<Vec<u8>>) -> Option<u64> {
    Some(
        String::from_utf8_lossy(bytes.as_ref()?)
            .parse()
            .expect("a value that was written"),
    )
}

impl Judge {
    fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock()
    }

    fn of(&self, key: &str) -> MappedMutexGuard<'_, KeyRecords> {
        MutexGuard::map(self.records(), |all| {
            all.keys.entry(key.into()).or_default()
        })
    }

    /// A value that no other write has.
    pub fn new_value(&self) -> u64 {
        let mut records = self.records();
        records.last_value += 1;
        records.last_value
    }

    pub fn keys(&self) -> Vec<String> {
        self.records().keys.keys().cloned().collect()
    }

    /// Records an operation that has ended now, or without `is_certain` one that may take effect at any
    /// time from its start on.
    pub fn record(&self, key: &str, start: Duration, kind: Kind, is_certain: bool) {
        let operation = operation(start, is_certain.then(now), kind);
        self.of(key).operations.push(operation);
    }

    /// Adds a call to the story.
    pub fn tell(
        &self,
        key: &str,
        start: Duration,
        call: impl Debug,
        answer: Result<impl Debug, &Error>,
    ) {
        let (start, end) = (start.as_secs_f64(), now().as_secs_f64());
        let (host, answer) = (kernel::host(), answer.map_err(Error::to_string));
        let line = format!("{start:.6} to {end:.6} .{host} {key}: {call:?} -> {answer:?}");
        debug!("{line}");
        writeln!(self.of(key).calls, "{line}").unwrap();
    }

    /// Records a write by its result: what it has done, if anything.
    pub fn wrote(
        &self,
        key: &str,
        start: Duration,
        wanted: Kind,
        done: Result<Option<Kind>, &Error>,
    ) {
        self.tell(key, start, wanted, done);
        match done {
            Ok(Some(kind)) => self.record(key, start, kind, true),
            Err(e) if e.may_have_taken_effect() => self.record(key, start, wanted, false),
            Ok(None) | Err(_) => (),
        }
    }

    /// Records a read by its result.
    pub fn found(&self, key: &str, start: Duration, found: Result<Option<u64>, &Error>) {
        self.tell(key, start, "read", found);
        if let Ok(value) = found {
            let expiry = value.and_then(|value| self.of(key).expiries.get(&value).copied());
            assert!(
                expiry.is_none_or(|expiry| start < expiry),
                "{key} had {value:?} at {start:?}, which expires at {expiry:?}"
            );
            self.record(key, start, Kind::Read(value), true);
        }
    }

    /// Records a state that a watch has read at some moment of `time`.
    pub fn watched(&self, key: &str, time: Range<Duration>, value: Option<u64>, version: i64) {
        value.inspect(|value| self.name(key, version, *value));
        let mut records = self.of(key);
        writeln!(records.calls, "{time:?} {key}: a watch yields {value:?}").unwrap();
        let read = operation(time.start, Some(time.end), Kind::Read(value));
        records.operations.push(read);
    }

    fn saw(&self, key: &str, start: Duration, version: i64) {
        self.tell(key, start, "version", Ok(version));
        self.of(key).sightings.push((version, start, now()));
    }

    fn name(&self, key: &str, version: i64, value: u64) {
        let known = self.of(key).values.insert(version, value);
        assert!(
            known.is_none_or(|known| known == value),
            "version {version} of {key} had {known:?} and {value}"
        );
    }

    pub fn read(&self, client: &StoreClient, key: &str) -> Result<Versioned, Error> {
        let (start, read) = (now(), client.read(key.as_bytes()));
        self.found(key, start, read.as_ref().map(|read| value_of(&read.value)));
        let read = read?;
        value_of(&read.value).inspect(|value| self.name(key, read.version, *value));
        Ok(read)
    }

    pub fn put(&self, client: &StoreClient, key: &str) -> Result<(), Error> {
        let (start, value) = (now(), self.new_value());
        let result = client.put(key.as_bytes(), &bytes_of(value));
        let kind = Kind::Write(value);
        self.wrote(key, start, kind, result.as_ref().map(|()| Some(kind)));
        result
    }

    /// Writes a value that is gone after `ttl`, give or take what clocks may differ by.
    pub fn put_expiring(
        &self,
        client: &StoreClient,
        key: &str,
        ttl: Duration,
        skew: Duration,
    ) -> Result<(), Error> {
        let (start, value) = (now(), self.new_value());
        let result = client.put_expiring(key.as_bytes(), &bytes_of(value), ttl, None);
        let kind = Kind::Write(value);
        self.wrote(key, start, kind, result.as_ref().map(|_| Some(kind)));
        if result
            .as_ref()
            .err()
            .is_none_or(Error::may_have_taken_effect)
        {
            self.record(key, start + ttl.saturating_sub(skew), Kind::Delete, false);
        }
        if result.is_ok() {
            let expiry = (now() + ttl).saturating_add(skew);
            self.of(key).expiries.insert(value, expiry);
        }
        result.map(drop)
    }

    /// Writes a value that keeps the key's expiry.
    pub fn put_keeping_ttl(&self, client: &StoreClient, key: &str) -> Result<(), Error> {
        let (start, value) = (now(), self.new_value());
        let result = client.put_keeping_ttl(key.as_bytes(), &bytes_of(value));
        let kind = Kind::Write(value);
        self.wrote(key, start, kind, result.as_ref().map(|()| Some(kind)));
        result
    }

    /// Removes the expiry of the value that was read, if the key still has it. To the judge this is a read,
    /// because the value must stay the same.
    pub fn touch(&self, client: &StoreClient, key: &str, read: &Versioned) -> Result<(), Error> {
        let (start, result) = (now(), client.touch_if(key.as_bytes(), None, read.version));
        self.tell(key, start, "touch", result.as_ref());
        match result? {
            Conditional::Written(version) => {
                let value = value_of(&read.value).expect("only a value can be touched");
                self.name(key, version, value);
                self.record(key, start, Kind::Read(Some(value)), true);
            }
            Conditional::Differs(0) => self.record(key, start, Kind::Read(None), true),
            Conditional::Differs(found) => self.saw(key, start, found),
        }
        Ok(())
    }

    /// Writes a value that expires after `ttl` to a new key, and renews it after `pause`. If the renewal
    /// succeeds, the value must stay. Otherwise it must not come back.
    pub fn put_and_renew(
        &self,
        client: &StoreClient,
        ttl: Duration,
        pause: Duration,
    ) -> Result<(), Error> {
        let (start, value) = (now(), self.new_value());
        let (key, kind) = (format!("renewed{value}"), Kind::Write(value));
        let put = client.put_expiring(key.as_bytes(), &bytes_of(value), ttl, None);
        self.wrote(&key, start, kind, put.as_ref().map(|_| Some(kind)));
        kernel::sleep(pause);
        let (touched_at, hour) = (now(), Duration::from_hours(1));
        let touched = client.touch(key.as_bytes(), Some(hour));
        self.tell(&key, touched_at, "touch", touched.as_ref());
        if !matches!(touched, Ok(true)) {
            self.record(&key, start, Kind::Delete, false);
        }
        self.record(
            &key,
            touched_at,
            Kind::Read(touched?.then_some(value)),
            true,
        );
        Ok(())
    }

    pub fn delete(&self, client: &StoreClient, key: &str) -> Result<bool, Error> {
        let (start, result) = (now(), client.delete(key.as_bytes()));
        let done = |existed: &bool| {
            Some(if *existed {
                Kind::Delete
            } else {
                Kind::Read(None)
            })
        };
        self.wrote(key, start, Kind::Delete, result.as_ref().map(done));
        result
    }

    /// Writes if the key still has what was read, or without that if it has no value.
    pub fn swap(
        &self,
        client: &StoreClient,
        key: &str,
        read: Option<&Versioned>,
    ) -> Result<Conditional, Error> {
        let (from, version) = read.map_or((None, 0), |read| (value_of(&read.value), read.version));
        let (start, value) = (now(), self.new_value());
        let (result, kind) = (
            client.put_if(key.as_bytes(), &bytes_of(value), version),
            Kind::Swap {
                from,
                to: Some(value),
            },
        );
        let done = |result: &Conditional| match result {
            Conditional::Written(version) => {
                self.name(key, *version, value);
                Some(kind)
            }
            Conditional::Differs(0) => Some(Kind::Read(None)),
            Conditional::Differs(found) => {
                assert_ne!(*found, version, "the condition on {key} was met");
                self.saw(key, start, *found);
                None
            }
        };
        self.wrote(key, start, kind, result.as_ref().map(done));
        result
    }

    pub fn list(&self, client: &StoreClient) -> Result<(), Error> {
        let (start, keys) = (now(), self.keys());
        let limit = kernel::any(&[usize::MAX, usize::MAX, keys.len() / 3 + 1]);
        let (mut listed, mut next) = (Vec::new(), Some(Vec::new()));
        while let Some(cursor) = next {
            let page = client.list(b"", &cursor, limit)?;
            listed.extend(page.keys);
            next = page.cursor;
            assert!(
                next.as_ref().is_none_or(|next| *next > cursor),
                "a listing goes on"
            );
        }
        assert!(
            listed.is_sorted_by(|one, next| one.key < next.key),
            "a listing has each key once, in order"
        );
        for key in keys {
            if let Some(listed) = listed.iter().find(|listed| listed.key == key.as_bytes()) {
                self.saw(&key, start, listed.version);
            } else {
                self.tell(&key, start, "list", Ok("missing"));
                self.record(&key, start, Kind::Read(None), true);
            }
        }
        Ok(())
    }

    /// Panics if a promise was broken. No call is in progress.
    pub fn check(&self) {
        for (key, records) in &self.records().keys {
            let mut operations = records.operations.clone();
            for (version, start, end) in &records.sightings {
                let read = |value: &u64| operation(*start, Some(*end), Kind::Read(Some(*value)));
                operations.extend(records.values.get(version).map(read));
            }
            match check(&operations, LIMIT) {
                Verdict::Linearizable => (),
                Verdict::Undecided => panic!("the calls of {key} are too many to be checked"),
                Verdict::Violation(found) => {
                    eprintln!("\nAll calls of {key}:\n{}", records.calls);
                    panic!("the calls of {key} are not linearizable\n{found}");
                }
            }
        }
    }
}
