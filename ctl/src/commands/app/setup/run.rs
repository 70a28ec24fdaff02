//! Validates the arguments, has the host set up, and reports what has changed.

use super::args::SetupArgs;
use crate::error::exit::Exit;
use crate::error::{Context as _, describe};
use crate::hosts::app_setup::apply::{refuse_login_account, set_up, set_up_again};
use crate::hosts::app_setup::host;
use crate::hosts::app_setup::plan::{DAEMON_USER, Setup, Step};
use crate::output::OutputFormat;
use relupd_core::ids::AppName;
use relupd_core::{Message, bail, ensure, message};
use serde::Serialize;
use std::path::Path;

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
            // If the earlier setup is unknown, a login account is refused, as in a first setup.
            let earlier = host::recover(&setup.app).ok().map(|earlier| earlier.user);
            refuse_login_account(&setup.app, host::uid_of(&setup.user)?, earlier.as_deref())?;
        }
        let steps = set_up(&setup, wants_proxy, &closed_ports, format)?;
        return report(&setup, steps, format);
    }
    let mut failed = Vec::new();
    for app in host::apps()? {
        if let Err(error) =
            host::recover(&app).and_then(|setup| report(&setup, set_up_again(&setup)?, format))
        {
            failed.push(describe(&error).context(app.to_string()));
        }
    }
    if !failed.is_empty() {
        return Err(Message::join(failed, "; ").context("setup failed for some apps").into());
    }
    Ok(Exit::Done)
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
    use super::*;
    use crate::hosts::app_setup::listen_args::ListenArgs;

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
}
