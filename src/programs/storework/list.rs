//! `List`: reads the names of the tasks from stdin, a file or the command line, and hands them on in batches.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use regex_lite::Regex;

use super::options::Options;
use crate::base::error::Error;
use crate::programs::cli::{self, TextOptions};

/// The word before each list of values on the command line.
const MARK: &str = ":::";

/// The most names that are registered at a time.
const BATCH: usize = 5_000;

/// The pause before a batch is registered. Ctrl-C can cut the last name of a pipeline short, and in this time the same
/// signal stops the worker.
const LINGER: Duration = Duration::from_millis(10);

enum Source {
    File {
        file: File,
        is_null: bool,
        text: TextOptions,
    },
    /// The lists after `:::`. Each combination of their values is a name.
    Arguments(Vec<Vec<OsString>>),
}

pub struct List {
    source: Source,
    separator: Option<Regex>,
}

/// Splits words into the command and the lists that follow it.
pub fn split_at_lists(words: &[OsString]) -> (&[OsString], &[OsString]) {
    let is_mark = |word: &OsString| word.as_bytes().starts_with(MARK.as_bytes());
    words.split_at(words.iter().position(is_mark).unwrap_or(words.len()))
}

impl List {
    /// `lists` is the part of the command line that starts with `:::`.
    pub fn open(options: &Options, lists: &[OsString]) -> Result<List, Error> {
        let source = if lists.is_empty() {
            let file = cli::open_file(options.arg_file.as_deref())?;
            if file.metadata().is_ok_and(|found| found.is_dir()) {
                return Err(Error::Usage(
                    "the list is a directory; to work on its files, write: find DIR -type f | storework ...".into(),
                ));
            }
            Source::File {
                file,
                is_null: options.null,
                text: options.text,
            }
        } else {
            let is_other_mark =
                |word: &&OsString| ["::::", ":::+", "::::+"].iter().any(|mark| *word == mark);
            if let Some(mark) = lists
                .iter()
                .find(is_other_mark)
                .or(lists.first().filter(|first| *first != MARK))
            {
                return Err(Error::Usage(format!(
                    "storework does not know {}; put values after :::, or read a table with -a and --colsep",
                    mark.display()
                )));
            }
            let lists = Vec::from_iter(lists[1..].split(|word| word == MARK).map(<[_]>::to_vec));
            if options.arg_file.is_some() || lists.iter().any(Vec::is_empty) {
                return Err(Error::Usage(
                    "::: needs values after it, and does not go together with -a".into(),
                ));
            }
            Source::Arguments(lists)
        };
        Ok(List {
            source,
            separator: options.colsep.clone(),
        })
    }

    /// Passes the names to `take` as they arrive, until the list ends or there is an error.
    pub fn read(
        self,
        mut take: impl FnMut(Vec<Vec<u8>>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (sender, names) = mpsc::sync_channel(BATCH);
        // A name is dropped only while the process is ending.
        let reader =
            thread::Builder::new().spawn(|| self.for_each(move |name| drop(sender.send(name))));
        let reader = reader.map_err(Error::Io)?;
        for first in &names {
            let mut batch = vec![first];
            batch.extend(names.try_iter().take(BATCH - 1));
            thread::sleep(LINGER);
            take(batch)?;
        }
        reader.join().expect("reading does not panic")
    }

    fn for_each(self, take: impl Fn(Vec<u8>)) -> Result<(), Error> {
        let split = |name: Vec<u8>| match &self.separator {
            Some(separator) => take(columns(&name, separator)),
            None => take(name),
        };
        match self.source {
            Source::File {
                file,
                is_null,
                text,
            } => text.read_names(file, is_null, |name| {
                if !name.is_empty() {
                    split(name);
                }
                Ok(())
            }),
            Source::Arguments(lists) => {
                combine(&lists, &[], &split);
                Ok(())
            }
        }
    }
}

/// Calls `take` with `chosen` and each combination of one value from each list. The last list varies fastest.
fn combine(lists: &[Vec<OsString>], chosen: &[&[u8]], take: &impl Fn(Vec<u8>)) {
    let Some((first, rest)) = lists.split_first() else {
        return take(chosen.join(&0));
    };
    for value in first {
        combine(rest, &[chosen, &[value.as_bytes()]].concat(), take);
    }
}

/// Returns the name whose values are the columns of a line, without the spaces around them.
fn columns(line: &[u8], separator: &Regex) -> Vec<u8> {
    let mut split = Vec::new();
    for chunk in line.utf8_chunks() {
        split.extend(separator.replace_all(chunk.valid(), "\0").bytes());
        split.extend(chunk.invalid());
    }
    Vec::from_iter(split.split(|byte| *byte == 0).map(<[u8]>::trim_ascii)).join(&0)
}
