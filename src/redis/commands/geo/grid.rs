//! Places on the earth, and the grid by which Redis turns them into scores.
//!
//! A score interleaves 26 bits of the longitude with 26 bits of the latitude. Each cell of a coarser grid is therefore
//! a range of scores, and a search reads only the cell of its center and the cells around it.

use std::f64::consts::PI;
use std::ops::Range;

/// The radius of the earth, and the width of a cell at level 1. Both are in metres, and have the values of Redis.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const HALF_EQUATOR: f64 = 20_037_726.37;

/// At each level, an axis has twice as many cells as at the level before.
const FINEST: u32 = 26;

/// The degrees on either side of zero that the grid covers.
#[derive(Clone, Copy)]
struct Axis(f64);

const LONGITUDE: Axis = Axis(180.0);
const LATITUDE: Axis = Axis(85.051_128_78);

impl Axis {
    fn cell(self, degrees: f64, level: u32) -> i64 {
        ((degrees + self.0) / (2.0 * self.0) * f64::from(1 << level)) as i64
    }

    fn start_of(self, cell: i64, level: u32) -> f64 {
        cell as f64 / f64::from(1 << level) * (2.0 * self.0) - self.0
    }

    fn middle_of(self, cell: i64) -> f64 {
        let middle = (self.start_of(cell, FINEST) + self.start_of(cell + 1, FINEST)) / 2.0;
        middle.clamp(-self.0, self.0)
    }

    /// Returns true if the cell of `degrees` and its two neighbours cover `reach` degrees on both sides.
    fn covers(self, degrees: f64, reach: f64, level: u32) -> bool {
        let cell = self.cell(degrees, level);
        self.start_of(cell - 1, level) <= degrees - reach
            && degrees + reach <= self.start_of(cell + 2, level)
    }
}

fn interleave(column: i64, row: i64) -> i64 {
    (0..=FINEST).fold(0, |bits, at| {
        bits | (column >> at & 1) << (2 * at + 1) | (row >> at & 1) << (2 * at)
    })
}

fn even_bits(bits: u64) -> i64 {
    (0..32).fold(0, |number, at| number | (bits >> (2 * at) & 1) << at) as i64
}

#[derive(Clone, Copy)]
pub(super) struct Place {
    pub longitude: f64,
    pub latitude: f64,
}

impl Place {
    pub fn is_on_grid(self) -> bool {
        self.longitude.abs() <= LONGITUDE.0 && self.latitude.abs() <= LATITUDE.0
    }

    pub fn of_score(score: f64) -> Place {
        Place {
            longitude: LONGITUDE.middle_of(even_bits(score as u64 >> 1)),
            latitude: LATITUDE.middle_of(even_bits(score as u64)),
        }
    }

    pub fn score(self) -> i64 {
        self.bits(LATITUDE)
    }

    fn bits(self, latitude: Axis) -> i64 {
        interleave(
            LONGITUDE.cell(self.longitude, FINEST),
            latitude.cell(self.latitude, FINEST),
        )
    }

    /// Returns the standard geohash, whose grid reaches the poles. The bits suffice for ten of its eleven digits.
    pub fn geohash(self) -> Vec<u8> {
        let bits = self.bits(Axis(90.0));
        let digit = |number: u32| {
            b"0123456789bcdefghjkmnpqrstuvwxyz"[(bits >> (52 - 5 * number)) as usize % 32]
        };
        (1..=10).map(digit).chain(*b"0").collect()
    }

    /// Returns the metres along a great circle, by the haversine formula.
    pub fn distance_to(self, other: Place) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        if self.longitude == other.longitude {
            return EARTH_RADIUS * (to - from).abs();
        }
        let across = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        let haversine = ((to - from) / 2.0).sin().powi(2) + from.cos() * to.cos() * across * across;
        2.0 * EARTH_RADIUS * haversine.sqrt().min(1.0).asin()
    }
}

/// The area of a search, in metres from its center.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Circle(f64),
    Box { half_width: f64, half_height: f64 },
}

