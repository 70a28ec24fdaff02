//! Starts an app's VM by the release's own start script, so that the app gets what its authors intended. Where the
//! script would run the VM, relupd takes over (`erlexec.rs`).

mod arguments;
pub(in crate::driver) mod ask;
mod by_link;
mod distribution;
pub(in crate::driver) mod erlexec;
pub(in crate::driver) mod evaluate;
pub(in crate::driver) mod identity;
mod managed;
mod modules;
#[cfg(any(test, feature = "testing"))]
pub(super) mod proc;
pub(in crate::driver) mod render;
mod script;
pub(super) mod slot;

pub(super) use distribution::LOOPBACK;
pub(super) use erlexec::SCRIPT_VARIABLES;
pub(super) use managed::ADDRESS_FLAG;
pub(super) use script::{SITE_FILES, given_as};

use super::layout::{Layout, START_ERL, boot_stem, read_pointer};
use super::writable;
use crate::driver::DriverError;
use crate::driver::dumps;
use crate::driver::environment::start_with_settings;
use crate::driver::files::{AtPath as _, PathError, blocking, read_optional};
use crate::driver::launch::{
    LaunchError, ScriptArgs, choose_version, execute, io_error, set_default, set_defaults, there,
};
use crate::driver::settings::SettingsFiles;
use crate::service::{STATE_DIRECTORIES, user};
use arguments::{Comments, VmArguments};
use distribution::INTERFACE;
use modules::LinkCode;
use relupd_core::ids::{AppName, ReleaseName, ReleaseVersion};
use relupd_release::pointer::StartErl;
use script::{ErlexecTask, Handover, ScriptKind, StartScript};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Becomes the app's VM. Returns only if that fails.
pub(in crate::driver) fn launch(layout: &Layout, app: &AppName) -> Result<Infallible, LaunchError> {
    slot::expect_current(&layout.slots(), app)?;
    let trial = (layout.trial(), read_pointer(&layout.trial()));
    let pointer = choose_version(app, [trial, (layout.start_erl(), layout.read_permanent())])?;
    start_with_settings(app, &SettingsFiles::new(layout.root(), layout.run()), &pointer.release)?;
    slot::start_with_own_port()?;
    let home = Home::find(layout.root(), app)?;
    if !layout.tree(&pointer.release).is_whole(layout) {
        return launch_without_script(layout, &pointer, &home);
    }
    update_shared_files(layout, &pointer.release, &home)?;
    match StartScript::find(layout, &pointer.release)? {
        Some(script) => {
            let handover = Handover::new(layout, &pointer, &home, ErlexecTask::Boot)?;
            Err(execute(&mut script.command(&home, &handover)?))
        }
        None => launch_without_script(layout, &pointer, &home),
    }
}

/// Has the release's start script hand this task to `relupd erlexec`. Returns if there is no script that relupd knows.
fn run_script(
    layout: &Layout,
    version: &ReleaseVersion,
    home: &Home,
    task: ErlexecTask,
) -> Result<(), LaunchError> {
    if !layout.tree(version).is_whole(layout) {
        return Ok(());
    }
    let Some(script) = StartScript::find(layout, version)? else { return Ok(()) };
    let path = layout.release(version).join(START_ERL);
    let pointer = read_pointer(&path).map_err(|source| io_error("read", &path, source))?;
    let pointer =
        pointer.target().ok_or_else(|| LaunchError::Incomplete { version: version.to_string(), path })?;
    let handover = Handover::new(layout, pointer, home, task)?;
    Err(execute(&mut script.command(home, &handover)?))
}

impl ScriptArgs {
    fn layout(&self) -> Layout {
        Layout::new(&self.root, &self.run_directory, &self.app)
    }

    fn run(&self, task: ErlexecTask) -> Result<(), LaunchError> {
        run_script(
            &self.layout(),
            &self.release,
            &Home { directory: self.home.clone(), data: self.home.clone() },
            task,
        )
    }
}

pub(in crate::driver) async fn is_relx_script(path: PathBuf) -> Result<bool, DriverError> {
    let is_relx = move || {
        Ok(fs::read_to_string(&path).is_ok_and(|text| ScriptKind::of(&text) == Some(ScriptKind::Relx)))
    };
    blocking("read a start script", is_relx).await
}

/// Whether the release's start script completes files that end in `.src`.
pub(super) fn completes_configuration(layout: &Layout, version: &ReleaseVersion) -> bool {
    layout.tree(version).is_whole(layout)
        && StartScript::find(layout, version)
            .is_ok_and(|script| script.is_some_and(|script| script.completes_configuration()))
}

