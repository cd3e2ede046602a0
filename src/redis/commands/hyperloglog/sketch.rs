//! `Sketch`: a HyperLogLog with the hash, the estimate and the bytes of Redis, so that values can move both ways.
//!
//! A value starts with `HYLL`, the number of its encoding, three zeros, and a cached count of eight bytes whose last
//! bit marks it as stale. The dense encoding (0) packs the registers into six bits each, from the lowest bit on. The
//! sparse encoding (1) consists of runs, in which each number stands for one more than it says:
//!
//! | bits | meaning |
//! |---|---|
//! | `00nnnnnn`, `01nnnnnn nnnnnnnn` | `n` registers are empty. |
//! | `1vvvvvnn` | `n` registers have the value `v`. |

use std::f64::consts::LN_2;

use crate::redis::wire::reply::Reply;

/// The lowest bits of a hash choose a register. It keeps the latest position at which the other bits had their first 1.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const MAX_RANK: usize = 64 - INDEX_BITS as usize + 1;

const DENSE_HEADER: &[u8; 16] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
const SPARSE_HEADER: &[u8; 16] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";
pub(super) const DENSE_LEN: usize = DENSE_HEADER.len() + REGISTERS * 6 / 8;

/// Redis's default for the length at which a value becomes dense.
const MAX_SPARSE_LEN: usize = 3000;

