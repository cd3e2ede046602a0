//! `Template`: makes the command line of a task from the command and the task's values.
//!
//! Any program may interpret an argument, so no list of shells could keep a name from running as code. Instead, a name
//! with anything but plain characters is never pasted into a longer argument. A script gets its names in variables.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use log::warn;

use super::placeholder::Placeholder;
use super::script::{Context, Script, starts_word};
use crate::client::work::Command;

const OF_GNU_PARALLEL: [&str; 5] = ["{#}", "{%}", "{..}", "{+/}", "{= "];

/// These only serve to catch mistakes.
const SHELLS: [&str; 8] = ["sh", "ash", "bash", "dash", "fish", "ksh", "mksh", "zsh"];

const USE_SHELL: &str = "--shell 'COMMAND {}' takes any name";

/// A word of the command, with its placeholders.
struct Word {
    bytes: Vec<u8>,
    placeholders: Vec<Placeholder>,
}

pub struct Template {
    words: Vec<Word>,
    /// With `--shell`, the context of each byte of the only word.
    contexts: Option<Vec<Context>>,
}

impl Template {
    pub fn new(command: &Command) -> Template {
        let parse = |bytes: Vec<u8>| Word {
            placeholders: Placeholder::all_in(&bytes, command.has_columns),
            bytes,
        };
        let mut words = Vec::from_iter(
            command
                .words
                .iter()
                .map(|word| parse(word.as_bytes().into())),
        );
        let mut lacks_name = words.iter().all(|word| word.placeholders.is_empty());
        if !command.is_script {
            if lacks_name {
                words.push(parse(b"{}".into()));
            }
            return Template {
                words,
                contexts: None,
            };
        }
        let mut script = words.pop().map(|word| word.bytes).unwrap_or_default();
        lacks_name &= !Script::scan(&script).uses_parameters;
        // After `;` the name would be a command, and after `#` it would be lost. `check` refuses such a script.
        let longer = [script.trim_ascii_end(), b" {}"].concat();
        if lacks_name && Script::scan(&longer).is_argument(&longer, longer.len() - "{}".len()) {
            script = longer;
        }
        Template {
            contexts: Some(Script::scan(&script).contexts),
            words: vec![parse(script)],
        }
    }

    /// Fails if the command would succeed without ever seeing its name.
    pub fn check(&self) -> Result<(), String> {
        if let (Some(_), [script]) = (&self.contexts, &self.words[..])
            && script.placeholders.is_empty()
            && !Script::scan(&script.bytes).uses_parameters
        {
            return Err(
                "the name cannot go at the end of this script; put {} where it belongs".into(),
            );
        }
        let has = |word: &Word, text: &str| {
            String::from_utf8_lossy(&word.bytes)
                .replace("${", "$")
                .contains(text)
        };
        for unknown in OF_GNU_PARALLEL {
            if self.words.iter().any(|word| has(word, unknown)) {
                warn!(
                    "{unknown} has no meaning for storework, and is passed to the command as it is"
                );
            }
        }
        if self
            .words
            .iter()
            .any(|word| word.bytes == b"{1}" && word.placeholders.is_empty())
        {
            warn!("{{1}} needs --colsep or :::, and is passed to the command as it is");
        }
        if let Some([script, name]) = self.script_position().map(|at| &self.words[at..])
            && name.bytes == b"{}"
            && (has(script, "$1") || has(script, "$@"))
            && !has(script, "$0")
        {
            return Err(
                "a shell takes the first word after its script as $0, so use --shell 'COMMAND {}'"
                    .into(),
            );
        }
        Ok(())
    }

    /// Returns true if a placeholder such as `{1}` is in use.
    pub fn has_columns(&self) -> bool {
        self.words
            .iter()
            .flat_map(|word| &word.placeholders)
            .any(|found| found.column.is_some())
    }

