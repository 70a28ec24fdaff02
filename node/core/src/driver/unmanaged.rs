//! Writes and reads the description of a process that was started outside relupd. The cluster stores it as text, in
//! `Running::Unknown`, and nodes of every version read it. So its start and [`CANNOT_STOP`] must never be reworded.

use crate::ids::ReleaseVersion;
use std::fmt;

const BEFORE_PID: &str = "process ";
const CANNOT_STOP: &str = "relupd may not stop it";

/// A process that runs an app, and that relupd did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmanagedProcess {
    pub pid: u32,
    /// The version that it was started as, if known.
    pub version: Option<ReleaseVersion>,
    /// The release root that it runs from.
    pub root: String,
}

impl fmt::Display for UnmanagedProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version =
            self.version.as_ref().map(|version| format!(", started as {version},")).unwrap_or_default();
        write!(f, "{BEFORE_PID}{}{version} is running from {} without relupd", self.pid, self.root)
    }
}

impl UnmanagedProcess {
    /// The hint of the description. `other_user` is the owner of a process that relupd may not stop.
    #[must_use]
    pub fn remedy(app: &str, other_user: Option<&str>) -> String {
        match other_user {
            None => format!("run `relupctl app adopt {app}` to take it over"),
            // Stopping it now would start the app without any check.
            Some(user) => format!(
                "run `relupctl app adopt {app} --watch`, which tells you when to stop it (it runs as {user}, so {CANNOT_STOP})"
            ),
        }
    }

    /// Reads the pid from a stored description, if its hint names another user.
    pub(super) fn pid_to_stop(stored: &str) -> Option<u32> {
        let rest = stored.strip_prefix(BEFORE_PID).filter(|rest| rest.contains(CANNOT_STOP))?;
        rest.split([' ', ',']).next()?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Message;

    fn stored(version: Option<&str>, other_user: Option<&str>) -> String {
        let version = version.map(|version| version.parse().unwrap());
        let process = UnmanagedProcess { pid: 42, version, root: "/opt/shop".to_owned() };
        Message::from(process.to_string()).with_hint(UnmanagedProcess::remedy("shop", other_user)).line()
    }

    #[test]
    fn only_the_process_of_another_user_is_read_as_one_to_stop() {
        for version in [None, Some("0.1.0")] {
            assert_eq!(UnmanagedProcess::pid_to_stop(&stored(version, Some("www"))), Some(42));
            assert_eq!(UnmanagedProcess::pid_to_stop(&stored(version, None)), None);
        }
    }

    #[test]
    fn the_stored_text_is_that_of_released_versions() {
        assert_eq!(
            stored(Some("0.1.0"), Some("www")),
            "process 42, started as 0.1.0, is running from /opt/shop without relupd; hint: run `relupctl app adopt shop \
             --watch`, which tells you when to stop it (it runs as www, so relupd may not stop it)"
        );
    }
}
