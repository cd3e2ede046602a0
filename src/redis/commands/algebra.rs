//! The unions, intersections and differences of sets and of sorted sets.

use std::collections::BTreeMap;

use self::Operator::{Difference, Intersection, Union};
use super::collections::ascending_if_integers;
use super::definition::{
    Access, Call, Command, KeyUse, READS_ALL, READS_COUNTED, STORES_ALL, Touch, across, counted,
};
use super::key_state::KeyState;
use super::meter::Meter;
use super::operation::Parsed;
use super::operation::procedure::{Keys, procedure, store_items, store_scored};
use crate::protocol::collections::{Collection, Item, Kind};
use crate::protocol::placement::KeyBytes;
use crate::redis::wire::arguments::{at_least, integer, is, magnitude};
use crate::redis::wire::float::{double_text, parse_score};
use crate::redis::wire::reply::{Outcome, Reply, SYNTAX_ERROR, count};

const KEYS: &str = "key,[key ...]";
const STORE: &str = "destination,key,[key ...]";
const CARDINALITY: &str = "numkeys,key,[key ...],[LIMIT limit]";
const WEIGHTED: &str =
    "numkeys,key,[key ...],[WEIGHTS weight ...],[AGGREGATE SUM|MIN|MAX],[WITHSCORES]";
const WEIGHTED_STORE: &str =
    "destination,numkeys,key,[key ...],[WEIGHTS weight ...],[AGGREGATE SUM|MIN|MAX]";

const STORES_COUNTED: KeyUse = (Access::Write, [1, 1, 1], |words| {
    Touch::storing(words[0], counted(&words[1..]))
});

#[rustfmt::skip]
pub(super) const OF_SETS: &[Command] = &[
    across("sunion", -2, KEYS, READS_ALL, |call| of_sets(call, Union, Target::Reply)),
    across("sinter", -2, KEYS, READS_ALL, |call| of_sets(call, Intersection, Target::Reply)),
    across("sdiff", -2, KEYS, READS_ALL, |call| of_sets(call, Difference, Target::Reply)),
    across("sunionstore", -3, STORE, STORES_ALL, |call| of_sets(call, Union, Target::Key)),
    across("sinterstore", -3, STORE, STORES_ALL, |call| of_sets(call, Intersection, Target::Key)),
    across("sdiffstore", -3, STORE, STORES_ALL, |call| of_sets(call, Difference, Target::Key)),
    across("sintercard", -3, CARDINALITY, READS_COUNTED, count_common_members),
];

#[rustfmt::skip]
pub(super) const OF_SORTED_SETS: &[Command] = &[
    across("zunion", -3, WEIGHTED, READS_COUNTED, |call| of_sorted_sets(call, Union, Target::Reply)),
    across("zinter", -3, WEIGHTED, READS_COUNTED, |call| of_sorted_sets(call, Intersection, Target::Reply)),
    across("zdiff", -3, "numkeys,key,[key ...],[WITHSCORES]", READS_COUNTED, |call| {
        of_sorted_sets(call, Difference, Target::Reply)
    }),
    across("zunionstore", -4, WEIGHTED_STORE, STORES_COUNTED, |call| of_sorted_sets(call, Union, Target::Key)),
    across("zinterstore", -4, WEIGHTED_STORE, STORES_COUNTED, |call| of_sorted_sets(call, Intersection, Target::Key)),
    across("zdiffstore", -4, "destination,numkeys,key,[key ...]", STORES_COUNTED, |call| {
        of_sorted_sets(call, Difference, Target::Key)
    }),
    across("zintercard", -3, CARDINALITY, READS_COUNTED, |call| of_sorted_sets(call, Intersection, Target::Count)),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Union,
    Intersection,
    /// The members of the first input that no other input has.
    Difference,
}

/// Where the resulting members go.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Reply,
    /// They replace the key that is the first argument.
    Key,
    /// The reply is their number.
    Count,
}

/// A score with the name of its member.
type Member<'a> = (f64, &'a [u8]);

