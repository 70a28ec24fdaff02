//! Checks a release against this host: libraries, symbol versions, permissions, disk space, hardening and a test boot.

use crate::disk::RegisteredRelease;
use crate::helper::{Helper, clean_boot};
use crate::layout::{Layout, ReleaseTree};
use crate::writable;
use relupd_core::driver::CheckResult;
use relupd_core::ids::ReleaseVersion;
use relupd_host::driver::checks::{failed, not_hot};
use relupd_host::driver::start::AppUser;
use relupd_host::files::{AtPath, PathError};
use relupd_host::service::Service;
use relupd_host::service::job::JobError;
use relupd_release::elf::{ElfFile, Finding, HostLibraries, Machine, read_binary};
use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Pointers, RELEASES, crash dumps and logs need some space. With less than this, the disk is considered full.
const MIN_FREE: u64 = 64 << 20;

/// A VM with kernel and stdlib boots in half a second on a slow disk, so only a VM that hangs reaches this limit.
const SMOKE_BOOT_TIMEOUT: Duration = Duration::from_secs(90);

const MAX_LISTED: usize = 5;

/// A program or shared object of a placed release.
pub(super) struct NativeFile {
    /// The directory name of the application that ships it; `None` for the runtime system.
    application: Option<String>,
    path: PathBuf,
    file: ElfFile,
}

/// The programs of the runtime system and the shared objects of the applications.
pub(super) fn native_code(
    tree: &ReleaseTree,
    entry: &RegisteredRelease,
) -> Result<Vec<NativeFile>, PathError> {
    let mut found = Vec::new();
    collect(&tree.runtime(&entry.erts).join("bin"), None, &mut found)?;
    for directory in entry.directories() {
        let private = Path::new("lib").join(&directory).join("priv");
        collect(&writable::shipped_path(tree.root(), &private), Some(&directory), &mut found)?;
    }
    Ok(found)
}

fn collect(
    directory: &Path,
    application: Option<&str>,
    found: &mut Vec<NativeFile>,
) -> Result<(), PathError> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.at(directory)?,
    };
    for entry in entries {
        let entry = entry.at(directory)?;
        let path = entry.path();
        let kind = entry.file_type().at(&path)?;
        if kind.is_dir() {
            collect(&path, application, found)?;
        } else if kind.is_file()
            && let Some(content) = read_binary(&path).at(&path)?
            && let Ok(file) = ElfFile::parse(&content)
        {
            found.push(NativeFile { application: application.map(str::to_owned), path, file });
        }
    }
    Ok(())
}

/// `native-libraries`: every required library and symbol version exists for this host's architecture. An application
/// may ship code for several architectures, or device firmware, so foreign code matters only if there is none for this
/// one.
pub(super) fn libraries(root: &Path, native: &[NativeFile], search: &str) -> CheckResult {
    let own = own_machine();
    let is_own = |native: &NativeFile| own.is_none_or(|own| own == native.file.machine);
    let served: BTreeSet<&str> = native
        .iter()
        .filter(|native| is_own(native))
        .filter_map(|native| native.application.as_deref())
        .collect();
    let mut host = HostLibraries::of_this_host().with_search_path(search);
    let (mut unmet, mut foreign) = (Vec::new(), Vec::new());
    for native in native {
        let NativeFile { application, path, file } = native;
        let name = path.strip_prefix(root).unwrap_or(path).display();
        match application.as_deref() {
            _ if is_own(native) => {
                unmet.extend(host.unmet(path, file).into_iter().map(|what| format!("{name}: {what}")));
            }
            None => unmet.push(format!("{name} was built for another architecture")),
            Some(application) if served.contains(application) => {}
            Some(_) => foreign
                .push(format!("{name} is for another architecture, and there is no build for this one")),
        }
    }
    match (listed(&unmet), listed(&foreign)) {
        (None, None) => CheckResult::Passed,
        (None, Some(reason)) => CheckResult::Warning { reason },
        (Some(reason), _) => failed(
            reason,
            "install the missing libraries, name their directory in LD_LIBRARY_PATH under [environment], or build the release on the oldest system it must run on",
        ),
    }
}

fn own_machine() -> Option<Machine> {
    Machine::of(fs::File::open("/proc/self/exe").ok()?).ok()
}

/// `hardening`: native files have the hardening that the app's policy requires. A feature that does not apply to a
/// file, or cannot be detected in it, passes.
pub(super) fn hardening(root: &Path, native: &[NativeFile], required: &BTreeSet<String>) -> CheckResult {
    let mut unhardened = Vec::new();
    for NativeFile { path, file, application: _ } in native {
        let missing: Vec<&str> = file
            .hardening
            .findings()
            .into_iter()
            .filter(|(feature, finding)| required.contains(*feature) && *finding == Finding::No)
            .map(|(feature, _)| feature)
            .collect();
        if !missing.is_empty() {
            let name = path.strip_prefix(root).unwrap_or(path).display();
            unhardened.push(format!("{name} lacks {}", missing.join(", ")));
        }
    }
    match listed(&unhardened) {
        None => CheckResult::Passed,
        Some(reason) => failed(
            reason,
            "build OTP and the NIFs with these flags, or remove them from `upgrade.require_hardening`",
        ),
    }
}

