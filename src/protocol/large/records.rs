//! *Runs* of records, in which each record follows its length. A leaf, a piece and the insertion of a patch are runs.
//!
//! A length has seven bits in each byte, the lowest bits first. The top bit says that another byte follows.

use xxhash_rust::xxh3::xxh3_64;

/// Stored or received bytes break the rules of their encoding, or a part of a value cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Damaged;

pub(super) fn put_number(mut number: usize, bytes: &mut Vec<u8>) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Removes and returns the first number, which must fit into 32 bits.
#[inline]
pub(super) fn take_number(bytes: &mut &[u8]) -> Option<usize> {
    let mut number = 0_u64;
    for shift in [0, 7, 14, 21, 28] {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return u32::try_from(number).ok().map(|number| number as usize);
        }
    }
    None
}

/// Appends one record, which consists of these parts.
pub(crate) fn put_record(parts: &[&[u8]], run: &mut Vec<u8>) {
    put_number(parts.iter().map(|part| part.len()).sum(), run);
    parts.iter().for_each(|part| run.extend_from_slice(part));
}

/// Yields the records of a run. The field is the part of the run that has not been read.
#[derive(Clone, Default)]
pub(crate) struct Records<'a>(pub &'a [u8]);

impl<'a> Iterator for Records<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let mut rest = self.0;
        let length = take_number(&mut rest)?;
        let record = rest.split_off(..length)?;
        self.0 = rest;
        Some(record)
    }
}

/// Returns the first `count` records of a run, and the rest.
pub(super) fn split_run(run: &[u8], count: usize) -> (&[u8], &[u8]) {
    let mut records = Records(run);
    records.by_ref().take(count).for_each(drop);
    run.split_at(run.len() - records.0.len())
}

/// Describes some records, however they are divided into chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Totals {
    pub records: usize,
    /// The bytes of the records, without their lengths.
    pub bytes: usize,
    /// The sum of the XXH3 of each record.
    pub checksum: u64,
}

impl Totals {
    /// Fails unless the run ends with a whole record.
    pub(super) fn of(run: &[u8]) -> Result<Totals, Damaged> {
        let (mut totals, mut records) = (Totals::default(), Records(run));
        for record in &mut records {
            totals.records += 1;
            totals.bytes += record.len();
            totals.checksum = totals.checksum.wrapping_add(xxh3_64(record));
        }
        records.0.is_empty().then_some(totals).ok_or(Damaged)
    }

    pub(super) fn add(&mut self, added: Totals) {
        self.records += added.records;
        self.bytes += added.bytes;
        self.checksum = self.checksum.wrapping_add(added.checksum);
    }

    /// The totals of a remote tree are only claimed, so they may be too small.
    pub(super) fn remove(&mut self, removed: Totals) {
        self.records -= removed.records;
        self.bytes = self.bytes.saturating_sub(removed.bytes);
        self.checksum = self.checksum.wrapping_sub(removed.checksum);
    }
}
