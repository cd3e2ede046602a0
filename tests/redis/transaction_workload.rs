//! `Ledger`: transactions of every form on a few keys, and the checks that they are strictly serializable.
//!
//! | keys | transactions | what must hold |
//! |---|---|---|
//! | lists | read some and append to some | [`serializable`] finds no fault in the history. |
//! | accounts | transfer between two | An audit finds the same total. |
//! | names | rename a token | Exactly one name exists. |
//! | twins | set or delete both | They are equal. |

#[path = "../common/serializable.rs"]
mod serializable;

use std::io::{self, Read, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use thrifty_p2p::client::{Commit, StoreClient, Transaction};
use thrifty_p2p::membership::Rng;
use thrifty_p2p::testing::sys::Instant;

use self::serializable::Outcome;
use super::resp::{Resp, encode, eval};

const LISTS: [&str; 6] = ["l0", "l1", "l2", "l3", "l4", "l5"];
const ACCOUNTS: [&str; 4] = ["account0", "account1", "account2", "account3"];
const NAMES: [&str; 3] = ["name0", "name1", "name2"];
const TWINS: [&str; 2] = ["twin0", "twin1"];

pub struct Ledger {
    opened: Instant,
    history: Mutex<Vec<serializable::Transaction>>,
    last_number: AtomicU64,
}

/// The lists that a transaction reads, and those to which it appends.
struct Plan {
    number: u64,
    start: Duration,
    reads: Vec<&'static str>,
    appends: Vec<&'static str>,
}

fn audited_keys() -> Vec<&'static str> {
    [&ACCOUNTS[..], &NAMES, &TWINS].concat()
}

/// Checks the values of the [`audited_keys`].
fn audit(values: &[Option<&str>]) {
    let (accounts, rest) = values.split_at(ACCOUNTS.len());
    let (names, twins) = rest.split_at(NAMES.len());
    let total: i64 = accounts
        .iter()
        .map(|it| it.unwrap_or("0").parse::<i64>().unwrap())
        .sum();
    let is_whole = total == 0 && names.iter().flatten().count() == 1 && twins[0] == twins[1];
    assert!(
        is_whole,
        "an audit has found half a transaction: {values:?}"
    );
}

/// Returns the strings of a reply that is an array, a string or nil.
fn strings(reply: &str) -> Vec<Option<&str>> {
    let items = reply
        .trim_start_matches('[')
        .trim_end_matches(']')
        .split(", ");
    items.map(|item| item.strip_prefix('"')).collect()
}

/// Sends commands together, and returns the last reply.
fn send<S: Read + Write>(redis: &mut Resp<S>, commands: &[String]) -> io::Result<String> {
    let request = Vec::from_iter(commands.iter().flat_map(|command| encode(command)));
    redis.0.get_mut().write_all(&request)?;
    commands
        .iter()
        .try_fold(String::new(), |_, _| redis.receive())
}

fn in_multi(commands: Vec<String>) -> Vec<String> {
    [vec!["MULTI".into()], commands, vec!["EXEC".into()]].concat()
}

/// Returns a script that runs these commands, and declares the keys of the first `declared` of them.
fn in_script(commands: &[String], declared: usize) -> Vec<String> {
    let calls = commands
        .iter()
        .map(|it| format!("redis.call('{}')", it.replace(' ', "','")));
    let keys = commands[..declared]
        .iter()
        .map(|it| format!(" {}", it.split(' ').nth(1).unwrap()));
    let script = format!("return {{{}}}", Vec::from_iter(calls).join(","));
    vec![eval(
        &script,
        &format!("{declared}{}", String::from_iter(keys)),
    )]
}

