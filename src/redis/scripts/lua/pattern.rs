//! `Matcher`: Lua's patterns, matched without recursion and within the script's budget.
//!
//! A pattern has neither alternatives nor repeated groups, so it is a flat list of items. A match visits them in
//! order, and notes each repetition that could have another length. After a mismatch it resumes at the last note.
//! Captures need no undoing, because all items after that note are visited again.

use std::ops::Range;

use mlua::{Error, Lua, Result};

use super::budget;

const MAX_CAPTURES: usize = 32;

/// The number of steps that are charged at once.
const STEPS_PER_CHARGE: usize = 1024;

/// A set of bytes.
#[derive(Clone, Copy)]
enum Class<'a> {
    Any,
    Byte(u8),
    /// The byte after a `%`.
    Escaped(u8),
    /// The text between `[` and `]`.
    Listed(&'a [u8]),
}

#[derive(Clone, Copy)]
enum Item<'a> {
    /// As many bytes as possible, between a least and a greatest number.
    Greedy(Class<'a>, usize, usize),
    /// As few bytes as possible.
    Lazy(Class<'a>),
    Open(usize),
    Close(usize),
    /// The same text as an earlier capture.
    Again(usize),
    Balanced(u8, u8),
    Frontier(Class<'a>),
    End,
    /// Lua reports a mistake in a pattern only when a match reaches it.
    Mistake(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CaptureKind {
    Text,
    /// `()`, which captures a position.
    Position,
    /// A `(` without its `)`.
    Unfinished,
}

#[derive(Clone)]
pub(super) struct Capture {
    pub kind: CaptureKind,
    pub range: Range<usize>,
}

/// A repetition that could have another length.
struct Choice {
    item: usize,
    /// The positions at which a greedy item may still end. A lazy item may be extended at the first of them.
    ends: Range<usize>,
}

/// Searches one subject for one pattern.
pub(super) struct Matcher<'a> {
    pub is_anchored: bool,
    /// The captures of the latest match.
    pub captures: Vec<Capture>,
    lua: &'a Lua,
    subject: &'a [u8],
    items: Vec<Item<'a>>,
    choices: Vec<Choice>,
    unpaid_steps: usize,
}

impl<'a> Matcher<'a> {
    pub fn new(lua: &'a Lua, subject: &'a [u8], pattern: &'a [u8]) -> Result<Matcher<'a>> {
        let bytes_per_item = size_of::<Item<'_>>() + 2 * size_of::<Choice>();
        budget::require_room(lua, pattern.len().saturating_mul(bytes_per_item))?;
        budget::spend(lua, pattern.len())?;
        // In Lua 5.1, a zero byte ends a pattern.
        let pattern = &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())];
        let mut rest = pattern.trim_prefix(b"^");
        let is_anchored = rest.len() < pattern.len();
        let (mut items, mut captures) = (Vec::with_capacity(rest.len()), Vec::new());
        while !rest.is_empty() {
            let parsed = parse_item(rest, &mut captures);
            let (item, after) = parsed.unwrap_or_else(|mistake| (Item::Mistake(mistake), &[]));
            items.push(item);
            rest = after;
        }
        Ok(Matcher {
            is_anchored,
            captures,
            lua,
            subject,
            items,
            choices: Vec::new(),
            unpaid_steps: 0,
        })
    }

    /// Returns the first match that starts at `from` or later.
    pub fn search(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        let mut found = None;
        for start in from..=self.subject.len() {
            found = self.match_at(start)?.map(|end| start..end);
            if found.is_some() || self.is_anchored {
                break;
            }
        }
        budget::spend(self.lua, std::mem::take(&mut self.unpaid_steps))?;
        Ok(found)
    }

    /// Returns the end of the match that starts at `position`.
    fn match_at(&mut self, mut position: usize) -> Result<Option<usize>> {
        self.choices.clear();
        let mut item = 0;
        while item < self.items.len() {
            if let Some(end) = self.advance(item, position)? {
                position = end;
            } else if let Some(resumed) = self.backtrack()? {
                (item, position) = resumed;
            } else {
                return Ok(None);
            }
            item += 1;
        }
        Ok(Some(position))
    }

    /// Matches one item at `start`, and returns where it ends.
    fn advance(&mut self, item: usize, start: usize) -> Result<Option<usize>> {
        self.charge(1)?;
        let (subject, mut end) = (self.subject, start);
        let rest = &subject[start..];
        let is_match = match self.items[item] {
            Item::Greedy(class, least, most) => {
                while end - start < most.min(rest.len()) && self.test(class, subject[end])? {
                    end += 1;
                }
                self.note(item, start + least..end);
                end - start >= least
            }
            Item::Lazy(_) => {
                self.note(item, start..subject.len());
                true
            }
            Item::Open(index) => {
                self.captures[index].range = start..start;
                true
            }
            Item::Close(index) => {
                self.captures[index].range.end = start;
                true
            }
            Item::Again(index) => {
                let Capture { kind, range } = self.captures[index].clone();
                self.charge(range.len())?;
                end += range.len();
                kind == CaptureKind::Text && rest.starts_with(&subject[range])
            }
            Item::Balanced(open, close) if rest.first() == Some(&open) => {
                let mut depth = 1usize;
                end += 1;
                while depth > 0 && end < subject.len() {
                    self.charge(1)?;
                    if subject[end] == close {
                        depth -= 1;
                    } else if subject[end] == open {
                        depth += 1;
                    }
                    end += 1;
                }
                depth == 0
            }
            Item::Balanced(..) => false,
            Item::Frontier(class) => {
                let before = *subject[..start].last().unwrap_or(&0);
                !self.test(class, before)? && self.test(class, *rest.first().unwrap_or(&0))?
            }
            Item::End => rest.is_empty(),
            Item::Mistake(message) => return Err(Error::runtime(message)),
        };
        Ok(is_match.then_some(end))
    }

    /// Gives the latest repetition another length, and returns its item and its new end.
    fn backtrack(&mut self) -> Result<Option<(usize, usize)>> {
        while let Some(Choice { item, ends }) = self.choices.pop() {
            let Item::Lazy(class) = self.items[item] else {
                self.note(item, ends.start..ends.end - 1);
                return Ok(Some((item, ends.end - 1)));
            };
            if self.test(class, self.subject[ends.start])? {
                self.note(item, ends.start + 1..ends.end);
                return Ok(Some((item, ends.start + 1)));
            }
        }
        Ok(None)
    }

    fn note(&mut self, item: usize, ends: Range<usize>) {
        if !ends.is_empty() {
            self.choices.push(Choice { item, ends });
        }
    }

    fn test(&mut self, class: Class<'_>, byte: u8) -> Result<bool> {
        let (is_member, steps) = match class {
            Class::Any => (true, 1),
            Class::Byte(expected) => (byte == expected, 1),
            Class::Escaped(letter) => (is_in_escape(letter, byte), 1),
            Class::Listed([b'^', list @ ..]) => (!is_in_list(list, byte), list.len()),
            Class::Listed(list) => (is_in_list(list, byte), list.len()),
        };
        self.charge(steps)?;
        Ok(is_member)
    }

    fn charge(&mut self, steps: usize) -> Result<()> {
        self.unpaid_steps += steps;
        if self.unpaid_steps < STEPS_PER_CHARGE {
            return Ok(());
        }
        budget::spend(self.lua, std::mem::take(&mut self.unpaid_steps))
    }
}

/// A part of a pattern with the text after it, or a mistake.
type Parsed<'a, T> = std::result::Result<(T, &'a [u8]), &'static str>;

fn parse_item<'a>(pattern: &'a [u8], captures: &mut Vec<Capture>) -> Parsed<'a, Item<'a>> {
    let is_open = |capture: &Capture| capture.kind == CaptureKind::Unfinished;
    match pattern {
        [b'(', ..] if captures.len() == MAX_CAPTURES => Err("too many captures"),
        [b'(', rest @ ..] => {
            let (kind, rest) = match rest {
                [b')', rest @ ..] => (CaptureKind::Position, rest),
                _ => (CaptureKind::Unfinished, rest),
            };
            captures.push(Capture { kind, range: 0..0 });
            Ok((Item::Open(captures.len() - 1), rest))
        }
        [b')', rest @ ..] => {
            let index = captures
                .iter()
                .rposition(is_open)
                .ok_or("invalid pattern capture")?;
            captures[index].kind = CaptureKind::Text;
            Ok((Item::Close(index), rest))
        }
        [b'$'] => Ok((Item::End, &[])),
        [b'%', b'b', open, close, rest @ ..] => Ok((Item::Balanced(*open, *close), rest)),
        [b'%', b'b', ..] => Err("unbalanced pattern"),
        [b'%', b'f', b'[', ..] => {
            parse_class(&pattern[2..]).map(|(class, rest)| (Item::Frontier(class), rest))
        }
        [b'%', b'f', ..] => Err("missing '[' after '%f' in pattern"),
        [b'%', digit @ b'0'..=b'9', rest @ ..] => {
            let index = usize::from(digit.wrapping_sub(b'1'));
            if captures.get(index).is_none_or(is_open) {
                return Err("invalid capture index");
            }
            Ok((Item::Again(index), rest))
        }
        _ => Ok(match parse_class(pattern)? {
            (class, [b'?', rest @ ..]) => (Item::Greedy(class, 0, 1), rest),
            (class, [b'*', rest @ ..]) => (Item::Greedy(class, 0, usize::MAX), rest),
            (class, [b'+', rest @ ..]) => (Item::Greedy(class, 1, usize::MAX), rest),
            (class, [b'-', rest @ ..]) => (Item::Lazy(class), rest),
            (class, rest) => (Item::Greedy(class, 1, 1), rest),
        }),
    }
}

