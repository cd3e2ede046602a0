//! `SORT`, without the options that touch other keys.

use super::collections::{End, OTHER_KEY};
use super::definition::{Call, Command, reads};
use super::meter::Meter;
use super::operation::{Operation, Parsed};
use crate::protocol::collections::{Collection, Kind};
use crate::redis::wire::arguments::{integer, magnitude};
use crate::redis::wire::float::parse_score;
use crate::redis::wire::reply::{Outcome, Reply, SYNTAX_ERROR};

const SORT: &str = "key,[BY nosort],[LIMIT offset count],[GET #],[ASC|DESC],[ALPHA]";

pub(super) const COMMANDS: &[Command] = &[
    reads("sort", -2, SORT, sort),
    reads("sort_ro", -2, SORT, sort),
];

struct Sort {
    keeps_order: bool,
    is_alphabetic: bool,
    from: End,
    offset: usize,
    count: usize,
}

fn sort(call: &Call<'_>) -> Parsed {
    let mut sort = Sort {
        keeps_order: false,
        is_alphabetic: false,
        from: End::Front,
        offset: 0,
        count: usize::MAX,
    };
    let (mut options, mut has_get) = (call.rest.iter(), false);
    while let Some(option) = options.next() {
        match (option.to_ascii_lowercase().as_slice(), options.as_slice()) {
            (b"asc", _) => sort.from = End::Front,
            (b"desc", _) => sort.from = End::Back,
            (b"alpha", _) => sort.is_alphabetic = true,
            (b"limit", [offset, count, rest @ ..]) => {
                sort.offset = magnitude(integer(offset)?.max(0));
                sort.count = usize::try_from(integer(count)?).unwrap_or(usize::MAX);
                options = rest.iter();
            }
            (b"by", [pattern, rest @ ..]) if !pattern.contains(&b'*') => {
                (sort.keeps_order, options) = (true, rest.iter())
            }
            (b"get", [b"#", rest @ ..]) if !has_get => (has_get, options) = (true, rest.iter()),
            (b"store", _) if call.name == "sort_ro" => return Err(SYNTAX_ERROR),
            (b"by" | b"get" | b"store", [_, ..]) => return Err(OTHER_KEY),
            _ => return Err(SYNTAX_ERROR),
        }
    }
    Operation::metered_read(move |state, meter| {
        let kind = state.kind().filter(|kind| *kind != Kind::Hash);
        state.query(kind.unwrap_or(Kind::List), |collection| {
            sort.run(collection, meter)
        })
    })
}

impl Sort {
    fn run(&self, collection: &Collection<'_>, meter: &mut Meter<'_>) -> Outcome {
        let positions =
            self.from
                .walk(self.from.part(0..collection.len(), self.offset, self.count));
        if self.keeps_order {
            return meter
                .names(positions.map(|position| collection.get(position)))
                .map(Reply::Array);
        }
        meter.spend(collection.encoded_len())?;
        let mut sorted = meter.collect(collection.iter(), |_, item| {
            let number = if self.is_alphabetic {
                Some(0.0)
            } else {
                parse_score(item.name)
            };
            Ok((
                number.ok_or(Reply::error(
                    "ERR One or more scores can't be converted into double",
                ))?,
                item.name,
            ))
        })?;
        sorted.sort_unstable_by(|one, other| one.partial_cmp(other).expect("no number is NaN"));
        meter
            .collect(positions, |meter, position| meter.copy(sorted[position].1))
            .map(Reply::Array)
    }
}
