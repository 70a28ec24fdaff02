//! Determines from a release's script and arguments how its VM would start, without running anything.

use crate::launcher::arguments::{self, Comments};
use crate::launcher::copy_files::{CopyAction, CopyArgs};
use crate::launcher::distribution::INTERFACE;
use crate::launcher::evaluate::NAME_FLAGS;
use crate::launcher::identity::NO_NAME;
use crate::launcher::managed;
use crate::launcher::rehearsal::ScriptArgs;
use crate::launcher::script::{ScriptKind, StartScript};
use crate::root::copies;
use crate::root::layout::Layout;
use relupd_core::Message;
use relupd_core::driver::DriverError;
use relupd_core::ids::{ReleaseName, ReleaseVersion};
use relupd_host::files::{AtPath as _, PathError, blocking, read_optional};
use relupd_host::launcher::error::LaunchError;
use relupd_host::tasks::TaskHost;
use relupd_release::ids::ErtsVersion;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

const COPY_TIMEOUT: Duration = Duration::from_secs(120);

/// The command line of a task, whose program is relative to the release. Also gives the working directory the files of
/// the release that it lacks, as before a first deploy.
pub async fn task_command(
    host: &TaskHost,
    version: &ReleaseVersion,
    run: &[String],
) -> Result<Vec<OsString>, DriverError> {
    let Some((program, arguments)) = run.split_first() else {
        return Err(DriverError::Failed { what: "run a task", reason: "no program given".into() });
    };
    let script = ScriptArgs {
        app: host.app.clone(),
        root: host.root.clone(),
        run_directory: host.run_directory.clone(),
        release: version.clone(),
        home: host.home.clone(),
    };
    let layout = Layout::new(&host.root, &host.run_directory, &host.app);
    if blocking("list a release's files", move || copies::are_needed(&layout)).await? {
        let job = CopyArgs { action: CopyAction::Add, script: script.clone() }
            .job(host.relupd.clone(), host.user.as_ref().map(|user| (user.uid, user.gid)));
        host.service.job(job, COPY_TIMEOUT).await.map_err(|error| DriverError::Failed {
            what: "copy the release's files for a task",
            reason: Message::of(&error),
        })?;
    }
    let program = host.root.join("versions").join(version.as_str()).join(program);
    let path = program.clone();
    let is_relx = move || Ok(ScriptKind::of_file(&path).at(&path)? == Some(ScriptKind::Relx));
    match arguments.split_first() {
        // relx's `eval` calls into the running node, which has the old release.
        Some((first, words)) if first == "eval" && blocking("read a start script", is_relx).await? => {
            let evaluate = [host.relupd.clone().into(), "evaluate".into()];
            Ok(evaluate
                .into_iter()
                .chain(script.words())
                .chain(["--".into(), words.join(" ").into()])
                .collect())
        }
        _ => Ok([program.into()].into_iter().chain(arguments.iter().map(OsString::from)).collect()),
    }
}

/// The variable that starts the VM of a task's `command` under this node name. It accepts no connections.
#[must_use]
pub fn name_variable(
    host: &TaskHost,
    command: &[OsString],
    erts: Option<&ErtsVersion>,
    name: &str,
) -> Option<(String, String)> {
    let kind = if name.contains(['.', ':']) { "-name" } else { "-sname" };
    let variable = match command.first().is_some_and(|program| *program == host.relupd) {
        true => NAME_FLAGS.to_owned(),
        // `erlexec` reads it like ERL_AFLAGS, which scripts often overwrite.
        false => erts
            .and_then(ErtsVersion::otp)
            .map_or_else(|| "ERL_AFLAGS".to_owned(), |otp| format!("ERL_OTP{otp}_FLAGS")),
    };
    (name != NO_NAME).then(|| (variable, format!("{kind} {name} -dist_listen false -start_epmd false")))
}

