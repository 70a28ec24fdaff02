//! Validates the arguments, and runs the steps.

use super::args::SetupArgs;
use super::host::{self, HostFile, NotSetUp};
use super::plan::{DAEMON_USER, Setup, Step};
use super::{listen, proxy};
use crate::error::exit::Exit;
use crate::error::{Context as _, describe};
use crate::output::OutputFormat;
use relupd_core::ids::AppName;
use relupd_core::{Message, bail, ensure, message};
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// Debian gives lower IDs to system accounts.
const FIRST_LOGIN_UID: u32 = 1000;

#[derive(Debug, Serialize)]
struct Report {
    changed: bool,
    steps: Vec<Step>,
}

pub(crate) fn run(args: SetupArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    host::ensure_root()?;
    if !args.all {
        let has_default_user = args.user.is_none() && args.unit.is_none();
        let wants_proxy = args.proxy;
        let closed_ports = args.close_ports.clone();
        let setup = Setup::check(args, host::user_of_unit)?;
        if has_default_user {
            let earlier = host::recover(&setup.app).ok().map(|earlier| earlier.user);
            refuse_login_account(&setup.app, host::uid_of(&setup.user)?, earlier.as_deref())?;
        }
        return set_up(&setup, wants_proxy, &closed_ports, format);
    }
    let mut failed = Vec::new();
    for app in host::apps()? {
        if let Err(error) = host::recover(&app).and_then(|setup| set_up_again(&setup, format)) {
            failed.push(describe(&error).context(app.to_string()));
        }
    }
    if !failed.is_empty() {
        return Err(Message::join(failed, "; ").context("setup failed for some apps").into());
    }
    Ok(Exit::Done)
}

/// A person's account may have the app's name by chance, and may use sudo. `earlier` is the app's user so far.
fn refuse_login_account(app: &str, uid: Option<u32>, earlier: Option<&str>) -> anyhow::Result<()> {
    ensure!(
        earlier == Some(app) || uid.is_none_or(|uid| uid < FIRST_LOGIN_UID),
        "app {app} would run as the login account {app}, with its files and rights";
        hint: "pass --user with a new name, or `--user {app}` if you want that account"
    );
    Ok(())
}

/// Does not enable the unit: the operator may have disabled it on purpose.
fn set_up_again(setup: &Setup, format: OutputFormat) -> anyhow::Result<Exit> {
    let mut steps = make(setup)?;
    steps.extend(disable_others(setup, None)?);
    report(setup, steps, format)
}

fn set_up(
    setup: &Setup,
    wants_proxy: bool,
    closed_ports: &[u16],
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    refuse_root_in_use(setup, format)?;
    let earlier = if_set_up(host::recover(&setup.app), format)?.filter(|earlier| earlier.unit != setup.unit);
    if let Some(Setup { app, unit, .. }) = &earlier {
        // The daemon would lose track of that instance.
        ensure!(
            !host::is_active(unit)?,
            "app {app} is running in {unit}";
            hint: "to keep that unit, add `--unit {unit}`; to change it, run `relupctl app stop {app}` first"
        );
    }
    // The node catches up as soon as the app is prepared, and needs the proxy by then.
    let proxy_steps = if wants_proxy { proxy::make(setup, closed_ports) } else { Ok(Vec::new()) };
    // The earlier unit is disabled before the record forgets it.
    let mut steps = disable_others(setup, earlier.map(|earlier| earlier.unit))?;
    steps.extend(make(setup)?);
    steps.push(host::ensure_starts_at_boot(&setup.unit, true)?);
    steps.extend(proxy_steps?);
    report(setup, steps, format)
}

/// Running the setup again repairs damaged files, so those only cause a warning. A file that cannot be read may be intact,
/// and describe an instance that is running.
fn if_set_up(recovered: anyhow::Result<Setup>, format: OutputFormat) -> anyhow::Result<Option<Setup>> {
    let is_unreadable = |error: &io::Error| error.kind() != io::ErrorKind::InvalidData;
    match recovered {
        Err(error) if error.is::<NotSetUp>() => Ok(None),
        Err(error) if error.downcast_ref().is_some_and(is_unreadable) => Err(error),
        recovered => Ok(format.ok_or_warn(recovered, "ignoring an earlier setup that is incomplete")),
    }
}

/// Two units that start at boot would run the app twice.
fn disable_others(setup: &Setup, earlier: Option<String>) -> anyhow::Result<Vec<Step>> {
    let others: BTreeSet<String> = earlier.into_iter().chain([setup.template()]).collect();
    let disable = |unit: &String| host::ensure_starts_at_boot(unit, false);
    others.iter().filter(|unit| **unit != setup.unit).map(disable).collect()
}

