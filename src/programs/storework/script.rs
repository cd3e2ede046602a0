//! Finds out how a shell would take text at each place of a script, so that a name can be put there safely.
//!
//! A name that is not plain reaches the script as a variable, so this shell never runs it. The scan also finds the
//! places where the script seems to build code for another program, as in `ssh host "cat {}"`.

/// The surroundings of one byte of a script.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Context {
    /// Outside of quotes.
    Bare,
    /// Between two of these quotes, with nothing that looks like code.
    Quoted(u8),
    /// In text that may be interpreted or ignored: a longer string, a here-document, arithmetic, or a comment.
    Text,
}

pub struct Script {
    /// The context of each byte.
    pub contexts: Vec<Context>,
    /// True if the script uses a parameter such as `$1` or `$@`.
    pub uses_parameters: bool,
}

impl Script {
    pub fn scan(script: &[u8]) -> Script {
        // The positions of the quotes and parentheses that are open.
        let mut open = Vec::<usize>::new();
        let mut contexts = vec![None; script.len()];
        let (mut at, mut uses_parameters, mut has_document) = (0, false, false);
        while at < script.len() {
            let (rest, opener) = (&script[at..], open.last().map(|start| script[*start]));
            match (opener, rest) {
                (Some(b'\''), [b'\'', ..])
                | (Some(b'"'), [b'"', ..])
                | (Some(b'('), [b')', ..]) => {
                    let start = open.pop().expect("something is open");
                    let context = enclosed(&script[start..at]);
                    let is_arithmetic = script[start..].starts_with(b"((");
                    for inner in contexts[start..=at]
                        .iter_mut()
                        .filter(|inner| inner.is_none() || is_arithmetic)
                    {
                        *inner = Some(context);
                    }
                }
                (Some(b'\''), _) => (),
                (_, [b'\\', escaped, ..]) => {
                    at += 1;
                    if is_separator(escaped) && *escaped != b'\n' {
                        contexts[at] = Some(Context::Text);
                    }
                }
                (_, [b'$', b'(', ..]) => {
                    at += 1;
                    open.push(at);
                }
                (_, [b'$', ..]) => uses_parameters |= starts_with_parameter(rest),
                (Some(b'"'), _) => (),
                (_, [b'\'' | b'"' | b'(', ..]) => open.push(at),
                (_, [b'#', ..]) if starts_word(&script[..at]) => {
                    let length = rest.iter().take_while(|byte| **byte != b'\n').count();
                    contexts[at..at + length].fill(Some(Context::Text));
                    at += length - 1;
                }
                (_, [b'<', b'<', ..]) => has_document = true,
                (_, [b'\n', ..]) if has_document => {
                    contexts[at + 1..].fill(Some(Context::Text));
                    uses_parameters |=
                        (0..rest.len()).any(|start| starts_with_parameter(&rest[start..]));
                    break;
                }
                _ => (),
            }
            at += 1;
        }
        let mut contexts = Vec::from_iter(
            contexts
                .into_iter()
                .map(|context| context.unwrap_or(Context::Bare)),
        );
        spread_text_over_words(script, &mut contexts);
        Script {
            contexts,
            uses_parameters,
        }
    }

    /// Returns true if the word at the position `at` of the scanned `script` is an argument, and not a command.
    pub fn is_argument(&self, script: &[u8], at: usize) -> bool {
        let before = script[..at].trim_ascii_end();
        let follows_command = match before.last() {
            Some(b';' | b'&' | b'|' | b'(') => self.contexts[before.len() - 1] != Context::Bare,
            last => last.is_some(),
        };
        follows_command && self.contexts[at] == Context::Bare
    }
}

fn starts_with_parameter(text: &[u8]) -> bool {
    matches!(text, [b'$', b'{', first, ..] | [b'$', first, ..] if matches!(first, b'1'..=b'9' | b'@' | b'*'))
}

/// Makes all of a word text if a part of it is, as in `sh -c 'cat '{}`.
fn spread_text_over_words(script: &[u8], contexts: &mut [Context]) {
    let mut start = 0;
    for end in 0..=script.len() {
        if end == script.len() || contexts[end] == Context::Bare && is_separator(&script[end]) {
            if contexts[start..end].contains(&Context::Text) {
                contexts[start..end].fill(Context::Text);
            }
            start = end + 1;
        }
    }
}

/// Returns true if a word starts after this part of a script.
pub fn starts_word(before: &[u8]) -> bool {
    before.last().is_none_or(is_separator)
}

fn is_separator(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || b";|&<>()`".contains(byte)
}

/// Returns the context within a pair of quotes or parentheses. `part` starts with the opening one.
fn enclosed(part: &[u8]) -> Context {
    match part {
        [b'(', b'(', ..] => Context::Text,
        [b'(', ..] => Context::Bare,
        // Double quotes often hold a path with variables. Single quotes with more than a placeholder hold code.
        [b'"', text @ ..] if !text.iter().any(is_separator) => Context::Quoted(b'"'),
        [b'\'', b'{', inside @ .., b'}']
            if inside.iter().all(|byte| b"-./0123456789".contains(byte)) =>
        {
            Context::Quoted(b'\'')
        }
        _ => Context::Text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Context::{Bare, Quoted, Text};

    #[test]
    fn the_context_follows_quotes_substitutions_and_comments() {
        for (script, context) in [
            ("cat {} | wc", Bare),
            ("cat \"$HOME/{}.gz\"", Quoted(b'"')),
            ("cat '{}'", Quoted(b'\'')),
            ("echo \"it's $(basename {})\"", Bare),
            ("echo \"$(basename \"{}\") done\"", Quoted(b'"')),
            ("echo \\' {}", Bare),
            ("# don't\ncase a in a) cat {};; esac", Bare),
            ("sh -c 'cat {}'", Text),
            ("sh -c 'cat '{}", Text),
            ("sh -c cat\\ {}", Text),
            ("sed 's/a/{}/'", Text),
            ("echo \"`cat {}`\"", Text),
            ("echo $(({} + 1))", Text),
            ("sh <<END\ncat {}\nEND", Text),
            ("cat <<END {}\nEND", Bare),
        ] {
            let at = script.find("{}").unwrap();
            assert_eq!(
                Script::scan(script.as_bytes()).contexts[at],
                context,
                "{script}"
            );
        }
    }

    #[test]
    fn only_parameters_that_the_shell_expands_count() {
        for (script, is_used) in [
            ("cat \"$1\"", true),
            ("cat ${1%.gz}", true),
            ("cat <<END\n$2\nEND", true),
            ("awk '{print $1}'", false),
        ] {
            assert_eq!(
                Script::scan(script.as_bytes()).uses_parameters,
                is_used,
                "{script}"
            );
        }
    }
}
