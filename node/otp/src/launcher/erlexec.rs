//! `relupd erlexec`: replaces the `erlexec` that a release's start script calls, and inherits everything the script has
//! prepared. Adds the link, sets the working directory, and maps paths in the script's tree to the release.

use super::arguments::{self, VmArguments, of_variable};
use super::boot_script::{self, Additions};
use super::distribution::{self, DistributionSettings, epmd_variables, is_name_taken};
use super::modules::LinkCode;
use super::script::{ErlexecTask, HANDOVER, Handover, PROGRAM_VARIABLE, TEMPORARY_NAME};
use super::{dumps, evaluate, identity, managed, nested, render, slot};
use crate::root::layout::Layout;
use relupd_core::message;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::execute;
use relupd_host::service::slots::SlotsFile;
use std::env;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;
use std::process::Command;

/// Boot files of the helper VMs that scripts run before they start the app.
const HELPER_BOOT_FILES: [&str; 3] = ["start_clean", "start_sasl", "no_dot_erlang"];

/// Execs the VM. Returns only on failure, after writing or testing a configuration, or if a check skips the VM.
pub fn erlexec(given: Vec<OsString>) -> Result<(), LaunchError> {
    let Some(handover) = Handover::inherited() else {
        let source = io::Error::other(message!(
            "missing or invalid"; hint: "start the app with `relupd launch APP`"
        ));
        return Err(io_error("read", Path::new(HANDOVER), source));
    };
    let given: Vec<OsString> =
        given.into_iter().map(|argument| with_real_paths(argument, &handover)).collect();
    let binaries = with_real_paths(env::var_os("BINDIR").unwrap_or_default(), &handover);
    let command = || {
        let mut command = Command::new(Path::new(&binaries).join("erlexec"));
        command.envs(env::vars_os().map(|(name, value)| (name, with_real_paths(value, &handover))));
        nested::lift_guard(&mut command);
        command
    };
    let boot = arguments::value(&given, "-boot").map(Path::new).and_then(Path::file_name);
    if boot.is_none_or(|boot| HELPER_BOOT_FILES.iter().any(|helper| boot == *helper)) {
        if !nested::is_name_lookup(&given) && nested::skip(&handover)? {
            return Ok(());
        }
        return Err(execute(command().args(managed::for_helpers(&handover.task)).args(given)));
    }
    nested::report(&handover)?;
    let command = || {
        let mut command = command();
        command.env_remove(HANDOVER).env_remove(PROGRAM_VARIABLE);
        command
    };
    // Configuration providers may read files by relative paths, as they do at boot.
    let at_home = || {
        let mut command = command();
        command.env("ERL_CRASH_DUMP_SECONDS", "0").env("PWD", &handover.home).current_dir(&handover.home);
        command
    };
    match &handover.task {
        ErlexecTask::Boot => {
            let Err(error) = exec_app(command(), &given, &handover);
            Err(error)
        }
        ErlexecTask::Identify => {
            let (all, _) = with_distribution(&given, &handover, |_| false)?;
            identity::report(all, &handover.peer_list, &handover.home)
        }
        ErlexecTask::Evaluate { expressions } => evaluate::exec_vm(given, command(), &handover, expressions),
        ErlexecTask::Render { into } => render::write(&given, at_home, into),
        ErlexecTask::Rehearse { kept_in } => render::rehearse(&given, at_home, kept_in.as_deref()),
    }
}

/// Returns the arguments with the VM's name and cookie set, and whether the VM listens only on loopback.
fn with_distribution(
    given: &[OsString],
    handover: &Handover,
    is_taken: impl FnOnce(&str) -> bool,
) -> Result<(VmArguments, bool), LaunchError> {
    let mut read = |path: &Path| std::fs::read(path).map_err(|source| io_error("read", path, source));
    let of_variables = managed::FLAG_VARIABLES.map(|name| of_variable(env::var_os(name))).concat();
    let configuration = match arguments::value(given, "-config") {
        Some(path) => read(&arguments::file_of(path))?,
        None => Vec::new(),
    };
    let mut all = VmArguments::expand(given.to_vec(), &mut read)?;
    let settings = DistributionSettings {
        given,
        of_variables: &of_variables,
        node: handover.node.as_ref(),
        cookie: handover.cookie.as_deref(),
        configuration: &configuration,
        slot: slot::own(),
    };
    let is_local =
        !managed::mode().is_closed() && distribution::set_distribution(&mut all, &settings, is_taken);
    Ok((all, is_local))
}

