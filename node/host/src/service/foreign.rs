//! Finds an app that is running from a release root but was not started by relupd, for example a release that an
//! operator unpacked and started with its own script or unit. A second VM could not get its node name or ports.
//!
//! Any user can read command lines, so this needs no privileges. A VM's command line names its release's tree and boot
//! file, and also the link if relupd started it.

use super::process::{self, Identity, Process, Stat};
use super::user;
use futures::future::join_all;
use relupd_core::driver::UnmanagedProcess;
use relupd_core::ids::ReleaseVersion;
use relupd_sys::durable::{self, blocking};
use rustix::process::{Pid, Signal, test_kill_process};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, iter};

/// Boot files of VMs that run no app: shells, scripts, and relupd's own helpers.
const WITHOUT_APP: [&str; 3] = ["no_dot_erlang", "start_clean", "start_sasl"];

/// Appears on the command line of every VM that any version of relupd starts.
const LINK: &[u8] = b"relupd_link";

/// How long port programs have to notice that their VM has exited.
const NOTICE: Duration = Duration::from_millis(500);

/// How long to wait after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The main process of an app that relupd did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignProcess {
    pub identity: Identity,
    pub uid: u32,
    /// The version that it was started as, if known.
    pub version: Option<ReleaseVersion>,
    /// Whether relupd has permission to stop it.
    pub may_be_stopped: bool,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum StopError {
    #[error("relupd may not stop process {pid}, which belongs to another user (uid {uid})")]
    NotAllowed { pid: u32, uid: u32 },
    #[error("process {pid} is still running {after:?} after SIGKILL")]
    StillRunning { pid: u32, after: Duration },
    #[error("cannot inspect processes")]
    Io(#[from] io::Error),
}

/// Finds a VM that runs a release from this root and was not started by relupd. `own` is the process that relupd's
/// service started for the app, if it is running.
pub fn find(root: &Path, own: Option<Identity>) -> io::Result<Option<ForeignProcess>> {
    search(root, own, |root, _, line| root.has_vm(line))
}

/// Like [`find`], but for any program. Call it only before relupd has installed anything in the root: later, an
/// operator may run the app's program for another purpose, which must not keep the app from starting.
pub(crate) fn find_program(root: &Path, own: Option<Identity>) -> io::Result<Option<ForeignProcess>> {
    let vm = find(root, own)?;
    if vm.is_some() {
        return Ok(vm);
    }
    search(root, own, |root, pid, line| {
        // Another user's link is unreadable. The command line then decides.
        let executable = fs::read_link(format!("/proc/{pid}/exe")).ok();
        root.has_program(line, executable.as_deref()) && !process::is_epmd(pid)
    })
}

/// Finds a VM that runs a release from this root and connects to this socket, whoever started it.
pub fn find_linked(root: &Path, socket: &Path) -> io::Result<Option<ForeignProcess>> {
    let Some(root) = Root::open(root)? else { return Ok(None) };
    let quoted = [b"\"", socket.as_os_str().as_bytes(), b"\""].concat();
    let is_it = |stat: &Stat, line: &[u8]| {
        // A container may run relupd with the same paths.
        contains(line, &quoted)
            && root.has_vm(line)
            && !process::is_in_container(stat.pid)
            && root.is_that_of(stat.pid)
    };
    let found = with_lines(process::all()?.iter())?.into_iter().find(|(stat, line)| is_it(stat, line));
    Ok(found.and_then(|(stat, line)| ForeignProcess::inspect(&stat, &line)))
}

fn search(
    root: &Path,
    own: Option<Identity>,
    is_it: impl Fn(&Root, u32, &[u8]) -> bool,
) -> io::Result<Option<ForeignProcess>> {
    let Some(root) = Root::open(root)? else { return Ok(None) };
    let mut others = others(own)?.into_iter();
    let found = others.find(|(stat, line)| is_it(&root, stat.pid, line) && root.is_that_of(stat.pid));
    Ok(found.and_then(|(stat, line)| ForeignProcess::inspect(&stat, &line)))
}

/// The processes that relupd did not start, with their command lines. Parents come before their children.
fn others(own: Option<Identity>) -> io::Result<Vec<(Stat, Vec<u8>)>> {
    let all = process::all()?;
    let parents = parents(&all);
    // Its pid may have been reused.
    let own = own.filter(|own| all.iter().any(|stat| stat.identity() == *own));
    let is_own = |stat: &Stat| own.is_some_and(|own| descends(stat.pid, own.pid, &parents));
    let mut others = with_lines(all.iter().filter(|stat| !is_own(stat)))?;
    others.retain(|(_, line)| !has_link(line));
    Ok(others)
}

/// The live processes with their command lines, oldest first.
fn with_lines<'a>(processes: impl Iterator<Item = &'a Stat>) -> io::Result<Vec<(Stat, Vec<u8>)>> {
    let mut found = Vec::new();
    for stat in processes.filter(|stat| stat.is_alive()) {
        if let Some(line) = process::if_readable(fs::read(format!("/proc/{}/cmdline", stat.pid)))? {
            found.push((*stat, line));
        }
    }
    found.sort_by_key(|(stat, _)| (stat.start_time, stat.pid));
    Ok(found)
}

