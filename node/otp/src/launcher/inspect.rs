//! `relupd inspect`: reads facts about a VM from `/proc`. Runs as the app's user, because other users lack access.

use super::dumps::is_being_written;
use crate::audit::sockets::{EPMD_PORT, ListeningSocket};
use relupd_core::ids::AppName;
use relupd_host::service::process::variables_of;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, clap::Args)]
pub struct InspectArgs {
    app: AppName,
    root: PathBuf,
    /// The process ID of the app's VM
    pid: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessFacts {
    pub sockets: Vec<ListeningSocket>,
    /// The sockets of the epmd that the VM would use.
    pub epmd: Vec<ListeningSocket>,
    /// Whether it was started with a node name.
    pub is_named: bool,
    pub shows_cookie: bool,
    /// Whether it is writing a crash dump.
    pub is_dumping: bool,
    /// Crash dumps that every user on the host can read.
    pub public_dumps: BTreeSet<PathBuf>,
    pub public_configuration: BTreeSet<PathBuf>,
    /// The runtime system's `bin` directory.
    pub programs: PathBuf,
}

/// Fails if the process has exited or belongs to another user.
pub fn inspect(args: &InspectArgs) -> io::Result<()> {
    Ok(serde_json::to_writer(io::stdout(), &read_facts(args)?)?)
}

fn read_facts(InspectArgs { app, root, pid }: &InspectArgs) -> io::Result<ProcessFacts> {
    let proc = Path::new("/proc").join(pid.to_string());
    // A descriptor may be closed during the scan.
    let open: BTreeSet<PathBuf> =
        fs::read_dir(proc.join("fd"))?.flatten().filter_map(|fd| fd.path().read_link().ok()).collect();
    let line = String::from_utf8_lossy(&fs::read(proc.join("cmdline"))?).into_owned();
    let values = |flag: &'static str| {
        line.split('\0')
            .zip(line.split('\0').skip(1))
            .filter(move |(word, _)| *word == flag)
            .map(|(_, value)| value)
    };
    let (variables, here) = (variables_of(*pid)?, proc.join("cwd").read_link()?);
    let variable = |name: &str| variables.get(name).map(|path| here.join(path));
    let epmd_port = values("-epmd_port").find_map(|port| port.parse().ok()).unwrap_or(EPMD_PORT);
    let is_own = |socket: &ListeningSocket| open.contains(Path::new(&format!("socket:[{}]", socket.inode)));
    let (sockets, mut epmd): (Vec<_>, Vec<_>) = ListeningSocket::all()?.into_iter().partition(is_own);
    epmd.retain(|socket| !socket.is_udp && socket.address.port() == epmd_port);

    let nearby = [here.clone(), root.clone(), here.join(".release/dumps")]
        .into_iter()
        .flat_map(|place| entries(&place));
    let dumps = nearby.filter(|path| is_dump(path)).chain(variable("ERL_CRASH_DUMP"));
    let given =
        values("-config").map(|stem| here.join(format!("{}.config", stem.trim_end_matches(".config"))));
    let others = [
        root.join("versions/.settings"),
        root.join("versions/.roster"),
        here.join(".relupd-secrets"),
        format!("/etc/relupd/apps/{app}.env").into(),
    ];
    let configuration = shipped(root)
        .chain(given)
        .chain(others)
        .chain(variable("HOME").map(|home| home.join(".erlang.cookie")));
    Ok(ProcessFacts {
        sockets,
        epmd,
        is_named: values("-name").chain(values("-sname")).next().is_some(),
        shows_cookie: values("-setcookie").next().is_some(),
        is_dumping: entries(&proc.join("fd")).iter().any(|file| is_being_written(file)),
        public_dumps: dumps.filter_map(public).collect(),
        public_configuration: configuration.filter_map(public).collect(),
        programs: proc.join("exe").read_link()?.with_file_name(""),
    })
}

/// Empty if the app's user cannot list the directory, which then is not open to every user either.
fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn is_dump(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "dump")
        && ["erl_crash", ".release/dumps/"].iter().any(|part| path.to_string_lossy().contains(part))
}

/// The configuration and the cookie of each release in the root, in both layouts.
fn shipped(root: &Path) -> impl Iterator<Item = PathBuf> {
    let trees = entries(&root.join("versions")).into_iter().chain([root.to_owned()]);
    let releases = trees.flat_map(|tree| entries(&tree.join("releases")));
    releases.flat_map(|own| [own.join("sys.config"), own.join("vm.args"), own.with_file_name("COOKIE")])
}

/// The file's real path, if it is not empty and every user can reach and read it.
/// This runs as the app's user, so a path that it cannot resolve is not public.
fn public(path: PathBuf) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    let allows = |path: &Path, bit| path.metadata().is_ok_and(|found| found.mode() & bit != 0);
    let has_content = path.metadata().is_ok_and(|found| found.is_file() && found.len() > 0);
    (has_content && allows(&path, 0o004) && path.ancestors().skip(1).all(|above| allows(above, 0o001)))
        .then_some(path)
}
