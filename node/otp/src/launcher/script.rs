//! A release's own start script, and the data that relupd passes through it to `relupd erlexec`.

use super::home::{Home, OF_SLOT_B, make_private};
use super::slot;
use crate::root::layout::{Layout, script_tree};
use relupd_core::ids::ReleaseVersion;
use relupd_host::files::read_optional;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::{set_default, set_defaults};
use relupd_host::launcher::scratch;
use relupd_release::pointer::StartErl;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Holds the [`Handover`] for `relupd erlexec`.
pub(super) const HANDOVER: &str = "RELUPD_HANDOVER";

/// Holds the path of relupd, for the `erlexec` in the script's tree.
pub(super) const PROGRAM_VARIABLE: &str = "RELUPD_PROGRAM";

/// Variables that select site-specific files. Scripts overwrite them with the paths of completed copies.
pub(crate) const SITE_FILES: [&str; 2] = ["RELX_CONFIG_PATH", "RELEASE_SYS_CONFIG"];

/// The variable that preserves the value from before the script ran.
pub(crate) fn given_as(name: &str) -> String {
    format!("RELUPD_GIVEN_{name}")
}

/// The start script of a release that has its own directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StartScript {
    path: PathBuf,
    kind: ScriptKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScriptKind {
    /// Written by `mix release`.
    Mix,
    /// Written by relx.
    Relx,
    /// relx's script without commands: its arguments are the VM's.
    Plain,
}

impl ScriptKind {
    /// Recognizes a script by text that is unique to its kind. Returns `None` for an unsupported script.
    pub(crate) fn of(text: &str) -> Option<Self> {
        if text.contains("RELEASE_COMMAND") {
            Some(Self::Mix)
        } else if text.contains("foreground)") && text.contains("RELX_CONFIG_PATH") {
            Some(Self::Relx)
        } else if text.contains("/erlexec\"") && !text.contains("foreground") {
            Some(Self::Plain)
        } else {
            None
        }
    }

    /// `None` if the file is missing or unsupported. A script may have comments in any encoding.
    pub(crate) fn of_file(path: &Path) -> std::io::Result<Option<Self>> {
        Ok(read_optional(path)?.and_then(|text| Self::of(&String::from_utf8_lossy(&text))))
    }

    const fn arguments(self) -> &'static [&'static str] {
        match self {
            Self::Mix => &["start"],
            Self::Relx => &["foreground"],
            Self::Plain => &["-noshell", "-noinput", "+Bd"],
        }
    }
}

/// The task of `relupd erlexec` at the end of the script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ErlexecTask {
    /// Exec the app's VM.
    Boot,
    /// Write the configuration that the app would boot with.
    Render { into: PathBuf },
    /// Check whether the app would boot, and optionally keep its configuration.
    Rehearse { kept_in: Option<PathBuf> },
    /// Print the name that the VM would have.
    Identify,
    /// Evaluate the expressions in a VM that does not start the app.
    Evaluate { expressions: String },
}

impl ErlexecTask {
    /// The private directory of a task that only inspects the release. `None` if the task may change the app's data.
    pub(super) const fn check_directory(&self) -> Option<&'static str> {
        match self {
            Self::Render { .. } | Self::Rehearse { .. } => Some(OF_RENDER),
            Self::Identify => Some(OF_IDENTIFY),
            Self::Boot | Self::Evaluate { .. } => None,
        }
    }
}

const OF_RENDER: &str = "render";
const OF_IDENTIFY: &str = "identify";