fn some(random: &mut Rng, keys: &[&'static str], count: usize) -> Vec<&'static str> {
    let mut keys = keys.to_vec();
    random.shuffle(&mut keys);
    keys.truncate(count);
    keys
}

impl Ledger {
    pub fn open(client: &StoreClient) -> Ledger {
        client.put(NAMES[0].as_bytes(), b"token").unwrap();
        Ledger {
            opened: Instant::now(),
            history: Mutex::default(),
            last_number: AtomicU64::default(),
        }
    }

    /// Returns the number of transactions on lists that have succeeded.
    pub fn done(&self) -> usize {
        self.history
            .lock()
            .unwrap()
            .iter()
            .filter(|it| it.outcome == Outcome::Done)
            .count()
    }

    /// Makes one random transaction. After an error, the connection is of no more use.
    pub fn step<S: Read + Write>(&self, redis: &mut Resp<S>, random: &mut Rng) -> io::Result<()> {
        let ([from, to], amount) = (
            <[_; 2]>::try_from(some(random, &ACCOUNTS, 2)).unwrap(),
            random.below(100),
        );
        let transfer = vec![
            format!("DECRBY {from} {amount}"),
            format!("INCRBY {to} {amount}"),
        ];
        let commands = match random.below(16) {
            0 => in_multi(transfer),
            1 => in_script(&transfer, random.below(3)),
            2 => return self.transfer_watching(redis, [from, to]),
            3 => vec![format!("RENAME {}", some(random, &NAMES, 2).join(" "))],
            4 => vec![format!("MSET {} {amount} {} {amount}", TWINS[0], TWINS[1])],
            5 => vec![format!("DEL {}", TWINS.join(" "))],
            6 | 7 => {
                let reply = send(redis, &[format!("MGET {}", audited_keys().join(" "))])?;
                if !reply.starts_with('-') {
                    audit(&strings(&reply));
                }
                return Ok(());
            }
            _ => return self.use_lists(redis, random),
        };
        send(redis, &commands).map(drop)
    }

    fn transfer_watching<S: Read + Write>(
        &self,
        redis: &mut Resp<S>,
        pair: [&str; 2],
    ) -> io::Result<()> {
        let is_watched = redis.try_call(&format!("WATCH {}", pair.join(" ")))? == "+OK";
        let mut commands = Vec::new();
        for (account, change) in pair.into_iter().zip([-1, 1]) {
            let reply = redis.try_call(&format!("GET {account}"))?;
            if !is_watched || reply.starts_with('-') {
                return redis.try_call("UNWATCH").map(drop);
            }
            let balance: i64 = strings(&reply)[0].unwrap_or("0").parse().unwrap();
            commands.push(format!("SET {account} {}", balance + change));
        }
        send(redis, &in_multi(commands)).map(drop)
    }

    fn plan(&self, random: &mut Rng) -> Plan {
        let (reads, appends) = [
            (1, 0),
            (0, 1),
            (3, 0),
            (0, 2),
            (1, 1),
            (1, 1),
            (2, 1),
            (2, 3),
        ][random.below(8)];
        Plan {
            number: self.last_number.fetch_add(1, Relaxed) + 1,
            start: self.opened.elapsed(),
            reads: some(random, &LISTS, reads),
            appends: some(random, &LISTS, appends),
        }
    }

    fn use_lists<S: Read + Write>(&self, redis: &mut Resp<S>, random: &mut Rng) -> io::Result<()> {
        let plan = self.plan(random);
        let reads = plan.reads.iter().map(|list| format!("GET {list}"));
        let appends = plan
            .appends
            .iter()
            .map(|list| format!("APPEND {list} {};", plan.number));
        let mut commands = Vec::from_iter(reads.chain(appends));
        // A key that expires, or that a full node may evict, takes part in some transactions.
        match random.below(6) {
            0 => commands.push(format!("SET brief v NX PX {}", 1 + random.below(40))),
            1 => commands.push(format!("SETRANGE cache:{} 20000 v", random.below(200))),
            _ => (),
        }
        let commands = match random.below(2) {
            _ if commands.len() == 1 => commands,
            0 => in_multi(commands),
            _ => in_script(&commands, random.below(commands.len() + 1)),
        };
        let result = send(redis, &commands);
        match result.as_deref() {
            Ok(reply) if !reply.starts_with('-') => {
                self.record(plan, Outcome::Done, &strings(reply))
            }
            Ok(reply) if !reply.starts_with("-OUTCOMEUNKNOWN") => {
                self.record(plan, Outcome::Failed, &[])
            }
            _ => self.record(plan, Outcome::Unknown, &[]),
        }
        result.map(drop)
    }

    /// Makes one random transaction through Thrift.
    pub fn step_natively(&self, client: &StoreClient, random: &mut Rng) {
        if random.below(4) == 0 {
            if let Ok(found) = client.read_atomically(&audited_keys()) {
                audit(&Vec::from_iter(
                    found.iter().map(|it| it.value.as_deref().map(text)),
                ));
            }
            return;
        }
        self.run_natively(client, self.plan(random));
    }

    fn run_natively(&self, client: &StoreClient, plan: Plan) {
        let lists = [&plan.reads[..], &plan.appends].concat();
        let Ok(found) = client.read_atomically(&lists) else {
            return self.record(plan, Outcome::Failed, &[]);
        };
        let values = Vec::from_iter(found.iter().map(|it| it.value.as_deref().map(text)));
        if plan.appends.is_empty() {
            return self.record(plan, Outcome::Done, &values);
        }
        let mut transaction = Transaction::new();
        for (nth, (list, read)) in lists.iter().zip(&found).enumerate() {
            transaction.if_version(list.as_bytes(), read.version);
            if nth >= plan.reads.len() {
                let longer = format!("{}{};", values[nth].unwrap_or_default(), plan.number);
                transaction.put(list.as_bytes(), longer.as_bytes());
            }
        }
        match client.write_atomically(&transaction) {
            Ok(Commit::Written) => self.record(plan, Outcome::Done, &values),
            Err(e) if e.may_have_taken_effect() => self.record(plan, Outcome::Unknown, &[]),
            Ok(Commit::Differs(_)) | Err(_) => self.record(plan, Outcome::Failed, &[]),
        }
    }

    /// `values` begins with the values that the plan has read, if it is done.
    fn record(&self, plan: Plan, outcome: Outcome, values: &[Option<&str>]) {
        let numbers = |value: Option<&str>| {
            let numbers = value.unwrap_or_default().split_terminator(';');
            numbers.map(|number| number.parse().unwrap()).collect()
        };
        let reads = plan.reads.iter().zip(values);
        self.history
            .lock()
            .unwrap()
            .push(serializable::Transaction {
                number: plan.number,
                start: plan.start,
                end: self.opened.elapsed(),
                outcome,
                reads: reads
                    .map(|(list, value)| (list.to_string(), numbers(*value)))
                    .collect(),
                appends: plan.appends.iter().map(|list| list.to_string()).collect(),
            });
    }

    /// Checks the accounts, the token and the twins in a dump.
    pub fn audit_dump(dump: &str) {
        let value = |key: &&str| {
            dump.lines()
                .find_map(|line| line.strip_prefix(key)?.strip_prefix('\t'))
        };
        audit(&Vec::from_iter(audited_keys().iter().map(value)));
    }

    /// Reads all keys in a settled cluster, and checks the whole history.
    pub fn finish(&self, client: &StoreClient) {
        let found = client
            .read_atomically(&audited_keys())
            .expect("a settled cluster serves transactions");
        audit(&Vec::from_iter(
            found.iter().map(|it| it.value.as_deref().map(text)),
        ));
        let (done, number) = (self.done(), self.last_number.fetch_add(1, Relaxed) + 1);
        let plan = Plan {
            number,
            start: self.opened.elapsed(),
            reads: LISTS.into(),
            appends: Vec::new(),
        };
        self.run_natively(client, plan);
        assert_eq!(self.done(), done + 1, "the last read has failed");
        if let Err(fault) = serializable::check(&self.history.lock().unwrap()) {
            panic!("the history is not strictly serializable: {fault}");
        }
    }
}

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap()
}