fn listed(findings: &[String]) -> Option<String> {
    let first = findings.iter().take(MAX_LISTED).cloned().collect::<Vec<_>>().join("; ");
    match findings.len().checked_sub(MAX_LISTED) {
        _ if findings.is_empty() => None,
        None | Some(0) => Some(first),
        Some(more) => Some(format!("{first}; and {more} more")),
    }
}

/// `permissions`: only relupd can write under the release root, the app's user can read its boot files, and there is
/// enough disk space. `placed` is `None` if the release is not on this node yet.
pub(super) fn permissions_and_space(
    layout: &Layout,
    placed: Option<(&RegisteredRelease, &ReleaseVersion)>,
    user: Option<&AppUser>,
    incoming: u64,
) -> Result<CheckResult, PathError> {
    let root = layout.root();
    let mut written = vec![
        root.to_owned(),
        layout.shared().libraries(),
        layout.versions(),
        layout.releases(),
        root.join("bin"),
    ];
    written.retain(|directory| directory == root || directory.exists());
    for directory in &written {
        if let Err(error) = rustix::fs::access(directory, rustix::fs::Access::WRITE_OK) {
            let reason = format!("cannot write to {}: {}", directory.display(), io::Error::from(error));
            return Ok(failed(reason, "make relupd its owner and check that the file system is writable"));
        }
    }
    let placed_release = placed;
    let release = placed.map(|(_, version)| layout.release(version));
    let placed: Vec<PathBuf> = placed
        .into_iter()
        .flat_map(|(entry, version)| own_directories(&layout.tree(version), entry))
        .chain(release)
        .collect();
    for directory in written.iter().chain(&placed) {
        let found = fs::metadata(directory).at(directory)?;
        // The app may create its own files in the root, as in `/tmp`.
        let is_shared = directory == root && found.permissions().mode() & 0o1002 == 0o1000;
        if found.permissions().mode() & 0o022 != 0 && !is_shared {
            let reason = format!("{} is writable by its group or by other users", directory.display());
            return Ok(failed(reason, "run `chmod go-w` on it"));
        }
    }
    if let Some(user) = user {
        let booted = |(_, version): (&RegisteredRelease, &ReleaseVersion)| {
            let release = layout.release(version);
            [layout.shipped_config(version), release.join("start.boot"), release.join("vm.args")]
        };
        let files: Vec<PathBuf> =
            placed_release.into_iter().flat_map(booted).filter(|path| path.exists()).collect();
        for path in written.iter().chain(&placed).chain(&files) {
            let found = fs::metadata(path).at(path)?;
            if found.uid() == user.uid {
                let reason = format!("{} is owned by the app's user {}", path.display(), user.name);
                return Ok(failed(reason, "make relupd its owner, so the app cannot modify its release"));
            }
            if !readable(&found, user) {
                let reason = format!("{} is not readable by the app's user {}", path.display(), user.name);
                return Ok(failed(reason, "restore its permissions, or place the release again"));
            }
        }
    }
    let space = rustix::fs::statvfs(layout.root()).map_err(io::Error::from).at(layout.root())?;
    let free = space.f_bavail.saturating_mul(space.f_frsize);
    let needed = incoming.saturating_add(MIN_FREE);
    if free < needed || (space.f_files > 0 && space.f_favail < 100) {
        let root = layout.root().display();
        let reason = format!(
            "{root} has {} kB and {} inodes free, and needs {} kB",
            free >> 10,
            space.f_favail,
            needed >> 10
        );
        return Ok(failed(reason, "free up disk space"));
    }
    Ok(CheckResult::Passed)
}

fn own_directories(tree: &ReleaseTree, entry: &RegisteredRelease) -> Vec<PathBuf> {
    let libraries = entry.directories().map(|directory| tree.libraries().join(directory));
    libraries.chain([tree.runtime(&entry.erts)]).collect()
}

/// Whether a user may read a file, or list and enter a directory.
fn readable(found: &Metadata, user: &AppUser) -> bool {
    let wanted = if found.is_dir() { 0o5 } else { 0o4 };
    let shift = if found.uid() == user.uid {
        6
    } else if found.gid() == user.gid {
        3
    } else {
        0
    };
    user.uid == 0 || (found.permissions().mode() >> shift) & wanted == wanted
}

/// `boot`: the runtime system starts and halts on this host, as the app's user.
pub(super) async fn smoke_boot(service: &dyn Service, helper: &Helper, release: &Path) -> CheckResult {
    let Some(boot) = clean_boot(release) else {
        return not_hot(
            format!("{} has no start_clean.boot to test its runtime system with", release.display()),
            "build the release with rebar3/relx or mix",
        );
    };
    let helper = Helper { boot: Some(boot), ..helper.clone() };
    let job = helper.eval("io:put_chars(erlang:system_info(version)), halt(0).", &[]);
    match service.job(job, SMOKE_BOOT_TIMEOUT).await {
        Ok(version) if version == helper.erts => CheckResult::Passed,
        Ok(other) => failed(
            format!("the runtime system reports version {other:?}, expected {}", helper.erts),
            "rebuild the release from a clean directory",
        ),
        Err(error @ JobError::NotRun { .. }) => {
            CheckResult::Warning { reason: format!("cannot be checked: {error}") }
        }
        Err(error) => failed(
            format!("the runtime system does not run on this host: {}", relupd_core::chain(&error)),
            "check the error, and build the release on the oldest system it must run on",
        ),
    }
}