const OTHER_STRING: Reply = Reply::error("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: Reply = Reply::error("INVALIDOBJ Corrupted HLL object detected");

pub(super) struct Sketch {
    registers: Vec<u8>,
    is_dense: bool,
}

impl Sketch {
    /// A missing value is an empty sketch.
    pub fn decode(value: Option<&[u8]>) -> Result<Sketch, Reply> {
        let (registers, is_dense) = match value {
            None => (vec![0; REGISTERS], false),
            Some(value) => match value.split_at_checked(DENSE_HEADER.len()) {
                Some(([b'H', b'Y', b'L', b'L', 0, ..], body)) if value.len() == DENSE_LEN => {
                    (unpack(body), true)
                }
                Some(([b'H', b'Y', b'L', b'L', 1, ..], body)) => {
                    (expand(body).ok_or(CORRUPTED)?, false)
                }
                _ => return Err(OTHER_STRING),
            },
        };
        Ok(Sketch {
            registers,
            is_dense,
        })
    }

    /// Adds the element with this [`hash`], and returns true if a register has changed.
    pub fn add(&mut self, hash: u64) -> bool {
        let rank = ((hash >> INDEX_BITS).trailing_zeros() as u8 + 1).min(MAX_RANK as u8);
        let register = &mut self.registers[hash as usize % REGISTERS];
        let is_higher = rank > *register;
        *register = rank.max(*register);
        is_higher
    }

    /// Adds the elements of another sketch.
    pub fn merge(&mut self, other: &Sketch) {
        for (register, rank) in self.registers.iter_mut().zip(&other.registers) {
            *register = *rank.max(register);
        }
        self.is_dense |= other.is_dense;
    }

    pub fn encode(&self) -> Vec<u8> {
        if !self.is_dense
            && let Some(bytes) = self.encode_runs()
        {
            return bytes;
        }
        let mut bytes = DENSE_HEADER.to_vec();
        for [a, b, c, d] in self.registers.as_chunks().0 {
            bytes.extend([a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]);
        }
        bytes
    }

    fn encode_runs(&self) -> Option<Vec<u8>> {
        let mut bytes = SPARSE_HEADER.to_vec();
        for run in self.registers.chunk_by(u8::eq) {
            match (run[0], run.len() - 1) {
                (0, more @ ..64) => bytes.push(more as u8),
                (0, more) => bytes.extend((0x4000 | more as u16).to_be_bytes()),
                (value @ 1..=32, _) => {
                    bytes.extend(
                        run.chunks(4)
                            .map(|part| 0x80 | (value - 1) << 2 | (part.len() as u8 - 1)),
                    );
                }
                _ => return None,
            }
        }
        (bytes.len() <= MAX_SPARSE_LEN).then_some(bytes)
    }

    /// Returns Otmar Ertl's improved estimate, which corrects for the registers that are empty or at their maximum.
    pub fn count(&self) -> i64 {
        let (mut histogram, all) = ([0_u32; 64], REGISTERS as f64);
        for rank in &self.registers {
            histogram[usize::from(*rank)] += 1;
        }
        let histogram = histogram.map(f64::from);
        let of_full = all * tau(1.0 - histogram[MAX_RANK] / all);
        let sum = histogram[1..MAX_RANK]
            .iter()
            .rfold(of_full, |sum, registers| (sum + registers) / 2.0);
        (0.5 / LN_2 * all * all / (sum + all * sigma(histogram[0] / all))).round() as i64
    }
}

fn unpack(packed: &[u8]) -> Vec<u8> {
    let four = |&[a, b, c]: &[u8; 3]| {
        [
            a & 63,
            (a >> 6 | b << 2) & 63,
            (b >> 4 | c << 4) & 63,
            c >> 2,
        ]
    };
    Vec::from_iter(packed.as_chunks().0.iter().map(four)).into_flattened()
}

/// Returns None unless the runs cover exactly all registers.
fn expand(runs: &[u8]) -> Option<Vec<u8>> {
    let (mut registers, mut filled, mut bytes) = (vec![0; REGISTERS], 0, runs.iter());
    while let Some(&byte) = bytes.next() {
        let (value, more) = match byte >> 6 {
            0 => (0, usize::from(byte)),
            1 => (0, usize::from(byte & 63) << 8 | usize::from(*bytes.next()?)),
            _ => ((byte >> 2 & 31) + 1, usize::from(byte & 3)),
        };
        registers.get_mut(filled..=filled + more)?.fill(value);
        filled += more + 1;
    }
    (filled == REGISTERS).then_some(registers)
}

/// After this many terms, neither series changes an `f64`. Only σ(1) keeps growing, and by then gives a count of 0.
const TERMS: i32 = 64;

/// σ(x) = x + Σ x^(2^k) · 2^(k−1)
fn sigma(x: f64) -> f64 {
    let mut power = x;
    (1..=TERMS).fold(x, |sum, k| {
        power *= power;
        sum + power * 2_f64.powi(k - 1)
    })
}

/// τ(x) = (1 − x − Σ (1 − x^(2^−k))² · 2^−k) / 3
fn tau(x: f64) -> f64 {
    let mut root = x;
    let rest = (1..=TERMS).fold(1.0 - x, |rest, k| {
        root = root.sqrt();
        rest - (1.0 - root).powi(2) * 2_f64.powi(-k)
    });
    rest / 3.0
}

/// Returns Austin Appleby's MurmurHash64A, with the seed that Redis uses.
pub(super) fn hash(element: &[u8]) -> u64 {
    let multiply = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |number: u64| number ^ number >> 47;
    let (words, tail) = element.as_chunks();
    let mut hash = 0xadc8_3b19 ^ multiply(element.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        hash = multiply(
            hash ^ tail
                .iter()
                .rfold(0, |word, byte| word << 8 | u64::from(*byte)),
        );
    }
    fold(multiply(fold(hash)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_that_miss_or_exceed_the_registers_are_corrupted() {
        for runs in [
            &b""[..],
            b"\x7f",
            b"\x7f\xfe",
            b"\x7f\xff\x80",
            &[0xff; 5000],
        ] {
            assert_eq!(
                Sketch::decode(Some(&[SPARSE_HEADER, runs].concat())).err(),
                Some(CORRUPTED)
            );
        }
    }

    #[test]
    fn a_rank_that_no_run_can_hold_makes_the_value_dense() {
        let mut sketch = Sketch::decode(None).unwrap();
        assert!(sketch.add(5));
        let decoded = Sketch::decode(Some(&sketch.encode())).unwrap();
        assert!(decoded.is_dense && decoded.registers == sketch.registers);
        assert_eq!(decoded.count(), 1);
    }
}