fn exec_app(mut command: Command, given: &[OsString], handover: &Handover) -> Result<!, LaunchError> {
    let mut given = given.to_vec();
    let (mode, mut link) = (managed::mode(), LinkCode::prepare()?);
    if let Some(boot) = given.iter_mut().skip_while(|argument| *argument != "-boot").nth(1) {
        let is_labelled = handover.tree.join("releases").join(&handover.release).is_symlink();
        let own = match Layout::boot_instead_of(&handover.releases.join(&handover.release), Path::new(boot)) {
            Some(copy) if is_labelled => copy,
            Some(_) | None => Path::new(boot).to_owned(),
        };
        let private = handover.scratch().join(handover.instance());
        let additions = Additions { hook: Some(&link.boot_hook()), has_tls: mode.has_tls() };
        *boot = boot_script::copy([&own, Path::new(boot)], additions, Ok(private))?.into();
    }
    let (mut all, is_local) = with_distribution(&given, handover, is_name_taken)?;
    if !is_local && !mode.is_closed() {
        super::bind::bind(&mut all, &mut command);
    }
    let resolver = handover.scratch().join(RESOLVER);
    if is_local {
        command.envs(epmd_variables());
        std::fs::write(&resolver, resolver_for_this_host())
            .map_err(|source| io_error("write", &resolver, source))?;
    } else if resolver.exists() {
        std::fs::remove_file(&resolver).map_err(|source| io_error("remove", &resolver, source))?;
    }
    command.env("RELDIR", &handover.releases).env(PRIVATE, handover.scratch());
    dumps::direct(&mut command, &handover.private);
    command.env(SCRIPT_VARIABLES, own_variables(handover));
    command.env("PWD", &handover.home).env_remove("OLDPWD");
    if env::var("NAME").is_ok_and(|name| name == TEMPORARY_NAME) {
        command.env_remove("NAME").env_remove("VMARGS_PATH");
    }
    let all = managed::take_over(mode, all, &mut command, &handover.peer_list, &mut link)?;
    command.args(link.arguments(&handover.socket)).args(all.into_vec()).current_dir(&handover.home);
    let run = handover.socket.parent().unwrap_or(Path::new("/"));
    let _inherited = slot::open_socket(&SlotsFile::within(run))?;
    Err(execute(&mut command))
}

/// The file that resolves this host's name to the loopback address, for clients of a loopback-only VM.
pub(super) const RESOLVER: &str = "inetrc";

fn resolver_for_this_host() -> String {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let short = host.split('.').next().unwrap_or_default();
    format!("{{lookup,[file,native]}}.\n{{host,{{127,0,0,1}},[\"{host}\",\"{short}\"]}}.\n")
}

/// Holds the path of the directory for files that only the app may read.
pub(super) const PRIVATE: &str = "RELUPD_PRIVATE";

/// Lists the variables that the script has set. The script of a later version is started without them.
pub(crate) const SCRIPT_VARIABLES: &str = "RELUPD_SET_BY_SCRIPT";

fn own_variables(handover: &Handover) -> String {
    let given = |name: &String| {
        handover.given.contains(name) || [HANDOVER, PROGRAM_VARIABLE].contains(&name.as_str())
    };
    let names = env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    names.filter(|name| !given(name)).collect::<Vec<_>>().join(" ")
}

/// Maps paths in the script's tree to the release. Also matches paths whose leading slash the script has stripped.
fn with_real_paths(text: OsString, handover: &Handover) -> OsString {
    let [stand, tree] = [&handover.stand, &handover.tree]
        .map(|path| path.strip_prefix("/").unwrap_or(path).as_os_str().as_bytes());
    let mut rest = text.as_bytes();
    let mut real = Vec::with_capacity(rest.len());
    while let Some(at) = rest.windows(stand.len().max(1)).position(|part| part == stand) {
        real.extend_from_slice(&rest[..at]);
        real.extend_from_slice(tree);
        rest = &rest[at + stand.len()..];
    }
    real.extend_from_slice(rest);
    OsString::from_vec(real)
}
