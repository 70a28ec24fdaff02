//! `relupd render`: writes the configuration that a release would boot with, because a hot upgrade reads only the file.
//! Runs as the app's user. The release's start script runs up to the point where it would start the VM.

use super::home::{COMPLETED, Home, TRIED, make_private};
use super::providers::{Mode, Shipped, left_out};
use super::render_line::RenderLine;
use super::script::ErlexecTask;
use super::test_boot::{TestBoot, test_boot};
use crate::helper::controls_the_vm;
use crate::root::layout::Layout;
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_host::files::{PathError, entries, read_optional};
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::{execute, this_program};
use relupd_host::launcher::task::HostArgs;
use relupd_sys::durable;
use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Completes this version's configuration and prints its path. With `--try`, also reports whether a VM starts with it,
/// and leaves the file that the app uses as it is.
pub fn render(args: &RenderArgs) -> Result<(), LaunchError> {
    let RenderArgs { app, root, run_directory, release: version, dry_run, keep, reuse, if_missing, host } =
        args;
    if host.host_since.is_some() {
        // Everything below reads the host variables from the environment.
        let arguments = std::env::args_os().skip(1).take_while(|word| word != "--host-since");
        let mut variables = host.variables(app)?;
        variables.retain(|name, _| !controls_the_vm(name.as_ref()));
        return Err(execute(this_program()?.args(arguments).envs(variables)));
    }
    let layout = &Layout::new(root, run_directory, app);
    let home = Home::find(layout.root(), app)?;
    let [into, tried] = [COMPLETED, TRIED].map(|suffix| home.private().join(format!("{version}{suffix}")));
    if !dry_run {
        super::rehearsal::update_shared_files(layout, version, &home)?;
    }
    if *if_missing && into.is_file() {
        return print_line(&into.to_string_lossy());
    }
    if *reuse
        && let Some(completed) = read_optional(&tried).map_err(|source| io_error("read", &tried, source))?
    {
        store(&completed, &into)?;
        // If it stays, it is pruned later.
        let _left = std::fs::remove_file(&tried);
        return Ok(());
    }
    let kept_in = keep.then_some(tried);
    let task = if *dry_run {
        ErlexecTask::Rehearse { kept_in: kept_in.clone() }
    } else {
        ErlexecTask::Render { into: into.clone() }
    };
    super::rehearsal::run_script(layout, version, &home, task)?;
    let completed = complete_without_script(layout, version);
    make_private(&home.private(), "render")?;
    if *dry_run { report_completed(completed, kept_in.as_deref()) } else { store(&completed?, &into) }
}

fn complete_without_script(layout: &Layout, version: &ReleaseVersion) -> Result<Vec<u8>, LaunchError> {
    let tree = layout.tree(version);
    let release = tree.release(version);
    let erts = entries(tree.root()).map_err(|PathError { path, source }| io_error("read", &path, source))?;
    let erts = erts.iter().map(|entry| entry.path()).filter(|path| path.join("bin/erlexec").is_file());
    // Any runtime system can run a helper VM.
    let binaries = erts.max().map(|erts| erts.join("bin")).unwrap_or_default();
    let mut command = Command::new(binaries.join("erlexec"));
    command.env("ROOTDIR", tree.root()).env("BINDIR", &binaries).env("EMU", "beam").env("PROGNAME", "relupd");
    command.env("RELEASE_ROOT", tree.root()).env("RELEASE_VSN", layout.built_as(version).as_str());
    command.env("RELEASE_SYS_CONFIG", release.join("sys"));
    let mode = if tree.is_standalone(layout) { Mode::Booted } else { Mode::AsShipped };
    Shipped::read(&layout.shipped_config(version), tree.root(), &release, mode)?.complete(command)
}

/// Completes the configuration at the end of a start script. `given` holds the script's arguments for `erlexec`, which
/// `command` starts.
pub(super) fn write(
    given: &[OsString],
    command: impl Fn() -> Command,
    into: &Path,
) -> Result<(), LaunchError> {
    let shipped = Shipped::of_script(given)?;
    let booted = shipped.evaluation()?.map(|evaluation| test_boot(given, command(), Some(evaluation)));
    let completed = match booted {
        Some(Ok(TestBoot::Started(Some(completed)))) => completed,
        _ => shipped.complete(command()),
    };
    store(&completed?, into)
}