impl Shape {
    pub fn contains(self, center: Place, place: Place) -> bool {
        match self {
            Shape::Circle(radius) => center.distance_to(place) <= radius,
            Shape::Box {
                half_width,
                half_height,
            } => {
                let corner = Place {
                    longitude: center.longitude,
                    ..place
                };
                corner.distance_to(center) <= half_height && place.distance_to(corner) <= half_width
            }
        }
    }

    /// Returns the scores of the cells that cover the shape, in the order in which Redis searches them.
    pub fn cells(self, center: Place) -> Vec<Range<f64>> {
        let (level, mut cells) = (self.level(center), Vec::new());
        let (column, row) = (
            LONGITUDE.cell(center.longitude, level),
            LATITUDE.cell(center.latitude, level),
        );
        let mut add = |column: i64, row: i64| {
            let (bits, shift) = (interleave(column, row), 2 * (FINEST - level));
            let scores = (bits << shift) as f64..((bits + 1) << shift) as f64;
            if !cells.contains(&scores) {
                cells.push(scores);
            }
        };
        // A center on the very edge of the grid has a cell beyond it.
        add(column, row);
        for (east, north) in [
            (0, 1),
            (0, -1),
            (1, 0),
            (-1, 0),
            (1, 1),
            (-1, 1),
            (1, -1),
            (-1, -1),
            (0, 0),
        ] {
            add(
                (column + east).rem_euclid(1 << level),
                (row + north).rem_euclid(1 << level),
            );
        }
        cells
    }

    /// Returns a level at which nine cells cover the shape.
    fn level(self, center: Place) -> u32 {
        let (across, along, radius) = match self {
            Shape::Circle(radius) => (radius, radius, radius),
            Shape::Box {
                half_width,
                half_height,
            } => (half_width, half_height, half_width.hypot(half_height)),
        };
        // Cells get narrower towards the poles.
        let narrowing = [66.0, 80.0]
            .iter()
            .filter(|latitude| center.latitude.abs() > **latitude)
            .count();
        let level = (HALF_EQUATOR / radius).log2().ceil() - 1.0 - narrowing as f64;
        let mut level = (level as u32).clamp(1, FINEST);
        let along = (along / EARTH_RADIUS).to_degrees();
        let farthest = (center.latitude.abs() + along).min(LATITUDE.0).to_radians();
        // A great circle is shorter than the way along a parallel, above all near a pole.
        let half_angle = (across / EARTH_RADIUS).min(PI) / 2.0;
        let sine = half_angle.sin() / farthest.cos();
        let across = 2.0 * sine.min(1.0).asin().to_degrees();
        while level > 1
            && !(LONGITUDE.covers(center.longitude, across, level)
                && LATITUDE.covers(center.latitude, along, level))
        {
            level -= 1;
        }
        level
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Counts the cells that have `place`, for the smallest circle and the smallest box that reach it.
    fn cells_with(center: Place, place: Place) -> [usize; 2] {
        let corner = Place {
            longitude: center.longitude,
            ..place
        };
        let (half_width, half_height) = (place.distance_to(corner), corner.distance_to(center));
        [
            Shape::Circle(center.distance_to(place)),
            Shape::Box {
                half_width,
                half_height,
            },
        ]
        .map(|shape| {
            let cells = shape.cells(center).into_iter();
            cells
                .filter(|cell| cell.contains(&(place.score() as f64)))
                .count()
        })
    }

    #[test]
    fn a_search_reaches_around_a_pole() {
        let [center, place] = [107.2, -4.0].map(|longitude| Place {
            longitude,
            latitude: 84.4,
        });
        assert_eq!(cells_with(center, place), [1, 1]);
    }

    proptest! {
        #[test]
        fn exactly_one_cell_of_a_search_has_a_place_on_its_rim(
            longitude in -180.0..180.0, latitude in -85.0..85.0, east in -1.0..1.0_f64, north in -1.0..1.0_f64,
        ) {
            for degrees in [0.0001, 0.01, 1.0, 10.0, 40.0, 180.0] {
                let center = Place { longitude, latitude };
                let place = Place {
                    longitude: (longitude + east * degrees + 180.0).rem_euclid(360.0) - 180.0,
                    latitude: (latitude + north * degrees).clamp(-85.0, 85.0),
                };
                prop_assert_eq!(cells_with(center, place), [1, 1]);
            }
        }
    }
}
