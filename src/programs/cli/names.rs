//! Reads a list of names as `find` prints it, in which no byte is escaped.

use std::io::{BufRead, BufReader, Read};

use crate::base::error::Error;
use crate::client::bulk::keys::{Escapes, Keys};
use crate::protocol::limits::MAX_KEY;

/// Passes each name to `take` as it arrives, until the input ends or there is an error. Each name is a line, or ends
/// with a zero byte if `is_null` is true.
pub(crate) fn read_names(
    input: impl Read,
    is_null: bool,
    mut take: impl FnMut(Vec<u8>) -> Result<(), Error>,
) -> Result<(), Error> {
    if !is_null {
        return Keys::open(input, Escapes::Literal)?.try_for_each(|key| match key? {
            key if key.contains(&0) => Err(Error::Usage(
                "the input contains zero bytes; if they separate the keys, use --null".into(),
            )),
            key => take(key),
        });
    }
    let mut input = BufReader::new(input);
    loop {
        let (mut key, mut limited) = (Vec::new(), input.by_ref().take(MAX_KEY as u64 + 1));
        if limited.read_until(0, &mut key).map_err(Error::Io)? == 0 {
            return Ok(());
        }
        let has_end = key.pop_if(|last| *last == 0).is_some();
        if key.len() > MAX_KEY || !has_end && key.ends_with(b"\n") {
            let why = format!(
                "with --null, each key must end with a zero byte and be at most {MAX_KEY} bytes long"
            );
            return Err(Error::Usage(why));
        }
        take(key)?;
    }
}
