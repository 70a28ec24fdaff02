//! The files that an app needs on its host, and the steps that set the host up. Each step checks the current state
//! first and returns whether it changed anything.

use super::plan::{DAEMON_USER, Setup, Step};
use crate::error::Context as _;
use relupd_core::spec::HostSetup;
use relupd_core::{bail, ensure};
use relupd_sys::durable::{self, if_found};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The desired state of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HostFile {
    pub(super) path: PathBuf,
    pub(super) content: String,
    pub(super) mode: u32,
    /// Created once and never overwritten, because the operator edits it.
    pub(super) is_user_edited: bool,
}

impl HostFile {
    /// All files of an app. `group` is the primary group of the app's user.
    pub(super) fn all_of(setup: &Setup, group: u32) -> Vec<Self> {
        let written = format!("Written by `relupctl app setup {}`, which writes it anew.", setup.app);
        let ours = |path: PathBuf, text: String| Self::ours(path, format!("# {written}\n{text}"));
        let job_drop_in = format!("/etc/systemd/system/relupd-run@{}.service.d/10-relupd.conf", setup.app);
        let mut all = vec![
            ours(drop_in(setup), drop_in_text(setup)),
            ours(job_drop_in.into(), format!("[Service]\nUser={}\n", setup.user)),
            ours(tmpfiles(setup), tmpfiles_text(setup, group)),
            ours(environment(setup).with_extension("setup"), record(setup)),
            Self {
                path: environment(setup),
                content: format!(
                    "# Host variables of {app}, as VARIABLE=value.\n\
                     # They override those in its spec, and take effect with the next rollout:\n\
                     # `relupctl plan {app}`. relupd never overwrites this file.\n",
                    app = setup.app
                ),
                mode: 0o640,
                is_user_edited: true,
            },
        ];
        if !setup.is_template() {
            all.push(Self::ours(polkit(setup), format!("// {written}\n{}", polkit_text(setup))));
        }
        if !setup.root.starts_with("/opt") {
            let path = format!("/etc/systemd/system/relupd.service.d/app-{}.conf", setup.app);
            all.push(ours(path.into(), format!("[Service]\nReadWritePaths=-{}\n", setup.root.display())));
        }
        all
    }

    pub(super) fn ours(path: PathBuf, content: String) -> Self {
        Self { path, content, mode: 0o644, is_user_edited: false }
    }
}

/// What the daemon fills in for a spec without `root`.
fn record(Setup { root, user, unit, .. }: &Setup) -> String {
    let record = HostSetup { root: root.display().to_string(), user: user.clone(), unit: unit.clone() };
    toml::to_string(&record).unwrap_or_default()
}

#[derive(Debug, thiserror::Error)]
#[error("{0} is not set up on this host")]
pub(super) struct NotSetUp(pub(super) String);

/// Reconstructs an app's setup from the files that `app setup` wrote.
pub(crate) fn recover(app: &str) -> anyhow::Result<Setup> {
    let read = |path: &Path| {
        if_found(fs::read_to_string(path)).with_context(|| format!("cannot read {}", path.display()))
    };
    let mut setup = Setup {
        app: app.to_owned(),
        user: String::new(),
        root: Path::new("/opt").join(app),
        unit: format!("relupd-app@{app}.service"),
        program: None,
        arguments: Vec::new(),
        listen: Default::default(),
    };
    // The drop-in of an earlier unit may still be there, so the record decides.
    let record = read(&environment(&setup).with_extension("setup"))?;
    // A damaged record counts as missing, so that a setup can repair it from the other files.
    if let Some(HostSetup { unit, .. }) = record.and_then(|text| toml::from_str(&text).ok()) {
        setup.unit = unit;
    } else if read(&drop_in(&setup))?.is_none() {
        let rule = read(&polkit(&setup))?.unwrap_or_default();
        let unit =
            rule.split("action.lookup(\"unit\") === \"").nth(1).and_then(|rest| rest.split('"').next());
        setup.unit = unit.ok_or_else(|| NotSetUp(app.to_owned()))?.to_owned();
    }
    let text =
        read(&drop_in(&setup))?.with_context(|| format!("{} is missing", drop_in(&setup).display()))?;
    let value = |key: &str| text.lines().filter_map(|line| line.strip_prefix(key)).next_back();
    setup.user =
        value("User=").with_context(|| format!("{} sets no user", drop_in(&setup).display()))?.to_owned();
    let mut words = value("ExecStart=").unwrap_or_default().split(' ').map(str::to_owned);
    while let Some(word) = words.next() {
        match word.as_str() {
            "--root" => setup.root = words.next().unwrap_or_default().into(),
            "--program" => setup.program = words.next().map(PathBuf::from),
            "--" => setup.arguments = words.by_ref().collect(),
            _ => {}
        }
    }
    Ok(setup)
}

