//! `relupd ask`, which `ROOT/bin/NAME` runs: forwards a command (`rpc`, `remote`, `eval`) to the running version's
//! start script, with the VM's name and cookie. Only root and the app's user can use it, because the kernel hides the
//! VM's environment from other users.
//!
//! If the script cannot reach the VM, `relupctl` runs the command over the link instead.

use super::arguments::{self, of_variable};
use super::bind::is_hidden_from_own_host;
use super::by_link;
use super::erlexec::{PRIVATE, RESOLVER, SCRIPT_VARIABLES};
use super::managed::{ADDRESS_FLAG, FLAG_VARIABLES};
use super::nested;
use super::script::{Handover, SITE_FILES, ScriptKind, given_as};
use crate::root::layout::{Layout, read_pointer};
use procfs::process::Process;
use relupd_core::ids::{AppName, ReleaseName, ReleaseVersion};
use relupd_core::message;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::{execute, print};
use relupd_host::variables::START_VARIABLES;
use relupd_sys::durable::if_found;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Commands that are not forwarded, each with the `relupctl` command to use instead.
const DONE_BY_RELUPD: [(&str, &str); 16] = [
    ("start", "app start"),
    ("start_iex", "app start"),
    ("daemon", "app start"),
    ("daemon_iex", "app start"),
    ("daemon_boot", "app start"),
    ("foreground", "app start"),
    ("console", "app start"),
    ("console_boot", "app start"),
    ("restart", "app stop"),
    ("reboot", "app stop"),
    ("unpack", "plan"),
    ("install", "plan"),
    ("upgrade", "plan"),
    ("downgrade", "plan"),
    ("uninstall", "plan"),
    ("versions", "app show"),
];

/// The app's VM, as `/proc` shows it.
struct RunningVm {
    pid: u32,
    user: (u32, u32),
    arguments: Vec<OsString>,
}

/// Execs the script. Returns only if that fails, or if relupd handles the command itself.
pub fn ask(
    AskArgs { app, root, run_directory, release: name, command: asked }: &AskArgs,
) -> Result<(), LaunchError> {
    let layout = &Layout::new(root, run_directory, app);
    let what = asked.first().and_then(|what| what.to_str()).unwrap_or_default();
    if let Some((what, instead)) = DONE_BY_RELUPD.iter().find(|(kept, _)| *kept == what) {
        let reason = message!(
            "`{what}` is disabled because relupd manages {app}"; hint: "see `relupctl {instead} --help`"
        );
        return Err(LaunchError::Ask { reason });
    }
    if !["version", "pid"].contains(&what)
        && let Some(handover) = Handover::inherited()
        && nested::skip(&handover)?
    {
        return Ok(());
    }
    let vm = RunningVm::find(layout)?;
    let version = running_version(layout, app)?;
    if what == "version" {
        return print(&format!("{name} {version}\n"));
    }
    let vm = vm.ok_or_else(|| LaunchError::Ask {
        reason: message!("{app} is not running"; hint: "run `relupctl app start {app}`"),
    })?;
    let environment = vm.environment(app)?;
    match what {
        "pid" => return print(&format!("{}\n", vm.pid)),
        "stop" => return vm.stop(app),
        _ => {}
    }
    let tree = layout.tree(&version);
    let script = match tree.is_standalone(layout) {
        true => tree.root().join("bin").join(name.as_str()),
        false => layout.script_of(name, &version),
    };
    let is_mix = ScriptKind::of_file(&script).map_err(|source| io_error("read", &script, source))?
        == Some(ScriptKind::Mix);
    let asked_text: Vec<_> = asked.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    if !vm.is_reachable()
        && let Some(words) = by_link::words(app, &asked_text, is_mix)?
    {
        return Err(execute(by_link::relupctl(layout)?.args(words)));
    }
    let mut command = Command::new(script);
    vm.use_identity_of_vm(command.args(asked), environment, &version);
    Err(execute(&mut command))
}

fn running_version(layout: &Layout, app: &AppName) -> Result<ReleaseVersion, LaunchError> {
    let trial = read_pointer(&layout.trial()).map_err(|source| io_error("read", &layout.trial(), source))?;
    let permanent = layout.read_permanent().map_err(|source| io_error("read", &layout.current(), source))?;
    let found = trial.target().or(permanent.target()).map(|pointer| pointer.release.clone());
    found.ok_or_else(|| LaunchError::NotInstalled { app: app.clone(), path: layout.current() })
}

impl RunningVm {
    /// Finds the process whose command line connects it to the app's socket. Any user can start a process with those
    /// arguments, so its user or group must also be the app's.
    fn find(layout: &Layout) -> Result<Option<Self>, LaunchError> {
        let mark = format!("relupd_link:start(\"{}\")", layout.socket(layout.slots().current()).display());
        let run =
            if_found(fs::metadata(layout.run())).map_err(|source| io_error("read", layout.run(), source))?;
        let Some(run) = run else { return Ok(None) };
        let proc = Path::new("/proc");
        let entries = fs::read_dir(proc).map_err(|source| io_error("read", proc, source))?;
        let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        for pid in pids {
            let directory = proc.join(pid.to_string());
            // A process may exit during the scan.
            let Ok(line) = fs::read(directory.join("cmdline")) else { continue };
            if !line.windows(mark.len()).any(|part| part == mark.as_bytes()) {
                continue;
            }
            let Ok(found) = fs::metadata(&directory) else { continue };
            if found.uid() != run.uid() && found.gid() != run.gid() {
                continue;
            }
            let arguments =
                line.split(|byte| *byte == 0).map(|word| OsString::from_vec(word.to_vec())).collect();
            return Ok(Some(Self { pid, user: (found.uid(), found.gid()), arguments }));
        }
        Ok(None)
    }