/// Whether a release of format 1, which relupd started without a name, has a script that gives its VM one.
pub(super) fn gets_new_name(
    layout: &Layout,
    name: &ReleaseName,
    version: &ReleaseVersion,
) -> Result<bool, PathError> {
    if layout.tree(version).is_whole(layout) {
        return Ok(false);
    }
    let read = |path: PathBuf| read_optional(&path).at(&path).map(Option::unwrap_or_default);
    let script = read(layout.script_of(name, version))?;
    let own = arguments::words(&read(layout.release(version).join("vm.args"))?, Comments::Skipped);
    let has_name = ["-name", "-sname"].iter().any(|flag| arguments::value(&own, flag).is_some());
    Ok(ScriptKind::of(&String::from_utf8_lossy(&script)) == Some(ScriptKind::Mix) && !has_name)
}

/// Whether a release's own files, with the app's variables, start plain distribution on all addresses.
pub(super) fn opens_distribution(
    layout: &Layout,
    version: &ReleaseVersion,
    environment: &BTreeMap<String, String>,
) -> bool {
    let own = layout.tree(version).release(version);
    let read = |name: &str| {
        ["", ".src"].map(|end| fs::read(own.join(format!("{name}{end}"))).unwrap_or_default()).join(&b'\n')
    };
    let variable = |name: &str| environment.get(name).map(String::as_str);
    let mut words = arguments::words(&read("vm.args"), Comments::Skipped);
    words.extend(
        managed::FLAG_VARIABLES
            .iter()
            .flat_map(|name| arguments::of_variable(variable(name).map(Into::into))),
    );
    let has = |part: &str| words.iter().any(|word| word.to_string_lossy().contains(part));
    let is_far = |node: &str| node.contains('@') && !node.contains("@127.") && !node.ends_with("@localhost");
    let is_named = match variable("RELEASE_DISTRIBUTION") {
        Some("none") => false,
        Some("name") if variable("RELEASE_NODE").is_some_and(is_far) => true,
        Some(_) | None => words.iter().any(|word| word == "-name" || word == "-sname"),
    };
    let is_bound = has(INTERFACE) || String::from_utf8_lossy(&read("sys.config")).contains(INTERFACE);
    is_named && !is_bound && !has("_tls") && !has("-dist_listen")
}

fn update_shared_files(layout: &Layout, version: &ReleaseVersion, home: &Home) -> Result<(), LaunchError> {
    home.forget_removed(layout);
    writable::update_shared(layout, version, home.data())
        .map_err(|PathError { path, source }| io_error("update", &path, source))
}

/// Runs `erlexec` directly, for a release without a script that relupd knows. Releases of format 1 have none
/// either: their script would start another version and write below the root. They also run there, not in `home`.
fn launch_without_script(
    layout: &Layout,
    pointer: &StartErl,
    home: &Home,
) -> Result<Infallible, LaunchError> {
    let link = LinkCode::prepare();
    let mut link = link.map_err(|source| io_error("prepare", Path::new("the link's modules"), source))?;
    let is_whole = layout.tree(&pointer.release).is_whole(layout);
    let directory = if is_whole { home.directory() } else { layout.root() };
    let mut command = direct_command(layout, pointer, directory, &mut link)?;
    dumps::direct(&mut command, &home.private());
    if is_whole {
        command.current_dir(home.directory()).env("HOME", home.variable());
    }
    let _inherited = slot::open_socket(&layout.slots())?;
    Err(execute(&mut command))
}

fn direct_command(
    layout: &Layout,
    pointer: &StartErl,
    home: &Path,
    link: &mut LinkCode,
) -> Result<Command, LaunchError> {
    let there = |path| there(&pointer.release, path);
    let tree = layout.tree(&pointer.release);
    let release = tree.release(&pointer.release);
    let binaries = there(tree.runtime(&pointer.erts).join("bin"))?;
    let boot = boot_stem(&release);
    there(boot.with_added_extension("boot"))?;
    let config = release.join("sys");
    there(config.with_added_extension("config"))?;
    let vm_args = release.join("vm.args");

    let mut command = Command::new(there(binaries.join("erlexec"))?);
    command.env("ROOTDIR", tree.root()).env("BINDIR", &binaries).env("EMU", "beam").env("PROGNAME", "relupd");
    set_default(&mut command, "HOME", home);
    set_defaults(&mut command);
    // mix's start script sets these, and Elixir's configuration providers read them.
    command
        .env("RELEASE_ROOT", tree.root())
        .env("RELEASE_VSN", pointer.release.as_str())
        .env("RELEASE_SYS_CONFIG", &config)
        .env("RELEASE_VM_ARGS", &vm_args)
        .env("RELEASE_MODE", "embedded");
    // The release handler looks for RELEASES there, whatever the environment says.
    match tree.is_whole(layout) {
        true => command.env("RELDIR", layout.releases()),
        false => command.env_remove("RELDIR"),
    };
    command.args(["-noshell", "-noinput", "+Bd", "-mode", "embedded"]);
    command.arg("-boot").arg(boot).arg("-config").arg(config);
    // Boot scripts by relx and mix name the library directory by these variables.
    for variable in ["ERTS_LIB_DIR", "RELEASE_LIB"] {
        command.args(["-boot_var", variable]).arg(tree.libraries());
    }
    let flags = if vm_args.exists() { vec!["-args_file".into(), vm_args.into()] } else { Vec::new() };
    let own = managed::take_over(
        VmArguments { flags, extra: Vec::new() },
        &mut command,
        &layout.peer_list(),
        link,
    )?;
    command.args(link.arguments(&layout.socket(slot::own()))).args(own.into_vec());
    Ok(command)
}

