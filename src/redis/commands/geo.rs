//! The commands on geo sets, which are sorted sets whose scores stand for places.

mod grid;
mod notation;
mod search;

use self::grid::Place;
use self::notation::{coordinates, distance, parse_place, parse_unit};
use super::collections::{Describe, look_up_each, owned};
use super::definition::{Access, Call, Command, KeyUse, STORES_ONE, across, reads, writes};
use super::operation::{Operation, Parsed};
use super::sorted_sets;
use crate::protocol::collections::Kind::SortedSet;
use crate::redis::wire::arguments::is;
use crate::redis::wire::reply::{Reply, SYNTAX_ERROR};

const SEARCH: &str = "key,FROMMEMBER member|FROMLONLAT longitude latitude,BYRADIUS radius|BYBOX width height,\
    M|KM|FT|MI,[ASC|DESC],[COUNT count [ANY]],[WITHCOORD],[WITHDIST],[WITHHASH]";
const SEARCH_AND_STORE: &str = "destination,source,FROMMEMBER member|FROMLONLAT longitude latitude,\
    BYRADIUS radius|BYBOX width height,M|KM|FT|MI,[ASC|DESC],[COUNT count [ANY]],[STOREDIST]";
const AROUND_PLACE: &str = "key,longitude,latitude,radius,M|KM|FT|MI,\
    [ASC|DESC],[COUNT count [ANY]],[WITHCOORD],[WITHDIST],[WITHHASH]";
const AROUND_MEMBER: &str =
    "key,member,radius,M|KM|FT|MI,[ASC|DESC],[COUNT count [ANY]],[WITHCOORD],[WITHDIST],[WITHHASH]";

const MAY_STORE_AROUND_PLACE: KeyUse =
    (Access::Write, [1, 1, 1], |words| search::touches(words, 5));
const MAY_STORE_AROUND_MEMBER: KeyUse =
    (Access::Write, [1, 1, 1], |words| search::touches(words, 4));

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    writes("geoadd", -5, "key,[NX|XX],[CH],longitude,latitude,member,[longitude latitude member ...]", add),
    reads("geopos", -2, "key,[member ...]", |call| look_up_each(SortedSet, call, POSITION)),
    reads("geohash", -2, "key,[member ...]", |call| look_up_each(SortedSet, call, GEOHASH)),
    reads("geodist", -4, "key,member,member,[M|KM|FT|MI]", measure),
    reads("geosearch", -7, SEARCH, |call| search::search(call.rest)),
    across("geosearchstore", -8, SEARCH_AND_STORE, STORES_ONE, search::search_and_store),
    across("georadius", -6, AROUND_PLACE, MAY_STORE_AROUND_PLACE, search::around_place),
    reads("georadius_ro", -6, AROUND_PLACE, search::around_place),
    across("georadiusbymember", -5, AROUND_MEMBER, MAY_STORE_AROUND_MEMBER, search::around_member),
    reads("georadiusbymember_ro", -5, AROUND_MEMBER, search::around_member),
];

const POSITION: Describe = |_, member| {
    Ok(member.map_or(Reply::NilArray, |member| {
        coordinates(Place::of_score(member.score()))
    }))
};

const GEOHASH: Describe = |_, member| {
    Ok(member.map_or(Reply::Nil, |member| {
        Reply::Bytes(Place::of_score(member.score()).geohash())
    }))
};

/// Turns `GEOADD` into a `ZADD`.
fn add(call: &Call<'_>) -> Parsed {
    let is_option = |word: &&[u8]| ["nx", "xx", "ch"].iter().any(|option| is(word, option));
    let mut words = Vec::from_iter(call.rest.iter().copied().take_while(is_option));
    let has = |option: &str| words.iter().any(|word| is(word, option));
    let (members, surplus) = call.rest[words.len()..].as_chunks();
    if !surplus.is_empty() || (has("nx") && has("xx")) {
        return Err(SYNTAX_ERROR);
    }
    let mut scores = Vec::new();
    for [longitude, latitude, _] in members {
        scores.push(parse_place(longitude, latitude)?.score().to_string());
    }
    for (score, [.., name]) in scores.iter().zip(members) {
        words.extend([score.as_bytes(), name]);
    }
    sorted_sets::add(&words)
}

fn measure(call: &Call<'_>) -> Parsed {
    let unit = match call.rest[2..] {
        [] => 1.0,
        [unit] => parse_unit(unit)?,
        _ => return Err(SYNTAX_ERROR),
    };
    let names = owned(&call.rest[..2]);
    Operation::query(SortedSet, move |set, _| {
        let place = |name: &[u8]| Some(Place::of_score(set.find(name)?.score()));
        let places = place(&names[0]).zip(place(&names[1]));
        Ok(places.map_or(Reply::Nil, |(from, to)| {
            distance(from.distance_to(to), unit)
        }))
    })
}
