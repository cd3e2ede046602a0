//! `Template`: makes the arguments of a task from the command and the task's name.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use log::warn;

/// Returns a part of a name.
type Part = fn(&[u8]) -> &[u8];

const PLACEHOLDERS: [(&str, Part); 5] = [
    ("{}", |name| name),
    ("{.}", without_extension),
    ("{/}", last_component),
    ("{//}", directory),
    ("{/.}", |name| without_extension(last_component(name))),
];

const OF_GNU_PARALLEL: [&str; 3] = [":::", "{#}", "{%}"];

const WITH_SHELL: &str = "sh -c 'COMMAND \"$1\"' sh {}";

const SHELLS: [&str; 8] = ["sh", "ash", "bash", "dash", "fish", "ksh", "mksh", "zsh"];

pub struct Template {
    words: Vec<OsString>,
    /// True if a name becomes a part of a script, as in `sh -c 'gzip {}'`.
    is_pasted_into_script: bool,
}

impl Template {
    /// Fails if the command would succeed without ever seeing its name.
    pub fn new(command: &[OsString]) -> Result<Template, String> {
        for unknown in OF_GNU_PARALLEL {
            if command
                .iter()
                .any(|word| word.to_string_lossy().contains(unknown))
            {
                warn!(
                    "{unknown} has no meaning for storework, and is passed to the command as it is"
                );
            }
        }
        let mut words = command.to_vec();
        if !words.iter().any(|word| has_placeholder(word)) {
            words.push("{}".into());
        }
        let (mut is_pasted_into_script, mut misses_name) = (false, false);
        if let Some([script, arguments @ ..]) = script_and_arguments(&words) {
            let uses = |variable| {
                script
                    .to_string_lossy()
                    .replace("${", "$")
                    .contains(variable)
            };
            is_pasted_into_script = has_placeholder(script);
            misses_name = arguments == ["{}"] && (uses("$1") || uses("$@")) && !uses("$0");
        }
        if misses_name {
            return Err(format!(
                "a shell takes the first word after its script as $0, so write: {WITH_SHELL}"
            ));
        }
        Ok(Template {
            words,
            is_pasted_into_script,
        })
    }

    /// Returns true if all tasks run the same program.
    pub fn has_fixed_program(&self) -> bool {
        !has_placeholder(&self.words[0])
    }

    /// Returns the program and its arguments. Fails if a shell would take a part of the name for code.
    pub fn expand(&self, name: &[u8]) -> Result<Vec<OsString>, String> {
        let is_plain = |byte: &u8| {
            byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"+,-./:=@_".contains(byte)
        };
        if self.is_pasted_into_script && !name.iter().all(is_plain) {
            return Err(format!(
                "a shell would interpret this name; pass it as an argument: {WITH_SHELL}"
            ));
        }
        Ok(self
            .words
            .iter()
            .map(|word| replace(word.as_bytes(), name))
            .collect())
    }
}

fn has_placeholder(word: &OsStr) -> bool {
    let word = word.to_string_lossy();
    PLACEHOLDERS
        .iter()
        .any(|(placeholder, _)| word.contains(placeholder))
}

/// Replaces the placeholders in one pass, so that braces in a name stay as they are.
fn replace(mut word: &[u8], name: &[u8]) -> OsString {
    let mut replaced = Vec::new();
    while !word.is_empty() {
        let found = PLACEHOLDERS
            .iter()
            .find(|(placeholder, _)| word.starts_with(placeholder.as_bytes()));
        let (length, bytes) = match found {
            Some((placeholder, part)) => (placeholder.len(), part(name)),
            None => (1, &word[..1]),
        };
        replaced.extend(bytes);
        word = &word[length..];
    }
    OsString::from_vec(replaced)
}

/// Returns the script of a command such as `nice bash -ec SCRIPT`, and the words that follow it.
fn script_and_arguments(words: &[OsString]) -> Option<&[OsString]> {
    let mut words = words.iter();
    words.find(|word| SHELLS.iter().any(|shell| Path::new(word).ends_with(shell)))?;
    words.find(|word| matches!(word.as_bytes(), [b'-', flags @ ..] if flags.contains(&b'c') && flags[0] != b'-'))?;
    let rest = words.as_slice();
    Some(&rest[words.position(|word| !word.as_bytes().starts_with(b"-"))?..])
}

fn last_component(name: &[u8]) -> &[u8] {
    name.rsplit(|byte| *byte == b'/').next().unwrap_or(name)
}

fn directory(name: &[u8]) -> &[u8] {
    match name.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => &name[..slash.max(1)],
        None => b".",
    }
}

fn without_extension(name: &[u8]) -> &[u8] {
    match Path::new(OsStr::from_bytes(last_component(name))).extension() {
        Some(extension) => &name[..name.len() - extension.len() - 1],
        None => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expands a command whose words are separated by `|`.
    fn expand(command: &str, name: &str) -> Option<String> {
        let template =
            Template::new(&Vec::from_iter(command.split('|').map(OsString::from))).ok()?;
        let words = template.expand(name.as_bytes()).ok()?;
        words.join(OsStr::new("|")).into_string().ok()
    }

    #[test]
    fn a_name_replaces_the_placeholders_or_else_comes_last() {
        assert_eq!(expand("gzip|-t", "a b").unwrap(), "gzip|-t|a b");
        assert_eq!(expand("cp|{}|{}.{x}", "{.}").unwrap(), "cp|{.}|{.}.{x}");
        for (name, parts) in [
            ("/data/a.tar.gz", "/data/a.tar|a.tar.gz|/data|a.tar"),
            ("a.d/b", "a.d/b|b|a.d|b"),
            (".profile", ".profile|.profile|.|.profile"),
            ("/a.gz", "/a|a.gz|/|a"),
        ] {
            assert_eq!(expand("{.}|{/}|{//}|{/.}", name).unwrap(), parts);
        }
    }

    #[test]
    fn a_script_that_would_not_get_its_name_is_refused() {
        assert_eq!(expand("sh|-c|gzip $1", "a"), None);
        assert_eq!(expand("sh|-c|gzip ${1}|{}", "a"), None);
        assert_eq!(expand("sh|-c|gzip $0", "a").unwrap(), "sh|-c|gzip $0|a");
    }

    #[test]
    fn only_a_plain_name_may_become_a_part_of_a_script() {
        for command in ["sh|-c|gzip {}", "nice|/bin/bash|--norc|-ec|--|gzip '{.}'"] {
            assert!(expand(command, "data/é-1.gz").is_some());
            for name in ["a b", "$(reboot)", "a;b", "*", "a'b"] {
                assert_eq!(expand(command, name), None, "{name}");
            }
        }
        for command in ["sh|-c|gzip \"$1\"|sh|{}", "gzip|-c|{}", "sh|script|{}"] {
            assert!(expand(command, "a;b").is_some(), "{command}");
        }
    }
}
