//! Places and distances as they appear in arguments and replies.

use super::grid::Place;
use crate::redis::wire::float::parse_score;
use crate::redis::wire::reply::{NOT_A_FLOAT, Reply};

pub(super) fn parse_place(longitude: &[u8], latitude: &[u8]) -> Result<Place, Reply> {
    let (longitude, latitude) = parse_score(longitude)
        .zip(parse_score(latitude))
        .ok_or(NOT_A_FLOAT)?;
    let place = Place {
        longitude,
        latitude,
    };
    if !place.is_on_grid() {
        return Err(Reply::failure(format!(
            "invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        )));
    }
    Ok(place)
}

/// Returns the metres in a unit.
pub(super) fn parse_unit(name: &[u8]) -> Result<f64, Reply> {
    match name.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(Reply::error(
            "ERR unsupported unit provided. please use M, KM, FT, MI",
        )),
    }
}

pub(super) fn coordinates(place: Place) -> Reply {
    let text = |degrees: f64| {
        format!("{degrees:.17}")
            .trim_end_matches('0')
            .trim_end_matches('.')
            .into()
    };
    Reply::Array(
        [place.longitude, place.latitude]
            .map(text)
            .map(Reply::Double)
            .into(),
    )
}

pub(super) fn distance(metres: f64, unit: f64) -> Reply {
    Reply::string(&format!("{:.4}", metres / unit))
}
