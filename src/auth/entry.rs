//! `Entry`: one line of the file of users.

use std::collections::BTreeMap;
use std::sync::Arc;

use percent_encoding::percent_decode_str;

use super::password::{PasswordHash, Verdict};
use super::right::{Action, DATABASES, Databases, Names, Right, shown};

/// The most rights of one user. A request is compared with each of them.
const MAX_GRANTS: usize = 1_000;

/// Two passwords are enough to replace one without an outage.
const MAX_PASSWORDS: usize = 2;

const EXPECTED: &str =
    "expected password=, read=, write=, subscribe=, publish=, monitor, admin or node";

/// The passwords and rights of one user or node.
#[derive(Default)]
pub(super) struct Entry {
    pub name: Vec<u8>,
    pub passwords: Vec<Arc<PasswordHash>>,
    grants: Vec<Grant>,
}

/// A [`Right`] that owns its name.
enum Grant {
    General(Right<'static>),
    Exactly(Action, Vec<u8>),
    Prefix(Action, Vec<u8>),
}

impl Grant {
    fn of(right: Right<'_>) -> Grant {
        match right {
            Right::To(action, Names::Exactly(name)) => Grant::Exactly(action, name.to_vec()),
            Right::To(action, Names::Prefix(start)) => Grant::Prefix(action, start.to_vec()),
            Right::Anyone => Grant::General(Right::Anyone),
            Right::User => Grant::General(Right::User),
            Right::Monitor => Grant::General(Right::Monitor),
            Right::Admin => Grant::General(Right::Admin),
            Right::Node => Grant::General(Right::Node),
        }
    }

    fn right(&self) -> Right<'_> {
        match self {
            Grant::General(right) => *right,
            Grant::Exactly(action, name) => Right::To(*action, Names::Exactly(name)),
            Grant::Prefix(action, start) => Right::To(*action, Names::Prefix(start)),
        }
    }
}

impl Entry {
    /// Returns an entry that has no line in the file.
    pub fn with(rights: &[Right<'_>], name: &[u8]) -> Arc<Entry> {
        Arc::new(Entry {
            name: name.to_vec(),
            passwords: Vec::new(),
            grants: rights.iter().copied().map(Grant::of).collect(),
        })
    }

    pub fn rights(&self) -> Vec<Right<'_>> {
        self.grants.iter().map(Grant::right).collect()
    }

    pub fn is_node(&self) -> bool {
        self.allows(Right::Node)
    }

    pub fn allows(&self, right: Right<'_>) -> bool {
        self.grants
            .iter()
            .any(|grant| grant.right().includes(right))
    }

    /// Returns true if this entry has all rights of `other`.
    pub fn includes(&self, other: &Entry) -> bool {
        other.grants.iter().all(|grant| self.allows(grant.right()))
    }

    pub fn judge(&self, password: &[u8]) -> Verdict {
        let verdicts = self.passwords.iter().map(|hash| hash.judge(password));
        verdicts.max().unwrap_or(Verdict::Wrong)
    }

    fn add(&mut self, word: &str) -> Result<(), String> {
        match word.split_once('=') {
            None if word == "monitor" => self.grants.push(Grant::General(Right::Monitor)),
            None if word == "admin" => self.grants.push(Grant::General(Right::Admin)),
            None if word == "node" => self.grants.push(Grant::General(Right::Node)),
            None => return Err(EXPECTED.into()),
            Some(("password", hash)) => self.passwords.push(PasswordHash::parse(hash)?.into()),
            Some((action, names)) => self.grants.push(parse_grant(parse_action(action)?, names)?),
        }
        if self.grants.len() > MAX_GRANTS || self.passwords.len() > MAX_PASSWORDS {
            return Err(format!(
                "a user may have at most {MAX_GRANTS} rights and {MAX_PASSWORDS} passwords"
            ));
        }
        Ok(())
    }
}

/// Returns the entries of a file by their names. An error gives the position of a word, because the word itself may be
/// a password.
pub(super) fn parse(contents: &[u8]) -> Result<BTreeMap<Vec<u8>, Entry>, String> {
    let text = match str::from_utf8(contents) {
        Ok(text) if !text.contains('\0') => text.trim_start_matches('\u{feff}'),
        _ => return Err("it is not text in UTF-8".into()),
    };
    // This is what a failed command or a full disk leaves behind.
    if text.trim().is_empty() {
        return Err("it is empty; if you want no users at all, write a comment into it".into());
    }
    let mut entries = BTreeMap::new();
    for (line, number) in text.replace("\r\n", "\n").split(['\n', '\r']).zip(1..) {
        let failed =
            |position: usize, why: String| format!("line {number}, word {position}: {why}");
        let mut words = line
            .split_whitespace()
            .take_while(|word| !word.starts_with('#'));
        let Some(name) = words.next() else {
            continue;
        };
        // Otherwise a line that is meant to continue the previous one could create a user named admin.
        if !line.starts_with(name) {
            return Err(failed(
                1,
                "the line is indented, but each user must be on one line".into(),
            ));
        }
        let name = parse_user(name).map_err(|why| failed(1, why))?;
        if entries.contains_key(&name) {
            return Err(failed(
                1,
                format!("the user {} already has a line", shown(&name)),
            ));
        }
        let mut entry = Entry {
            name: name.clone(),
            ..Entry::default()
        };
        for (word, position) in words.zip(2..) {
            entry.add(word).map_err(|why| failed(position, why))?;
        }
        if entry.is_node() && entry.grants.len() + entry.passwords.len() > 1 {
            return Err(failed(
                3,
                "a node has all rights and no password, so its line is just NAME node".into(),
            ));
        }
        entry.grants.push(Grant::General(Right::User));
        entries.insert(name, entry);
    }
    Ok(entries)
}

