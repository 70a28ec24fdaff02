//! Starts a VM with everything that a start script has prepared, and stops it before any application starts. A hot
//! upgrade would not detect a mistake in `vm.args`, which would only surface at the next start, when there is no
//! version left to roll back to.
//!
//! The same VM runs the configuration providers. That saves a VM, and they see the flags of a real boot, such as its
//! number of schedulers.

use super::arguments::{self, VmArguments};
use super::providers::{self, PROVIDERS_TIMEOUT};
use crate::helper::{clean_boot, run_vm};
use relupd_core::message;
use relupd_host::launcher::error::LaunchError;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// A test boot takes half a second on an idle host, so only a VM that hangs reaches this limit.
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// Flags to drop for a dry run: the running VM uses the release's name and log, and a dry run loads no app code.
const LEFT_OUT: [&str; 5] = ["-boot", "-mode", "-name", "-sname", "-user"];
const LEFT_OUT_WITH_ALL: [&str; 6] = ["-heart", "-detached", "-nouser", "-s", "-run", "-eval"];
/// Harmless values for parameters that make a boot contact other nodes or write logs. The command line overrides the
/// configuration.
const PARAMETERS: [(&str, &str, &str); 5] = [
    ("-kernel", "logger", "[{handler,default,undefined}]"),
    ("-kernel", "error_logger", "silent"),
    ("-kernel", "sync_nodes_mandatory", "[]"),
    ("-kernel", "sync_nodes_optional", "[]"),
    // The providers have already run.
    ("-elixir", "config_provider_booted", "{booted,nil}"),
];

/// The flags from the script and from variables such as `ERL_FLAGS`. Removes those variables from `command`.
pub(super) fn all_arguments(given: Vec<OsString>, command: &mut Command) -> Result<VmArguments, LaunchError> {
    Ok(VmArguments {
        extra: Vec::new(),
        ..super::managed::with_variables(VmArguments { flags: given, extra: Vec::new() }, command)?
    })
}

/// Keeps only the flags for a VM that runs alongside the app without starting it.
pub(super) fn remove_app_flags(all: &mut VmArguments) {
    LEFT_OUT.into_iter().for_each(|flag| all.remove(flag));
    LEFT_OUT_WITH_ALL.into_iter().for_each(|flag| all.remove_all(flag));
}

/// Printed before the providers run, so that their failure is not taken for the VM's.
const STARTED: &str = "relupd: started";

pub(super) enum TestBoot {
    /// The release has no boot file that leaves out the app.
    Impossible,
    /// With the result of the providers, if it was asked to run them.
    Started(Option<Result<Vec<u8>, LaunchError>>),
    Failed(String),
}

/// `given` holds the arguments for `erlexec`, which `command` starts. `evaluation` runs the providers.
pub(super) fn test_boot(
    given: &[OsString],
    mut command: Command,
    evaluation: Option<Vec<OsString>>,
) -> Result<TestBoot, LaunchError> {
    let release = arguments::value(given, "-boot").map(Path::new).and_then(Path::parent);
    let Some(boot) = release.and_then(clean_boot) else { return Ok(TestBoot::Impossible) };
    let mut all = all_arguments(given.to_vec(), &mut command)?;
    let names = ["-name", "-sname"].into_iter().filter_map(|flag| all.value(flag));
    if let Some(name) = names.map(OsStr::to_string_lossy).find(|name| name.contains("${")) {
        let reason = message!(
            "node name {name} contains an unexpanded variable: rename vm.args to vm.args.src, or set RELX_REPLACE_OS_VARS=true for the app"
        );
        return Err(LaunchError::Configuration { reason });
    }
    remove_app_flags(&mut all);
    for (application, name, value) in PARAMETERS {
        all.remove(name);
        command.args([application, name, value]);
    }
    command.args(["-noshell", "-noinput", "-boot"]).arg(boot).args(all.into_vec());
    let evaluates = evaluation.is_some();
    match evaluation {
        Some(evaluation) => {
            command.arg("-eval").arg(format!("io:format(\"~n{STARTED}~n\").")).args(evaluation)
        }
        None => command.args(["-eval", "halt(0)."]),
    };
    let limit = if evaluates { PROVIDERS_TIMEOUT } else { START_TIMEOUT };
    let output = run_vm(command, limit)?;
    Ok(match output.status {
        _ if evaluates && output.printed.lines().any(|line| line == STARTED) => {
            TestBoot::Started(Some(providers::completed(&output)))
        }
        Some(status) if status.success() => TestBoot::Started(None),
        Some(_) => TestBoot::Failed(explain_failure(&format!("{}\n{}", output.errors, output.printed))),
        None => TestBoot::Failed(format!("it did not exit within {limit:?}")),
    })
}

/// Explains why a VM did not start, without quoting configuration values, which may be secrets.
fn explain_failure(output: &str) -> String {
    let line = output.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let file = output.lines().find_map(|line| line.split_once("error in config file ")?.1.split_once(": "));
    match file {
        Some((file, why)) if why.contains("not found") => {
            format!("its configuration refers to {file}, which does not exist")
        }
        Some((file, _)) => format!("it cannot read configuration file {file}"),
        None if line.starts_with("bad ") => format!("{line}: see its vm.args"),
        None => "it rejects its arguments or configuration (start it manually to see why)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_the_file_or_flag_but_no_value() {
        let kernel = "{\"could not start kernel pid\",application_controller,\"error in config file ";
        assert_eq!(explain_failure("\nbad -z option -zzz\nUsage"), "bad -z option -zzz: see its vm.args");
        let missing = format!("{kernel}\\\"./x.config\\\" (none): configuration file not found\"}}");
        assert!(explain_failure(&missing).contains("./x.config"), "{}", explain_failure(&missing));
        for secret in ["(3): syntax error before: 'secret'\"}", "invalid parameter: {pw,\"secret\"}"] {
            assert!(!explain_failure(&format!("{kernel}{secret}")).contains("secret"));
            assert!(!explain_failure(secret).contains("secret"));
        }
    }
}
