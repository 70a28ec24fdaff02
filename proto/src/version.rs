//! Which versions of relupctl and relupd work together. Each program tells the other its version in every call.

/// The previous release. Neither program works with an older version of the other.
pub const OLDEST_SUPPORTED: &str = "0.6.0";

/// The metadata key under which a daemon sends its version with every response. relupd 0.6.0 does not send it.
pub const DAEMON_KEY: &str = "relupd-version";

/// How relupctl's user agent begins. Its version follows. relupctl 0.6.0 does not send it.
pub const AGENT_PREFIX: &str = "relupctl/";

/// Returns relupctl's user agent.
#[must_use]
pub fn user_agent() -> String {
    format!("{AGENT_PREFIX}{}", env!("CARGO_PKG_VERSION"))
}

/// Whether the version of a program or a package is older than [`OLDEST_SUPPORTED`]. An unreadable one is not.
#[must_use]
pub fn is_too_old(version: &str) -> bool {
    series(version).is_some_and(|found| Some(found) < series(OLDEST_SUPPORTED))
}

/// The major and the minor number.
fn series(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_before_the_previous_release_are_too_old() {
        for version in ["0.1.0", "0.5.0-1", "0.5.12"] {
            assert!(is_too_old(version), "{version}");
        }
        for version in [OLDEST_SUPPORTED, "0.6.0-1", env!("CARGO_PKG_VERSION"), "0.10.0", "1.0.0", "", "dev"]
        {
            assert!(!is_too_old(version), "{version}");
        }
    }
}