/// Like [`write()`] for `--try`.
pub(super) fn rehearse(
    given: &[OsString],
    command: impl Fn() -> Command,
    kept_in: Option<&Path>,
) -> Result<(), LaunchError> {
    let shipped = Shipped::of_script(given)?;
    let (completed, line) = match test_boot(given, command(), shipped.evaluation()?)? {
        TestBoot::Started(completed) => (completed, Some(RenderLine::Starts)),
        // Some flags allow only one VM at a time. The providers can still run without them.
        TestBoot::Failed(reason) => (None, Some(RenderLine::DoesNotStart(reason))),
        TestBoot::Impossible => (None, None),
    };
    report_completed(completed.unwrap_or_else(|| shipped.complete(command())), kept_in)?;
    line.as_ref().map_or(Ok(()), report)
}

/// A configuration that only a boot can use is reported, and is no failure.
fn report_completed(
    completed: Result<Vec<u8>, LaunchError>,
    kept_in: Option<&Path>,
) -> Result<(), LaunchError> {
    if let Ok(completed) = &completed {
        report_left_out(completed)?;
    }
    match completed {
        Ok(completed) => match kept_in.map(|path| durable::replace(path, &completed, PRIVATE_FILE)) {
            Some(Ok(())) => report(&RenderLine::Kept),
            // An installation then completes it again.
            Some(Err(_)) | None => Ok(()),
        },
        Err(LaunchError::OnlyAtBoot { reason }) => report(&RenderLine::OnlyAtBoot(reason)),
        Err(error @ LaunchError::NotStorable { .. }) => {
            report(&RenderLine::OnlyAtBoot(error.to_string()))?;
            report(&RenderLine::NotStorable)
        }
        Err(error) => Err(error),
    }
}

fn report_left_out(configuration: &[u8]) -> Result<(), LaunchError> {
    let Some(reason) = left_out(configuration) else { return Ok(()) };
    report(&RenderLine::OnlyAtBoot(reason.to_string()))?;
    report(&RenderLine::NotStorable)
}

fn report(reported: &RenderLine) -> Result<(), LaunchError> {
    print_line(&reported.to_string())
}

/// Starts a new line first, because a script may have left its last one unfinished.
pub(super) fn print_line(line: &str) -> Result<(), LaunchError> {
    let written = writeln!(std::io::stdout(), "\n{line}");
    written.map_err(|source| io_error("write", Path::new("standard output"), source))
}

/// A configuration may contain secrets, so only the app's user can read it.
const PRIVATE_FILE: u32 = 0o600;

fn store(configuration: &[u8], into: &Path) -> Result<(), LaunchError> {
    durable::replace(into, configuration, PRIVATE_FILE).map_err(|source| io_error("write", into, source))?;
    report_left_out(configuration)?;
    // The daemon reads this line to link the release handler's configuration to the file.
    writeln!(std::io::stdout(), "{}", into.display()).map_err(|source| io_error("print", into, source))
}

#[derive(Clone, Debug, clap::Args)]
pub struct RenderArgs {
    pub app: AppName,
    #[arg(long, value_name = "DIR")]
    pub root: PathBuf,
    #[arg(long, value_name = "DIR")]
    pub run_directory: PathBuf,
    #[arg(long, value_name = "VERSION")]
    pub release: ReleaseVersion,
    /// Report whether the configuration can be completed, without using it
    #[arg(long = "try")]
    pub dry_run: bool,
    /// Keep the configuration that --try completes
    #[arg(long, requires = "dry_run")]
    pub keep: bool,
    /// Use the configuration that was kept, if it is still there
    #[arg(long, conflicts_with = "dry_run")]
    pub reuse: bool,
    /// Leave a configuration that is already completed as it is
    #[arg(long, conflicts_with_all = ["dry_run", "reuse"])]
    pub if_missing: bool,
    // These must come last.
    #[command(flatten)]
    pub host: HostArgs,
}