/// Whether relupd started the VM with this command line, for any app.
fn has_link(line: &[u8]) -> bool {
    contains(line, LINK)
}

fn contains(line: &[u8], wanted: &[u8]) -> bool {
    line.windows(wanted.len()).any(|part| part == wanted)
}

fn parents(all: &[Stat]) -> BTreeMap<u32, u32> {
    all.iter().map(|stat| (stat.pid, stat.parent)).collect()
}

/// Whether the process is `ancestor` or one of its descendants.
fn descends(pid: u32, ancestor: u32, parents: &BTreeMap<u32, u32>) -> bool {
    let line = iter::successors(Some(pid), |pid| parents.get(pid).copied());
    // Pids may be reused while processes are read, so the chain of parents may contain a cycle.
    line.take(parents.len() + 1).any(|pid| pid == ancestor)
}

/// The paths by which processes may refer to a release root.
#[derive(Debug)]
pub(super) struct Root {
    given: PathBuf,
    /// With symlinks resolved, as start scripts do.
    resolved: PathBuf,
    /// Device and inode.
    directory: (u64, u64),
}

impl Root {
    /// Returns `None` if there is no such directory.
    pub(super) fn open(root: &Path) -> io::Result<Option<Self>> {
        let Some(resolved) = durable::if_found(fs::canonicalize(root))? else { return Ok(None) };
        let found = fs::metadata(&resolved)?;
        Ok(Some(Self { given: root.to_owned(), resolved, directory: (found.dev(), found.ino()) }))
    }

    fn holds(&self, path: &Path) -> bool {
        path.starts_with(&self.given) || path.starts_with(&self.resolved)
    }

    /// Whether this is the command line of a VM that runs a release from this root. For a release without its own
    /// runtime system, only the boot file is in this root.
    fn has_vm(&self, line: &[u8]) -> bool {
        let (Some(tree), Some(boot)) = (value(line, "-root"), value(line, "-boot")) else { return false };
        let runs_app = boot.file_name().is_none_or(|name| WITHOUT_APP.iter().all(|without| name != *without));
        runs_app && (self.holds(tree) || self.holds(boot))
    }

    /// Whether the program is stored in this root. Shells and editors only have its path as an argument.
    fn has_program(&self, line: &[u8], executable: Option<&Path>) -> bool {
        let name = arguments(line).next().map(Path::new);
        [name, executable].into_iter().flatten().any(|path| self.holds(path))
    }

    /// Whether the process has its program or its working directory in this root.
    pub(super) fn runs(&self, pid: u32) -> bool {
        let is_inside =
            |link: &&str| fs::read_link(format!("/proc/{pid}/{link}")).is_ok_and(|path| self.holds(&path));
        ["exe", "cwd"].iter().any(is_inside) && self.is_that_of(pid)
    }

    /// Whether the process sees the same directory at this path. In a container it may not.
    fn is_that_of(&self, pid: u32) -> bool {
        let path = self.resolved.strip_prefix("/").unwrap_or(&self.resolved);
        match fs::metadata(Path::new("/proc").join(pid.to_string()).join("root").join(path)) {
            Ok(found) => (found.dev(), found.ino()) == self.directory,
            // Only root can check this for other users' processes.
            Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
        }
    }
}

fn arguments(line: &[u8]) -> impl Iterator<Item = &OsStr> {
    line.split(|byte| *byte == 0).map(OsStr::from_bytes)
}

/// The argument after a VM flag. Arguments after `-extra` belong to the app.
fn value<'a>(line: &'a [u8], flag: &str) -> Option<&'a Path> {
    let mut own = arguments(line).take_while(|argument| *argument != "-extra");
    own.find(|argument| *argument == flag)?;
    own.next().map(Path::new)
}

/// The version in `releases/VSN/start`.
fn version(line: &[u8]) -> Option<ReleaseVersion> {
    let release = value(line, "-boot")?.parent()?;
    if release.parent()?.file_name()? != "releases" {
        return None;
    }
    release.file_name()?.to_str()?.parse().ok()
}

