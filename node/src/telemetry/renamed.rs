//! Finds the log targets in a filter that have been renamed, and so match nothing.

/// Each old target, and what to write instead.
const RENAMED: [(&str, &str); 7] = [
    ("relupd::consensus", "relupd_raft"),
    ("relupd::driver", "relupd_host or relupd_otp"),
    ("relupd::identity", "relupd_net::identity"),
    ("relupd::membership", "relupd_net::membership"),
    ("relupd::peers", "relupd_net::peers"),
    ("relupd::service", "relupd_host::service"),
    ("relupd::transport", "relupd_net::transport"),
];

/// The old targets that these comma-separated directives name, each with its replacement.
pub(super) fn renamed_targets(filter: &str) -> Vec<(&'static str, &'static str)> {
    let is_named = |old: &str| filter.split(',').any(|directive| directive.starts_with(old));
    RENAMED.into_iter().filter(|(old, _)| is_named(old)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_target_is_reported_with_its_replacement() {
        assert_eq!(
            renamed_targets("info,relupd::consensus::quic=debug"),
            [("relupd::consensus", "relupd_raft")]
        );
        assert!(renamed_targets("info,relupd_raft=debug,relupd::daemon=debug,relupd::audit=info").is_empty());
    }
}
