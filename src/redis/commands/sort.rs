//! `SORT`, which can take its weights and its results from other keys.

use std::cmp::Ordering;

use super::collections::{End, ascending_if_integers};
use super::definition::{Access, Call, Command, KeyUse, Touch, across};
use super::key_state::KeyState;
use super::meter::Meter;
use super::operation::procedure::{Keys, procedure, store_items};
use super::operation::{Operation, Parsed};
use crate::auth::Names;
use crate::protocol::collections::{Collection, Item, Kind};
use crate::protocol::databases::Database;
use crate::redis::wire::arguments::{integer, magnitude};
use crate::redis::wire::float::parse_score;
use crate::redis::wire::reply::{Outcome, Reply, SYNTAX_ERROR};

const SORT: &str = "key,[BY pattern],[LIMIT offset count],[GET pattern ...],[ASC|DESC],[ALPHA],[STORE destination]";
const READ_ONLY: &str =
    "key,[BY pattern],[LIMIT offset count],[GET pattern ...],[ASC|DESC],[ALPHA]";

pub(super) const COMMANDS: &[Command] = &[
    across("sort", -2, SORT, key_use(Access::Write), sort),
    across("sort_ro", -2, READ_ONLY, key_use(Access::Read), sort),
];

const fn key_use(access: Access) -> KeyUse {
    (access, [1, 1, 1], |words| {
        let mut touches = Touch::each(Access::Read, &words[..1]);
        let Ok(options) = Options::parse(&words[1..]) else {
            return touches;
        };
        let patterns = options.by.iter().chain(&options.get);
        touches.extend(
            patterns
                .filter_map(|pattern| split_at_star(pattern))
                .map(|(prefix, _)| Touch {
                    access: Access::Read,
                    names: Names::Prefix(prefix),
                    database: None,
                }),
        );
        touches.extend(Touch::each(Access::Write, options.store.as_slice()));
        touches
    })
}

fn split_at_star(pattern: &[u8]) -> Option<(&[u8], &[u8])> {
    let star = pattern.iter().position(|byte| *byte == b'*')?;
    Some((&pattern[..star], &pattern[star + 1..]))
}

struct Options<'a> {
    order: Order,
    by: Option<&'a [u8]>,
    get: Vec<&'a [u8]>,
    store: Option<&'a [u8]>,
}

/// How the elements are sorted, and which of them are kept.
#[derive(Clone, Copy)]
struct Order {
    is_unsorted: bool,
    is_alphabetic: bool,
    from: End,
    offset: usize,
    count: usize,
}