fn parse_class(pattern: &[u8]) -> Parsed<'_, Class<'_>> {
    match pattern {
        [] | [b'%'] => Err("malformed pattern (ends with '%')"),
        [b'%', letter, rest @ ..] => Ok((Class::Escaped(*letter), rest)),
        [b'.', rest @ ..] => Ok((Class::Any, rest)),
        [b'[', rest @ ..] => {
            let first = usize::from(rest.starts_with(b"^"));
            let mut end = first;
            loop {
                match rest.get(end).ok_or("malformed pattern (missing ']')")? {
                    b']' if end > first => {
                        return Ok((Class::Listed(&rest[..end]), &rest[end + 1..]));
                    }
                    b'%' => end += 2,
                    _ => end += 1,
                }
            }
        }
        [byte, rest @ ..] => Ok((Class::Byte(*byte), rest)),
    }
}

fn is_in_escape(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == letter,
    };
    is_member == letter.is_ascii_lowercase()
}

fn is_in_list(mut list: &[u8], byte: u8) -> bool {
    let mut is_member = false;
    while !is_member {
        (is_member, list) = match list {
            [] => break,
            // A range has taken the first half of `%%`. Lua then reads the closing bracket as escaped.
            [b'%'] => return byte == b']',
            [b'%', letter, rest @ ..] => (is_in_escape(*letter, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [single, rest @ ..] => (*single == byte, rest),
        };
    }
    is_member
}
