//! `Ranges`: a set of points on the ring.

use std::ops::{BitAnd, BitOr, BitOrAssign, RangeInclusive, Sub, SubAssign};

use serde::{Deserialize, Serialize};

use super::placement::{Key, Placement};

/// It is stored as the ascending points at which membership of the set flips. The first one begins a range.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ranges(Vec<u32>);

impl Ranges {
    pub const NONE: Ranges = Ranges(Vec::new());

    pub fn all() -> Ranges {
        Ranges(vec![0])
    }

    pub fn of(points: RangeInclusive<u32>) -> Ranges {
        Ranges::of_ascending([points])
    }

    /// Returns the union of ranges, each of which lies after the one before.
    pub fn of_ascending(ranges: impl IntoIterator<Item = RangeInclusive<u32>>) -> Ranges {
        let mut flips = Vec::new();
        for points in ranges {
            if flips.pop_if(|end| *end == *points.start()).is_none() {
                flips.push(*points.start());
            }
            flips.extend(points.end().checked_add(1));
        }
        Ranges(flips)
    }

    /// Returns the ranges of each member of a placement, in which every key has this many replicas.
    pub fn of_placement(placement: &Placement, replicas: usize) -> Vec<Ranges> {
        let mut all = vec![Ranges::NONE; placement.members().len()];
        if placement.is_empty() {
            return all;
        }
        let mut starts = Vec::from_iter(placement.arc_starts(0..=u32::MAX).chain([0]));
        starts.sort_unstable();
        starts.dedup();
        for point in starts {
            let owners = placement.owner_indexes(Key { point, bytes: b"" }, replicas);
            for (index, ranges) in all.iter_mut().enumerate() {
                ranges.set_from(point, owners.contains(&(index as u16)));
            }
        }
        all
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn is_all(&self) -> bool {
        self.0 == [0]
    }

    pub fn contains(&self, point: u32) -> bool {
        self.0.partition_point(|flip| *flip <= point) % 2 == 1
    }

    pub fn covers(&self, other: &Ranges) -> bool {
        self == other || (other - self).is_empty()
    }

    pub fn overlaps(&self, other: &Ranges) -> bool {
        !(self & other).is_empty()
    }

    /// Yields the points at which a range begins, or at which one has just ended.
    pub fn bounds(&self) -> impl Iterator<Item = u32> {
        self.0.iter().copied()
    }

    /// Makes all points from `point` on members of the set, or none of them. No earlier call may name a later point.
    fn set_from(&mut self, point: u32, is_member: bool) {
        if is_member != (self.0.len() % 2 == 1) {
            self.0.push(point);
        }
    }

    fn combine(&self, other: &Ranges, keep: fn(bool, bool) -> bool) -> Ranges {
        let (mut result, mut own, mut others) = (Ranges::NONE, 0, 0);
        // `own` and `others` count the flips so far, so each is odd inside its set.
        while let Some(point) = match (self.0.get(own), other.0.get(others)) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        } {
            own += usize::from(self.0.get(own) == Some(point));
            others += usize::from(other.0.get(others) == Some(point));
            result.set_from(*point, keep(own % 2 == 1, others % 2 == 1));
        }
        result
    }
}

impl BitOr for &Ranges {
    type Output = Ranges;

    fn bitor(self, other: &Ranges) -> Ranges {
        self.combine(other, |one, other| one || other)
    }
}

impl BitAnd for &Ranges {
    type Output = Ranges;

    fn bitand(self, other: &Ranges) -> Ranges {
        self.combine(other, |one, other| one && other)
    }
}

impl Sub for &Ranges {
    type Output = Ranges;

    fn sub(self, other: &Ranges) -> Ranges {
        self.combine(other, |one, other| one && !other)
    }
}

impl BitOrAssign<&Ranges> for Ranges {
    fn bitor_assign(&mut self, other: &Ranges) {
        *self = &*self | other;
    }
}

impl SubAssign<&Ranges> for Ranges {
    fn sub_assign(&mut self, other: &Ranges) {
        *self = &*self - other;
    }
}

/// Collects the union.
impl<'a> FromIterator<&'a Ranges> for Ranges {
    fn from_iter<I: IntoIterator<Item = &'a Ranges>>(sets: I) -> Ranges {
        sets.into_iter().fold(Ranges::NONE, |all, set| &all | set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::location::Location;
    use crate::protocol::placement::ProcessId;

    #[test]
    fn set_operations_agree_with_the_points_of_their_operands() {
        let points = [0, 1, 5, 6, u32::MAX - 1, u32::MAX];
        let spans = points.map(|start| points.map(|end| start.min(end)..=start.max(end)));
        for one in spans.as_flattened() {
            for other in spans.as_flattened() {
                let (left, right) = (&Ranges::of(one.clone()), &Ranges::of(other.clone()));
                for point in points.into_iter().chain([3, 7]) {
                    let (a, b) = (one.contains(&point), other.contains(&point));
                    let found = [left | right, left & right, left - right];
                    assert_eq!(
                        found.map(|it| it.contains(point)),
                        [a || b, a && b, a && !b]
                    );
                }
                assert_eq!(&(left - right) | &(left & right), *left);
            }
        }
    }

    #[test]
    fn the_ranges_of_a_member_have_the_keys_that_it_owns() {
        let node = |port: u16| ProcessId {
            zone: Some(u32::from(port % 2)),
            ..ProcessId::new(Location::new("host", port).unwrap(), 1)
        };
        let placement = Placement::new((1..=5).map(node));
        let ranges = Ranges::of_placement(&placement, 2);
        let near_bounds = ranges[0].bounds().flat_map(|it| [it.wrapping_sub(1), it]);
        for point in near_bounds.chain([0, u32::MAX]) {
            for (member, ranges) in placement.members().zip(&ranges) {
                let owns = placement.owns(member, Key { point, bytes: b"" }, 2);
                assert_eq!(ranges.contains(point), owns);
            }
        }
        assert!(
            Ranges::of_placement(&placement, 5)
                .iter()
                .all(Ranges::is_all)
        );
    }
}
