//! `GEOSEARCH` and `GEOSEARCHSTORE`, and their older forms `GEORADIUS` and `GEORADIUSBYMEMBER`.

use super::grid::{Place, Shape};
use super::notation::{coordinates, distance, parse_place, parse_unit};
use crate::protocol::collections::{Collection, Item, Kind};
use crate::redis::commands::collections::{End, owned};
use crate::redis::commands::definition::{Access, Call, Touch};
use crate::redis::commands::meter::Meter;
use crate::redis::commands::operation::procedure::{procedure, store_scored};
use crate::redis::commands::operation::{Operation, Parsed};
use crate::redis::wire::arguments::{integer, is, magnitude};
use crate::redis::wire::float::parse_score;
use crate::redis::wire::reply::{Outcome, Reply, SYNTAX_ERROR, quoted};

#[derive(Default)]
struct Search {
    center: Option<Place>,
    shape: Option<Shape>,
    /// The metres in the unit of the distances.
    unit: f64,
    /// The front has the nearest members.
    from: Option<End>,
    count: Option<usize>,
    takes_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    /// Whether the members are stored with their distances instead of their places. None if they are not stored.
    keeps_distances: Option<bool>,
}

/// The `STORE` or `STOREDIST` of a command.
#[derive(Clone, Copy)]
struct Destination<'a> {
    name: &'a [u8],
    keeps_distances: bool,
}

/// Takes the last destination out of the options of `GEORADIUS`.
fn split_destination<'a>(mut words: &[&'a [u8]]) -> (Option<Destination<'a>>, Vec<&'a [u8]>) {
    let (mut destination, mut others) = (None, Vec::new());
    while let [option, rest @ ..] = words {
        words = match rest {
            [name, rest @ ..] if is(option, "store") || is(option, "storedist") => {
                let keeps_distances = is(option, "storedist");
                destination = Some(Destination {
                    name,
                    keeps_distances,
                });
                rest
            }
            _ => {
                others.push(*option);
                rest
            }
        };
    }
    (destination, others)
}

/// Returns the keys of `GEORADIUS`, whose options begin at the argument with this position.
pub(super) fn touches<'a>(words: &[&'a [u8]], options_at: usize) -> Vec<Touch<'a>> {
    match split_destination(&words[options_at..]) {
        (Some(destination), _) => Touch::storing(destination.name, &words[..1]),
        (None, _) => Touch::each(Access::Read, &words[..1]),
    }
}

pub(super) fn around_place(call: &Call<'_>) -> Parsed {
    let [longitude, latitude, radius, unit, options @ ..] = call.rest else {
        unreachable!("the arity has been checked");
    };
    around(
        call,
        &[
            b"fromlonlat",
            longitude,
            latitude,
            b"byradius",
            radius,
            unit,
        ],
        options,
    )
}

pub(super) fn around_member(call: &Call<'_>) -> Parsed {
    let [member, radius, unit, options @ ..] = call.rest else {
        unreachable!("the arity has been checked");
    };
    around(
        call,
        &[b"frommember", member, b"byradius", radius, unit],
        options,
    )
}

fn around(call: &Call<'_>, area: &[&[u8]], options: &[&[u8]]) -> Parsed {
    match split_destination(options) {
        (Some(destination), others) if !call.name.ends_with("_ro") => store(
            call,
            call.arguments[0],
            destination,
            &[area, &others].concat(),
        ),
        _ => search(&[area, options].concat()),
    }
}

/// The options are parsed with the set at hand, because they may name one of its members.
pub(super) fn search(options: &[&[u8]]) -> Parsed {
    let options = owned(options);
    Operation::query(Kind::SortedSet, move |set, meter| {
        let options = meter.collect(options.iter(), |_, word| Ok(&word[..]))?;
        let mut search = Search::default();
        search.take_options(set, &options)?;
        let found = search.find(set, meter)?.into_iter();
        meter
            .collect(found, |meter, (metres, member)| {
                search.describe(meter, metres, member)
            })
            .map(Reply::Array)
    })
}

pub(super) fn search_and_store(call: &Call<'_>) -> Parsed {
    let destination = Destination {
        name: call.arguments[0],
        keeps_distances: false,
    };
    store(call, call.rest[0], destination, &call.rest[1..])
}

fn store(
    call: &Call<'_>,
    source: &[u8],
    destination: Destination<'_>,
    options: &[&[u8]],
) -> Parsed {
    let (pair, options) = (
        call.stored_each(&[destination.name, source])?,
        owned(options),
    );
    let (name, keeps_distances) = (call.name, destination.keeps_distances);
    procedure(pair.clone(), move |keys, meter| {
        keys.read(&pair[1])?.query(Kind::SortedSet, |set| {
            let options = meter.collect(options.iter(), |_, word| Ok(&word[..]))?;
            let mut search = Search {
                keeps_distances: Some(keeps_distances),
                ..Search::default()
            };
            search.take_options(set, &options)?;
            if search.with_distance || search.with_hash || search.with_coordinates {
                let what = if name == "geosearchstore" {
                    "GEOSEARCHSTORE"
                } else {
                    "STORE option in GEORADIUS"
                };
                return Err(Reply::failure(format!(
                    "{what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
                )));
            }
            let found = search.find(set, meter)?.into_iter();
            let members =
                meter.collect(found, |_, (metres, member)| match search.keeps_distances {
                    Some(true) => Ok((metres / search.unit, member.name)),
                    _ => Ok((member.score(), member.name)),
                })?;
            store_scored(keys, meter, &pair[0], &members)
        })
    })
}