    /// Returns true if all tasks run the same program.
    pub fn has_fixed_program(&self) -> bool {
        self.contexts.is_some() || self.words[0].placeholders.is_empty()
    }

    /// Returns the program and its arguments. Fails if the program could take a part of a name for code.
    pub fn expand(&self, values: &[&[u8]]) -> Result<Vec<OsString>, String> {
        let words = match &self.contexts {
            None => self.arguments(values)?,
            Some(contexts) => {
                let mut texts = Vec::new();
                let script = self.script(contexts, values, |text| {
                    texts.push(text);
                    format!("\"${{_name{}}}\"", texts.len()).into()
                })?;
                // Variables also work in functions. After `shift`, the parameters are the task's values.
                let variables =
                    (1..=texts.len()).map(|number| format!("_name{number}=${{{number}}};"));
                let start = String::from_iter(variables) + &format!("shift {}; ", texts.len());
                let script = [start.into(), script].concat();
                let shell = [b"sh".into(), b"-c".into(), script, b"sh".into()];
                shell
                    .into_iter()
                    .chain(texts)
                    .chain(values.iter().map(|value| value.to_vec()))
                    .collect()
            }
        };
        Ok(words.into_iter().map(OsString::from_vec).collect())
    }

    /// Returns the command line as one would type it. Fails as [`expand`](Template::expand) does.
    pub fn describe(&self, values: &[&[u8]]) -> Result<String, String> {
        let Some(contexts) = &self.contexts else {
            return Ok(
                Vec::from_iter(self.arguments(values)?.iter().map(|word| quoted(word))).join(" "),
            );
        };
        let script = self.script(contexts, values, |text| quoted(&text).into())?;
        Ok(String::from_utf8_lossy(&script).into())
    }

    fn arguments(&self, values: &[&[u8]]) -> Result<Vec<Vec<u8>>, String> {
        let script = self.script_position();
        let mut arguments = Vec::new();
        for (at, word) in self.words.iter().enumerate() {
            // An earlier `--` may belong to a wrapper such as `nice`.
            let takes_options = at == 0 || self.words[at - 1].bytes != b"--";
            match &word.placeholders[..] {
                [only] if only.place.len() == word.bytes.len() && script != Some(at) => {
                    arguments.extend(texts(only, values, takes_options)?);
                }
                _ => arguments.push(word.replace(|placeholder| {
                    let texts = texts(
                        placeholder,
                        values,
                        takes_options && placeholder.place.start == 0,
                    )?;
                    match &texts[..] {
                        [text] if is_plain(text) => Ok(text.clone()),
                        [_] => Err(format!(
                            "this name is not safe within a longer argument; {USE_SHELL}"
                        )),
                        _ => Err(
                            "several values cannot be a part of one argument; use --shell, or select a column with {1}"
                                .into(),
                        ),
                    }
                })?),
            }
        }
        Ok(arguments)
    }

    /// Fills in the script. `word_for` returns shell code that makes one word of a text.
    fn script(
        &self,
        contexts: &[Context],
        values: &[&[u8]],
        mut word_for: impl FnMut(Vec<u8>) -> Vec<u8>,
    ) -> Result<Vec<u8>, String> {
        let script = &self.words[0];
        script.replace(|placeholder| {
            let (before, context) = (
                &script.bytes[..placeholder.place.start],
                contexts[placeholder.place.start],
            );
            let before = match context {
                Context::Quoted(quote) => before.strip_suffix(&[quote]).unwrap_or(before),
                _ => before,
            };
            let texts = texts(
                placeholder,
                values,
                starts_word(before) && !before.ends_with(b" -- "),
            )?;
            match context {
                Context::Bare => {
                    Ok(Vec::from_iter(texts.into_iter().map(&mut word_for)).join(&b' '))
                }
                Context::Quoted(quote) => {
                    Ok([vec![quote], word_for(texts.join(&b' ')), vec![quote]].concat())
                }
                Context::Text if texts.iter().all(|text| is_plain(text)) => Ok(texts.join(&b' ')),
                Context::Text => Err(
                    "this name is not safe within a longer string; make {} a word of its own"
                        .into(),
                ),
            }
        })
    }