impl<'a> Options<'a> {
    fn parse(mut words: &[&'a [u8]]) -> Result<Options<'a>, Reply> {
        let mut order = Order {
            is_unsorted: false,
            is_alphabetic: false,
            from: End::Front,
            offset: 0,
            count: usize::MAX,
        };
        let (mut by, mut get, mut store) = (None, Vec::new(), None);
        while let [option, rest @ ..] = words {
            words = rest;
            match (option.to_ascii_lowercase().as_slice(), rest) {
                (b"asc", _) => order.from = End::Front,
                (b"desc", _) => order.from = End::Back,
                (b"alpha", _) => order.is_alphabetic = true,
                (b"limit", [offset, count, rest @ ..]) => {
                    order.offset = magnitude(integer(offset)?.max(0));
                    order.count = usize::try_from(integer(count)?).unwrap_or(usize::MAX);
                    words = rest;
                }
                (b"by", [pattern, rest @ ..]) => {
                    order.is_unsorted |= !pattern.contains(&b'*');
                    (by, words) = (Some(*pattern), rest);
                }
                (b"get", [pattern, rest @ ..]) => {
                    get.push(*pattern);
                    words = rest;
                }
                (b"store", [key, rest @ ..]) => (store, words) = (Some(*key), rest),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let by = if order.is_unsorted { None } else { by };
        Ok(Options {
            order,
            by,
            get,
            store,
        })
    }
}

/// What a pattern of `BY` or `GET` stands for.
enum Pattern {
    Element,
    Nothing,
    /// The parts of a key's name before and after the element, and the field to read if the key is a hash.
    Key(Vec<u8>, Vec<u8>, Option<Vec<u8>>),
}

/// What a pattern has found for an element.
type Found = Option<Vec<u8>>;

impl Pattern {
    fn parse(pattern: &[u8]) -> Pattern {
        let Some((prefix, rest)) = split_at_star(pattern) else {
            return if pattern == b"#" {
                Pattern::Element
            } else {
                Pattern::Nothing
            };
        };
        match rest.windows(2).position(|pair| pair == b"->") {
            Some(arrow) if arrow + 2 < rest.len() => Pattern::Key(
                prefix.into(),
                rest[..arrow].into(),
                Some(rest[arrow + 2..].into()),
            ),
            _ => Pattern::Key(prefix.into(), rest.into(), None),
        }
    }

    fn look_up(
        &self,
        keys: &mut dyn Keys,
        meter: &mut Meter<'_>,
        database: Database,
        elements: &[Item<'_>],
    ) -> Result<Vec<Found>, Reply> {
        let copy = |meter: &mut Meter<'_>, bytes: Option<&[u8]>| {
            meter.spend(bytes.map_or(0, <[u8]>::len))?;
            Ok(bytes.map(<[u8]>::to_vec))
        };
        let (prefix, suffix, field) = match self {
            Pattern::Element => {
                return meter.collect(elements.iter(), |meter, it| copy(meter, Some(it.name)));
            }
            Pattern::Nothing => return meter.collect(elements.iter(), |_, _| Ok(None)),
            Pattern::Key(prefix, suffix, field) => (prefix, suffix, field),
        };
        let stored = meter.collect(elements.iter(), |meter, element| {
            meter.spend(2 * (prefix.len() + element.name.len() + suffix.len()))?;
            Ok(database.stored(&[prefix, element.name, suffix].concat()))
        })?;
        keys.expect(stored.iter().flatten().cloned().collect());
        meter.collect(stored.iter(), |meter, key| {
            let Some(key) = key else {
                return Ok(None);
            };
            let state = keys.read(key)?;
            match (field, state.collection(Kind::Hash)) {
                (None, _) => copy(meter, state.string().unwrap_or(None)),
                (Some(_), Err(_)) => Ok(None),
                (Some(field), Ok(hash)) => {
                    let found = copy(meter, hash.find(field).map(|item| item.value));
                    hash.check()?;
                    found
                }
            }
        })
    }
}

fn sort(call: &Call<'_>) -> Parsed {
    let Options {
        order,
        by,
        get,
        store,
    } = Options::parse(call.rest)?;
    if store.is_some() && call.name == "sort_ro" {
        return Err(SYNTAX_ERROR);
    }
    if by.is_none() && store.is_none() && matches!(get[..], [] | [b"#"]) {
        return Operation::metered_read(move |state, meter| {
            with_elements(state, |collection| {
                let elements = elements_of(meter, collection)?;
                let sorted = order.apply(meter, &elements, None)?;
                meter.names(sorted.into_iter()).map(Reply::Array)
            })
        });
    }
    let (by, mut get) = (
        by.map(Pattern::parse),
        Vec::from_iter(get.into_iter().map(Pattern::parse)),
    );
    if get.is_empty() {
        get.push(Pattern::Element);
    }
    let (stored, database) = (
        call.stored_each(&[&call.arguments[..1], store.as_slice()].concat())?,
        call.database,
    );
    procedure(stored.clone(), move |keys, meter| {
        with_elements(&keys.read(&stored[0])?, |collection| {
            let (mut order, destination) = (order, stored.get(1));
            // A set has no order that Redis could store.
            if order.is_unsorted && destination.is_some() && collection.kind() == Kind::Set {
                (order.is_unsorted, order.is_alphabetic) = (false, true);
            }
            let elements = elements_of(meter, collection)?;
            let weights = by
                .as_ref()
                .map(|by| by.look_up(keys, meter, database, &elements));
            let sorted = order.apply(meter, &elements, weights.transpose()?.as_deref())?;
            let columns = meter.collect(get.iter(), |meter, get| {
                get.look_up(keys, meter, database, &sorted)
            })?;
            let cells = 0..sorted.len() * columns.len();
            let cells =
                cells.map(|nth| columns[nth % columns.len()][nth / columns.len()].as_deref());
            let Some(destination) = destination else {
                let reply = |meter: &mut Meter<'_>, cell: Option<&[u8]>| {
                    cell.map_or(Ok(Reply::Nil), |it| meter.copy(it))
                };
                return meter.collect(cells, reply).map(Reply::Array);
            };
            let items = meter.collect(cells, |_, cell| {
                Ok(Item {
                    name: cell.unwrap_or_default(),
                    value: b"",
                })
            })?;
            store_items(keys, meter, destination, Kind::List, &items)
        })
    })
}

fn with_elements(state: &KeyState, run: impl FnOnce(&Collection<'_>) -> Outcome) -> Outcome {
    let kind = state.kind().filter(|kind| *kind != Kind::Hash);
    state.query(kind.unwrap_or(Kind::List), run)
}

fn elements_of<'a>(
    meter: &mut Meter<'_>,
    collection: &'a Collection<'_>,
) -> Result<Vec<Item<'a>>, Reply> {
    meter.spend(collection.encoded_len())?;
    let mut elements = meter.collect(collection.iter(), |_, item| Ok(item))?;
    if collection.kind() == Kind::Set {
        ascending_if_integers(&mut elements);
    }
    Ok(elements)
}

impl Order {
    /// Returns the elements that are kept, in order. Without `weights`, each element is its own weight.
    fn apply<'a>(
        self,
        meter: &mut Meter<'_>,
        elements: &[Item<'a>],
        weights: Option<&[Found]>,
    ) -> Result<Vec<Item<'a>>, Reply> {
        let mut weighed = meter.collect(elements.iter().enumerate(), |_, (nth, element)| {
            let weight = weights.map_or(Some(element.name), |weights| weights[nth].as_deref());
            Ok((self.rank(weight)?, *element))
        })?;
        if !self.is_unsorted {
            weighed.sort_unstable_by(|(one, a), (other, b)| {
                let by_weight = one.partial_cmp(other).unwrap_or(Ordering::Equal);
                by_weight.then_with(|| a.name.cmp(b.name))
            });
        }
        let positions = self.from.part(0..elements.len(), self.offset, self.count);
        meter.collect(self.from.walk(positions), |_, position| {
            Ok(weighed[position].1)
        })
    }

    /// Returns what an element with this weight is sorted by.
    fn rank(self, weight: Option<&[u8]>) -> Result<(f64, Option<&[u8]>), Reply> {
        if self.is_unsorted || self.is_alphabetic {
            return Ok((0.0, weight));
        }
        let number = weight.map_or(Some(0.0), parse_score).ok_or(Reply::error(
            "ERR One or more scores can't be converted into double",
        ))?;
        Ok((number, None))
    }
}
