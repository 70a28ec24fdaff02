//! Crash dumps. They contain a VM's entire memory, so they are stored in a directory that only the app's user can
//! enter. The daemon reads them through jobs.

use super::copy_files::log;
use data_encoding::BASE64;
use jiff::Timestamp;
use relupd_core::ids::AppName;
use relupd_core::message;
use relupd_host::launcher::environment::redactor_of_host;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::{print, set_default};
use relupd_host::launcher::task::PRIVATE;
use relupd_sys::clock::wall;
use relupd_sys::durable;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

/// In the app's private directory.
const DUMPS: &str = "dumps";

/// The file that the running VM writes if it crashes. The next start renames it.
const NEXT: &str = "erl_crash.dump";

/// The number of dumps to keep, in addition to the one that the running VM may write.
const KEPT: usize = 3;

/// The VM truncates a dump at this size, in bytes.
const LARGEST: u64 = 256 << 20;

/// The number of bytes that one job reads.
const PART: u64 = 2 << 20;

/// The slogan is the third line.
const HEAD: u64 = 4096;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashDump {
    /// The creation time, so that names sort by age.
    pub name: String,
    pub size: u64,
    /// Why the VM exited.
    pub slogan: String,
}

#[derive(Clone, Debug, clap::Args)]
pub struct PostmortemArgs {
    app: AppName,
    /// Its working directory
    home: PathBuf,
    /// Print a part of this dump instead
    dump: Option<String>,
    /// The offset of the part
    #[arg(default_value_t = 0)]
    from: u64,
}

/// Removes old dumps, and directs the new VM's dump here unless the app sets `ERL_CRASH_DUMP`.
pub fn direct(command: &mut Command, private: &Path) {
    let directory = private.join(DUMPS);
    // A full disk must not prevent the app from starting.
    if let Err(error) = prune(&directory) {
        log(&format!("cannot prepare {} for crash dumps: {error}", directory.display()));
    }
    if directory.is_dir() && std::env::var_os("ERL_CRASH_DUMP").is_none() {
        command.env("ERL_CRASH_DUMP", directory.join(NEXT));
        set_default(command, "ERL_CRASH_DUMP_BYTES", LARGEST.to_string());
    }
}

fn prune(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let (mut paths, mut dumps): (Vec<_>, Vec<_>) = list(directory)?.into_iter().unzip();
    while dumps.len() > KEPT {
        let at = least_useful(&dumps);
        dumps.remove(at);
        fs::remove_file(paths.remove(at))?;
    }
    paths.iter().zip(dumps).try_for_each(|(path, dump)| fs::rename(path, directory.join(dump.name + ".dump")))
}

/// An app that cannot boot writes the same dump every second. Those must not evict the dump of the first crash.
fn least_useful(dumps: &[CrashDump]) -> usize {
    // Pids and addresses differ each time.
    let cause = |dump: &CrashDump| dump.slogan.replace(|c: char| c.is_ascii_digit(), "");
    let is_repeat = |at: &usize| dumps[..*at].iter().any(|earlier| cause(earlier) == cause(&dumps[*at]));
    (0..dumps.len() - 1).find(is_repeat).unwrap_or(0)
}

/// Oldest first.
fn list(directory: &Path) -> io::Result<Vec<(PathBuf, CrashDump)>> {
    let Some(entries) = durable::if_found(fs::read_dir(directory))? else { return Ok(Vec::new()) };
    let entries: Vec<fs::DirEntry> = entries.collect::<io::Result<_>>()?;
    let paths = entries.iter().map(fs::DirEntry::path);
    let mut dumps: Vec<_> = paths.filter_map(|path| describe(&path).map(|dump| (path, dump))).collect();
    dumps.sort_by(|(_, one), (_, other)| one.name.cmp(&other.name));
    Ok(dumps)
}

/// `None` if the file is not a dump, or not yet, or if a start of the app has just renamed it.
fn describe(path: &Path) -> Option<CrashDump> {
    let found = path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
    let slogan = slogan_in(read(path, 0, HEAD))?;
    let name = if path.ends_with(NEXT) {
        let begun = Timestamp::try_from(found.created().or_else(|_| found.modified()).ok()?).ok()?;
        begun.strftime("%Y%m%dT%H%M%S%.3fZ").to_string()
    } else {
        path.file_name()?.to_str()?.strip_suffix(".dump")?.to_owned()
    };
    Some(CrashDump { name, size: found.len(), slogan })
}