fn drop_in(setup: &Setup) -> PathBuf {
    Path::new("/etc/systemd/system").join(format!("{}.d", setup.unit)).join("10-relupd.conf")
}

fn drop_in_text(setup: &Setup) -> String {
    let mut text = format!("[Service]\nUser={}\n", setup.user);
    let is_plain = setup.root == Path::new("/opt").join(&setup.app) && setup.program.is_none();
    if setup.is_template() && is_plain {
        return text;
    }
    if !setup.is_template() {
        let limits = format!("relupd-limits@{}.service", setup.app);
        text.insert_str(
            0,
            &format!("[Unit]\nWants={limits}\nAfter={limits}\nBefore=relupd-shutdown.service\n"),
        );
        // systemd must supervise the VM directly. The unit's other settings are kept.
        text += "Type=exec\nRemainAfterExit=no\nSuccessExitStatus=78 143\nRestartPreventExitStatus=78\n";
        // See relupd-app@.service for the reasons.
        text += &format!(
            "EnvironmentFile=-{path}\nLoadCredential=environment:{path}\nSetCredential=environment:none\n",
            path = environment(setup).display()
        );
        text += &format!("ReadOnlyPaths=-{}\n", setup.root.display());
        // `relupd launch` writes there, and the unit's own sandbox may not allow it.
        text += &format!("ReadWritePaths=-/var/lib/relupd-app/{}\n", setup.app);
    }
    let mut launch = format!("/usr/bin/relupd launch {} --root {}", setup.app, setup.root.display());
    if let Some(program) = &setup.program {
        launch += &format!(" --program {} --", program.display());
        launch.extend(setup.arguments.iter().map(|argument| format!(" {argument}")));
    }
    text + &format!("ExecStart=\nExecStart={launch}\n")
}

/// The file from which systemd-tmpfiles creates the run directory at each boot.
pub(super) fn tmpfiles(setup: &Setup) -> PathBuf {
    PathBuf::from(format!("/etc/tmpfiles.d/relupd-app-{}.conf", setup.app))
}

/// The run directory holds the app's link and trial file; only relupd writes there. The unit's group is given by
/// number, because an existing user's group may have any name, or none.
fn tmpfiles_text(setup: &Setup, group: u32) -> String {
    let run = format!("d {} 0710 {DAEMON_USER} {group} -\n", run_directory(setup).display());
    // The template unit creates its state directory itself.
    let own = format!("d /var/lib/relupd-app/{} 0700 {} {group} -\n", setup.app, setup.user);
    if setup.is_template() { run } else { run + &own }
}

pub(super) fn run_directory(setup: &Setup) -> PathBuf {
    Path::new("/run/relupd").join(&setup.app)
}

pub(crate) fn environment(setup: &Setup) -> PathBuf {
    PathBuf::from(format!("/etc/relupd/apps/{}.env", setup.app))
}

fn polkit(setup: &Setup) -> PathBuf {
    PathBuf::from(format!("/etc/polkit-1/rules.d/50-relupd-app-{}.rules", setup.app))
}

fn polkit_text(setup: &Setup) -> String {
    format!(
        r#"polkit.addRule(function (action, subject) {{
    var verbs = ["start", "stop", "restart", "kill", "reset-failed"];
    if (action.id === "org.freedesktop.systemd1.manage-units" && subject.user === "{DAEMON_USER}" &&
        action.lookup("unit") === "{unit}" && verbs.indexOf(action.lookup("verb")) >= 0) {{
        return polkit.Result.YES;
    }}
    return polkit.Result.NOT_HANDLED;
}});
"#,
        unit = setup.unit,
    )
}