/// Whether the release's start script completes files that end in `.src`.
pub(crate) fn completes_configuration(layout: &Layout, version: &ReleaseVersion) -> Result<bool, PathError> {
    if !layout.tree(version).is_standalone(layout) {
        return Ok(false);
    }
    match StartScript::find(layout, version) {
        Ok(script) => Ok(script.is_some_and(|script| script.completes_configuration())),
        // The `release-present` check reports a release whose directory is missing.
        Err(LaunchError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(LaunchError::Io { path, source, .. }) => Err(PathError { path, source }),
        Err(error) => {
            Err(PathError { path: layout.release(version), source: io::Error::other(error.to_string()) })
        }
    }
}

/// Whether a release in the shared layout, which relupd starts without a name, has a script that would name its VM.
pub(crate) fn gets_new_name(
    layout: &Layout,
    name: &ReleaseName,
    version: &ReleaseVersion,
) -> Result<bool, PathError> {
    if layout.tree(version).is_standalone(layout) {
        return Ok(false);
    }
    let read = |path: PathBuf| read_optional(&path).at(&path).map(Option::unwrap_or_default);
    let script = read(layout.script_of(name, version))?;
    let own = arguments::words(&read(layout.release(version).join("vm.args"))?, Comments::Skipped);
    let has_name = ["-name", "-sname"].iter().any(|flag| arguments::value(&own, flag).is_some());
    Ok(ScriptKind::of(&String::from_utf8_lossy(&script)) == Some(ScriptKind::Mix) && !has_name)
}

/// Whether a release's own files, with the app's variables, start plain distribution on all addresses.
pub(crate) fn opens_distribution(
    layout: &Layout,
    version: &ReleaseVersion,
    environment: &BTreeMap<String, String>,
) -> Result<bool, PathError> {
    let own = layout.tree(version).release(version);
    let read = |name: &str| -> Result<Vec<u8>, PathError> {
        let mut text = Vec::new();
        for path in [own.join(name), own.join(format!("{name}.src"))] {
            text.extend(read_optional(&path).at(&path)?.unwrap_or_default());
            text.push(b'\n');
        }
        Ok(text)
    };
    let variable = |name: &str| environment.get(name).map(String::as_str);
    let mut words = arguments::words(&read("vm.args")?, Comments::Skipped);
    words.extend(
        managed::FLAG_VARIABLES
            .iter()
            .flat_map(|name| arguments::of_variable(variable(name).map(Into::into))),
    );
    let has = |part: &str| words.iter().any(|word| word.to_string_lossy().contains(part));
    let is_remote =
        |node: &str| node.contains('@') && !node.contains("@127.") && !node.ends_with("@localhost");
    let is_named = match variable("RELEASE_DISTRIBUTION") {
        Some("none") => false,
        Some("name") if variable("RELEASE_NODE").is_some_and(is_remote) => true,
        Some(_) | None => words.iter().any(|word| word == "-name" || word == "-sname"),
    };
    // Only the app can read the rendered configuration of a release in the shared layout. Such a VM counts as open.
    let is_configured =
        read("sys.config").is_ok_and(|text| String::from_utf8_lossy(&text).contains(INTERFACE));
    let is_bound =
        has(INTERFACE) || is_configured || environment.contains_key(relupd_core::spec::BIND_VARIABLE);
    Ok(is_named && !is_bound && !has("_tls") && !has("-dist_listen"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn an_unreadable_file_differs_from_a_missing_one() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path(), root.path(), &"shop".parse().unwrap());
        let version: ReleaseVersion = "1".parse().unwrap();
        fs::create_dir_all(root.path().join("versions/1")).unwrap();
        assert!(!completes_configuration(&layout, &version).unwrap());
        assert!(!opens_distribution(&layout, &version, &BTreeMap::new()).unwrap());

        // Not even root can read a directory as a file.
        for file in ["releases/1/stand/bin/shop", "versions/1/releases/1/vm.args"] {
            fs::create_dir_all(root.path().join(file)).unwrap();
        }
        fs::write(root.path().join("releases/1/shop.rel"), "").unwrap();
        assert!(completes_configuration(&layout, &version).is_err());
        assert!(opens_distribution(&layout, &version, &BTreeMap::new()).is_err());
    }
}
