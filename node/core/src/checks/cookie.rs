//! Tells whether two releases set different cookies. VMs connect only if their cookies are equal, and a VM reads its cookie
//! only when it starts, so a hot upgrade does not apply a new one.

use super::name::CheckName;
use crate::driver::{Check, CheckResult};
use crate::ids::{AppName, Digest, ReleaseVersion};
use crate::spec::{AppSpec, DistributionMode};
use crate::{Message, message};
use relupd_release::manifest::{COOKIE, EntryKind, Manifest};

/// The files of a release that can set another cookie than `releases/COOKIE`.
pub const START_FILES: [&str; 3] = ["vm.args", "vm.args.src", "env.sh"];

/// The variables with which a spec overrides the cookie of its release.
pub const VARIABLES: [&str; 2] = ["RELEASE_COOKIE", "RELX_COOKIE"];

/// Whether the VMs use a cookie of the app's own. With TLS alone, they use one from relupd.
#[must_use]
pub const fn has_plain_distribution(spec: &AppSpec) -> bool {
    matches!(spec.distribution.mode, DistributionMode::Release | DistributionMode::Both)
}

/// Whether the VMs use the cookie that their release sets.
#[must_use]
pub fn comes_from_release(spec: &AppSpec) -> bool {
    let is_overridden = spec
        .environment
        .iter()
        .any(|(name, value)| VARIABLES.contains(&name.as_str()) || value.contains("-setcookie"));
    has_plain_distribution(spec) && !is_overridden
}

/// The digests of the files that decide a release's cookie. Releases with the same files have the same cookie.
#[derive(Clone, PartialEq, Eq)]
pub struct CookieFiles {
    cookie: Option<Digest>,
    pub start_files: Vec<Digest>,
}

/// Equal for equal cookies. It cannot be printed, because a short cookie could be guessed from its digest.
#[derive(PartialEq, Eq)]
pub struct Fingerprint(Option<Digest>);

impl CookieFiles {
    #[must_use]
    pub fn of(manifest: &Manifest) -> Self {
        let start_files =
            START_FILES.iter().filter_map(|name| file_digest(manifest, &manifest.own_path(name)));
        Self { cookie: file_digest(manifest, COOKIE), start_files: start_files.collect() }
    }

    /// `start_texts` are the contents of the start files. A cookie that they set overrides `releases/COOKIE`.
    #[must_use]
    pub fn fingerprint(&self, start_texts: &[String]) -> Fingerprint {
        let settings =
            Vec::from_iter(start_texts.iter().flat_map(|text| text.lines()).filter_map(setting_in));
        if settings.is_empty() {
            return Fingerprint(self.cookie);
        }
        Fingerprint(Some(Digest::of(settings.join("\n").as_bytes())))
    }
}

fn file_digest(manifest: &Manifest, path: &str) -> Option<Digest> {
    match manifest.entry(path)?.kind {
        EntryKind::File { digest, .. } => Some(digest),
        EntryKind::Symlink { .. } | EntryKind::Directory => None,
    }
}

/// The cookie that a line of a `vm.args` or `env.sh` sets.
fn setting_in(line: &str) -> Option<&str> {
    if line.trim_start().starts_with('#') {
        return None;
    }
    match line.split_once("-setcookie") {
        Some((_, rest)) => rest.split_whitespace().next(),
        None => line.split_once("RELEASE_COOKIE=").map(|(_, value)| value.trim()),
    }
}

/// A plan's warning about a hot upgrade between two releases. `differs` is the result of comparing their cookies.
#[must_use]
pub fn warning(
    app: &AppName,
    [from, to]: [&ReleaseVersion; 2],
    differs: Result<bool, Message>,
) -> Option<Check> {
    let warning = match differs {
        Ok(false) => return None,
        Ok(true) => message!(
            "{to} has another cookie than {from}, which a hot upgrade does not apply, so a VM that starts later cannot \
             connect to the others";
            hint: "run `relupctl app restart {app}` afterwards, or build the release with the same cookie"
        ),
        Err(error) => error.context(format!("cannot tell whether {to} has the same cookie as {from}")),
    };
    Some(Check { name: CheckName::COOKIE, result: CheckResult::Warning { reason: warning.line() } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{app, spec, version};

    fn fingerprint(cookie: &str, start_file: &str) -> Fingerprint {
        let files = CookieFiles { cookie: Some(Digest::of(cookie.as_bytes())), start_files: Vec::new() };
        files.fingerprint(&[start_file.to_owned()])
    }

    #[test]
    fn a_start_file_overrides_the_cookie_file_outside_comments() {
        for (first, second, is_same) in [
            (("a", "+K true"), ("a", "+K false"), true),
            (("a", ""), ("b", ""), false),
            (("a", "# -setcookie x"), ("b", "# -setcookie x"), false),
            (("a", "-setcookie x"), ("b", "-sname shop -setcookie x +K true"), true),
            (("a", "-setcookie x"), ("a", "-setcookie y"), false),
            (("a", "export RELEASE_COOKIE=x"), ("a", "export RELEASE_COOKIE=y"), false),
        ] {
            let found = fingerprint(first.0, first.1) == fingerprint(second.0, second.1);
            assert_eq!(found, is_same, "{first:?} {second:?}");
        }
    }

    #[test]
    fn the_cookie_of_a_release_matters_only_if_the_vms_use_it() {
        let matters = |mode, name: &str, value: &str| {
            let mut spec = spec();
            spec.distribution.mode = mode;
            spec.environment.insert(name.to_owned(), value.to_owned());
            comes_from_release(&spec)
        };
        assert!(matters(DistributionMode::Release, "PORT", "80"));
        assert!(matters(DistributionMode::Both, "PORT", "80"));
        assert!(!matters(DistributionMode::Tls, "PORT", "80"));
        assert!(!matters(DistributionMode::Off, "PORT", "80"));
        assert!(!matters(DistributionMode::Release, "RELEASE_COOKIE", "x"));
        assert!(!matters(DistributionMode::Release, "ERL_FLAGS", "-setcookie x"));
    }

    #[test]
    fn cookies_that_cannot_be_compared_do_not_pass_as_equal() {
        let reason = |differs| match warning(&app(), [&version("1.0.0"), &version("2.0.0")], differs)?.result
        {
            CheckResult::Warning { reason } => Some(reason),
            other => panic!("{other:?}"),
        };
        assert_eq!(reason(Ok(false)), None);
        assert!(reason(Ok(true)).unwrap().starts_with("2.0.0 has another cookie than 1.0.0"));
        assert!(reason(Err("timed out".into())).unwrap().ends_with("as 1.0.0: timed out"));
    }
}
