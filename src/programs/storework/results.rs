//! The files of `--results` and `--joblog`, in the layouts of GNU parallel.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::display::escaped;
use crate::base::error::Error;
use crate::client::work::{Captured, Run, Session};
use crate::hashing::rendezvous::hash;

pub const JOBLOG_HEADER: &str =
    "Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand\n";

/// The longest name of a file, and the longest path below the directory of the results.
const MAX_COMPONENT: usize = 255;
const MAX_PATH: usize = 2_048;

/// How much of a longer name is kept, before a hash of all values.
const KEPT_BYTES: usize = 200;

pub fn joblog_line(number: usize, run: &Run, command: &str) -> String {
    let seconds = |millis: u64| format!("{}.{:03}", millis / 1_000, millis % 1_000);
    let (status, signal) = run
        .failure
        .as_ref()
        .map_or((0, 0), |failure| (failure.status, failure.signal));
    let command = if command.contains(char::is_control) {
        escaped(command.as_bytes())
    } else {
        command.into()
    };
    format!(
        "{number}\t{}\t{}\t{:>10}\t0\t{}\t{status}\t{signal}\t{command}\n",
        Session::host_of(&run.session),
        seconds(run.started),
        seconds(run.millis),
        run.output.as_ref().map_or(0, |output| output.stdout),
    )
}

/// The directory for the output of one command line.
pub struct Folder(PathBuf);

impl Folder {
    /// Returns `ROOT/1/VALUE/2/VALUE` and so on.
    pub fn of(root: &Path, values: &[&[u8]]) -> Folder {
        let mut components = Vec::from_iter(values.iter().map(|value| component(value)));
        let length: usize = components
            .iter()
            .map(|component| component.len() + "/1234/".len())
            .sum();
        if length > MAX_PATH
            || components
                .iter()
                .any(|component| component.len() > MAX_COMPONENT)
        {
            components.truncate(1);
            components[0].truncate(KEPT_BYTES);
            components[0].extend(format!("\\~{:016x}", hash(&values.join(&0))).bytes());
        }
        let mut path = root.to_path_buf();
        for (column, component) in (1..).zip(components) {
            path.push(format!("{column}"));
            path.push(OsString::from_vec(component));
        }
        Folder(path)
    }

    /// Returns the directory for the second or a later one of several different files with these values.
    pub fn of_file(&self, number: usize, run: &Run) -> Folder {
        let name = format!("{number}-{}", Session::host_of(&run.session));
        Folder(self.0.join(OsString::from_vec(component(name.as_bytes()))))
    }

    /// Removes what an earlier collection has saved for other files with these values, since they may have gone.
    pub fn remove_other_files(&self) {
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name
                .split_once('-')
                .is_some_and(|(number, _)| number.parse::<usize>().is_ok())
            {
                for file in ["stdout", "stderr", "seq"] {
                    let _ = fs::remove_file(entry.path().join(file));
                }
                let _ = fs::remove_dir(entry.path());
            }
        }
    }

    pub fn save(&self, output: Captured<'_>) -> Result<(), Error> {
        let save = || {
            fs::create_dir_all(&self.0)?;
            let mut reader = output.read()?;
            io::copy(
                &mut (&mut reader).take(output.stdout),
                &mut File::create(self.0.join("stdout"))?,
            )?;
            io::copy(&mut reader, &mut File::create(self.0.join("stderr"))?)
        };
        save()
            .map(drop)
            .map_err(|error| cannot_write(&self.0, error))
    }

    pub fn save_number(&self, number: usize) -> Result<(), Error> {
        fs::write(self.0.join("seq"), number.to_string())
            .map_err(|error| cannot_write(&self.0, error))
    }

    /// Returns true if the worker has saved the output of this run here itself.
    pub fn has(&self, run: &Run) -> bool {
        let is_saved = |name, size| {
            fs::metadata(self.0.join(name)).is_ok_and(|found| {
                // The times of files lag behind the clock, and some file systems round them to two seconds.
                found.len() == size && found.mtime() + 2 >= (run.started / 1_000) as i64
            })
        };
        run.output.as_ref().is_some_and(|output| {
            is_saved("stdout", output.stdout) && is_saved("stderr", output.stderr)
        })
    }
}

/// Returns the name of a directory that no other value has, and that does not lead out of its parent.
fn component(value: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    if matches!(value, b"" | b"." | b"..") {
        name.push(b'\\');
    }
    for byte in value {
        match byte {
            b'/' => name.extend(br"\_"),
            b'\\' => name.extend(br"\\"),
            _ => name.push(*byte),
        }
    }
    name
}

pub fn cannot_write(path: &Path, error: io::Error) -> Error {
    Error::Io(io::Error::other(format!(
        "cannot write {}: {error}",
        path.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(name: &str) -> String {
        let values = Vec::from_iter(name.split('|').map(str::as_bytes));
        Folder::of(Path::new("out"), &values)
            .0
            .display()
            .to_string()
    }

    #[test]
    fn each_name_has_a_directory_of_its_own_within_the_root() {
        assert_eq!(path(r"/a/b\c|x y"), r"out/1/\_a\_b\\c/2/x y");
        assert_eq!(path("..|.|"), r"out/1/\../2/\./3/\");
        for long in ["a".repeat(300), "a|".repeat(1_000)] {
            let (one, other) = (path(&format!("{long}1")), path(&format!("{long}2")));
            assert!(one != other && one.len() < MAX_COMPONENT, "{one}");
        }
    }
}