#[derive(Clone)]
struct Formula {
    operator: Operator,
    target: Target,
    /// The factor for the scores of each input. It is 1 for the inputs that have none.
    weights: Vec<f64>,
    /// Combines two scores of a member.
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    /// The most members of an intersection.
    limit: usize,
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl Formula {
    fn new(operator: Operator, target: Target) -> Formula {
        Formula {
            operator,
            target,
            weights: Vec::new(),
            aggregate: |one, other| zero_if_nan(one + other),
            with_scores: false,
            limit: usize::MAX,
        }
    }

    /// Applies the options that follow the keys of `inputs` inputs.
    fn with_options(mut self, inputs: usize, mut words: &[&[u8]]) -> Result<Formula, Reply> {
        let is_weighted = self.operator != Difference && self.target != Target::Count;
        while let [option, rest @ ..] = words {
            words = match rest {
                _ if is(option, "withscores") && self.target == Target::Reply => {
                    self.with_scores = true;
                    rest
                }
                _ if is(option, "weights") && is_weighted && rest.len() >= inputs => {
                    let weights = rest[..inputs].iter().map(|weight| parse_score(weight));
                    self.weights = Option::from_iter(weights)
                        .ok_or(Reply::error("ERR weight value is not a float"))?;
                    &rest[inputs..]
                }
                [function, rest @ ..] if is(option, "aggregate") && is_weighted => {
                    self.aggregate = match function.to_ascii_lowercase().as_slice() {
                        b"sum" => |one, other| zero_if_nan(one + other),
                        b"min" => f64::min,
                        b"max" => f64::max,
                        _ => return Err(SYNTAX_ERROR),
                    };
                    rest
                }
                [limit, rest @ ..] if is(option, "limit") && self.target == Target::Count => {
                    self.limit = match at_least(0, limit, "ERR LIMIT can't be negative")? {
                        0 => usize::MAX,
                        limit => limit,
                    };
                    rest
                }
                _ => return Err(SYNTAX_ERROR),
            };
        }
        Ok(self)
    }

    /// Returns the members of the result, in the order in which they were found.
    fn members<'a>(
        &self,
        inputs: &'a [Collection<'_>],
        meter: &mut Meter<'_>,
    ) -> Result<Vec<Member<'a>>, Reply> {
        let weights = self.weights.iter().copied().chain(std::iter::repeat(1.0));
        let mut weighted = Vec::from_iter(
            inputs
                .iter()
                .zip(weights)
                .map(|(set, weight)| Input { set, weight }),
        );
        // Scores are added from the smallest input on, as in Redis. The order affects their rounding.
        if self.operator != Difference {
            weighted.sort_by_key(|input| input.set.len());
        }
        let members = match self.operator {
            Union => self.union(&weighted, meter),
            Intersection | Difference => self.select(&weighted[0], &weighted[1..], meter),
        };
        inputs.iter().try_for_each(Collection::check)?;
        members
    }

    fn union<'a>(
        &self,
        inputs: &[Input<'a>],
        meter: &mut Meter<'_>,
    ) -> Result<Vec<Member<'a>>, Reply> {
        let (mut members, mut positions) = (Vec::<Member<'a>>::new(), BTreeMap::new());
        for input in inputs {
            for item in input.set.iter() {
                meter.spend(3 * size_of::<Member<'_>>() + item.name.len())?;
                let score = zero_if_nan(input.score(item));
                let position = *positions.entry(item.name).or_insert(members.len());
                match members.get_mut(position) {
                    Some((total, _)) => *total = (self.aggregate)(*total, score),
                    None => members.push((score, item.name)),
                }
            }
        }
        Ok(members)
    }

    /// Returns the members of `first` that all `others` have, or for a difference those that none has.
    fn select<'a>(
        &self,
        first: &Input<'a>,
        others: &[Input<'_>],
        meter: &mut Meter<'_>,
    ) -> Result<Vec<Member<'a>>, Reply> {
        let mut members = Vec::new();
        for item in first.set.iter() {
            meter.spend(
                (1 + others.len()).saturating_mul(size_of::<Member<'_>>() + item.name.len()),
            )?;
            let own = zero_if_nan(first.score(item));
            let mut scores = others
                .iter()
                .map(|other| Some(other.score(other.set.find(item.name)?)));
            let score = match self.operator {
                Difference => scores.all(|score| score.is_none()).then_some(own),
                _ => scores.try_fold(own, |total, score| Some((self.aggregate)(total, score?))),
            };
            members.extend(score.map(|score| (score, item.name)));
            if members.len() == self.limit {
                break;
            }
        }
        Ok(members)
    }
}

