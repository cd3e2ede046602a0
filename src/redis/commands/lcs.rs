//! `LCS`, which finds the longest common subsequence of two strings.

use super::definition::{Access, Call, Command, KeyUse, Touch, across};
use super::meter::Meter;
use super::operation::Parsed;
use super::operation::procedure::procedure;
use crate::redis::wire::arguments::{integer, is, magnitude};
use crate::redis::wire::reply::{Outcome, Reply, SYNTAX_ERROR, count};

const SYNTAX: &str = "key1,key2,[LEN],[IDX],[MINMATCHLEN length],[WITHMATCHLEN]";
const READS_TWO: KeyUse = (Access::Read, [1, 2, 1], |words| {
    Touch::each(Access::Read, &words[..2])
});

pub(super) const COMMANDS: &[Command] = &[across("lcs", -3, SYNTAX, READS_TWO, lcs)];

#[derive(Default, Clone)]
struct Options {
    wants_length: bool,
    wants_matches: bool,
    min_match: usize,
    with_lengths: bool,
}

fn lcs(call: &Call<'_>) -> Parsed {
    let (pair, options) = (
        call.stored_each(&call.arguments[..2])?,
        Options::parse(&call.rest[1..]),
    );
    procedure(pair.clone(), move |keys, meter| {
        let (one, other) = (keys.read(&pair[0])?, keys.read(&pair[1])?);
        let (Ok(one), Ok(other)) = (one.string(), other.string()) else {
            return Err(Reply::error(
                "ERR The specified keys must contain string values",
            ));
        };
        let (options, one) = (options.clone()?, one.unwrap_or_default());
        options.reply(meter, one, other.unwrap_or_default())
    })
}

impl Options {
    fn parse(words: &[&[u8]]) -> Result<Options, Reply> {
        let (mut options, mut words) = (Options::default(), words.iter());
        while let Some(word) = words.next() {
            if is(word, "len") {
                options.wants_length = true;
            } else if is(word, "idx") {
                options.wants_matches = true;
            } else if is(word, "withmatchlen") {
                options.with_lengths = true;
            } else if is(word, "minmatchlen") {
                options.min_match = magnitude(integer(words.next().ok_or(SYNTAX_ERROR)?)?.max(0));
            } else {
                return Err(SYNTAX_ERROR);
            }
        }
        if options.wants_length && options.wants_matches {
            return Err(Reply::error(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }

    fn reply(&self, meter: &mut Meter<'_>, one: &[u8], other: &[u8]) -> Outcome {
        let common = common_positions(meter, one, other)?;
        if self.wants_length {
            return Ok(count(common.len()));
        }
        if !self.wants_matches {
            return Ok(Reply::Bytes(
                common.iter().rev().map(|(at, _)| one[*at]).collect(),
            ));
        }
        let runs = common.chunk_by(|later, earlier| *later == (earlier.0 + 1, earlier.1 + 1));
        let mut matches = Vec::new();
        for run in runs.filter(|run| run.len() >= self.min_match) {
            meter.spend(8 * size_of::<Reply>())?;
            let range = |last: usize| Reply::Array(vec![count(last + 1 - run.len()), count(last)]);
            let mut parts = vec![range(run[0].0), range(run[0].1)];
            if self.with_lengths {
                parts.push(count(run.len()));
            }
            matches.push(Reply::Array(parts));
        }
        Ok(Reply::fields(vec![
            ("matches", Reply::Array(matches)),
            ("len", count(common.len())),
        ]))
    }
}

/// Returns where each byte of the subsequence is in both strings, from the last byte to the first.
fn common_positions(
    meter: &mut Meter<'_>,
    one: &[u8],
    other: &[u8],
) -> Result<Vec<(usize, usize)>, Reply> {
    let width = other.len() + 1;
    let cells = (one.len() + 1).saturating_mul(width);
    meter.spend(cells.saturating_mul(size_of::<u32>()))?;
    // A cell holds the length of the subsequence for two prefixes.
    let mut lengths = vec![0_u32; cells];
    for (row, byte) in one.iter().enumerate() {
        for (column, other_byte) in other.iter().enumerate() {
            let before = row * width + column;
            lengths[before + width + 1] = if byte == other_byte {
                lengths[before] + 1
            } else {
                lengths[before + 1].max(lengths[before + width])
            };
        }
    }
    let (mut row, mut column, mut common) = (one.len(), other.len(), Vec::new());
    while row > 0 && column > 0 {
        if one[row - 1] == other[column - 1] {
            (row, column) = (row - 1, column - 1);
            common.push((row, column));
        } else if lengths[(row - 1) * width + column] > lengths[row * width + column - 1] {
            row -= 1;
        } else {
            column -= 1;
        }
    }
    Ok(common)
}