impl ForeignProcess {
    /// Returns `None` if the process has exited in the meantime.
    fn inspect(stat: &Stat, line: &[u8]) -> Option<Self> {
        let uid = fs::metadata(format!("/proc/{}", stat.pid)).ok()?.uid();
        let of_script = || process::variable(stat.pid, "RELEASE_VSN").ok()??.parse().ok();
        let pid = Pid::from_raw(i32::try_from(stat.pid).ok()?)?;
        Some(Self {
            identity: stat.identity(),
            uid,
            version: version(line).or_else(of_script),
            may_be_stopped: test_kill_process(pid).is_ok(),
        })
    }

    /// Describes the process for messages.
    pub fn reason(&self, root: &Path) -> String {
        let root = root.display().to_string();
        UnmanagedProcess { pid: self.identity.pid, version: self.version.clone(), root }.to_string()
    }

    /// The remedy on a host that has a permanent version of the app.
    pub fn remedy(&self, app: &str) -> String {
        let other_user = (!self.may_be_stopped).then(|| user::name_of(self.uid));
        UnmanagedProcess::remedy(app, other_user.as_deref())
    }

    /// The environment that it was started with, except for invalid UTF-8. It may contain secrets.
    pub fn environment(&self) -> io::Result<BTreeMap<String, String>> {
        process::variables_of(self.identity.pid)
    }
}

/// Stops the process and its descendants with SIGTERM, then with SIGKILL after `grace`.
pub async fn stop(found: &ForeignProcess, grace: Duration) -> Result<(), StopError> {
    let (Identity { pid, .. }, uid) = (found.identity, found.uid);
    let Some(main) = Process::open(found.identity)? else { return Ok(()) };
    let started = blocking(move || started_by(pid)).await?;
    main.signal(Signal::TERM).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => StopError::NotAllowed { pid, uid },
        _ => StopError::Io(error),
    })?;
    match tokio::time::timeout(grace, main.exited()).await {
        Ok(exited) => {
            exited?;
            // Any that remain are killed below.
            let _ = tokio::time::timeout(NOTICE, join_all(started.iter().map(Process::exited))).await;
        }
        Err(_) => tracing::warn!(pid, ?grace, "did not stop in time; killing it"),
    }
    let mut killed = Vec::new();
    // `heart` is killed before its VM, which it would otherwise restart.
    for process in started.iter().chain([&main]) {
        match process.signal(Signal::KILL) {
            // A program started through `sudo` keeps running.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            sent => {
                sent?;
                killed.push(process.exited());
            }
        }
    }
    match tokio::time::timeout(KILL_TIMEOUT, join_all(killed)).await {
        Ok(exited) => exited.into_iter().collect::<io::Result<()>>().map_err(StopError::Io),
        Err(_) => Err(StopError::StillRunning { pid, after: KILL_TIMEOUT }),
    }
}