struct Input<'a> {
    set: &'a Collection<'a>,
    weight: f64,
}

impl Input<'_> {
    /// A member of a plain set has the score 1.
    fn score(&self, item: Item<'_>) -> f64 {
        match self.set.kind() {
            Kind::SortedSet => self.weight * item.score(),
            _ => self.weight,
        }
    }
}

/// Reads the inputs, each of which must have the kind that `kind_of` chooses for it.
fn read_inputs(
    keys: &mut dyn Keys,
    sources: &[KeyBytes],
    kind_of: fn(&KeyState) -> Kind,
) -> Result<Vec<Collection<'static>>, Reply> {
    let read = |key: &KeyBytes| {
        let state = keys.read(key)?;
        Ok(state.collection(kind_of(&state))?.into_owned())
    };
    sources.iter().map(read).collect()
}

fn of_sets(call: &Call<'_>, operator: Operator, target: Target) -> Parsed {
    combine_sets(
        call.stored_each(call.arguments)?,
        Formula::new(operator, target),
    )
}

fn count_common_members(call: &Call<'_>) -> Parsed {
    let inputs = at_least(1, call.arguments[0], "ERR numkeys should be greater than 0")?;
    let (names, options) = call.arguments[1..]
        .split_at_checked(inputs)
        .ok_or(Reply::error(
            "ERR Number of keys can't be greater than number of args",
        ))?;
    let formula = Formula::new(Intersection, Target::Count).with_options(inputs, options)?;
    combine_sets(call.stored_each(names)?, formula)
}

/// `stored` has the destination, if there is one, and then the sources.
fn combine_sets(stored: Vec<KeyBytes>, formula: Formula) -> Parsed {
    procedure(stored.clone(), move |keys, meter| {
        let sources = &stored[usize::from(formula.target == Target::Key)..];
        let inputs = read_inputs(keys, sources, |_| Kind::Set)?;
        let members = formula.members(&inputs, meter)?.into_iter();
        let mut items = meter.collect(members, |_, (_, name)| Ok(Item { name, value: b"" }))?;
        ascending_if_integers(&mut items);
        match formula.target {
            Target::Reply => meter.names(items.into_iter()).map(Reply::Set),
            Target::Key => store_items(keys, meter, &stored[0], Kind::Set, &items),
            Target::Count => Ok(count(items.len())),
        }
    })
}

fn of_sorted_sets(call: &Call<'_>, operator: Operator, target: Target) -> Parsed {
    let (destination, words) = call.arguments.split_at(usize::from(target == Target::Key));
    let inputs @ 1.. = magnitude(integer(words[0])?.max(0)) else {
        let name = call.name;
        return Err(Reply::failure(format!(
            "at least 1 input key is needed for '{name}' command"
        )));
    };
    let (names, options) = words[1..].split_at_checked(inputs).ok_or(SYNTAX_ERROR)?;
    let stored = call.stored_each(&[destination, names].concat())?;
    // Redis checks the types of the keys before it checks the options.
    let formula = Formula::new(operator, target).with_options(inputs, options);
    procedure(stored.clone(), move |keys, meter| {
        let inputs = read_inputs(
            keys,
            &stored[stored.len() - inputs..],
            |state| match state.kind() {
                Some(Kind::Set) => Kind::Set,
                _ => Kind::SortedSet,
            },
        )?;
        let formula = formula.clone()?;
        let mut members = formula.members(&inputs, meter)?;
        members.sort_unstable_by(|one, other| one.partial_cmp(other).expect("no score is NaN"));
        match target {
            Target::Reply => list_members(meter, &members, formula.with_scores),
            Target::Key => store_scored(keys, meter, &stored[0], &members),
            Target::Count => Ok(count(members.len())),
        }
    })
}

fn list_members(meter: &mut Meter<'_>, members: &[Member<'_>], with_scores: bool) -> Outcome {
    if !with_scores {
        return meter
            .collect(members.iter(), |meter, (_, name)| meter.copy(name))
            .map(Reply::Array);
    }
    let pair = |meter: &mut Meter<'_>, (score, name): &Member<'_>| {
        Ok((meter.copy(name)?, Reply::Double(double_text(*score))))
    };
    meter.collect(members.iter(), pair).map(Reply::Pairs)
}
