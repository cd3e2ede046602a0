//! `Rng` is a small random number generator that always produces the same sequence for the same seed.
//!
//! It chooses the members to gossip with and to probe, so a test with a thousand nodes can be repeated
//! exactly. It is not cryptographically secure.

/// The generator splitmix64 (Steele, Lea and Flood, 2014).
#[derive(Debug, Clone)]
pub struct Rng {
    state: u64,
}

/// The splitmix64 finalizer. Flipping any input bit flips about half of the output bits.
pub(crate) fn mix(bits: u64) -> u64 {
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

impl Rng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Rng {
        Rng { state: seed }
    }

    /// Returns the next 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.state)
    }

    /// Returns a random number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        // The high half of the product. Its bias is negligible for the bounds used here.
        ((u128::from(self.bits()) * bound as u128) >> 64) as usize
    }

    /// Returns a random number that is at least 0 and less than 1.
    pub fn fraction(&mut self) -> f64 {
        (self.bits() >> 11) as f64 / (1u64 << 53) as f64
    }

    /// Returns true with probability `wanted / all`. If `all` nodes call this, `wanted` of them are
    /// chosen on average.
    pub fn is_chosen(&mut self, wanted: f64, all: usize) -> bool {
        self.fraction() < wanted / all.max(1) as f64
    }

    /// Returns a random element of `items`, or `None` if there are no items.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len()))
    }

    /// Shuffles `items`.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last + 1));
        }
    }

    /// Returns up to `limit` randomly chosen elements of `items`.
    pub fn sample<T>(&mut self, mut items: Vec<T>, limit: usize) -> Vec<T> {
        self.shuffle(&mut items);
        items.truncate(limit);
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_below_the_bound_comes_up() {
        let mut random = Rng::new(0);
        let mut numbers: Vec<_> = (0..100).map(|_| random.below(3)).collect();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers, [0, 1, 2]);
    }
}