/// For files that only the app may read, such as configurations with secrets.
const PRIVATE: &str = ".release";

/// Follows the version in the name of life b's directory there. Both lives may run the same version.
const OF_SLOT_B: &str = "@b";

#[derive(Clone, Debug, PartialEq, Eq)]
struct Home {
    /// The app's working directory.
    directory: PathBuf,
    /// Holds the files that only the app may read, and those that its versions share.
    data: PathBuf,
}

impl Home {
    /// The directories of the current process, which is about to become the app.
    fn find(root: &Path, app: &AppName) -> Result<Self, LaunchError> {
        let here = std::env::current_dir().map_err(|source| io_error("find", Path::new("."), source))?;
        let data = Path::new(STATE_DIRECTORIES).join(app.as_str());
        // `relupctl app setup` makes this directory if systemd starts the app.
        let is_unit = std::env::var_os("INVOCATION_ID").is_some() && data.is_dir();
        let given = std::env::var_os("STATE_DIRECTORY").map(PathBuf::from);
        Ok(Self::of(root, here, is_unit.then_some(data), given.as_deref()))
    }

    /// `data` is the state directory if systemd starts the app, and `given` the one that its unit names.
    fn of(root: &Path, here: PathBuf, data: Option<PathBuf>, given: Option<&Path>) -> Self {
        match data {
            None => Self { directory: root.to_owned(), data: root.to_owned() },
            Some(data) if given == Some(&data) => Self { directory: data.clone(), data },
            Some(data) => Self { directory: here, data },
        }
    }

    fn directory(&self) -> &Path {
        &self.directory
    }

    fn data(&self) -> &Path {
        &self.data
    }

    fn private(&self) -> PathBuf {
        self.data.join(PRIVATE)
    }

    /// Makes an empty directory that only the app can enter.
    fn make_private(&self, name: &str) -> Result<PathBuf, LaunchError> {
        let path = self.private().join(name);
        let made = match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => DirBuilder::new().recursive(true).mode(0o700).create(&path),
        };
        made.map_err(|source| io_error("make", &path, source))?;
        Ok(path)
    }

    /// Deletes the completed configurations of versions that have left the host. What stays is tried again the next time.
    fn forget_removed(&self, layout: &Layout) {
        for entry in fs::read_dir(self.private()).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let version =
                [".config", OF_SLOT_B].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(&name);
            // relupd's other names here are words.
            let is_version = version.contains(|c: char| c.is_ascii_digit()) && !version.starts_with('.');
            if is_version && layout.releases().join(version).try_exists().is_ok_and(|is_placed| !is_placed) {
                let _left = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
            }
        }
    }

    /// The value of HOME. An explicit setting stays. The value that systemd takes from `/etc/passwd` does not count
    /// as one.
    fn variable(&self) -> OsString {
        let home = std::env::var_os("HOME");
        let keeps_its_own = self.directory != self.data;
        match home {
            Some(home) if keeps_its_own || Some(&home) != user::own_home().as_ref() => home,
            Some(_) | None => self.directory.clone().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_of_systemd_never_writes_in_its_release_root() {
        let (root, data) = (Path::new("/opt/shop"), Path::new("/var/lib/relupd-app/shop"));
        let home = |here: &str, is_unit: bool, given| {
            let home = Home::of(root, here.into(), is_unit.then(|| data.to_owned()), given);
            (home.directory, home.data)
        };
        let paths = |directory: &Path, data: &Path| (directory.to_owned(), data.to_owned());
        assert_eq!(home("/opt/shop", false, None), paths(root, root));
        assert_eq!(home("/", true, Some(data)), paths(data, data));
        // Units that existed before relupd have their own working directory, often the root itself.
        assert_eq!(home("/", true, None), paths(Path::new("/"), data));
        assert_eq!(home("/opt/shop", true, None), paths(root, data));
    }
}