fn length(argument: &[u8], what: &str) -> Result<f64, Reply> {
    parse_score(argument).ok_or_else(|| Reply::failure(format!("need numeric {what}")))
}

impl Search {
    fn take_options(&mut self, set: &Collection<'_>, mut words: &[&[u8]]) -> Result<(), Reply> {
        while !words.is_empty() {
            words = self.take_option(set, words)?;
        }
        Ok(())
    }

    /// Applies the first option, and returns the words after it.
    fn take_option<'a, 'b>(
        &mut self,
        set: &Collection<'_>,
        words: &'a [&'b [u8]],
    ) -> Result<&'a [&'b [u8]], Reply> {
        match (words[0].to_ascii_lowercase().as_slice(), &words[1..]) {
            (b"asc", _) => self.from = Some(End::Front),
            (b"desc", _) => self.from = Some(End::Back),
            (b"any", _) => self.takes_any = true,
            (b"withdist", _) => self.with_distance = true,
            (b"withhash", _) => self.with_hash = true,
            (b"withcoord", _) => self.with_coordinates = true,
            (b"count", [count, rest @ ..]) => {
                let count @ 1.. = integer(count)? else {
                    return Err(Reply::error("ERR COUNT must be > 0"));
                };
                self.count = Some(magnitude(count));
                return Ok(rest);
            }
            (b"fromlonlat", [longitude, latitude, rest @ ..]) if self.center.is_none() => {
                self.center = Some(parse_place(longitude, latitude)?);
                return Ok(rest);
            }
            (b"frommember", [member, rest @ ..]) if self.center.is_none() => {
                let score = set.find(member).map(Item::score);
                if score.is_none() && !set.is_empty() {
                    return Err(Reply::failure(format!(
                        "member {} does not exist",
                        quoted(member)
                    )));
                }
                self.center = Some(Place::of_score(score.unwrap_or_default()));
                return Ok(rest);
            }
            (b"byradius", [radius, unit, rest @ ..]) if self.shape.is_none() => {
                let radius = length(radius, "radius")?;
                if radius < 0.0 {
                    return Err(Reply::error("ERR radius cannot be negative"));
                }
                self.unit = parse_unit(unit)?;
                self.shape = Some(Shape::Circle(radius * self.unit));
                return Ok(rest);
            }
            (b"bybox", [width, height, unit, rest @ ..]) if self.shape.is_none() => {
                let (width, height) = (length(width, "width")?, length(height, "height")?);
                if width < 0.0 || height < 0.0 {
                    return Err(Reply::error("ERR height or width cannot be negative"));
                }
                self.unit = parse_unit(unit)?;
                let [half_width, half_height] = [width, height].map(|side| side * self.unit / 2.0);
                self.shape = Some(Shape::Box {
                    half_width,
                    half_height,
                });
                return Ok(rest);
            }
            (b"storedist", _) if self.keeps_distances.is_some() => {
                self.keeps_distances = Some(true)
            }
            _ => return Err(SYNTAX_ERROR),
        }
        Ok(&words[1..])
    }

    /// Returns the members in the area, each with its distance in metres.
    fn find<'a>(
        &self,
        set: &'a Collection<'_>,
        meter: &mut Meter<'_>,
    ) -> Result<Vec<(f64, Item<'a>)>, Reply> {
        let center = self.center.ok_or(Reply::error(
            "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for geosearch",
        ))?;
        let shape = self.shape.ok_or(Reply::error(
            "ERR exactly one of BYRADIUS and BYBOX can be specified for geosearch",
        ))?;
        if self.takes_any && self.count.is_none() {
            return Err(Reply::error("ERR the ANY argument requires COUNT argument"));
        }
        let (count, mut found) = (self.count.unwrap_or(usize::MAX), Vec::new());
        let position =
            |score: f64| set.partition_point(Some(score), |member| member.score() < score);
        let cells = shape.cells(center).into_iter();
        for member in
            cells.flat_map(|scores| set.items(position(scores.start)..position(scores.end)))
        {
            meter.spend(size_of::<(f64, Item<'_>)>())?;
            let place = Place::of_score(member.score());
            if shape.contains(center, place) {
                found.push((center.distance_to(place), member));
            }
            if self.takes_any && found.len() == count {
                break;
            }
        }
        match self.from {
            None if self.count.is_none() || self.takes_any => (),
            None | Some(End::Front) => found.sort_by(|one, other| one.0.total_cmp(&other.0)),
            Some(End::Back) => found.sort_by(|one, other| other.0.total_cmp(&one.0)),
        }
        found.truncate(count);
        Ok(found)
    }

    fn describe(&self, meter: &mut Meter<'_>, metres: f64, member: Item<'_>) -> Outcome {
        let mut parts = vec![meter.copy(member.name)?];
        if self.with_distance {
            parts.push(distance(metres, self.unit));
        }
        if self.with_hash {
            parts.push(Reply::Integer(member.score() as i64));
        }
        if self.with_coordinates {
            parts.push(coordinates(Place::of_score(member.score())));
        }
        if parts.len() == 1 {
            return Ok(parts.remove(0));
        }
        let reply = Reply::Array(parts);
        meter.spend(reply.stored_bytes())?;
        Ok(reply)
    }
}