/// Passed from `relupd launch` through the script to `relupd erlexec`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Handover {
    pub(super) task: ErlexecTask,
    /// The tree that the script sees, and the release's real one.
    pub(super) stand: PathBuf,
    pub(super) tree: PathBuf,
    /// The directory where the release handler looks for RELEASES.
    pub(super) releases: PathBuf,
    pub(super) socket: PathBuf,
    #[serde(default)]
    #[serde(rename = "roster")]
    pub(super) peer_list: PathBuf,
    /// The app's working directory.
    pub(super) home: PathBuf,
    /// The directory for files that only the app may read.
    pub(super) private: PathBuf,
    /// Where a boot writes its files. It differs from `private` if the disk is full.
    #[serde(default)]
    scratch: Option<PathBuf>,
    /// The variables that the script was started with. It has set all others itself.
    pub(super) given: Vec<String>,
    /// The name and cookie from the app's settings, which override the release's.
    pub(super) node: Option<NodeName>,
    pub(super) cookie: Option<String>,
    pub(super) release: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NodeName {
    None,
    /// The flag, `-name` or `-sname`, and the name.
    Named(String, String),
}

impl Handover {
    pub(super) fn new(
        layout: &Layout,
        pointer: &StartErl,
        home: &Home,
        task: ErlexecTask,
    ) -> Result<Self, LaunchError> {
        // Scripts resolve their own path.
        let real = |path: &Path| path.canonicalize().map_err(|source| io_error("find", path, source));
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let node = match (variable("RELEASE_DISTRIBUTION").as_deref(), variable("RELEASE_NODE")) {
            (Some("none"), _) => Some(NodeName::None),
            (kind, Some(node)) => Some(NodeName::Named(format!("-{}", kind.unwrap_or("sname")), node)),
            (Some(_) | None, None) => None,
        };
        Ok(Self {
            scratch: (task == ErlexecTask::Boot).then(|| scratch::choose(&home.data)),
            task,
            stand: real(&script_tree(&layout.release(&pointer.release)))?,
            tree: real(layout.tree(&pointer.release).root())?,
            releases: layout.releases(),
            socket: layout.socket(slot::own()),
            peer_list: layout.peer_list(),
            home: home.directory.clone(),
            private: home.private(),
            given: std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned()).collect(),
            node,
            cookie: variable("RELEASE_COOKIE").or_else(|| variable("RELX_COOKIE")),
            release: pointer.release.to_string(),
        })
    }

    /// That of the start script which has started this process, if any.
    pub(super) fn inherited() -> Option<Self> {
        serde_json::from_str(&std::env::var(HANDOVER).ok()?).ok()
    }

    pub(super) fn scratch(&self) -> &Path {
        self.scratch.as_ref().unwrap_or(&self.private)
    }

    /// The name of the private directory of the VM that is being started.
    pub(super) fn instance(&self) -> String {
        instance_directory(&self.release)
    }
}

/// The name of this instance's directory among the app's private files.
pub(super) fn instance_directory(release: &str) -> String {
    format!("{release}{}", slot::own().of(&["", OF_SLOT_B]))
}

impl StartScript {
    /// Returns `None` if the release has no supported script.
    pub(crate) fn find(layout: &Layout, version: &ReleaseVersion) -> Result<Option<Self>, LaunchError> {
        let release = layout.release(version);
        let entries = std::fs::read_dir(&release).map_err(|source| io_error("read", &release, source))?;
        let scripts = script_tree(&release).join("bin");
        for entry in entries {
            let name = entry.map_err(|source| io_error("read", &release, source))?.file_name();
            let name = Path::new(&name);
            if name.extension().is_none_or(|extension| extension != "rel") {
                continue;
            }
            let path = scripts.join(name.with_extension(""));
            if let Some(text) = read_optional(&path).map_err(|source| io_error("read", &path, source))? {
                return Ok(ScriptKind::of(&String::from_utf8_lossy(&text)).map(|kind| Self { path, kind }));
            }
        }
        Ok(None)
    }

    pub(crate) fn completes_configuration(&self) -> bool {
        self.kind == ScriptKind::Relx
    }

