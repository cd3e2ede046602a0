//! `storedump`: writes all pairs of a store into a file, in the format of `storeload`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::bulk::dump::{DumpFormat, dump_as};
use crate::bulk::progress::Progress;
use crate::cli::{self, ClientOptions};
use crate::error::Error;
use crate::store::table::STRIPES;
use crate::sys::sync_all;
use clap::{Parser, ValueEnum};
use log::warn;
use nix::errno::Errno;

/// Writes all pairs of the store into FILE
///
/// By default each line is a key, a tab and a value, in the order of the keys on the ring. \t, \n, \r, \\ and
/// \x with two hexadecimal digits are escapes. Nodes may join and leave meanwhile. A pair that is
/// written or deleted meanwhile may be included or not.
#[derive(Parser)]
#[command(name = "storedump", version, disable_help_flag = true, after_help = cli::STATUSES)]
struct Options {
    /// The file; `-`: stdout [default: stdout]
    ///
    /// It is replaced when the dump is complete. A dump that breaks off leaves it as it was, unless
    /// no file can be created beside it: then it is written in place.
    file: Option<PathBuf>,

    /// The format; `storeload` reads all, and any bytes survive [default: tsv]
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<DumpFormat>,

    /// Add a last line with the number of pairs, and a first one that announces it
    ///
    /// Then `storeload` refuses the file if it was cut off.
    #[arg(long)]
    end: bool,

    #[command(flatten)]
    client: ClientOptions,
}

/// The program.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        let client = options.client.ring()?;
        let file = options.file.filter(|file| file.as_os_str() != "-");
        let format = options
            .format
            .unwrap_or_else(|| default_format(file.as_deref()));
        let progress = Progress::of(Some(STRIPES as u64));
        let dump = |output: &mut dyn Write| {
            progress.shown_while(|| dump_as(format, options.end, &client, output, &progress))
        };
        cli::until_closed(match file {
            None => dump(&mut BufWriter::new(cli::stdout()?)),
            Some(path) => replace(&path, dump),
        })
    })
}

/// TSV whatever the name of the file, with a warning if that suggests another format.
fn default_format(file: Option<&Path>) -> DumpFormat {
    if let Some(ending) = file.and_then(|file| file.extension()?.to_str())
        && DumpFormat::from_str(ending, true).is_ok_and(|named| named != DumpFormat::Tsv)
    {
        warn!(
            "writing TSV: the name of the file does not choose the format, --format {ending} does"
        );
    }
    DumpFormat::Tsv
}

/// Writes a file beside `path` and renames it when it is complete and on the disk: a dump that
/// fails leaves the file of the last one. A device or a pipe is written as it is.
fn replace(
    path: &Path,
    dump: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
) -> Result<(), Error> {
    let failed = |e| Error::Usage(format!("cannot write {}: {e}", path.display()));
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return dump(&mut OpenOptions::new().write(true).open(path).map_err(failed)?);
    }
    // A link stays one.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mut name = path.clone().into_os_string();
    name.push(format!(".{}.partial", std::process::id()));
    let mut file = match File::create(&name) {
        Err(e) if is_forbidden(&e) => {
            let mut file = File::create(&path).map_err(failed)?;
            warn!(
                "writing {} in place, as no file can be created beside it: {e}",
                path.display()
            );
            dump(&mut file)?;
            return sync_all(&file).map_err(Error::Output);
        }
        created => created.map_err(failed)?,
    };
    let partial = name.clone();
    let _undo = cli::undo_at_end(move || {
        // After the end of the dump it has another name.
        let _ = fs::remove_file(partial);
    });
    if let Ok(last) = path.metadata() {
        file.set_permissions(last.permissions()).map_err(failed)?;
    }
    dump(&mut file)?;
    sync_all(&file).map_err(Error::Output)?;
    match fs::rename(&name, &path) {
        Err(e) if is_forbidden(&e) => copy(name.as_ref(), &path).map_err(Error::Output),
        renamed => renamed.map_err(Error::Output),
    }
}

/// Is the file a mount point, or may its directory not be changed? A full disk is no reason to give up the
/// last dump.
fn is_forbidden(error: &io::Error) -> bool {
    use Errno::{EACCES, EBUSY, EPERM, EROFS, EXDEV};
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(EACCES | EBUSY | EPERM | EROFS | EXDEV))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (mut from, mut to) = (File::open(from)?, File::create(to)?);
    io::copy(&mut from, &mut to)?;
    sync_all(&to)
}
