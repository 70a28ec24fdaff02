//! Keeps a start script from evaluating anything during a check. A common `env.sh` migrates the database with
//! `bin/NAME eval`, and a check runs it for a release that nobody has approved yet.
//!
//! A nested call reaches `relupd erlexec` or `relupd ask`, which skip it and leave a mark for the check. One that names the
//! release's real directory reaches neither, so a variable makes its VM exit before it boots.

use super::arguments;
use super::render_line::RenderLine;
use super::script::Handover;
use relupd_host::launcher::error::{LaunchError, io_error};
use relupd_host::launcher::exec::print;
use relupd_release::ErtsVersion;
use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

/// A file, because a script may capture or discard the output of the call.
const MARK: &str = "skipped-call";

/// The flag that makes a VM print its version and exit with 0.
const EXIT_AT_ONCE: &str = "+V";

/// What relx's script evaluates to find the host's name, before it runs any command.
const NAME_LOOKUP: &str = "atom_to_list(node())";

/// Prepares the start script of a check. `erts` is the version of the release's runtime system.
pub(super) fn guard(script: &mut Command, erts: &ErtsVersion) {
    if let Some(otp) = erts.otp() {
        // `erlexec` reads it like ERL_AFLAGS, which scripts often overwrite.
        script.env(format!("ERL_OTP{otp}_FLAGS"), EXIT_AT_ONCE);
    }
    // relx's script then needs a VM to reach the running app, instead of using `erl_call`.
    script.env("USE_NODETOOL", "1");
}

/// Lets a VM boot that the check itself needs.
pub(super) fn lift_guard(vm: &mut Command) {
    for (name, value) in env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ERL_OTP") && value == EXIT_AT_ONCE {
            vm.env_remove(name);
        }
    }
}

/// Whether these arguments of a helper VM only look up the host's name. Any other helper can run the release's code.
pub(super) fn is_name_lookup(given: &[OsString]) -> bool {
    let is_of_elixir = given.iter().any(|word| word == "RELEASE_LIB");
    let evaluated = arguments::value(given, "-eval");
    !is_of_elixir && evaluated.is_some_and(|code| code.to_string_lossy().contains(NAME_LOOKUP))
}

/// Whether this process belongs to a check, and so must not run its command. If so, the check learns of it.
pub(super) fn skip(handover: &Handover) -> Result<bool, LaunchError> {
    let Some(mark) = mark(handover) else { return Ok(false) };
    std::fs::write(&mark, "").map_err(|source| io_error("write", &mark, source))?;
    Ok(true)
}

/// Reports to the daemon if a call was skipped.
pub(super) fn report(handover: &Handover) -> Result<(), LaunchError> {
    if mark(handover).is_some_and(|mark| mark.exists()) {
        // The script may have left its last line unfinished.
        print(&format!("\n{}\n", RenderLine::SkippedCall))?;
    }
    Ok(())
}

/// `None` outside a check. Each check starts with an empty directory.
fn mark(handover: &Handover) -> Option<PathBuf> {
    Some(handover.scratch().join(handover.task.check_directory()?).join(MARK))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;

    #[test]
    fn only_the_name_lookup_of_relx_may_run_in_a_check() {
        let is_lookup = |line: &str| is_name_lookup(&Vec::from_iter(line.split(' ').map(OsString::from)));
        assert!(is_lookup("-boot start_clean -eval [_,H]=re:split(atom_to_list(node()),\"@\") -noshell"));
        for line in [
            "-s elixir start_cli -boot start_clean -boot_var RELEASE_LIB lib -extra --eval Shop.migrate()",
            "-boot start_clean -boot_var RELEASE_LIB lib -eval atom_to_list(node())",
            "-boot start_clean -eval shop:migrate()",
            "-boot no_dot_erlang -run escript start -extra bin/nodetool rpc shop migrate",
        ] {
            assert!(!is_lookup(line), "{line}");
        }
    }

    #[test]
    fn the_guard_is_for_the_otp_of_the_release() {
        let mut script = Command::new("true");
        guard(&mut script, &"13.1.5".parse().unwrap());
        let expected = (OsStr::new("ERL_OTP25_FLAGS"), Some(OsStr::new(EXIT_AT_ONCE)));
        assert!(script.get_envs().any(|variable| variable == expected));
    }
}