    /// Whether the VM has the distribution that the release's script expects.
    fn is_reachable(&self) -> bool {
        ["-name", "-sname"].iter().any(|flag| self.argument(flag).is_some())
            && self.argument(ADDRESS_FLAG).is_none()
            && self.argument("-dist_listen").is_none_or(|listens| listens != "false")
            && !is_hidden_from_own_host(&self.arguments)
    }

    /// Stops the VM with SIGTERM, which it treats as `init:stop()`. Like the release's script, this waits for the exit.
    fn stop(&self, app: &AppName) -> Result<(), LaunchError> {
        let stop = || {
            let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw).ok_or(Errno::SRCH)?;
            let process = pidfd_open(pid, PidfdFlags::empty())?;
            pidfd_send_signal(&process, Signal::TERM)?;
            retry_on_intr(|| poll(&mut [PollFd::new(&process, PollFlags::IN)], None))
        };
        stop().map_err(|error| LaunchError::Ask { reason: message!("cannot stop {app}: {error}") })?;
        print(&format!(
            "{app} stopped and will be restarted; to keep it stopped, use `relupctl app stop {app}` or `relupctl node drain NODE`\n"
        ))
    }

    fn argument(&self, flag: &str) -> Option<&OsStr> {
        arguments::value(&self.arguments, flag)
    }

    fn environment(&self, app: &AppName) -> Result<BTreeMap<OsString, OsString>, LaunchError> {
        let environment = Process::new(self.pid.cast_signed()).and_then(|process| process.environ());
        environment.map(BTreeMap::from_iter).map_err(|_hidden| LaunchError::Ask {
            reason: message!("only root and the user of {app} may run this command"),
        })
    }

    /// Runs the script as the VM's user, with the VM's name and cookie. The caller's variables override the VM's.
    fn use_identity_of_vm(
        &self,
        command: &mut Command,
        mut environment: BTreeMap<OsString, OsString>,
        version: &ReleaseVersion,
    ) {
        let is_site_file = |name: &OsString| SITE_FILES.iter().any(|own| name == *own);
        let is_of_script =
            |name: &OsString| name == SCRIPT_VARIABLES || START_VARIABLES.iter().any(|own| name == *own);
        environment.retain(|name, _| !is_of_script(name));
        for name in SITE_FILES {
            if let Some(given) = environment.remove(OsStr::new(&given_as(name))) {
                environment.insert(name.into(), given);
            }
        }
        let callers = std::env::vars_os().filter(|(name, _)| is_site_file(name) || !is_of_script(name));
        environment.extend(callers.filter(|(name, _)| !is_of_login(&name.to_string_lossy())));
        for variable in FLAG_VARIABLES {
            if let Some(flags) = environment.remove(OsStr::new(variable)) {
                environment.insert(variable.into(), without_name(flags));
            }
        }
        for (flag, kind) in [("-name", "name"), ("-sname", "sname")] {
            if let Some(node) = self.argument(flag) {
                environment.insert("RELEASE_NODE".into(), node.to_owned());
                environment.insert("RELEASE_DISTRIBUTION".into(), kind.into());
            }
        }
        if let Some(cookie) = self.argument("-setcookie") {
            environment.insert("RELEASE_COOKIE".into(), cookie.to_owned());
            environment.insert("RELX_COOKIE".into(), cookie.to_owned());
        }
        // Such a VM listens only on loopback, so the host name must resolve to the loopback address.
        let resolver = environment.get(OsStr::new(PRIVATE)).map(|private| Path::new(private).join(RESOLVER));
        if let Some(resolver) = resolver.filter(|path| path.exists()) {
            environment.insert("ERL_INETRC".into(), resolver.into());
        }
        environment.insert("RELEASE_VSN".into(), version.as_str().into());
        command.env_clear().envs(environment);
        if let Ok(directory) = fs::read_link(format!("/proc/{}/cwd", self.pid)) {
            command.current_dir(directory);
        }
        if rustix::process::geteuid().is_root() {
            command.uid(self.user.0).gid(self.user.1);
        }
    }
}

/// Whether a variable describes the caller's account or session rather than the app's.
fn is_of_login(name: &str) -> bool {
    ["HOME", "LANG", "LOGNAME", "MAIL", "OLDPWD", "PATH", "PWD", "SHELL", "USER"].contains(&name)
        || ["DBUS_", "LC_", "SSH_", "SUDO_", "XDG_"].iter().any(|prefix| name.starts_with(prefix))
}

/// Strips the name and cookie from the flags, so that another VM can use them. The rest is quoted for `erlexec`, which
/// unlike a shell has no escapes between double quotes.
fn without_name(flags: OsString) -> OsString {
    let mut words = of_variable(Some(flags)).into_iter();
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        if ["-name", "-sname", "-setcookie"].iter().any(|flag| word == *flag) {
            words.next();
            continue;
        }
        kept.push(b'\'');
        kept.extend(word.as_bytes().iter().flat_map(|byte| match byte {
            b'\'' => b"'\\''".to_vec(),
            byte => vec![*byte],
        }));
        kept.extend(b"' ");
    }
    OsString::from_vec(kept)
}

#[derive(Clone, Debug, clap::Args)]
pub struct AskArgs {
    pub app: AppName,
    #[arg(long, value_name = "DIR")]
    pub root: PathBuf,
    #[arg(long, value_name = "DIR")]
    pub run_directory: PathBuf,
    #[arg(long, value_name = "NAME")]
    pub release: ReleaseName,
    /// The command, as you would pass it to the release's start script
    #[arg(last = true)]
    pub command: Vec<OsString>,
}
