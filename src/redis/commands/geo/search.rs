//! `GEOSEARCH`, and its older forms `GEORADIUS` and `GEORADIUSBYMEMBER`.

use super::grid::{Place, Shape};
use super::notation::{coordinates, distance, parse_place, parse_unit};
use crate::protocol::collections::{Collection, Item, Kind};
use crate::redis::commands::collections::{End, OTHER_KEY, owned};
use crate::redis::commands::definition::Call;
use crate::redis::commands::meter::Meter;
use crate::redis::commands::operation::{Operation, Parsed};
use crate::redis::wire::arguments::{integer, magnitude};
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
}

pub(super) fn around_place(call: &Call<'_>) -> Parsed {
    let (place, rest) = call.rest.split_at(2);
    search(
        call.name,
        &[&[&b"fromlonlat"[..]], place, &[b"byradius"], rest].concat(),
    )
}

pub(super) fn around_member(call: &Call<'_>) -> Parsed {
    search(
        call.name,
        &[&[b"frommember", call.rest[0], b"byradius"], &call.rest[1..]].concat(),
    )
}

/// The options are parsed with the set at hand, because they may name one of its members.
pub(super) fn search(name: &'static str, options: &[&[u8]]) -> Parsed {
    let options = owned(options);
    Operation::query(Kind::SortedSet, move |set, meter| {
        let options = meter.collect(options.iter(), |_, word| Ok(&word[..]))?;
        let (mut search, mut rest) = (Search::default(), &options[..]);
        while !rest.is_empty() {
            rest = search.take_option(name, set, rest)?;
        }
        search.run(set, meter)
    })
}

fn length(argument: &[u8], what: &str) -> Result<f64, Reply> {
    parse_score(argument).ok_or_else(|| Reply::failure(format!("need numeric {what}")))
}

impl Search {
    /// Applies the first option of the command with this name, and returns the words after it.
    fn take_option<'a, 'b>(
        &mut self,
        name: &str,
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
            (b"store" | b"storedist", [_, ..])
                if matches!(name, "georadius" | "georadiusbymember") =>
            {
                return Err(OTHER_KEY);
            }
            _ => return Err(SYNTAX_ERROR),
        }
        Ok(&words[1..])
    }

    fn run(&self, set: &Collection<'_>, meter: &mut Meter<'_>) -> Outcome {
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
        let position = |score: f64| set.partition_point(|member| member.score() < score);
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
        let found = found.into_iter().take(count);
        meter
            .collect(found, |meter, (metres, member)| {
                self.describe(meter, metres, member)
            })
            .map(Reply::Array)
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