pub(crate) fn ensure_root() -> anyhow::Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "cannot create users and units";
        hint: "run this as root on the app's host, or use `relupctl setup`"
    );
    Ok(())
}

/// The user that a unit runs as; `None` is root.
pub(crate) fn user_of_unit(unit: &str) -> anyhow::Result<Option<String>> {
    let loaded = output("systemctl", &["show", "--property=LoadState", "--value", unit])?;
    ensure!(loaded.trim() == "loaded", "unit {unit} is not loaded on this host (state: {})", loaded.trim());
    let user = output("systemctl", &["show", "--property=User", "--value", unit])?;
    Ok(Some(user.trim().to_owned()).filter(|user| !user.is_empty() && user != "root"))
}

pub(super) fn ensure_user(setup: &Setup) -> anyhow::Result<bool> {
    ensure!(
        uid_of(DAEMON_USER)?.is_some(),
        "user {DAEMON_USER} does not exist";
        hint: "install the relupd package"
    );
    if let Some(uid) = uid_of(&setup.user)? {
        ensure!(uid != 0, "user {} is root", setup.user);
        return Ok(false);
    }
    let home = format!("/var/lib/relupd-app/{}", setup.app);
    let arguments = ["--system", "--user-group", "--no-create-home", "--shell", "/usr/sbin/nologin"];
    output("useradd", &[&arguments[..], &["--home-dir", &home, &setup.user]].concat())?;
    Ok(true)
}

pub(crate) fn uid_of(user: &str) -> anyhow::Result<Option<u32>> {
    Ok(ids_of(user)?.map(|(uid, _)| uid))
}

pub(super) fn group_of(user: &str) -> anyhow::Result<u32> {
    Ok(ids_of(user)?.with_context(|| format!("user {user} is not in /etc/passwd"))?.1)
}

fn ids_of(user: &str) -> anyhow::Result<Option<(u32, u32)>> {
    // Only this user's line is decoded: other names may be in any encoding.
    let passwd = fs::read("/etc/passwd").context("cannot read /etc/passwd")?;
    let name = |line: &&[u8]| line.split(|byte| *byte == b':').next() == Some(user.as_bytes());
    let Some(line) = passwd.split(|byte| *byte == b'\n').find(name) else { return Ok(None) };
    let mut fields = line.split(|byte| *byte == b':').skip(2);
    let mut id = || {
        let field = str::from_utf8(fields.next().unwrap_or_default());
        field.ok().and_then(|field| field.parse().ok()).context("/etc/passwd is malformed")
    };
    Ok(Some((id()?, id()?)))
}

/// relupd owns the code; other users can only read it.
pub(super) fn ensure_release_root(root: &Path) -> anyhow::Result<bool> {
    let daemon = uid_of(DAEMON_USER)?.context("the daemon's user no longer exists")?;
    let cannot = || format!("cannot create release root {}", root.display());
    match fs::symlink_metadata(root) {
        Ok(found) if !found.is_dir() => bail!("{} exists but is not a directory", root.display()),
        Ok(found) if found.uid() == daemon && found.mode() & 0o7777 == 0o755 => return Ok(false),
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir_all(root).with_context(cannot)?;
        }
        Err(error) => return Err(error).with_context(cannot),
    }
    let path = root.to_str().with_context(cannot)?;
    // chown(1) walks the tree by file descriptor, so a symlink swapped in meanwhile cannot redirect it.
    let is_ours = fs::metadata(root).is_ok_and(|found| found.uid() == daemon);
    if !is_ours {
        output("chown", &["-R", "-h", "-P", &format!("{DAEMON_USER}:{DAEMON_USER}"), path])?;
    }
    fs::set_permissions(root, Permissions::from_mode(0o755)).with_context(cannot)?;
    Ok(true)
}