    /// The command that runs the script as the app's user.
    pub(super) fn command(&self, home: &Home, handover: &Handover) -> Result<Command, LaunchError> {
        // Removes files from an earlier start, but not those of the running VM.
        let private = match handover.task {
            ErlexecTask::Boot => make_private(handover.scratch(), &handover.instance())?,
            ErlexecTask::Render { .. } | ErlexecTask::Rehearse { .. } => {
                make_private(handover.scratch(), OF_RENDER)?
            }
            ErlexecTask::Identify => make_private(handover.scratch(), OF_IDENTIFY)?,
            // Commands and tasks can run at the same time, so each is given its own directory.
            ErlexecTask::Evaluate { .. } => match std::env::var_os("RELX_OUT_FILE_PATH") {
                Some(own) => PathBuf::from(own),
                None => make_private(handover.scratch(), "evaluate")?,
            },
        };
        let relupd =
            std::env::current_exe().map_err(|source| io_error("find", Path::new("relupd"), source))?;
        let handed = serde_json::to_string(handover).expect("release paths are valid UTF-8");
        let mut command = Command::new(&self.path);
        command.args(self.kind.arguments()).env(HANDOVER, handed).env(PROGRAM_VARIABLE, relupd);
        command.env("HOME", home.variable());
        command.envs(SITE_FILES.iter().filter_map(|name| Some((given_as(name), std::env::var_os(name)?))));
        set_defaults(&mut command);
        // Scripts write completed files there, because the app cannot write to its release.
        set_default(&mut command, "RELEASE_TMP", &private);
        set_default(&mut command, "RELX_OUT_FILE_PATH", &private);
        if self.kind == ScriptKind::Relx {
            self.add_temporary_name(handover, &private, &mut command)?;
        }
        if handover.task != ErlexecTask::Boot && self.kind == ScriptKind::Relx {
            command.arg("--relx-disable-hooks");
        }
        Ok(command)
    }

    /// relx's script rejects a VM without a name. If the release has none, the script gets a temporary one, which
    /// `relupd erlexec` then removes: relupd must not name an unnamed release, because that would open a port.
    fn add_temporary_name(
        &self,
        handover: &Handover,
        private: &Path,
        command: &mut Command,
    ) -> Result<(), LaunchError> {
        let own = handover.tree.join("releases").join(&handover.release);
        let copy = private.join("vm.args");
        for suffix in ["", ".src"] {
            let path = own.join(format!("vm.args{suffix}"));
            let text = read_optional(&path).map_err(|source| io_error("read", &path, source))?;
            let Some(text) = text else { continue };
            let is_name = |line: &[u8]| line.starts_with(b"-name ") || line.starts_with(b"-sname ");
            if text.split(|byte| *byte == b'\n').any(is_name) {
                return Ok(());
            }
            let named = [&text[..], b"\n-sname ", TEMPORARY_NAME.as_bytes(), b"\n"].concat();
            let path = private.join(format!("vm.args{suffix}"));
            std::fs::write(&path, named).map_err(|source| io_error("write", &path, source))?;
            command.env("VMARGS_PATH", &copy);
        }
        Ok(())
    }
}

/// The name for VMs that have none.
pub(super) const TEMPORARY_NAME: &str = "relupd-lent@localhost";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_recognized_by_their_content() {
        assert_eq!(ScriptKind::of("export RELEASE_COMMAND\ncase start)"), Some(ScriptKind::Mix));
        assert_eq!(
            ScriptKind::of("RELX_CONFIG_PATH=x\n foreground) exec \"$BINDIR/erlexec\""),
            Some(ScriptKind::Relx)
        );
        assert_eq!(ScriptKind::of("exec \"$BINDIR/erlexec\" \"$@\""), Some(ScriptKind::Plain));
        assert_eq!(ScriptKind::of("exec \"$ROOT/releases/1/shop.sh\" \"$@\""), None);
    }

    #[test]
    fn a_script_is_recognized_in_any_encoding() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("shop");
        assert_eq!(ScriptKind::of_file(&path).unwrap(), None);
        std::fs::write(&path, b"# J\xfcrgen\nRELX_CONFIG_PATH=x\nforeground)\n").unwrap();
        assert_eq!(ScriptKind::of_file(&path).unwrap(), Some(ScriptKind::Relx));
    }
}