/// Only one app's user can read the releases, so another app running from the same root could not restart.
fn refuse_root_in_use(setup: &Setup, format: OutputFormat) -> anyhow::Result<()> {
    for app in host::apps()?.iter().filter(|app| **app != setup.app) {
        let Some(other) = if_set_up(host::recover(app), format)? else { continue };
        let loses_access = other.root == setup.root && other.user != setup.user;
        if loses_access
            && (host::is_active(&other.unit)? || host::is_active(&format!("relupd-app-b@{app}.service"))?)
        {
            bail!(
                "app {app} runs from {} as user {}", setup.root.display(), other.user;
                hint: "run `relupctl app stop {app}`, or use another --root"
            );
        }
    }
    Ok(())
}

/// Creates or corrects the user, directories and files.
fn make(setup: &Setup) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut step = |what: String, changed: bool| steps.push(Step { what, changed });

    step(format!("user {}", setup.user), host::ensure_user(setup)?);
    step(format!("release root {}", setup.root.display()), host::ensure_release_root(&setup.root)?);
    let group = host::group_of(&setup.user)?;
    step(setup.root.join("versions").display().to_string(), host::ensure_versions(&setup.root, group)?);
    for file in HostFile::all_of(setup, group) {
        step(file.path.display().to_string(), host::ensure_file(&file)?);
    }
    let run = host::run_directory(setup);
    step(run.display().to_string(), host::ensure_run_directory(&run, &host::tmpfiles(setup))?);
    steps.extend(listen::make(setup)?);
    if steps.iter().any(|step| step.changed && step.what.starts_with("/etc/systemd")) {
        host::reload_units()?;
        host::retire_job_unit(setup)?;
    }
    Ok(steps)
}

fn report(setup: &Setup, steps: Vec<Step>, format: OutputFormat) -> anyhow::Result<Exit> {
    let report = Report { changed: steps.iter().any(|step| step.changed), steps };
    format.print(&report, |report| report_text(&setup.app, report))?;
    if !setup.root.starts_with("/opt") && report.changed {
        format.note("add the root to `releases.roots` in relupd.toml and run `systemctl restart relupd`");
    }
    format.note(format!(
        "a spec without `root` uses this root, user and unit; set variables in its `[environment]`, secrets with \
         `relupctl app secret set APP NAME`, and host variables in {}",
        host::environment(setup).display()
    ));
    Ok(Exit::Done)
}

fn report_text(app: &str, report: &Report) -> String {
    if !report.changed {
        return format!("app {app} is already set up on this host");
    }
    let changed = report.steps.iter().filter(|step| step.changed);
    let lines: Vec<String> = changed.map(|step| format!("- {}", step.what)).collect();
    format!("app {app} is set up on this host; created or changed:\n{}", lines.join("\n"))
}

impl Setup {
    /// `user_of` returns the user that a unit runs as; `None` is root.
    fn check(
        args: SetupArgs,
        user_of: impl FnOnce(&str) -> anyhow::Result<Option<String>>,
    ) -> anyhow::Result<Self> {
        let SetupArgs { app, all: _, proxy: _, close_ports: _, user, root, unit, program, arguments, listen } =
            args;
        listen.check()?;
        let app = app.unwrap_or_default();
        ensure!(
            app.parse::<AppName>().is_ok(),
            "invalid app name {app:?}: expected a letter, followed by up to 39 of a-z 0-9 - _"
        );
        let user = match (user, &unit) {
            (Some(user), _) => user,
            (None, None) => app.clone(),
            (None, Some(unit)) => user_of(unit)?.with_context(
                || message!("{unit} runs as root"; hint: "give the app its own user with --user"),
            )?,
        };
        if user == "root" || user == DAEMON_USER {
            bail!("{app} needs its own user: {user} can modify releases"; hint: "pass another --user");
        }
        ensure!(is_user_name(&user), "invalid user name {user:?}");
        let root = root.unwrap_or_else(|| Path::new("/opt").join(&app));
        let is_deep = root.is_absolute() && root.components().count() >= 3;
        let is_plain = root.components().all(|part| !matches!(part, std::path::Component::ParentDir));
        // relupd will own the root and everything in it, so it must not be a system directory.
        let system = [
            "/usr", "/etc", "/boot", "/bin", "/sbin", "/lib", "/lib64", "/home", "/root", "/var/lib",
            "/var/log",
        ];
        let is_of_system = system.iter().any(|system| root.starts_with(system));
        ensure!(
            is_deep && is_plain && !is_of_system && root.to_str().is_some_and(is_word),
            "{} cannot be a release root", root.display();
            hint: "choose a dedicated directory, such as /opt/{app}"
        );
        let unit = unit.unwrap_or_else(|| format!("relupd-app@{app}.service"));
        ensure!(
            unit.ends_with(".service") && is_word(&unit) && !unit.contains('/'),
            "{unit:?} is not the full name of a service unit"
        );
        let words =
            program.iter().filter_map(|path| path.to_str()).chain(arguments.iter().map(String::as_str));
        for word in words {
            ensure!(
                is_word(word),
                "{word:?} would need quoting in a unit";
                hint: "move it into a file in the release"
            );
        }
        Ok(Self { app, user, root, unit, program, arguments, listen })
    }
}

