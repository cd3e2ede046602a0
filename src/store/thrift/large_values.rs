//! The Thrift methods that read and write [large values](crate::protocol::large) in parts.

use super::rights::{check_read, check_write};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::large::ContentId;
use crate::store::keys::{Change, Write, Written};
use crate::store::log_store::LogStore;

fn position(number: i32) -> Result<usize, StoreError> {
    usize::try_from(number)
        .map_err(|_| RefusalKind::Invalid.because("a position must not be negative"))
}

impl LogStore {
    /// The id is a secret that only the readers of some key with that content have learned.
    pub(super) fn read_piece(
        &self,
        key: &[u8],
        id: &[u8],
        first: i32,
    ) -> Result<Vec<u8>, StoreError> {
        check_read(key)?;
        let id = ContentId::try_from(id)
            .map_err(|_| RefusalKind::Invalid.because("the id is malformed"))?;
        self.keys.read_piece(key, id, position(first)?)
    }

    pub(super) fn write_piece(
        &self,
        key: &[u8],
        link: &[u8],
        first: i32,
        records: &[u8],
    ) -> Result<(), StoreError> {
        check_write(key)?;
        self.uploads.add(key, link, position(first)?, records)
    }

    /// Writes the upload whose link is the value of `write`.
    pub(super) fn write_link(&self, write: Write<'_>) -> Result<Written, StoreError> {
        check_write(write.key)?;
        let (key, Change::Put(link)) = (write.key, write.change) else {
            return Err(RefusalKind::Invalid.because("the write has no link"));
        };
        let value = self.uploads.value(key, link)?;
        let content = value.large().expect("an upload is a large value");
        let records = content.piece(0, usize::MAX).expect("the upload is whole");
        let change = Change::PutLarge(&value, &records);
        let written = self
            .keys
            .write(vec![Write { change, ..write }])?
            .swap_remove(0);
        self.uploads.end(key, link);
        Ok(written)
    }
}