/// The descendants, such as port programs. Excludes epmd, which also serves other VMs, and the caller.
fn started_by(pid: u32) -> io::Result<Vec<Process>> {
    let all = process::all()?;
    let parents = parents(&all);
    let is_other = |stat: &Stat| stat.pid != pid && stat.pid != std::process::id();
    let started = all.iter().filter(|stat| is_other(stat) && descends(stat.pid, pid, &parents));
    let opened =
        started.filter(|stat| !process::is_epmd(stat.pid)).map(|stat| Process::open(stat.identity()));
    opened.filter_map(Result::transpose).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Newer runtime systems have `-bindir`, too.
    const RELX: &str = "/opt/shop/erts-13.1.5/bin/beam.smp -K true -- -root /opt/shop \
        -bindir /opt/shop/erts-13.1.5/bin -progname erl -- -home /root -- -noshell -noinput \
        -boot /opt/shop/releases/0.1.0/start -mode embedded -boot_var SYSTEM_LIB_DIR /opt/shop/lib \
        -config /opt/shop/releases/0.1.0/sys.config -sname shop -- -- foreground";
    const MIX: &str = "/opt/shop/erts-13.1.5/bin/beam.smp -- -root /opt/shop -progname erl -- -home /root \
        -- -noshell -s elixir start_cli -mode embedded -sname shop -config /opt/shop/releases/0.1.0/sys \
        -boot /opt/shop/releases/0.1.0/start -boot_var RELEASE_LIB /opt/shop/lib -- -- -extra --no-halt";
    const ERL: &str = "/usr/lib/erlang/erts-13.1.5/bin/beam.smp -- -root /usr/lib/erlang -progname erl -- \
        -home /root --";

    fn line(text: &str) -> Vec<u8> {
        text.split_whitespace().collect::<Vec<_>>().join("\0").into_bytes()
    }

    /// `/opt/shop` is a link to it.
    fn root() -> Root {
        Root { given: "/opt/shop".into(), resolved: "/srv/shop".into(), directory: (1, 2) }
    }

    #[test]
    fn the_vm_of_a_release_is_found_however_it_was_built() {
        let with_erts_of_host = format!("{ERL} -boot /opt/shop/releases/0.1.0/shop -config /etc/shop");
        let resolved = RELX.replace("/opt/shop", "/srv/shop");
        let placed = RELX.replace("/opt/shop", "/opt/shop/versions/0.1.0");
        for vm in [RELX, MIX, &with_erts_of_host, &resolved, &placed] {
            assert!(root().has_vm(&line(vm)), "{vm}");
            assert_eq!(version(&line(vm)), Some("0.1.0".parse().unwrap()), "{vm}");
        }
    }

    #[test]
    fn shells_helpers_and_other_apps_are_ignored() {
        let shell = format!("{ERL} -pa /opt/shop/lib");
        let remote = RELX.replace("0.1.0/start", "0.1.0/start_clean");
        let neighbour = RELX.replace("/opt/shop", "/opt/shop2");
        let only_named = format!("{ERL} -extra -boot /opt/shop/releases/0.1.0/start");
        let editor = "vi /opt/shop/releases/0.1.0/start";
        for other in [ERL, &shell, &remote, &neighbour, &only_named, editor, ""] {
            assert!(!root().has_vm(&line(other)), "{other}");
        }
        let linked = format!("{RELX} -eval relupd_link:start(\"/run/relupd/shop/link.sock\")");
        assert!(has_link(&line(&linked)) && !has_link(&line(RELX)));
    }

    #[test]
    fn a_program_in_the_root_is_found_but_an_editor_is_not() {
        let is_program =
            |text: &str, executable: &str| root().has_program(&line(text), Some(Path::new(executable)));
        assert!(is_program("/opt/shop/bin/server --port 80", "/srv/shop/bin/server"));
        assert!(is_program("./server", "/srv/shop/bin/server"));
        assert!(!is_program("vi /opt/shop/bin/server", "/usr/bin/vi"));
        assert!(!root().has_program(b"", None));
    }

    #[test]
    fn a_cycle_of_parents_terminates() {
        let parents = BTreeMap::from([(2, 1), (3, 2), (4, 5), (5, 4)]);
        assert!(descends(3, 2, &parents) && descends(3, 3, &parents) && descends(3, 1, &parents));
        assert!(!descends(2, 3, &parents) && !descends(4, 1, &parents));
    }

    #[test]
    fn a_process_that_relupd_may_not_stop_is_left_to_the_operator() {
        let version = Some("0.1.0".parse().unwrap());
        let identity = Identity { pid: 42, start_time: 1 };
        let mut found = ForeignProcess { identity, uid: 1000, version, may_be_stopped: true };
        let reason = "process 42, started as 0.1.0, is running from /opt/shop without relupd";
        assert_eq!(found.reason(Path::new("/opt/shop")), reason);
        assert!(found.remedy("shop").contains("`relupctl app adopt shop`"));
        found.may_be_stopped = false;
        let remedy = found.remedy("shop");
        assert!(
            remedy.contains("`relupctl app adopt shop --watch`") && remedy.contains("may not stop it"),
            "{remedy}"
        );
    }

    #[tokio::test]
    async fn a_program_that_does_not_stop_is_killed_with_all_that_it_has_started() {
        let root = tempfile::tempdir().unwrap();
        let program = root.path().join("server");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        assert_eq!(find_program(root.path(), None).unwrap(), None);
        let script = "trap '' TERM; sleep 60 & wait";
        let mut server = std::process::Command::new(&program).args(["-c", script]).spawn().unwrap();
        let started = loop {
            let all = process::all().unwrap();
            if let Some(stat) = all.iter().find(|stat| stat.parent == server.id()) {
                break stat.identity();
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        let found = find_program(root.path(), None).unwrap().expect("it runs");
        assert_eq!((found.identity.pid, found.may_be_stopped), (server.id(), true));
        assert_eq!(find_program(root.path(), Some(found.identity)).unwrap(), None, "relupd's own");
        stop(&found, Duration::from_millis(50)).await.unwrap();
        assert!(!process::is_alive(started).unwrap());
        assert_eq!(find_program(root.path(), None).unwrap(), None);
        server.wait().unwrap();
    }
}
