//! Detects releases that cannot start on any host. This runs during the push, because a release takes up its version
//! number once it is in the cluster.

use crate::ids::ErtsVersion;
use crate::manifest::{EntryKind, Manifest};
use crate::saved::misleading;
use crate::terms::{Term, TermError, consult_one};

/// The oldest supported OTP version, which compiles relupd's in-VM module. OTP only promises that the next two can load that
/// module, and `libraries.toml` of the analysis has the newest version that was tested.
pub const OLDEST_OTP: u32 = 25;

/// The programs that start a runtime system.
const PROGRAMS: [&str; 3] = ["erlexec", "beam.smp", "erl_child_setup"];

/// Why a release cannot start on any host. Callers add the hint.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum UnbootableRelease {
    #[error("it was built without include_erts, and relupd does not use the host's ERTS")]
    NoRuntimeSystem,
    #[error("it was built for OTP {otp} (ERTS {erts}), but relupd requires OTP {OLDEST_OTP} or newer")]
    TooOld { otp: String, erts: ErtsVersion },
    #[error("{path} is not executable (use tar on the build host to preserve permissions)")]
    NotExecutable { path: String },
    // The text at this position may be a password, so it is not quoted.
    #[error("cannot parse {path} at line {line}, column {column}{why}")]
    Unreadable { path: String, line: usize, column: usize, why: String },
    #[error("invalid VM arguments in {path} at line {line}: {why}")]
    Arguments { path: String, line: usize, why: String },
    #[error("{path} is not a list of {{Application, Parameters}}")]
    NoConfiguration { path: String },
}

/// Checks that the release contains a runtime system that can start.
pub fn check_runtime_system(manifest: &Manifest) -> Result<(), UnbootableRelease> {
    let mut bundled = None;
    for entry in manifest.entries() {
        let path: Vec<&str> = entry.path.components().collect();
        let [directory, "bin", program] = path[..] else { continue };
        let Some(erts) = directory.strip_prefix("erts-") else { continue };
        if !PROGRAMS.contains(&program) {
            continue;
        }
        if matches!(entry.kind, EntryKind::File { mode, .. } if !mode.is_executable()) {
            return Err(UnbootableRelease::NotExecutable { path: entry.path.to_string() });
        }
        bundled = Some(erts);
    }
    let erts: ErtsVersion =
        bundled.and_then(|erts| erts.parse().ok()).ok_or(UnbootableRelease::NoRuntimeSystem)?;
    match erts.otp() {
        Some(otp) if otp >= OLDEST_OTP => Ok(()),
        Some(otp) => Err(UnbootableRelease::TooOld { otp: otp.to_string(), erts }),
        None => Err(UnbootableRelease::TooOld { otp: "22 or older".to_owned(), erts }),
    }
}

/// The path of a ready-to-use configuration, as opposed to a template.
#[must_use]
pub fn configuration_path(manifest: &Manifest) -> String {
    manifest.own_path("sys.config")
}

/// Whether the configuration contains variables (`${NAME}`). OTP may be unable to parse the file until the relx start
/// script has substituted them.
#[must_use]
pub fn has_variables(configuration: &[u8]) -> bool {
    configuration.windows(2).any(|pair| pair == b"${")
}

/// Checks that OTP can read this configuration.
pub fn check_configuration(path: &str, content: &[u8]) -> Result<(), UnbootableRelease> {
    let path = path.to_owned();
    match consult_one(content) {
        Ok(term) if is_configuration(&term) => Ok(()),
        Ok(_) => Err(UnbootableRelease::NoConfiguration { path }),
        Err(TermError { line, column, problem }) => {
            let why = problem.without_values().map(|what| format!(": {what}")).unwrap_or_default();
            Err(UnbootableRelease::Unreadable { path, line, column, why })
        }
    }
}

#[must_use]
pub fn arguments_path(manifest: &Manifest) -> String {
    manifest.own_path("vm.args")
}

/// Rejects a `vm.args` in which an argument starts with an invisible or lookalike character. The VM reads raw bytes,
/// so a byte-order mark left by an editor changes the first argument.
pub fn check_arguments(path: &str, content: &[u8]) -> Result<(), UnbootableRelease> {
    let unfit = |line, why| Err(UnbootableRelease::Arguments { path: path.to_owned(), line, why });
    if content.contains(&0) {
        return unfit(
            1,
            "the file contains a NUL byte, as UTF-16 does: save it as UTF-8 without a byte-order mark"
                .to_owned(),
        );
    }
    for (line, text) in (1..).zip(String::from_utf8_lossy(content).lines()) {
        let arguments = text.split('#').next().unwrap_or_default().split([' ', '\t']);
        // Inside an argument, such a character may be intentional.
        let initials = arguments.filter_map(|argument| argument.get(..argument.chars().next()?.len_utf8()));
        if let Some(why) = initials.filter_map(misleading).next() {
            return unfit(line, why);
        }
    }
    Ok(())
}

/// Whether the term has the form `[{Application, [{Parameter, Value}]} | "other.config"]`.
#[must_use]
pub fn is_configuration(term: &Term) -> bool {
    let is_parameter =
        |term: &Term| matches!(term.as_tuple(), Some([name, _value]) if name.as_atom().is_some());
    term.as_list().is_some_and(|entries| {
        entries.iter().all(|entry| match entry.as_tuple() {
            Some([application, parameters]) => {
                application.as_atom().is_some()
                    && parameters.as_list().is_some_and(|list| list.iter().all(is_parameter))
            }
            Some(_) => false,
            None => entry.as_text().is_some(),
        })
    })
}