/// An unreadable dump gets the error as its slogan, so that it is listed, and renamed before the next crash overwrites it.
fn slogan_in(head: io::Result<Vec<u8>>) -> Option<String> {
    let head = match durable::if_found(head) {
        Ok(head) => head?,
        Err(error) => return Some(format!("cannot read the dump: {error}")),
    };
    let text = String::from_utf8_lossy(&head);
    text.lines().find_map(|line| line.strip_prefix("Slogan: ")).map(str::to_owned)
}

/// Whether this file is a dump that has grown lately. Its content tells, because an app can give it any name.
pub(super) fn is_being_written(path: &Path) -> bool {
    const START: &[u8] = b"=erl_crash_dump";
    const STUCK_AFTER_SECONDS: i64 = 120;
    let is_recent =
        |found: fs::Metadata| found.is_file() && wall().as_second() - found.mtime() < STUCK_AFTER_SECONDS;
    path.metadata().is_ok_and(is_recent)
        && read(path, 0, START.len() as u64).is_ok_and(|start| start == START)
}

fn read(path: &Path, from: u64, length: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(from))?;
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The job that lists dumps or prints part of one. Read-only.
pub fn postmortem(args: &PostmortemArgs) -> Result<(), LaunchError> {
    let directory = args.home.join(PRIVATE).join(DUMPS);
    print(&undisturbed(&directory, || answer(args, &directory))?)
}

/// Repeats `read` if the files changed meanwhile. The app restarts right after a crash, and that renames the dump.
fn undisturbed<T>(directory: &Path, mut read: impl FnMut() -> T) -> T {
    let names = || {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        BTreeSet::from_iter(entries.map(|entry| entry.file_name()))
    };
    loop {
        let before = names();
        let found = read();
        if names() == before {
            return found;
        }
    }
}

fn answer(args: &PostmortemArgs, directory: &Path) -> Result<String, LaunchError> {
    let unread = |source| io_error("read", directory, source);
    let dumps = list(directory).map_err(unread)?;
    Ok(if let Some(name) = &args.dump {
        let found = dumps.iter().find(|(_, dump)| dump.name == *name);
        let (path, _) =
            found.ok_or_else(|| LaunchError::Ask { reason: message!("crash dump {name:?} not found") })?;
        BASE64.encode(&read(path, args.from, PART).map_err(unread)?)
    } else {
        let redactor = redactor_of_host(&args.app)?;
        let masked = |(_, dump): (_, CrashDump)| CrashDump { slogan: redactor.mask(&dump.slogan), ..dump };
        serde_json::to_string(&Vec::from_iter(dumps.into_iter().map(masked)))
            .expect("it contains only strings and numbers")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_is_read_although_the_next_start_renames_it() {
        let directory = tempfile::tempdir().unwrap();
        let text = "=erl_crash_dump:0.5\nMon\nSlogan: out of memory\n";
        fs::write(directory.path().join(NEXT), text).unwrap();
        let found = undisturbed(directory.path(), || {
            let (path, _) = list(directory.path())?.remove(0);
            prune(directory.path())?;
            read(&path, 0, PART)
        });
        assert_eq!(found.unwrap(), text.as_bytes());
    }

    #[test]
    fn a_loop_of_crashes_keeps_the_first_dump_of_each_cause_and_the_newest() {
        let directory = tempfile::tempdir().unwrap();
        let slogans = [
            "out of memory",
            "no table <0.81.0>",
            "no table <0.82.0>",
            "no table <0.9.0>",
            "no table <0.7.0>",
        ];
        for (number, slogan) in slogans.iter().enumerate() {
            let text = format!("=erl_crash_dump:0.5\nMon\nSlogan: {slogan}\n");
            fs::write(directory.path().join(format!("{number}.dump")), text).unwrap();
            prune(directory.path()).unwrap();
        }
        let kept: Vec<_> = list(directory.path()).unwrap().into_iter().map(|(_, dump)| dump.name).collect();
        assert_eq!(kept, ["0", "1", "4"]);
    }

    #[test]
    fn an_unreadable_dump_is_still_a_dump() {
        let slogan = slogan_in(Err(io::Error::other("bad sector")));
        assert_eq!(slogan.as_deref(), Some("cannot read the dump: bad sector"));
        assert_eq!(slogan_in(Err(io::ErrorKind::NotFound.into())), None);
    }
}
