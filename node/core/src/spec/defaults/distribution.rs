//! Chooses `distribution.mode`, and keeps a release's own distribution off the public network.

use super::release::ReleaseTraits;
use crate::spec::app::{AppSpec, DriverKind};
use crate::spec::derived::{DerivedKey, DistributionReason};
use crate::spec::distribution::DistributionMode;

/// Gives `relupd launch` the address for a release's own distribution. As a variable it is part of the revision.
pub const BIND_VARIABLE: &str = "RELUPD_DISTRIBUTION_ADDRESS";

/// What a change of the mode could break in an app that is installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunningDistribution {
    pub mode: DistributionMode,
    pub has_plain_peers: bool,
    /// Mnesia's schema and the members of Ra belong to the node's name.
    pub has_named_data: bool,
    /// False if either fact may be true although nobody has reported it.
    pub is_inspected: bool,
}

impl ReleaseTraits {
    /// For a release whose start files cannot be read: assumes those that `applied` was derived from.
    pub fn like(has_library: impl Fn(&str) -> bool, applied: &AppSpec) -> Self {
        let reason = applied.derived.as_ref().and_then(|derived| derived.distribution);
        Self {
            names_vm: applied.derives_variable(BIND_VARIABLE),
            names_host: reason == Some(DistributionReason::OwnSettings),
            ..Self::new(has_library, &[])
        }
    }
}

impl AppSpec {
    pub(super) fn set_distribution(
        &mut self,
        release: &ReleaseTraits,
        running: Option<&RunningDistribution>,
    ) {
        if self.driver != DriverKind::Erlang {
            return;
        }
        if self.derives(DerivedKey::Distribution) {
            let (mode, reason) = self.choose_distribution(release, running);
            self.distribution.mode = mode;
            self.derived.get_or_insert_default().distribution = Some(reason);
        }
        if !self.distribution.mode.is_closed() && (release.names_vm || self.names_vm()) {
            self.add_variable(BIND_VARIABLE, "{{node.address}}");
        }
    }

    fn choose_distribution(
        &self,
        release: &ReleaseTraits,
        running: Option<&RunningDistribution>,
    ) -> (DistributionMode, DistributionReason) {
        use DistributionMode::{Both, Off, Release, Tls};
        let has_ssl = self.has_library("ssl");
        let closed =
            if has_ssl { (Tls, DistributionReason::HasSsl) } else { (Off, DistributionReason::LacksSsl) };
        let has_own_settings = self.names_vm() || (release.names_host && !has_ssl);
        let Some(running) = running else {
            return if has_own_settings { (Release, DistributionReason::OwnSettings) } else { closed };
        };
        let needs_peers = self.listen.is_some() && has_ssl;
        match running.mode {
            Tls => (Tls, if has_ssl { DistributionReason::HasSsl } else { DistributionReason::Unchanged }),
            mode if running.has_plain_peers => (mode, DistributionReason::PlainPeers),
            Both => (Tls, DistributionReason::HasSsl),
            mode if running.has_named_data => (mode, DistributionReason::NamedData),
            Release if has_own_settings || release.names_host => (Release, DistributionReason::OwnSettings),
            mode if !running.is_inspected => (mode, DistributionReason::Unchanged),
            Release | Off if needs_peers => closed,
            Release if release.names_vm => closed,
            Off if !has_ssl => closed,
            mode => (mode, DistributionReason::Unchanged),
        }
    }

    /// Whether the spec's variables set up the release's own distribution.
    fn names_vm(&self) -> bool {
        let kind = self.environment.get("RELEASE_DISTRIBUTION").map(String::as_str);
        let is_named = self.distribution.name.is_none() && self.node_name().is_some();
        kind != Some("none") && (is_named || kind.is_some())
    }
}