fn is_user_name(text: &str) -> bool {
    (1..=32).contains(&text.len())
        && text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// Whether `text` is safe unquoted in a unit, a polkit rule and a tmpfiles line. None of them is written with quoting.
fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_./:=,@+".contains(&b))
}

#[cfg(test)]
mod tests {
    use super::super::args::ListenArgs;
    use super::*;

    fn args(app: &str) -> SetupArgs {
        SetupArgs {
            app: Some(app.to_owned()),
            all: false,
            proxy: false,
            close_ports: Vec::new(),
            user: None,
            root: None,
            unit: None,
            program: None,
            arguments: Vec::new(),
            listen: ListenArgs::default(),
        }
    }

    fn no_unit(_: &str) -> anyhow::Result<Option<String>> {
        bail!("unexpected unit lookup")
    }

    #[test]
    fn an_app_has_a_user_and_a_root_of_its_own_name() {
        let setup = Setup::check(args("shop"), no_unit).unwrap();
        assert_eq!((setup.user.as_str(), setup.root.as_path()), ("shop", Path::new("/opt/shop")));
        assert!(setup.is_template());
    }

    #[test]
    fn an_adopted_unit_keeps_its_user() {
        let adopted = SetupArgs { unit: Some("web.service".to_owned()), ..args("shop") };
        let setup = Setup::check(adopted, |unit| {
            assert_eq!(unit, "web.service");
            Ok(Some("www".to_owned()))
        });
        assert_eq!(setup.unwrap().user, "www");
    }

    #[test]
    fn an_app_is_never_root_nor_the_daemon() {
        for user in ["root", "relupd"] {
            let error = Setup::check(SetupArgs { user: Some(user.to_owned()), ..args("shop") }, no_unit);
            assert!(error.unwrap_err().to_string().contains("its own user"));
        }
        let adopted = SetupArgs { unit: Some("web.service".to_owned()), ..args("shop") };
        let error = describe(&Setup::check(adopted, |_| Ok(None)).unwrap_err()).line();
        assert!(error.contains("--user"), "{error}");
    }

    #[test]
    fn a_login_account_is_not_taken_by_default_but_is_kept() {
        assert!(refuse_login_account("shop", Some(1000), None).is_err());
        assert!(refuse_login_account("shop", Some(1000), Some("www")).is_err());
        for (uid, earlier) in [(None, None), (Some(999), None), (Some(1000), Some("shop"))] {
            refuse_login_account("shop", uid, earlier).unwrap();
        }
    }

    #[test]
    fn what_would_have_to_be_quoted_is_refused() {
        for app in ["Shop", "", "a b", "a/b", "-a"] {
            assert!(Setup::check(args(app), no_unit).is_err(), "{app:?}");
        }
        for root in ["/", "/opt", "opt/shop", "/opt/../etc", "/opt/a b", "/opt/%i"] {
            let refused = Setup::check(SetupArgs { root: Some(root.into()), ..args("shop") }, no_unit);
            assert!(refused.is_err(), "{root:?}");
        }
        let program = SetupArgs {
            program: Some("bin/server".into()),
            arguments: vec!["$HOME".to_owned()],
            ..args("shop")
        };
        assert!(Setup::check(program, no_unit).is_err());
    }

    #[test]
    fn a_report_names_what_was_changed() {
        let step = |what: &str, changed| Step { what: what.to_owned(), changed };
        let first = Report { changed: true, steps: vec![step("user shop", true), step("/opt/shop", false)] };
        let text = report_text("shop", &first);
        assert_eq!(text, "app shop is set up on this host; created or changed:\n- user shop");
        let second = Report { changed: false, steps: vec![step("user shop", false)] };
        assert_eq!(report_text("shop", &second), "app shop is already set up on this host");
    }

    #[test]
    fn an_unreadable_setup_does_not_pass_as_none() {
        let stops = |error: anyhow::Error| if_set_up(Err(error), OutputFormat::Json).is_err();
        let reading = |kind| anyhow::Error::new(io::Error::from(kind)).context("cannot read shop.setup");
        assert!(stops(reading(io::ErrorKind::PermissionDenied)));
        assert!(!stops(reading(io::ErrorKind::InvalidData)));
        assert!(!stops(NotSetUp("shop".to_owned()).into()));
        assert!(!stops(anyhow::anyhow!("the drop-in is missing")));
    }
}