fn parse_user(word: &str) -> Result<Vec<u8>, String> {
    if word.contains(['=', '*', '"']) || word.ends_with(':') {
        return Err("a line must start with just the name of a user".into());
    }
    decode(word)
}

fn parse_action(text: &str) -> Result<Action, String> {
    let (verb, databases) = text.split_once('@').unwrap_or((text, "0"));
    let databases = match databases.parse::<u8>() {
        Ok(number) if usize::from(number) < DATABASES => Databases::One(number),
        _ if databases == "*" => Databases::All,
        _ => {
            return Err(format!(
                "a database is a number from 0 to {}, or * for all",
                DATABASES - 1
            ));
        }
    };
    match verb {
        "read" => Ok(Action::Read(databases)),
        "write" => Ok(Action::Write(databases)),
        "subscribe" | "publish" if verb != text => Err("channels belong to no database".into()),
        "subscribe" => Ok(Action::Subscribe),
        "publish" => Ok(Action::Publish),
        _ => Err(EXPECTED.into()),
    }
}

fn parse_grant(action: Action, names: &str) -> Result<Grant, String> {
    if names.contains([',', '"', '\'']) {
        return Err(
            "there are no lists or quotes; repeat the right, or write , \" ' as %2C %22 %27".into(),
        );
    }
    match names.split_once('*') {
        None if names.is_empty() => {
            Err("expected a name, a prefix followed by *, or just * for all".into())
        }
        None => Ok(Grant::Exactly(action, decode(names)?)),
        Some((prefix, "")) => Ok(Grant::Prefix(action, decode(prefix)?)),
        Some(_) => Err("* can only end a prefix; write %2A for a star".into()),
    }
}

fn decode(text: &str) -> Result<Vec<u8>, String> {
    let has_digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(has_digits) {
        return Err(
            "% must be followed by two hexadecimal digits; write %25 for a percent sign".into(),
        );
    }
    Ok(percent_decode_str(text).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(words: &str) -> Entry {
        parse(format!("user {words}").as_bytes())
            .unwrap()
            .pop_first()
            .unwrap()
            .1
    }

    #[test]
    fn a_right_includes_only_narrower_rights() {
        for (wide, narrow) in [
            ("write=a*", "read=a*"),
            ("read=a*", "read=a"),
            ("read=a*", "read@0=ab*"),
            ("read=a*", "read=a%2A"),
            ("write@*=a", "write@15=a"),
            ("admin", "monitor"),
            ("subscribe=*", "subscribe=a"),
        ] {
            assert!(entry(wide).includes(&entry(narrow)), "{wide}");
            assert!(!entry(narrow).includes(&entry(wide)), "{narrow}");
        }
        let unrelated = [
            "admin",
            "write=*",
            "read@1=a",
            "read@1=ab",
            "read@11=*",
            "publish=*",
            "subscribe=*",
        ];
        for one in unrelated {
            for other in unrelated {
                assert_eq!(
                    entry(one).includes(&entry(other)),
                    one == other,
                    "{one} {other}"
                );
            }
        }
    }

    #[test]
    fn a_missing_right_is_shown_as_the_word_that_grants_it() {
        for word in [
            "read=a",
            "write@3=a%20%25%2A%0A%FF*",
            "read@*=*",
            "publish=a=#b",
            "monitor",
        ] {
            assert_eq!(
                entry(word).grants[0].right().to_string(),
                format!("the right {word}")
            );
        }
    }

    #[test]
    fn a_file_may_come_from_any_editor() {
        for end in ["\n", "\r\n", "\r"] {
            let text = ["\u{feff}a\tmonitor # admin", "", "# b", "c%20d admin "].join(end);
            let entries = parse(text.as_bytes()).unwrap();
            assert_eq!(Vec::from_iter(entries.keys()), [&b"a"[..], b"c d"]);
            assert!(!entries[&b"a"[..]].allows(Right::Admin));
        }
    }

    #[test]
    fn a_mistake_is_located_without_repeating_a_password() {
        let costly =
            "a password=$argon2id$v=19$m=4000000,t=2,p=1$c2FsdHNhbHQ$c2FsdHNhbHRzYWx0c2FsdA";
        for (text, start) in [
            (" \n", "it is empty"),
            ("a\0", "it is not text"),
            ("a\r\na", "line 2, word 1: the user a already"),
            ("password=secret", "line 1, word 1: a line must start"),
            ("a password=secret", "line 1, word 2: password= needs"),
            (
                "a password=$argon2id$v=19$m=19456,t=2,p=1",
                "line 1, word 2: password= needs",
            ),
            (costly, "line 1, word 2: a hash may have"),
            ("a admin secret", "line 1, word 3: expected password="),
            ("a read=b node", "line 1, word 3: a node has all"),
            ("a read=", "line 1, word 2: expected a name"),
            ("a read=a*b", "line 1, word 2: * can only"),
            ("a read=a,b*", "line 1, word 2: there are no lists"),
            ("a\n admin", "line 2, word 1: the line is indented"),
            ("a read@16=*", "line 1, word 2: a database"),
            ("a publish@1=*", "line 1, word 2: channels"),
            ("a read=5%", "line 1, word 2: % must"),
        ] {
            let error = parse(text.as_bytes()).err().unwrap();
            assert!(
                error.starts_with(start) && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