    /// Returns the position of the script in a command such as `nice bash -ec SCRIPT`.
    fn script_position(&self) -> Option<usize> {
        let mut words = self.words.iter().map(|word| &word.bytes[..]).enumerate();
        words.find(|(_, word)| {
            SHELLS
                .iter()
                .any(|shell| Path::new(OsStr::from_bytes(word)).ends_with(shell))
        })?;
        words.find(|(_, word)| matches!(word, [b'-', flags @ ..] if flags.contains(&b'c') && flags[0] != b'-'))?;
        words
            .find(|(_, word)| !word.starts_with(b"-"))
            .map(|(at, _)| at)
    }
}

impl Word {
    /// Replaces the placeholders in one pass, so that braces in a name stay as they are.
    fn replace(
        &self,
        mut text_for: impl FnMut(&Placeholder) -> Result<Vec<u8>, String>,
    ) -> Result<Vec<u8>, String> {
        let (mut replaced, mut end) = (Vec::new(), 0);
        for placeholder in &self.placeholders {
            replaced.extend(&self.bytes[end..placeholder.place.start]);
            replaced.extend(text_for(placeholder)?);
            end = placeholder.place.end;
        }
        replaced.extend(&self.bytes[end..]);
        Ok(replaced)
    }
}

/// Returns the texts that replace a placeholder. Where a program expects options, the file `-rf` becomes `./-rf`.
fn texts(
    placeholder: &Placeholder,
    values: &[&[u8]],
    expects_options: bool,
) -> Result<Vec<Vec<u8>>, String> {
    let text = |value: &[u8]| {
        let part = (placeholder.part)(value);
        if expects_options
            && part.starts_with(b"-")
            && Path::new(OsStr::from_bytes(value))
                .symlink_metadata()
                .is_ok()
        {
            return [b"./", part].concat();
        }
        part.to_vec()
    };
    let selected = placeholder
        .select(values)
        .ok_or("the name has too few columns for the command")?;
    Ok(selected.into_iter().map(text).collect())
}

/// Returns true if a text is neither syntax nor an option, in shells and similar languages.
fn is_plain(text: &[u8]) -> bool {
    let is_option = matches!(text, [b'-', next, ..] if !next.is_ascii_digit());
    needs_no_quotes(text) && !is_option
}

fn needs_no_quotes(text: &[u8]) -> bool {
    let is_harmless = |letter: char| match letter {
        '\0'..='\x7f' => letter.is_ascii_alphanumeric() || "+,-./:=@_".contains(letter),
        _ => !letter.is_whitespace() && !letter.is_control(),
    };
    str::from_utf8(text).is_ok_and(|text| text.chars().all(is_harmless))
}