/// Creates the releases directory. It is setgid, so its contents get the app's group and can be private to the app.
pub(super) fn ensure_versions(root: &Path, group: u32) -> anyhow::Result<bool> {
    let daemon = uid_of(DAEMON_USER)?.context("the daemon's user no longer exists")?;
    let path = root.join("versions");
    let cannot = || format!("cannot create {}", path.display());
    match fs::symlink_metadata(&path) {
        Ok(found) if (found.uid(), found.gid(), found.mode() & 0o7777) == (daemon, group, 0o2755) => {
            return Ok(false);
        }
        Ok(found) => ensure!(found.is_dir(), "{} exists but is not a directory", path.display()),
        Err(_) => fs::create_dir(&path).with_context(cannot)?,
    }
    std::os::unix::fs::lchown(&path, Some(daemon), Some(group)).with_context(cannot)?;
    fs::set_permissions(&path, Permissions::from_mode(0o2755)).with_context(cannot)?;
    // The root may have belonged to another user before, for example after a restore.
    for version in fs::read_dir(&path).with_context(cannot)? {
        let releases = version.with_context(cannot)?.path().join("releases");
        if fs::symlink_metadata(&releases).is_ok_and(|found| found.is_dir()) {
            std::os::unix::fs::lchown(&releases, None, Some(group)).with_context(cannot)?;
        }
    }
    Ok(true)
}

/// The apps that were set up on this host.
pub(crate) fn apps() -> anyhow::Result<Vec<String>> {
    let entries = match fs::read_dir("/etc/relupd/apps") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .context("cannot read /etc/relupd/apps")?,
    };
    let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
    let mut apps: Vec<String> =
        names.filter_map(|name| name.strip_suffix(".env").map(str::to_owned)).collect();
    apps.sort();
    Ok(apps)
}

pub(super) fn ensure_file(wanted: &HostFile) -> anyhow::Result<bool> {
    let cannot = || format!("cannot write {}", wanted.path.display());
    let found = if_found(fs::read(&wanted.path)).with_context(cannot)?;
    if found.is_some_and(|found| wanted.is_user_edited || found == wanted.content.as_bytes()) {
        return Ok(false);
    }
    fs::create_dir_all(wanted.path.parent().unwrap_or(Path::new("/"))).with_context(cannot)?;
    durable::replace(&wanted.path, wanted.content.as_bytes(), wanted.mode).with_context(cannot)?;
    Ok(true)
}

/// Creates the run directory immediately instead of at the next boot.
pub(super) fn ensure_run_directory(run: &Path, tmpfiles: &Path) -> anyhow::Result<bool> {
    // The result only says whether the step is reported as a change. systemd-tmpfiles reports failures.
    let facts = || fs::metadata(run).ok().map(|found| (found.uid(), found.gid(), found.mode()));
    let before = facts();
    output("systemd-tmpfiles", &["--create", &tmpfiles.to_string_lossy()])?;
    Ok(facts() != before)
}

pub(super) fn reload_units() -> anyhow::Result<()> {
    // systemd does not run in an image that is being built.
    if Path::new("/run/systemd/system").exists() {
        output("systemctl", &["daemon-reload"])?;
    }
    Ok(())
}

/// A running `relupd-run@` unit keeps its old user and capabilities, and could not inspect an app that has more. It exits
/// after its running jobs once the ctime of the host variables changes. Stopping it would kill a task.
pub(super) fn retire_job_unit(setup: &Setup) -> anyhow::Result<()> {
    let path = environment(setup);
    let touched = fs::metadata(&path).and_then(|found| fs::set_permissions(&path, found.permissions()));
    touched.with_context(|| format!("cannot touch {}", path.display()))
}

pub(super) fn is_active(unit: &str) -> anyhow::Result<bool> {
    let status = Command::new("systemctl").args(["is-active", "--quiet", unit]).status();
    Ok(status.context("cannot run systemctl")?.success())
}

