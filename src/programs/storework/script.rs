//! Finds out how a shell would take text at each place of a script, so that a name can be put there safely.
//!
//! A mistake here cannot make a name run as code. Names reach the script as variables, unless they are plain.

/// The surroundings of one byte of a script.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Context {
    /// Outside of quotes.
    Bare,
    /// Between two of these quotes, with nothing that looks like code.
    Quoted(u8),
    /// In text that another program may interpret: a longer string, a here-document, or arithmetic.
    Text,
}

pub struct Script {
    /// The context of each byte.
    pub contexts: Vec<Context>,
    /// True if the script uses `$1`, `$@` or `$*`.
    pub uses_parameters: bool,
}

impl Script {
    pub fn scan(script: &[u8]) -> Script {
        // The positions of the quotes and parentheses that are open.
        let (mut open, mut at) = (Vec::<usize>::new(), 0);
        let (mut contexts, mut uses_parameters, mut has_document) =
            (vec![None; script.len()], false, false);
        while at < script.len() {
            let (rest, opener) = (&script[at..], open.last().map(|start| script[*start]));
            match (opener, rest) {
                (Some(b'\''), [b'\'', ..])
                | (Some(b'"'), [b'"', ..])
                | (Some(b'('), [b')', ..]) => {
                    let start = open.pop().expect("something is open");
                    let context = enclosed(&script[start..at]);
                    let is_arithmetic = script[start..].starts_with(b"((");
                    for inner in contexts[start..at]
                        .iter_mut()
                        .filter(|inner| inner.is_none() || is_arithmetic)
                    {
                        *inner = Some(context);
                    }
                }
                (Some(b'\''), _) => (),
                (_, [b'\\', ..]) => at += 1,
                (_, [b'$', b'(', ..]) => {
                    at += 1;
                    open.push(at);
                }
                (_, [b'$', b'1' | b'@' | b'*', ..] | [b'$', b'{', b'1' | b'@' | b'*', ..]) => {
                    uses_parameters = true
                }
                (Some(b'"'), _) => (),
                (_, [b'\'' | b'"' | b'(', ..]) => open.push(at),
                (_, [b'#', ..]) if starts_word(&script[..at]) => {
                    let length = rest.iter().take_while(|byte| **byte != b'\n').count();
                    at += length - 1;
                }
                (_, [b'<', b'<', ..]) => has_document = true,
                (_, [b'\n', ..]) if has_document => {
                    contexts[at..].fill(Some(Context::Text));
                    break;
                }
                _ => (),
            }
            at += 1;
        }
        Script {
            contexts: contexts
                .into_iter()
                .map(|context| context.unwrap_or(Context::Bare))
                .collect(),
            uses_parameters,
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
        [quote, text @ ..] if !text.iter().any(is_separator) => Context::Quoted(*quote),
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
            ("cat X | wc", Bare),
            ("cat \"$HOME/X.gz\"", Quoted(b'"')),
            ("cat 'X'", Quoted(b'\'')),
            ("echo \"it's $(basename X)\"", Bare),
            ("echo \"$(basename \"X\") done\"", Quoted(b'"')),
            ("echo \\' X", Bare),
            ("# don't\ncase a in a) cat X;; esac", Bare),
            ("sh -c 'cat X'", Text),
            ("echo \"`cat X`\"", Text),
            ("echo $((X + 1))", Text),
            ("sh <<END\ncat X\nEND", Text),
            ("cat <<END X\nEND", Bare),
        ] {
            let at = script.find('X').unwrap();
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