/// Returns a word as one would type it in a shell, on one line.
pub fn quoted(word: &[u8]) -> String {
    match str::from_utf8(word) {
        Ok(text) if !text.is_empty() && needs_no_quotes(word) => text.into(),
        Ok(text) if !text.contains(char::is_control) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        _ => format!("$'{}'", word.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(words: &[&str], is_script: bool) -> Template {
        let words = words.iter().map(OsString::from).collect();
        Template::new(&Command {
            words,
            is_script,
            has_columns: true,
            ..Command::default()
        })
    }

    /// Expands a command for a name. Their words and values are separated by `|`.
    fn expand(command: &str, name: &str) -> Option<String> {
        let template = template(&Vec::from_iter(command.split('|')), false);
        template.check().ok()?;
        let words = template
            .expand(&Vec::from_iter(name.split('|').map(str::as_bytes)))
            .ok()?;
        words.join(OsStr::new("|")).into_string().ok()
    }

    /// Returns what a script prints for these values.
    fn run(script: &str, values: &[&str]) -> Option<String> {
        let values = Vec::from_iter(values.iter().map(|value| value.as_bytes()));
        let words = template(&[script], true).expand(&values).ok()?;
        let output = std::process::Command::new(&words[0])
            .args(&words[1..])
            .output()
            .unwrap();
        Some(String::from_utf8(output.stdout).unwrap())
    }

    #[test]
    fn a_name_replaces_the_placeholders_or_else_comes_last() {
        assert_eq!(expand("gzip|-t", "a b").unwrap(), "gzip|-t|a b");
        assert_eq!(expand("cp|{}|{x}", "{.}").unwrap(), "cp|{.}|{x}");
        assert_eq!(expand("cp|{}|{}.{x}", "a").unwrap(), "cp|a|a.{x}");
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
    fn numbers_select_among_several_values() {
        assert_eq!(expand("cp", "a b|c").unwrap(), "cp|a b|c");
        assert_eq!(
            expand("{2}|{1.}.x|{-1/}|{0}|${1}", "a.gz|b/c").unwrap(),
            "b/c|a.x|c|{0}|${1}"
        );
        assert_eq!(expand("cp|{}.x", "a|b"), None);
        assert_eq!(expand("rm|-r|out/{3}", "a|b"), None);
    }

    #[test]
    fn a_script_that_would_not_get_its_name_is_refused() {
        assert_eq!(expand("sh|-c|gzip $1", "a"), None);
        assert_eq!(expand("sh|-c|gzip ${1}|{}", "a"), None);
        assert_eq!(expand("sh|-c|gzip $0", "a").unwrap(), "sh|-c|gzip $0|a");
        for script in ["", "date;", "date &&", "date # now", "cat <<END\ntext\nEND"] {
            assert!(template(&[script], true).check().is_err(), "{script}");
        }
    }

    #[test]
    fn only_a_plain_name_is_pasted_into_a_longer_argument() {
        for command in [
            "sh|-c|gzip {}",
            "sh|-c|{}",
            "nice|/bin/bash|--norc|-ec|--|gzip '{.}'",
            "bash|-ceo|pipefail|cat {}",
            "flock|lock|-c|cat {}",
            "env|-S|FILE={}",
            "sed|s/a/{}/",
        ] {
            assert!(expand(command, "data/é-1.gz").is_some());
            for name in [
                "a b",
                "$(reboot)",
                "a;b",
                "*",
                "a'b",
                "a\nb",
                "a\u{a0}b",
                "--to-command=reboot",
            ] {
                assert_eq!(expand(command, name), None, "{command}: {name}");
            }
        }
        for command in ["sh|-c|gzip \"$1\"|sh|{}", "gzip|-c|{}", "sh|script|{}"] {
            assert!(expand(command, "a;b").is_some(), "{command}");
        }
    }

    #[test]
    fn a_script_gets_any_name_as_one_word() {
        let name = "a  '\"$(echo code)\n* \\";
        for script in [
            "printf '<%s>'",
            "printf '<%s>' {}",
            "printf '<%s>' \"{}\"",
            "printf '<%s>' '{}' | cat",
            "printf '<%s>' \"$1\"",
            "printf %s \"<$(printf %s {})>\"",
            "show() { printf '<%s>' {}; }; show other",
        ] {
            assert_eq!(run(script, &[name]), Some(format!("<{name}>")), "{script}");
        }
        assert_eq!(run("sh -c 'echo {}'", &[name]), None);
        assert_eq!(
            run("echo \"sum $(({1} + {2}))\"", &["1", "-3"]).unwrap(),
            "sum -2\n"
        );
        assert_eq!(
            run("printf '<%s>' {} {2.}.x", &["a b", "c d.e"]).unwrap(),
            "<a b><c d.e><c d.x>"
        );
    }
}