pub(super) fn ensure_starts_at_boot(unit: &str, wanted: bool) -> anyhow::Result<Step> {
    // `is-enabled` exits with an error if the unit is not enabled.
    let state = Command::new("systemctl").args(["is-enabled", unit]).output();
    let is_enabled =
        String::from_utf8_lossy(&state.context("cannot run systemctl")?.stdout).trim() == "enabled";
    let (verb, effect) = if wanted { ("enable", "starts") } else { ("disable", "does not start") };
    let changed = is_enabled != wanted;
    if changed {
        output("systemctl", &[verb, "--quiet", unit])?;
    }
    Ok(Step { what: format!("{unit} {effect} at boot"), changed })
}

/// Runs a program that must succeed.
pub(super) fn output(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let result = Command::new(program).args(arguments).output();
    let result = result.with_context(|| format!("cannot run {program}"))?;
    let stderr = String::from_utf8_lossy(&result.stderr);
    ensure!(result.status.success(), "{program} {} failed: {}", arguments.join(" "), stderr.trim());
    Ok(String::from_utf8_lossy_owned(result.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shop() -> Setup {
        Setup {
            app: "shop".to_owned(),
            user: "shop".to_owned(),
            root: "/opt/shop".into(),
            unit: "relupd-app@shop.service".to_owned(),
            program: None,
            arguments: Vec::new(),
            listen: Default::default(),
        }
    }

    fn content(setup: &Setup, path: &str) -> Option<String> {
        HostFile::all_of(setup, 990)
            .into_iter()
            .find(|file| file.path == Path::new(path))
            .map(|file| file.content)
    }

    #[test]
    fn the_template_needs_no_more_than_a_user() {
        let text = content(&shop(), "/etc/systemd/system/relupd-app@shop.service.d/10-relupd.conf").unwrap();
        assert!(text.ends_with("[Service]\nUser=shop\n"), "{text}");
        assert_eq!(content(&shop(), "/etc/polkit-1/rules.d/50-relupd-app-shop.rules"), None);
        let run = content(&shop(), "/etc/tmpfiles.d/relupd-app-shop.conf").unwrap();
        assert!(run.ends_with("d /run/relupd/shop 0710 relupd 990 -\n"), "{run}");
    }

    #[test]
    fn another_program_is_launched_from_its_own_root() {
        let setup = Setup {
            root: "/srv/shop".into(),
            program: Some("bin/server".into()),
            arguments: vec!["--port".to_owned(), "80".to_owned()],
            ..shop()
        };
        let text = content(&setup, "/etc/systemd/system/relupd-app@shop.service.d/10-relupd.conf").unwrap();
        let launch =
            "ExecStart=/usr/bin/relupd launch shop --root /srv/shop --program bin/server -- --port 80\n";
        assert!(text.contains("ExecStart=\n") && text.ends_with(launch), "{text}");
        let writable = content(&setup, "/etc/systemd/system/relupd.service.d/app-shop.conf").unwrap();
        assert!(writable.ends_with("ReadWritePaths=-/srv/shop\n"), "{writable}");
    }

    #[test]
    fn an_adopted_unit_gets_a_rule_for_itself_alone() {
        let setup = Setup { unit: "web.service".to_owned(), user: "www".to_owned(), ..shop() };
        let rule = content(&setup, "/etc/polkit-1/rules.d/50-relupd-app-shop.rules").unwrap();
        assert!(rule.contains(r#"action.lookup("unit") === "web.service""#), "{rule}");
        let text = content(&setup, "/etc/systemd/system/web.service.d/10-relupd.conf").unwrap();
        assert!(
            text.contains("User=www\nType=exec\n") && text.contains("launch shop --root /opt/shop"),
            "{text}"
        );
        for needed in [
            "LoadCredential=environment:/etc/relupd/apps/shop.env\n",
            "ReadWritePaths=-/var/lib/relupd-app/shop\n",
        ] {
            assert!(text.contains(needed), "{text}");
        }
    }

    #[test]
    fn only_the_environment_file_is_user_edited() {
        let kept: Vec<_> =
            HostFile::all_of(&shop(), 990).into_iter().filter(|file| file.is_user_edited).collect();
        assert_eq!(kept.len(), 1);
        assert_eq!((kept[0].path.to_str(), kept[0].mode), (Some("/etc/relupd/apps/shop.env"), 0o640));
    }
}
