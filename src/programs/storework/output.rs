//! `Printer`: prints the output of one task at a time, with its tag and in its turn.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, IsTerminal, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use indicatif::ProgressBar;
use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::write;
use parking_lot::Mutex;

use crate::base::error::Error;
use crate::client::work::Captured;
use crate::programs::cli;

/// A pipe that is ready for writing takes this many bytes without blocking.
const CHUNK: usize = 4096;

/// How long the reader of the output may pause after an interruption.
const STALL_MILLIS: u16 = 100;

pub struct Printer {
    bar: ProgressBar,
    has_tags: bool,
    /// With `--keep-order`, the outputs whose turn has not come.
    held: Option<Mutex<Held>>,
    is_interrupted: AtomicBool,
}

struct Held {
    file: File,
    /// The tags and the sizes of the outputs, by their positions in the list and their offsets in the file.
    outputs: BTreeMap<(usize, u64), (Vec<u8>, [u64; 2])>,
}

impl Printer {
    /// Creates a printer that prints above `bar`.
    pub fn new(bar: ProgressBar, has_tags: bool) -> Printer {
        Printer {
            bar,
            has_tags,
            held: None,
            is_interrupted: AtomicBool::new(false),
        }
    }

    /// Makes [`print`](Printer::print) hold each output until it is [released](Printer::release).
    pub fn keep_order(&mut self) -> Result<(), Error> {
        let file = tempfile::tempfile().map_err(no_room)?;
        self.held = Some(Mutex::new(Held {
            file,
            outputs: BTreeMap::new(),
        }));
        Ok(())
    }

    /// Makes printing fail instead of waiting for a reader.
    pub fn interrupt(&self) {
        self.is_interrupted.store(true, Relaxed);
    }

    /// Prints the output of the task at `position`, which has these values.
    pub fn print(
        &self,
        position: usize,
        values: &[&[u8]],
        output: Captured<'_>,
    ) -> Result<(), Error> {
        if output.size() == 0 {
            return Ok(());
        }
        let tag = if self.has_tags {
            [values.join(&b' '), b"\t".into()].concat()
        } else {
            Vec::new()
        };
        let Some(held) = &self.held else {
            return self.copy(&tag, output);
        };
        let Held { file, outputs } = &mut *held.lock();
        let offset = file.seek(SeekFrom::End(0)).map_err(no_room)?;
        output
            .read()
            .and_then(|mut reader| io::copy(&mut reader, file))
            .map_err(no_room)?;
        outputs.insert((position, offset), (tag, [output.stdout, output.stderr]));
        Ok(())
    }

    /// Prints the held outputs of the tasks before the position `end`.
    pub fn release(&self, end: usize) -> Result<(), Error> {
        let Some(held) = &self.held else {
            return Ok(());
        };
        let Held { file, outputs } = &mut *held.lock();
        for ((_, start), (tag, [stdout, stderr])) in outputs.extract_if(..(end, 0), |_, _| true) {
            self.copy(
                &tag,
                Captured {
                    file,
                    start,
                    stdout,
                    stderr,
                },
            )?;
        }
        if outputs.is_empty() {
            file.set_len(0).map_err(no_room)?;
        }
        Ok(())
    }

    fn copy(&self, tag: &[u8], output: Captured<'_>) -> Result<(), Error> {
        // Even a hidden bar lets only one thread at a time suspend it.
        self.bar.suspend(|| {
            let mut reader = BufReader::new(output.read().map_err(no_room)?);
            self.copy_stream(tag, (&mut reader).take(output.stdout), cli::stdout()?)
                .map_err(Error::Output)?;
            // As with log lines, there is no other place to report an error.
            let _ = self.copy_stream(tag, reader, io::stderr().lock());
            Ok(())
        })
    }

    /// Avoids `io::copy`, with which workers that share an output file would overwrite each other's lines.
    fn copy_stream(
        &self,
        tag: &[u8],
        mut from: impl BufRead,
        to: impl AsFd + IsTerminal,
    ) -> io::Result<()> {
        let mut writer = BufWriter::with_capacity(
            CHUNK,
            Patient {
                stream: &to,
                printer: self,
            },
        );
        let mut is_line_start = true;
        while let bytes @ [_, ..] = from.fill_buf()? {
            for line in bytes.split_inclusive(|byte| *byte == b'\n') {
                if is_line_start {
                    writer.write_all(tag)?;
                }
                writer.write_all(line)?;
                is_line_start = line.ends_with(b"\n");
            }
            let length = bytes.len();
            from.consume(length);
        }
        // The bar would overwrite an unfinished line, and the next tag would not start a line.
        if !is_line_start && (self.has_tags || to.is_terminal()) {
            writer.write_all(b"\n")?;
        }
        writer.flush()
    }
}

/// A stream whose stalled reader does not keep an interrupted worker from giving its tasks back.
struct Patient<'a, S> {
    stream: &'a S,
    printer: &'a Printer,
}

impl<S: AsFd> Write for Patient<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        while poll(
            &mut [PollFd::new(self.stream.as_fd(), PollFlags::POLLOUT)],
            STALL_MILLIS,
        ) != Ok(1)
        {
            if self.printer.is_interrupted.load(Relaxed) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        Ok(write(self.stream, &bytes[..bytes.len().min(CHUNK)])?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Adds advice to an error of a temporary file.
pub fn no_room(error: io::Error) -> Error {
    Error::Io(io::Error::other(format!(
        "cannot keep the output of a task in {}: {error}; TMPDIR can name another directory",
        std::env::temp_dir().display()
    )))
}
